//! Makes a log entry from a client's request, without encoding the request
//! again.
//!
//! The bytes of a request are also a valid field of
//! [`proto::command::Command`]. So they are copied once, after the field's tag
//! and length. The result is decoded and checked. So all members apply exactly
//! the command that was checked.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, message};
use proto::command::{Caller, Command, Limited, PrefixLimit, command::Op};
use state::log_version::log_version;
use state::rehearsal;

use crate::Invalid;

/// The size in bytes of the header with the request's id, which etcd adds to a request in its log. etcd counts it for the
/// size limit, so [`Encoded::size`] does too.
const ENVELOPE: usize = 14;

/// The number of the field `Command.caller`.
const CALLER: u32 = 13;
/// The number of the field `Command.limited`.
const LIMITED: u32 = 20;

/// The requests whose bytes become a command unchanged. Each value is the number of the request's field in `Command`.
#[derive(Debug, Clone, Copy)]
pub enum Field {
    /// [`Op::Put`].
    Put = 1,
    /// [`Op::DeleteRange`].
    DeleteRange = 2,
    /// [`Op::Txn`].
    Txn = 3,
}

/// An encoded command, ready to be proposed.
#[derive(Debug, Clone)]
pub struct Encoded {
    bytes: Bytes,
    log_version: u32,
    /// How many of the bytes `limited` has added for prefix quotas. They do not count for the size of the request.
    limits_len: usize,
    /// See [`rehearsal::reads_values`].
    pub(super) reads_values: bool,
    /// The client, if `Node::authorize` has checked its permissions. It is not in `bytes` until [`Encoded::by`] adds it.
    pub(super) caller: Option<Box<Caller>>,
}

impl Encoded {
    /// Encodes a command that this member made or changed.
    pub fn new(op: Op) -> Self {
        Command::from(op).into()
    }

    /// Makes a command from the bytes of a client's request, and decodes it.
    ///
    /// # Errors
    /// [`Invalid::Malformed`] when the bytes are not the expected message.
    pub fn wrap(field: Field, request: &[u8]) -> Result<(Self, Op), Invalid> {
        let len = request.len();
        let mut bytes = BytesMut::with_capacity(1 + encoded_len_varint(len as u64) + len);
        encode_key(field as u32, WireType::LengthDelimited, &mut bytes);
        encode_varint(len as u64, &mut bytes);
        bytes.put_slice(request);
        let bytes = bytes.freeze();
        let command =
            Command::decode(bytes.clone()).map_err(|error| Invalid::Malformed(error.to_string()))?;
        let op = command.op.ok_or_else(|| Invalid::Malformed("empty".to_owned()))?;
        let reads_values = rehearsal::reads_values(&op);
        Ok((Self { log_version: log_version(&op), bytes, limits_len: 0, reads_values, caller: None }, op))
    }

    /// Adds the client that sent the request. The state machine checks its permissions.
    #[must_use]
    pub fn by(self, caller: &Caller) -> Self {
        let mut bytes = BytesMut::with_capacity(self.bytes.len() + message::encoded_len(CALLER, caller));
        bytes.put_slice(&self.bytes);
        message::encode(CALLER, caller, &mut bytes);
        Self { bytes: bytes.freeze(), ..self }
    }

    /// Lets the state machine refuse a put or a transaction that would exceed one of these prefix quotas. Call this
    /// before any other method that adds a field: it nests all bytes so far in a `Limited` message, where the state
    /// machine would not find a field of `Command`. `log_version` need not rise. The limits come from an earlier
    /// `PrefixQuotas` entry of the same log version, so a member that is too old for `Limited` has already stopped at
    /// that entry.
    #[must_use]
    pub(super) fn limited(self, limits: Vec<PrefixLimit>) -> Self {
        let limits = Limited { write: None, limits }.encode_to_vec();
        let mut bytes = BytesMut::with_capacity(self.bytes.len() + limits.len() + 16);
        encode_key(LIMITED, WireType::LengthDelimited, &mut bytes);
        encode_varint((self.bytes.len() + limits.len()) as u64, &mut bytes);
        bytes.put_slice(&self.bytes);
        bytes.put_slice(&limits);
        Self { limits_len: bytes.len() - self.bytes.len(), bytes: bytes.freeze(), ..self }
    }

    /// Lets the state machine refuse the command if its whole response would exceed 2 GiB. Without this flag, only the
    /// records from before the command count for that limit.
    #[must_use]
    pub fn checking_whole_answer(self) -> Self {
        let field = Command { checks_whole_answer: true, ..Command::default() }.encode_to_vec();
        Self { bytes: [&self.bytes[..], &field].concat().into(), ..self }
    }

    /// Marks a command of the member itself, which needs no permissions.
    #[must_use]
    pub fn of_member(self) -> Self {
        self.by(&Caller { member: true, ..Caller::default() })
    }

    /// The length that is compared with the limit for requests.
    pub fn size(&self) -> usize {
        self.bytes.len() - self.limits_len + ENVELOPE
    }

    /// The first version of the log that has this command.
    pub fn log_version(&self) -> u32 {
        self.log_version
    }

    /// The bytes of the log entry.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl From<Command> for Encoded {
    fn from(command: Command) -> Self {
        let log_version = command.op.as_ref().map(log_version).unwrap_or_default();
        let reads_values = command.op.as_ref().is_some_and(rehearsal::reads_values);
        Self { bytes: command.encode_to_vec().into(), log_version, limits_len: 0, reads_values, caller: None }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// The bytes of a client's request become a command unchanged. They must never become a command of another kind.
    #[test]
    fn damaged_requests_keep_their_kind() {
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() };
        let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put.clone())) }];
        let txn = pb::TxnRequest { success, ..Default::default() };
        let samples = [put.encode_to_vec(), txn.encode_to_vec(), Command::from(Op::Put(put)).encode_to_vec()];
        seeds::run(6000, &[], |seed| {
            let mut random = StdRng::seed_from_u64(seed);
            let mut bytes = samples[random.random_range(0..3)].clone();
            let at = random.random_range(0..bytes.len());
            bytes
                .splice(at..at + random.random_range(0..2), vec![random.random(); random.random_range(0..3)]);
            let kind = random.random_range(0..3);
            let field = [Field::Put, Field::DeleteRange, Field::Txn][kind];
            let Ok((encoded, op)) = Encoded::wrap(field, &bytes) else { return };
            assert!(
                matches!((kind, &op), (0, Op::Put(_)) | (1, Op::DeleteRange(_)) | (2, Op::Txn(_))),
                "{op:?}"
            );
            assert_eq!(Command::decode(encoded.into_bytes()).expect("a command").op, Some(op));
        });
    }

    #[test]
    fn a_wrapped_request_is_the_command_with_that_request() {
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() };
        let (wrapped, op) = Encoded::wrap(Field::Put, &put.encode_to_vec()).expect("well formed");
        assert_eq!(op, Op::Put(put.clone()));
        assert_eq!(wrapped.into_bytes(), Encoded::new(Op::Put(put)).into_bytes());
    }

    #[test]
    fn a_caller_is_added_to_the_encoded_command() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let caller = Caller { name: "alice".into(), revision: 7, member: false };
        let bytes = Encoded::new(Op::Put(put.clone())).by(&caller).into_bytes();
        let command = Command::decode(bytes).expect("well formed");
        assert_eq!((command.op, command.caller), (Some(Op::Put(put)), Some(caller)));
    }

    #[test]
    fn an_empty_request_is_a_command_too() {
        let (_, op) = Encoded::wrap(Field::Txn, b"").expect("well formed");
        assert_eq!(op, Op::Txn(pb::TxnRequest::default()));
    }

    #[test]
    fn bytes_that_are_no_message_are_refused() {
        assert!(matches!(Encoded::wrap(Field::Put, &[0x0a, 9, 1]), Err(Invalid::Malformed(_))));
    }

    /// etcd 3.7 takes a value of 1,572,764 bytes under a short key and refuses one of 1,572,864.
    #[test]
    fn the_size_is_what_etcd_counts() {
        let size = |len: usize| {
            let put = pb::PutRequest { key: "k".into(), value: vec![0; len].into(), ..Default::default() };
            Encoded::new(Op::Put(put)).size()
        };
        assert!(size(1_572_764) <= 1_572_864);
        assert!(size(1_572_864) > 1_572_864);
    }
}
