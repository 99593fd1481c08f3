//! The apply thread's steps after an entry has met a damaged block.
//!
//! RocksDB also refuses all writes once one of its merges has met such a block. A member with peers then refuses clients, and skips
//! all entries until a repair has replaced its state. A lone member serves what it can, so it applies all entries before the
//! failed one. It applies no later entry: that would leave out a write which may already be acknowledged, or archived.

use std::vec;

use base::shutdown::{fatal, stop_following};
use datadir::Cause;
use state::{Fault, LogId, Refusal, Reply};

use super::{ApplySink, Waiter, Worker, count_members, read_after, record_if_stuck};
use crate::storage::machine::Machine;

/// Returns true if the process can continue after the fault: the fault is a damaged block, the member has no peers, and
/// its state could be reloaded. The reload drops the half-applied changes, but none that readers have seen.
pub(super) fn goes_on(machine: &mut impl Machine, sink: &mut impl ApplySink, fault: &Fault) -> bool {
    let goes_on = fault.is_bad_block() && count_members(machine) == Some(1) && machine.reload();
    if goes_on {
        sink.replaced(machine.applied());
    }
    goes_on
}

impl<M: Machine, S: ApplySink> Worker<M, S> {
    /// Handles a fault in a batch of entries with these ids. A lone member reloads its state, and applies the entries one
    /// by one, to find the entry that needs the damaged block. It skips that entry and all later ones: they stay in the
    /// log, unapplied. A member with peers skips the whole batch. If the member cannot continue (see `goes_on`), the process ends.
    pub(super) fn after_fault(
        &mut self,
        fault: &Fault,
        ids: Vec<LogId>,
        waiters: vec::IntoIter<Option<Waiter>>,
    ) {
        if record_if_stuck(&self.machine, &self.status, fault) {
            // The state in memory may be half changed. But the fence keeps clients out until another state replaces it.
            self.machine.stop_writing();
            self.skipped = Some(self.machine.applied());
        } else {
            self.reload_or_end(fault);
        }
        for (id, waiter) in ids.into_iter().zip(waiters) {
            match self.skipped {
                Some(_) => self.skip(vec![(self.entry(id), waiter)]),
                None => self.apply_singly(id, waiter),
            }
        }
    }

    /// Applies one entry: first with its response, and after a fault without it, because only the response may need the
    /// damaged block. The proposer then gets `ResponseLost`, as it does if the failed batch had already applied the
    /// entry. If the second try fails too, the member is stuck.
    fn apply_singly(&mut self, id: LogId, waiter: Option<Waiter>) {
        let mut waiters = vec![waiter].into_iter();
        if id > self.machine.applied() && self.try_apply(id, &mut waiters).is_ok() {
            return;
        }
        let waiter = waiters.next().flatten();
        if let Err(fault) = self.try_apply(id, &mut vec![None].into_iter())
            && id > self.machine.applied()
        {
            self.status
                .fence
                .raise(Cause::Stuck, &format_args!("entry {} needs a damaged block: {fault}", id.index));
            self.skipped = Some(self.machine.applied());
            return self.skip(vec![(self.entry(id), waiter)]);
        }
        if let Some(Waiter::Local(responder) | Waiter::ForMember(responder)) = waiter {
            responder.send(Reply { revision: 0, result: Err(Refusal::ResponseLost) });
        }
    }

    fn try_apply(&mut self, id: LogId, waiters: &mut vec::IntoIter<Option<Waiter>>) -> Result<(), Fault> {
        let mut entries = vec![self.entry(id)].into_iter();
        self.apply(&[id], &mut entries, waiters).inspect_err(|fault| self.reload_or_end(fault))
    }

    fn reload_or_end(&mut self, fault: &Fault) {
        if let Fault::EtcdEntry { .. } = fault {
            stop_following(fault);
        }
        if !goes_on(&mut self.machine, &mut self.sink, fault) {
            fatal(fault);
        }
        self.status.fingerprints.replaced();
        self.status.set_applied(self.machine.applied().index);
    }

    fn entry(&self, id: LogId) -> state::Entry {
        read_after(&self.log, id.index - 1, id.index).unwrap_or_else(|error| fatal(&error)).remove(0)
    }
}
