//! The file `log-end`: evidence outside the log that the log exists, and how far it was on disk.
//!
//! A log that has lost its last records looks like a valid, shorter log. This file reveals the loss. A background task
//! updates it within about a second after a sync of the log, so no write waits for it. It names only data that is already
//! synced, so a power cut cannot look like a loss. It fits into one sector, and is overwritten in place.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;
use datadir::{Format, LOG_END_FILE};
use numbering::LogPosition;
use prost::Message;
use raftlog::{LogId, State, Synced};

/// The length of the file. It never changes, so a write needs no space.
const LEN: usize = 256;

/// The record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnd {
    /// The part of the log that was on disk.
    pub synced: Synced,
    /// True: the member has stopped, so the log has nothing later.
    pub is_closed: bool,
}

/// The file has a CRC-32, and this message with its length. No field number may ever get another meaning.
#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint64, tag = "1")]
    owner: u64,
    #[prost(bytes = "bytes", optional, tag = "2")]
    vote: Option<Bytes>,
    /// A term and a position, or nothing.
    #[prost(uint64, repeated, tag = "3")]
    purged: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    last: Vec<u64>,
    #[prost(bool, tag = "5")]
    is_closed: bool,
}

impl LogEnd {
    /// The record of this member in its folder `member`. Owner 0 stands for any member. `None`: it is missing or damaged, and so
    /// proves nothing.
    pub fn read(member: &Path, owner: u64) -> Option<Self> {
        let path = Format::of(member).with_records(|folder| folder.join(LOG_END_FILE));
        let read = fs::read(&path);
        if read.as_ref().map_or_else(|error| error.kind() == io::ErrorKind::NotFound, Vec::is_empty) {
            return None;
        }
        let Some(stored) = read.ok().as_deref().and_then(decode) else {
            tracing::warn!(path = %path.display(), "the record of the log's end is damaged: this start cannot notice a lost end");
            return None;
        };
        let id = |numbers: &[u64]| {
            numbers
                .first_chunk()
                .map(|&[term, position]| LogId { term, position: LogPosition::new(position) })
        };
        let state = State { purged: id(&stored.purged), last: id(&stored.last) };
        let end = Self { synced: Synced { vote: stored.vote, state }, is_closed: stored.is_closed };
        [0, stored.owner].contains(&owner).then_some(end)
    }

    /// Stores the record durably.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn write(&self, member: &Path, owner: u64) -> io::Result<()> {
        let Self { synced: Synced { vote, state }, is_closed } = self.clone();
        let numbers = |id: Option<LogId>| id.iter().flat_map(|id| [id.term, id.position.get()]).collect();
        let stored =
            Stored { owner, vote, purged: numbers(state.purged), last: numbers(state.last), is_closed };
        let mut bytes = stored.encode_length_delimited_to_vec();
        bytes.resize(LEN - size_of::<u32>(), 0);
        let bytes = [&crc32fast::hash(&bytes).to_le_bytes()[..], &bytes].concat();
        Format::of(member).with_records(|folder| overwrite(folder, &bytes))
    }
}

fn overwrite(folder: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = folder.join(LOG_END_FILE);
    let is_new = !path.exists();
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()?;
    if is_new { durable::sync_folder(folder) } else { Ok(()) }
}

fn decode(bytes: &[u8]) -> Option<Stored> {
    let (checksum, bytes) = bytes.get(..LEN)?.split_first_chunk()?;
    Stored::decode_length_delimited(bytes)
        .ok()
        .filter(|_| crc32fast::hash(bytes) == u32::from_le_bytes(*checksum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_reads_back_unless_a_byte_is_wrong_or_it_is_of_another_member() {
        let dir = tempfile::tempdir().expect("a folder");
        let id = Some(LogId { term: u64::MAX, position: LogPosition::MAX });
        let synced = Synced { vote: Some(vec![7; 40].into()), state: State { purged: id, last: id } };
        let end = LogEnd { synced, is_closed: true };
        end.write(dir.path(), u64::MAX).expect("written");
        assert_eq!([u64::MAX, 1].map(|owner| LogEnd::read(dir.path(), owner)), [Some(end), None]);
        let bytes = fs::read(dir.path().join(LOG_END_FILE)).expect("read");
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!((decode(&changed), decode(&bytes[..at])), (None, None), "byte {at}");
        }
    }
}
