//! The file `member/covered`: a committed log entry, and the members at that entry.
//!
//! The state also stores a committed entry and its membership. This copy lets a member vote when its state does not open:
//! the log has all later changes of the membership. That holds only if the log has every entry after the recorded one. So
//! the log must not be purged beyond that entry before the record is updated.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use datadir::COVERED_FILE;
use numbering::LogIndex;
use prost::Message;
use raftformat::MembershipRecord;
use state::LogId;

/// The record. It exists only for a cluster that speaks Quorate's peer protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Covered {
    /// The entry.
    pub last: LogId,
    /// The last membership up to there: its entry, and a [`MembershipRecord`].
    pub membership: (LogId, Bytes),
}

/// The file has a CRC-32, and this message. No field number may ever get another meaning.
#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(uint64, tag = "1")]
    owner: u64,
    /// The term and the index of the entry, and those of the membership.
    #[prost(uint64, repeated, tag = "2")]
    ids: Vec<u64>,
    #[prost(bytes = "bytes", tag = "3")]
    membership: Bytes,
}

impl Covered {
    /// The record of this member in its folder `member`. `None`: it is missing or damaged.
    pub fn read(member: &Path, owner: u64) -> Option<Self> {
        let file = fs::read(member.join(COVERED_FILE)).ok()?;
        let (checksum, bytes) = file.split_first_chunk()?;
        let stored = Stored::decode(bytes).ok().filter(|stored| stored.owner == owner)?;
        let [term, index, membership_term, membership_index] = stored.ids[..] else { return None };
        let membership =
            (LogId { term: membership_term, index: LogIndex::new(membership_index) }, stored.membership);
        (crc32fast::hash(bytes) == u32::from_le_bytes(*checksum))
            .then_some(Self { last: LogId { term, index: LogIndex::new(index) }, membership })
    }

    /// Stores the record durably.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn write(&self, member: &Path, owner: u64) -> anyhow::Result<()> {
        let Self { last, membership: (at, membership) } = self.clone();
        let bytes =
            Stored { owner, ids: vec![last.term, last.index.get(), at.term, at.index.get()], membership }
                .encode_to_vec();
        datadir::write(member, COVERED_FILE, [&crc32fast::hash(&bytes).to_le_bytes()[..], &bytes].concat())
    }

    /// The members.
    pub fn nodes(&self) -> Vec<state::Node> {
        let record = MembershipRecord::decode(self.membership.1.clone()).unwrap_or_default();
        record.nodes.into_iter().map(Into::into).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_reads_back_unless_a_byte_is_wrong_or_it_is_of_another_member() {
        let dir = tempfile::tempdir().expect("a folder");
        let covered = Covered {
            last: LogId { term: 3, index: LogIndex::new(9) },
            membership: (LogId { term: 2, index: LogIndex::new(4) }, "ab".into()),
        };
        covered.write(dir.path(), 7).expect("written");
        assert_eq!([7, 1].map(|owner| Covered::read(dir.path(), owner)), [Some(covered), None]);
        let path = dir.path().join(COVERED_FILE);
        let bytes = fs::read(&path).expect("read");
        assert_eq!(bytes[4..], *b"\x08\x07\x12\x04\x03\x09\x02\x04\x1a\x02ab", "the format never changes");
        for at in 0..bytes.len() {
            for damaged in [[&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat(), bytes[..at].to_vec()]
            {
                fs::write(&path, damaged).expect("written");
                assert_eq!(Covered::read(dir.path(), 7), None, "byte {at}");
            }
        }
    }
}
