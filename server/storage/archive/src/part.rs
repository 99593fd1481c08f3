//! The format of an object with log entries.
//!
//! ```text
//!   ┌──────────┬───────────────────────────────────┬─────────┐
//!   │ QUORLOG2 │ entries and moments, an LZ4 frame │ SHA-256 │
//!   └──────────┴───────────────────────────────────┴─────────┘
//! ```
//!
//! The digest covers all bytes before it. So a reader notices an object that is cut off or damaged.

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::read::DeflateDecoder;
use lz4_flex::frame::{FrameDecoder, FrameEncoder};
use numbering::LogIndex;
use prost::Message;
use sha2::{Digest, Sha256};
use state::entry::NodeRecord;
use state::{Entry, EntryBody, LogId, Node};

use crate::{Branch, Moment};

/// The first bytes of an object. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"QUORLOG2";
/// The first bytes of the first version. It used DEFLATE, which needs much more CPU time.
const MAGIC_DEFLATE: &[u8; 8] = b"QUORLOG1";
/// The length of the digest in bytes.
const DIGEST_LEN: usize = 32;

/// Consecutive entries of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The branch to which the entries belong.
    pub branch: Branch,
    /// The entries. Each index is one more than the one before.
    pub entries: Vec<Entry>,
    /// The times and revisions after some of the entries, at least one for each second with writes. Ascending by index.
    pub moments: Vec<Moment>,
    /// True: a pause between two entries has a moment at its end too, with the same index as the one at its beginning. So a
    /// time without any moment is unknown, and not a pause. Objects of release 1.0.0-rc.2 and earlier do not tell the two apart.
    pub marks_pauses: bool,
}

/// The reason why an object cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The object begins with other bytes.
    #[error("it is damaged, or a newer version of the server wrote it")]
    Format,
    /// The content does not match the digest.
    #[error("it is cut off or damaged: its digest does not match its content")]
    Digest,
    /// The name belongs to other entries.
    #[error("it contains other log entries than its name says")]
    Name,
    /// The content cannot be decoded.
    #[error("its content cannot be decoded: {0}")]
    Content(String),
}

#[derive(Clone, PartialEq, Message)]
struct Content {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    #[prost(uint64, tag = "2")]
    branch: u64,
    /// The index of the first entry.
    #[prost(uint64, tag = "3")]
    first: u64,
    #[prost(message, repeated, tag = "4")]
    entries: Vec<EntryRecord>,
    #[prost(message, repeated, tag = "5")]
    moments: Vec<Moment>,
    #[prost(bool, tag = "6")]
    marks_pauses: bool,
}

/// An entry without its index. An entry that changes nothing has neither a command nor a membership.
#[derive(Clone, PartialEq, Message)]
struct EntryRecord {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(bytes = "bytes", optional, tag = "2")]
    command: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    membership: Option<MembershipRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct MembershipRecord {
    #[prost(bytes = "bytes", tag = "1")]
    opaque: Bytes,
    #[prost(message, repeated, tag = "2")]
    nodes: Vec<NodeRecord>,
}

impl Part {
    /// A part whose moments [mark the pauses](Self::marks_pauses).
    pub fn new(branch: Branch, entries: Vec<Entry>, moments: Vec<Moment>) -> Self {
        Self { branch, entries, moments, marks_pauses: true }
    }

    /// The index of the first entry; 0 if there is none.
    pub fn first(&self) -> u64 {
        self.entries.first().map_or(0, |entry| entry.log_id.index.get())
    }

    /// The index of the last entry; 0 if there is none.
    pub fn last(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.log_id.index.get())
    }

    /// The bytes of the object.
    pub fn encode(self) -> Vec<u8> {
        let content = Content {
            cluster_id: self.branch.cluster_id,
            branch: self.branch.id,
            first: self.first(),
            entries: self.entries.into_iter().map(record).collect(),
            moments: self.moments,
            marks_pauses: self.marks_pauses,
        };
        let mut encoder = FrameEncoder::new(MAGIC.to_vec());
        let written = encoder.write_all(&content.encode_to_vec()).and_then(|()| Ok(encoder.finish()?));
        let mut bytes = written.expect("writing to a vector never fails");
        let digest = Sha256::digest(&bytes);
        bytes.extend_from_slice(&digest);
        bytes
    }

    /// Reads an object.
    ///
    /// # Errors
    /// If the object is damaged, or was not written by [`Part::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Damage> {
        let compressed =
            bytes.strip_prefix(MAGIC).or_else(|| bytes.strip_prefix(MAGIC_DEFLATE)).ok_or(Damage::Format)?;
        let (compressed, digest) = compressed.split_last_chunk::<DIGEST_LEN>().ok_or(Damage::Digest)?;
        if Sha256::digest(&bytes[..bytes.len() - DIGEST_LEN])[..] != digest[..] {
            return Err(Damage::Digest);
        }
        let mut content = Vec::new();
        let read = match bytes.starts_with(MAGIC) {
            true => FrameDecoder::new(compressed).read_to_end(&mut content),
            false => DeflateDecoder::new(compressed).read_to_end(&mut content),
        };
        read.map_err(|error| Damage::Content(error.to_string()))?;
        let content = Content::decode(Bytes::from(content));
        let Content { cluster_id, branch, first, entries, moments, marks_pauses } =
            content.map_err(|error| Damage::Content(error.to_string()))?;
        if first.checked_add(entries.len() as u64 + 1).is_none() {
            return Err(Damage::Content(format!("the index {first} is too large")));
        }
        let entries = (first..).zip(entries).map(|(index, record)| entry(index, record)).collect();
        Ok(Self { branch: Branch { cluster_id, id: branch }, entries, moments, marks_pauses })
    }
}

fn record(Entry { log_id, body }: Entry) -> EntryRecord {
    let (command, membership) = match body {
        EntryBody::Blank => (None, None),
        EntryBody::Command(command) => (Some(command), None),
        EntryBody::Membership { opaque, nodes } => {
            let nodes = nodes.into_iter().map(NodeRecord::from);
            (None, Some(MembershipRecord { opaque, nodes: nodes.collect() }))
        }
    };
    EntryRecord { term: log_id.term, command, membership }
}

fn entry(index: u64, EntryRecord { term, command, membership }: EntryRecord) -> Entry {
    let body = match (command, membership) {
        (Some(command), _) => EntryBody::Command(command),
        (None, Some(MembershipRecord { opaque, nodes })) => {
            let nodes = nodes.into_iter().map(Node::from);
            EntryBody::Membership { opaque, nodes: nodes.collect() }
        }
        (None, None) => EntryBody::Blank,
    };
    Entry { log_id: LogId { term, index: LogIndex::new(index) }, body }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_body() -> impl Strategy<Value = EntryBody> {
        let node = (any::<u64>(), ".{0,5}", any::<bool>()).prop_map(|(id, name, learner)| Node {
            id,
            peer_urls: vec![name.clone(); 2],
            name,
            learner,
        });
        prop_oneof![
            Just(EntryBody::Blank),
            vec(any::<u8>(), 0..50).prop_map(|command| EntryBody::Command(command.into())),
            (vec(any::<u8>(), 0..9), vec(node, 0..3))
                .prop_map(|(opaque, nodes)| EntryBody::Membership { opaque: opaque.into(), nodes }),
        ]
    }

    /// Regression: the indexes of the entries overflowed.
    #[test]
    fn the_greatest_index_is_refused() {
        let entries = vec![Entry { log_id: LogId { term: 1, index: LogIndex::MAX }, body: EntryBody::Blank }];
        let part = Part::new(Branch { cluster_id: 1, id: 1 }, entries, Vec::new());
        assert!(matches!(Part::decode(&part.encode()), Err(Damage::Content(_))));
    }

    /// An archive keeps its objects for weeks, also across an upgrade.
    #[test]
    fn objects_of_the_first_version_can_be_read() {
        let entry = Entry {
            log_id: LogId { term: 2, index: LogIndex::new(5) },
            body: EntryBody::Command("put".into()),
        };
        let content = Content { first: 5, entries: vec![record(entry.clone())], ..Content::default() };
        let mut encoder =
            flate2::write::DeflateEncoder::new(b"QUORLOG1".to_vec(), flate2::Compression::fast());
        encoder.write_all(&content.encode_to_vec()).expect("a vector");
        let mut bytes = encoder.finish().expect("a vector");
        bytes.extend(Sha256::digest(&bytes));
        assert_eq!(Part::decode(&bytes).map(|part| part.entries), Ok(vec![entry]));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn entries_read_back_and_damage_is_found(
            first in 1..u64::MAX / 2,
            bodies in vec((any::<u64>(), any_body()), 1..20),
            moments in vec((any::<u64>(), any::<i64>(), any::<u64>()), 0..5),
            damaged in any::<prop::sample::Index>(),
        ) {
            let entries = (first..).zip(bodies).map(|(index, (term, body))| Entry { log_id: LogId { term, index: LogIndex::new(index) }, body });
            let moments = moments.into_iter().map(|(index, revision, time)| Moment { index, revision, time });
            let branch = Branch { cluster_id: 7, id: first };
            let part = Part::new(branch, entries.collect(), moments.collect());
            let mut bytes = part.clone().encode();
            prop_assert_eq!(Part::decode(&bytes), Ok(part));
            let at = damaged.index(bytes.len());
            prop_assert!(Part::decode(&bytes[..at]).is_err(), "cut off after {} bytes", at);
            bytes[at] ^= 0x10;
            let damage = if at < MAGIC.len() { Damage::Format } else { Damage::Digest };
            prop_assert_eq!(Part::decode(&bytes), Err(damage));
        }
    }
}
