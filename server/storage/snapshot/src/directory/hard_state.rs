//! Reads and writes the Raft state of a member whose cluster goes on while its program is replaced.

use std::path::Path;

use prost::Message;

use super::stopped::{Tail, known_to_raft};
use super::wal::{Kind, Writer};
use super::{FIRST, PREALLOCATED, Position, Refusal, Restored, Roster, raft, write};
use crate::Error;
use crate::bbolt::Database;
use crate::schema::Meta;

/// Everything beside the database that a member must not forget.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HardState {
    /// The last entry in the database.
    pub applied: Position,
    /// The members at that entry.
    pub roster: Roster,
    /// All later entries, committed or not. Each is an encoded `raftpb.Entry`.
    pub entries: Vec<Vec<u8>>,
    /// The member's term.
    pub term: u64,
    /// Its vote in that term; 0 for none.
    pub vote: u64,
    /// The last entry that is known as committed.
    pub commit: u64,
}

impl HardState {
    /// Reads the directory for which [`Restored::read_stopped`] has returned `stopped`.
    ///
    /// # Errors
    /// When a file cannot be read, or the database does not name its last entry and its members.
    pub fn read(image: &Database, wal: &Path, stopped: &Restored) -> Result<Self, Refusal> {
        let lacks = |what: &str| {
            Refusal::Used(format!("its database lacks {what} (start etcd again, and stop it with SIGTERM)"))
        };
        let meta = Meta::read(image)?;
        let mut roster = Roster::read(image)?;
        let index = meta.consistent_index.unwrap_or_default();
        let Tail { applied_term, lacking, state, last, .. } = Tail::after(index, wal)?;
        if applied_term == 0 {
            return Err(lacks("its position in the log"));
        }
        roster.members = match lacking.iter().all(|entry| entry.kind() == raft::ENTRY_NORMAL) {
            true => stopped.members.clone(),
            false => known_to_raft(&roster.members, &meta).ok_or_else(|| lacks("a change of the members"))?,
        };
        // etcd writes the entries of a new term first, and answers only after the term.
        let (term, vote) = (state.term(), state.vote()).max((last.term, 0));
        Ok(Self {
            applied: Position { term: applied_term, index },
            roster,
            entries: lacking.iter().map(Message::encode_to_vec).collect(),
            term,
            vote,
            commit: state.commit().clamp(index, last.index),
        })
    }

    /// Writes Raft's snapshot into the directory `snap`, and the log into `wal`. Syncs the files, but not the directories.
    ///
    /// # Errors
    /// When a file exists, or cannot be written.
    pub fn write(self, cluster_id: u64, member_id: u64, snap: &Path, wal: &Path) -> Result<(), Error> {
        self.roster.save(self.applied, snap)?;
        let mut log = Writer::new(cluster_id, member_id);
        log.put(Kind::Snapshot, Some(self.roster.record(self.applied)));
        for entry in self.entries {
            log.put(Kind::Entry, Some(entry));
        }
        let state =
            raft::HardState { term: Some(self.term), vote: Some(self.vote), commit: Some(self.commit) };
        log.put(Kind::State, Some(state.encode_to_vec()));
        write(&wal.join(FIRST), &log.finish(), PREALLOCATED, 0o600)
    }
}
