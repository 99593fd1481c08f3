//! etcd's write-ahead log: framed records. Each has the CRC-32C of the data of all records so far.
//!
//! ```text
//!   frame   u64 LE: 0x80 | padding in the top byte if any, length below it │ walpb.Record │ zeros to 8 bytes
//!   file    crc, metadata, snapshot 0, …                                   │ zeros where it was preallocated
//! ```

use std::io::{self, Read};

use prost::Message;

use super::raft;
use crate::schema::Malformed;

/// The name of the first file of a log, which begins with entry 0.
pub const FIRST: &str = "0000000000000000-0000000000000000.wal";
/// The length in bytes that etcd gives a new file.
pub const PREALLOCATED: u64 = 64_000_000;

/// The type of a record (`walpb.Record.type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Kind {
    Metadata = 1,
    Entry = 2,
    State = 3,
    Crc = 4,
    Snapshot = 5,
}

/// Writes a log in memory.
#[derive(Debug, Default)]
pub(super) struct Writer {
    crc: u32,
    bytes: Vec<u8>,
}

impl Writer {
    /// A log with the records with which etcd begins each one.
    pub(super) fn new(cluster_id: u64, member_id: u64) -> Self {
        let owner = raft::Metadata { node_id: Some(member_id), cluster_id: Some(cluster_id) };
        let start = raft::WalSnapshot { index: Some(0), term: Some(0), conf_state: None };
        let mut log = Self::default();
        log.put(Kind::Crc, None);
        log.put(Kind::Metadata, Some(owner.encode_to_vec()));
        log.put(Kind::Snapshot, Some(start.encode_to_vec()));
        log
    }

    pub(super) fn put(&mut self, kind: Kind, data: Option<Vec<u8>>) {
        self.crc = crc32c::crc32c_append(self.crc, data.as_deref().unwrap_or_default());
        let record = raft::Record { kind: Some(kind.into()), crc: Some(self.crc), data };
        let record = record.encode_to_vec();
        let padding = record.len().wrapping_neg() % 8;
        let marked = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
        self.bytes.extend_from_slice(&(marked | record.len() as u64).to_le_bytes());
        self.bytes.extend_from_slice(&record);
        self.bytes.resize(self.bytes.len() + padding, 0);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.bytes
    }
}

/// Reads the records of a file, up to the zeros at its end.
#[derive(Debug)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
    crc: u32,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0, crc: 0 }
    }

    /// The offset of the next record.
    pub(super) fn at(&self) -> usize {
        self.at
    }

    /// Reads the next record.
    ///
    /// # Errors
    /// The record is damaged. Later records cannot be read then.
    pub(super) fn next(&mut self) -> Result<Option<(Kind, Vec<u8>)>, Malformed> {
        let frame = |detail: &str| Malformed::Protobuf { message: "walpb.Record", detail: detail.into() };
        let Some((length, rest)) = self.bytes[self.at..].split_first_chunk() else { return Ok(None) };
        let length = u64::from_le_bytes(*length);
        if length == 0 {
            return Ok(None);
        }
        let (length, padding) = length_and_padding(length);
        let end = length.checked_add(padding).filter(|end| *end <= rest.len());
        let end = end.ok_or_else(|| frame("the record is longer than the rest of the file"))?;
        let record = raft::Record::decode(&rest[..length]).map_err(|error| frame(&error.to_string()))?;
        let data = record.data.unwrap_or_default();
        let kind = Kind::try_from(record.kind.unwrap_or_default());
        let kind = kind.map_err(|_| frame("unknown type of record"))?;
        let stored = record.crc.unwrap_or_default();
        // A file begins with the CRC of the file before it.
        let begins = self.at == 0 && kind == Kind::Crc;
        let crc = if begins { stored } else { crc32c::crc32c_append(self.crc, &data) };
        if stored != crc {
            return Err(frame("wrong CRC"));
        }
        self.crc = crc;
        self.at += 8 + end;
        Ok(Some((kind, data)))
    }
}

/// Reads the frames of a file, but not the zeros after them. Most of a restored log is zeros. [`Reader`] judges the frames.
pub(super) fn read_frames(mut file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let start = bytes.len();
        file.by_ref().take(8).read_to_end(&mut bytes)?;
        let Some(head @ 1..) = bytes[start..].first_chunk().copied().map(u64::from_le_bytes) else {
            return Ok(bytes);
        };
        let (length, padding) = length_and_padding(head);
        file.by_ref().take((length + padding) as u64).read_to_end(&mut bytes)?;
    }
}

/// Splits the first eight bytes of a frame.
fn length_and_padding(head: u64) -> (usize, usize) {
    let padding = if head >> 63 == 1 { (head >> 56) as usize & 7 } else { 0 };
    ((head & ((1 << 56) - 1)) as usize, padding)
}
