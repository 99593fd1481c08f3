//! The last step: the cluster changes from etcd's protocol to Quorate's, without an election.
//!
//! ```text
//!   each member is sealed ─► the leader appends an alignment, and the ─► a member learns that this entry is committed
//!   (no etcd can return)     same members in openraft's form             (from its log, or from a call in Quorate's protocol)
//! ```
//!
//! No change of the members comes between the first seal and that entry, and a sealed member has the members on its disk.
//! So all members have the same quorum, whichever protocol they speak.

use std::sync::Arc;

use base::error::Unavailable;
use base::threads;
use datadir::mixed::SEALED;
use openraft::async_runtime::WatchReceiver;
use openraft::{EntryPayload, Precondition};
use proto::command::Archived;
use raftlog::LogId;
use state::etcd_log::Corrections;
use tokio::sync::watch;

use super::Etcd;
use crate::types::Term;

/// The progress of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// It can go back to etcd.
    Open,
    /// It cannot.
    Sealed,
    /// It knows that the last step is committed.
    Finishing,
    /// It takes no further entry or snapshot in etcd's protocol.
    Switching,
    /// It speaks Quorate's protocol.
    Finished,
}

impl Etcd {
    /// True if the way back is closed.
    pub fn is_sealed(&self) -> bool {
        *self.stage.borrow() >= Stage::Sealed
    }

    /// Closes the way back, after all applied entries are on disk.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn seal(&self) -> anyhow::Result<()> {
        let reader = self.settings.reader.clone();
        threads::blocking(move || reader.flush()).await??;
        self.record(SEALED, String::new()).await?;
        self.advance(Stage::Sealed);
        Ok(())
    }

    /// On the leader: begins the last step.
    pub fn begin_finish(self: &Arc<Self>) -> Finishing {
        Finishing { etcd: Arc::clone(self), changes: self.changes.watch(), term: self.status.leader().term }
    }

    /// Another member calls in Quorate's protocol. Returns true once this one speaks it too, and false if it must not.
    pub async fn follow_finished_peer(&self) -> bool {
        if self.is_sealed() {
            self.advance(Stage::Finishing);
            self.finished().await;
        }
        self.is_finished()
    }

    /// Returns when this member speaks Quorate's protocol.
    pub async fn finished(&self) {
        self.reached(Stage::Finished).await;
    }

    /// True once this member speaks Quorate's protocol.
    pub fn is_finished(&self) -> bool {
        *self.stage.borrow() == Stage::Finished
    }

    pub(super) fn advance(&self, to: Stage) {
        self.stage.send_modify(|stage| *stage = to.max(*stage));
    }

    pub(super) async fn reached(&self, stage: Stage) {
        self.stage.subscribe().wait_for(|now| *now >= stage).await.ok();
    }
}

/// The last step, on the leader.
pub struct Finishing {
    etcd: Arc<Etcd>,
    changes: watch::Receiver<Vec<LogId>>,
    term: u64,
}

impl Finishing {
    /// Appends the alignment with these additions, and changes the protocol. All members must be sealed.
    ///
    /// # Errors
    /// If the members or the leader have changed since [`Etcd::begin_finish`].
    pub async fn run(self, corrections: Corrections, archived: Option<Archived>) -> Result<(), Unavailable> {
        let Self { etcd, mut changes, term } = self;
        let runtime = etcd.peers.runtime();
        let finishing = async move {
            let turn = etcd.turn.write().await;
            if etcd.changes.first().is_some()
                || changes.has_changed().unwrap_or(true)
                || !etcd.append_alignment(term, &corrections, archived).await
            {
                return Err(Unavailable::NoLeader);
            }
            let core = etcd.core();
            let members = core.metrics().borrow_watched().membership_config.membership().clone();
            let in_term = Precondition::CommittedLeaderId { committed_leader_id: Term::new(term) };
            tokio::select! {
                biased;
                _appended = changes.changed() => drop(turn),
                _refused = core.append_membership(members, EntryPayload::Blank, [in_term]) => return Err(Unavailable::NoLeader),
            }
            let finished = tokio::time::timeout(etcd.peers.timeouts().request(), etcd.finished());
            finished.await.map_err(|_elapsed| Unavailable::TimedOut)
        };
        // A task of its own holds the turn even if the client leaves.
        runtime.spawn(finishing).await.unwrap_or(Err(Unavailable::Stopped))
    }
}
