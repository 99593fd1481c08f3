//! Rows of the bucket `key`: the revision of a change, and the key after it.

use bytes::Bytes;
use prost::Message;

use super::Malformed;

/// The length of a revision key in bytes. A tombstone has one byte more.
const LEN: usize = 17;
const TOMBSTONE: u8 = b't';

/// The key of a row: the revision of a change, and whether it was a delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RevisionKey {
    /// The revision of the command.
    pub main: i64,
    /// The number of the change in its command, from 0.
    pub sub: i64,
    /// Whether the key was deleted.
    pub tombstone: bool,
}

impl RevisionKey {
    /// etcd 3.7's `BE64(main) '_' BE64(sub)`, followed by `t` for a tombstone.
    pub fn to_bytes(self) -> RevisionBytes {
        let mut bytes = [0; LEN + 1];
        bytes[..8].copy_from_slice(&self.main.to_be_bytes());
        bytes[8] = b'_';
        bytes[9..LEN].copy_from_slice(&self.sub.to_be_bytes());
        bytes[LEN] = TOMBSTONE;
        RevisionBytes { bytes, len: LEN + usize::from(self.tombstone) }
    }

    /// Decodes a revision key.
    ///
    /// Like etcd 3.7, it ignores an 18th byte other than `t`, and refuses other lengths, other separators and
    /// negative numbers.
    ///
    /// # Errors
    /// [`Malformed::RevisionKey`].
    pub fn parse(key: &[u8]) -> Result<Self, Malformed> {
        let (main, rest) = key.split_first_chunk().ok_or(Malformed::RevisionKey)?;
        let (separator, rest) = rest.split_first().ok_or(Malformed::RevisionKey)?;
        let (sub, mark) = rest.split_first_chunk().ok_or(Malformed::RevisionKey)?;
        let main = i64::from_be_bytes(*main);
        let sub = i64::from_be_bytes(*sub);
        if *separator != b'_' || mark.len() > 1 || main < 0 || sub < 0 {
            return Err(Malformed::RevisionKey);
        }
        Ok(Self { main, sub, tombstone: mark == [TOMBSTONE] })
    }
}

/// An encoded revision key.
#[derive(Debug, Clone, Copy)]
pub struct RevisionBytes {
    bytes: [u8; LEN + 1],
    len: usize,
}

impl AsRef<[u8]> for RevisionBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// A key after a change (`mvccpb.KeyValue`). In a tombstone only `key` is set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyValue {
    /// The key. It is empty only in the row of a revision bump.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision that created the key.
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    /// The revision of this change.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// The number of puts since the key was created, the first one included.
    #[prost(int64, tag = "4")]
    pub version: i64,
    /// The value.
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    /// The lease it is attached to, 0 for none.
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

impl KeyValue {
    /// Decodes a row's value. The key and its value are slices of `bytes`.
    ///
    /// # Errors
    /// [`Malformed::Protobuf`].
    pub fn parse(bytes: Bytes) -> Result<Self, Malformed> {
        Self::decode(bytes)
            .map_err(|e| Malformed::Protobuf { message: "mvccpb.KeyValue", detail: e.to_string() })
    }

    /// As etcd writes it: the fields in order, without those that are 0.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}
