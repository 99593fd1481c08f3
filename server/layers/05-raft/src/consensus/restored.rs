//! Keeps a member that was restored without the others from electing a leader.
//!
//! A restore with the cluster's token gives a member its old id, but not the entries that it acknowledged. Its log is so short
//! that Raft would vote for any other member, also for one that lacks those entries.
//!
//! Each member that runs publishes its client URLs in the log. So a candidate knows whether a voter has run in its history,
//! and tells that voter. A voter that has run, but whose log ends at a restore, has forgotten entries. A member of a whole
//! restore that only starts late has published nothing, and votes.
//!
//! While such a candidate keeps asking, the voter takes part in no election at all. Otherwise two restored members would elect
//! each other, and serve without the writes that the candidate still has.
//!
//! A leader that has lost its quorum does not resume with such a voter. Its heartbeat would fence the voter, although
//! the operator may be about to restore the leader too. It steps down, and becomes such a candidate.

use std::time::{Duration, Instant};

use diagnosis::GUIDES;
use numbering::LogIndex;
use observe::repeats::Repeats;
use parking_lot::Mutex;
use proto::peer as pb;
use state::Reader;

/// A candidate that has not asked for so many election timeouts has stopped.
const TIMEOUTS_OF_SILENCE: u32 = 5;

static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

/// Both sides of the check.
pub(crate) struct RestoreCheck {
    /// `None`: the state machine has no reader, and takes no part.
    reader: Option<Reader>,
    silence: Duration,
    /// When a candidate last said that this member has run.
    reminded_at: Mutex<Option<Instant>>,
}

impl RestoreCheck {
    pub fn new(reader: Option<Reader>, election_timeout: Duration) -> Self {
        Self { reader, silence: election_timeout * TIMEOUTS_OF_SILENCE, reminded_at: Mutex::default() }
    }

    /// On the candidate or the leader: returns true if this voter has published its client URLs.
    pub fn has_run(&self, voter: u64) -> bool {
        self.reader.as_ref().is_some_and(|reader| reader.has_published(voter))
    }

    /// On the voter: returns true if it must refuse the candidate, and logs the reason. `log_end` is its own last entry.
    pub fn refuses(&self, request: &pb::VoteRequest, log_end: LogIndex) -> bool {
        if request.voter_has_run {
            *self.reminded_at.lock() = Some(Instant::now());
        }
        let refuses = self.abstains(log_end);
        if refuses && request.voter_has_run && LOGGED.allow("restored") {
            tracing::error!(
                candidate = format!("{:x}", request.vote.unwrap_or_default().candidate),
                "this member refuses to vote after its restore: it has run in the candidate's cluster, and has forgotten those \
                 writes. To go back to the snapshot, stop all members and restore each one. To keep the data of the others, \
                 see {GUIDES}/server/docs/runbooks.md#members-have-different-histories"
            );
        }
        refuses
    }

    /// Returns true if this member must neither vote nor campaign. `log_end` is its last entry.
    pub fn abstains(&self, log_end: LogIndex) -> bool {
        let is_reminded = self.reminded_at.lock().is_some_and(|at| at.elapsed() < self.silence);
        is_reminded && self.is_just_restored(log_end)
    }

    /// Returns true if this member has received no entry since a restore. `log_end` is its last entry.
    pub fn is_just_restored(&self, log_end: LogIndex) -> bool {
        self.reader.as_ref().and_then(Reader::just_restored_at) == Some(log_end)
    }
}
