//! The observer of a member's apply thread.

use std::sync::{Arc, Weak};

use numbering::LogIndex;
use parking_lot::Mutex;
use server::process::simulated::{ApplyObserver, Member};
use state::{Block, Entry, EntryBody, Fingerprint, LogId, Reply};

use crate::mutant::Mutant;
use crate::net::Id;
use crate::oracle::Oracle;

/// Reports everything that a member does to the oracle, and injects some of the deliberate bugs.
pub struct OracleWitness {
    pub id: Id,
    /// `None`: the run has several histories.
    pub oracle: Option<Arc<Mutex<Oracle>>>,
    pub member: Weak<Mutex<Option<Member>>>,
    pub mutant: Option<Mutant>,
    pub sent: u64,
    /// Whether the member was opened with existing data and has not applied a command since.
    pub restarted: bool,
}

impl ApplyObserver for OracleWitness {
    fn opened(&mut self, applied: LogId) {
        self.restarted = applied.index > LogIndex::NONE;
        if let Some(oracle) = &self.oracle {
            oracle.lock().opened(self.id, applied);
        }
    }

    fn applied(&mut self, entries: &[Entry], replies: &[Reply], fingerprints: &[(LogIndex, Fingerprint)]) {
        if let Some(oracle) = &self.oracle {
            oracle.lock().applied(self.id, entries, replies, fingerprints);
        }
    }

    fn installed(&mut self, applied: LogId) {
        let log = self.member.upgrade().and_then(|member| Some(member.lock().as_ref()?.log.clone()));
        if let Some(oracle) = &self.oracle {
            oracle.lock().installed(self.id, applied, log.as_ref());
        }
    }

    fn applying(&mut self, entries: &mut [Entry]) {
        if self.mutant == Some(Mutant::CommandSkipped)
            && let Some(entry) = entries.iter_mut().find(|entry| matches!(entry.body, EntryBody::Command(_)))
            && std::mem::take(&mut self.restarted)
        {
            entry.body = EntryBody::Blank;
        }
    }

    fn notifying(&mut self, blocks: &mut [Block]) {
        let before = self.sent;
        self.sent += blocks.len() as u64;
        if self.mutant == Some(Mutant::EventLost)
            && before / 300 != self.sent / 300
            && let Some(block) = blocks.last_mut()
        {
            block.events.clear();
        }
    }
}
