//! The apply thread skips entries while the state is stuck, and replaces the state by that of another member.
//!
//! Invariants
//!  1. Readers never see an older state than before, and the state on disk never ends before the log begins.
//!  2. A repair installs only a state whose last entry this member's log has committed, with the same term. So log, vote and
//!     membership need no change.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base::shutdown::fatal;
use datadir::Cause;
use observe::metrics::METRICS;
use state::{EntryBody, Fault, LogId};
use tracing::warn;

use super::{ApplySink, Batch, Position, Waiter, Worker, read_after};
use crate::storage::machine::Machine;
use crate::types::Indexed;

impl<M: Machine, S: ApplySink> Worker<M, S> {
    /// Skips committed entries that the stuck state cannot apply. Their proposers get `Refusal::Corrupt`. A change of the
    /// membership still updates the list of peers.
    pub(super) fn skip(&mut self, batch: Batch) {
        for (entry, waiter) in batch {
            self.skipped = self.skipped.max(Some(entry.log_id));
            if let EntryBody::Membership { opaque, .. } = &entry.body {
                self.set_members(entry.log_id.index, opaque);
            }
            if let Some(Waiter::Local(responder) | Waiter::ForMember(responder)) = waiter {
                responder.send(state::Reply { revision: 0, result: Err(state::Refusal::Corrupt) });
            }
        }
    }

    /// The last committed entry that this thread has applied or skipped.
    pub(super) fn given(&self) -> LogId {
        self.skipped.unwrap_or_else(|| self.machine.applied())
    }

    /// Installs the state of a leader whose log no longer has the entries that this member lacks.
    pub(super) fn install(&mut self, files: &Path) -> Position {
        METRICS.server.snapshot_apply_in_progress.set(1);
        let finding = self.status.fence.finding();
        let kept = finding.as_ref().and_then(|finding| {
            let failed = |error: &anyhow::Error| warn!(error = format!("{error:#}"), "the old state is lost");
            self.keep_state(finding.cause).inspect_err(failed).ok()
        });
        self.machine.install(files, &mut |_| Ok(Vec::new())).unwrap_or_else(|fault| fatal(&fault));
        let position = self.replaced(finding, kept);
        METRICS.server.snapshot_apply_in_progress.set(0);
        position
    }

    /// Installs a state that another member has lent. Before readers see it, the new state applies the later entries of
    /// this member's log, up to `given()`.
    pub(super) fn repair(&mut self, files: &Path) -> anyhow::Result<()> {
        // A Raft snapshot from the leader may have replaced the state and lifted the fence during the transfer.
        let Some(finding) = self.status.fence.finding() else { return Ok(()) };
        let kept = self.keep_state(finding.cause)?;
        let log = &self.log;
        let given = self.given();
        let mut later = |applied| {
            committed_after(log, applied, given)
                .map_err(|source| Fault::Io { path: files.to_owned(), source })
        };
        self.machine.install(files, &mut later)?;
        ensure!(self.machine.applied() == given, "the new state has not reached entry {}", given.index);
        self.replaced(Some(finding), Some(kept));
        Ok(())
    }

    /// Keeps the files of the state as evidence. Returns their folder.
    fn keep_state(&self, cause: Cause) -> anyhow::Result<PathBuf> {
        let repairs = self.repairs.as_ref().context("the member has no directory")?;
        match cause {
            Cause::Outvoted => repairs.keep_outvoted(|dir| Ok(self.machine.checkpointer()(dir).map(drop)?)),
            _ => repairs.keep_damaged(),
        }
    }

    /// Publishes a new state. `finding` is the fault of the old one, and `kept` the folder of its files.
    fn replaced(&mut self, finding: Option<datadir::Fence>, kept: Option<PathBuf>) -> Position {
        let position = self.position();
        debug_assert!(
            position.applied.index >= self.log.state().purged.log_index(),
            "the log continues the new state"
        );
        self.sink.replaced(position.applied);
        self.status.fingerprints.replaced();
        self.skipped = None;
        self.status.forwarded.entries_skipped();
        self.status.set_committed(position.applied.index);
        self.publish_membership();
        self.status.set_applied(position.applied.index);
        if let (Some(datadir::Fence { reason, .. }), Some(repairs)) = (finding, &self.repairs) {
            repairs.record(false, &reason);
            let old_files = kept.map(|kept| kept.display().to_string());
            warn!(
                reason,
                old_files, "this member has repaired itself: it got its data from the others; check its disk"
            );
        }
        debug_assert_eq!(
            self.status.status().applied,
            position.applied.index,
            "readers see the new state before the fence is lifted"
        );
        self.status.fence.lift();
        self.status.check_again.notify_one();
        position
    }
}

/// The entries after `applied`, up to `committed`. Fails unless this log has committed `applied`, with the same term.
fn committed_after(log: &raftlog::Log, applied: LogId, committed: LogId) -> io::Result<Vec<state::Entry>> {
    if applied == committed {
        return Ok(Vec::new());
    }
    let index = applied.index;
    // The log still knows the id of the last purged entry, although it cannot read that entry.
    let is_purged = log.state().purged.is_some_and(|id| raftformat::state_id(id) == applied);
    if index > committed.index
        || !is_purged && read_after(log, index.saturating_sub(1), index)?[0].log_id != applied
    {
        return Err(io::Error::other(format!("this member has not committed its last entry, {applied:?}")));
    }
    read_after(log, index, committed.index)
}
