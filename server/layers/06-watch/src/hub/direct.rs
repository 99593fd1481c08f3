//! Gives a few changes to the watchers on the apply thread, without the thread `watch`.
//!
//! So the events of a quiet cluster are queued before the response to their put, and one thread less wakes up. The apply
//! thread must not wait. So it leaves the changes to the dispatcher if the table is locked, if requests are deferred, if
//! many watchers match, or if a watcher needs a previous record that may be on disk.

use base::shutdown::fatal;
use state::{Block, Event, Fault};

use super::shared::Shared;
use crate::changes::Changes;
use crate::table::Table;

/// The most bytes in the records of the changes that are sent directly.
const BYTES_MAX: usize = 64 << 10;
/// The most events: one for each change and each of its watchers.
pub const EVENTS_MAX: usize = 128;

/// Delivers the blocks, or leaves them to the dispatcher.
pub fn publish(shared: &Shared, mut blocks: Vec<Block>) {
    if let Err(fault) = try_dispatch(shared, &mut blocks) {
        fatal(&fault);
    }
    shared.inbox.put(blocks, shared.options.inbox_bytes_max);
}

/// Delivers the blocks to the watchers and takes them, if this is quick. Otherwise `blocks` stays as it is.
fn try_dispatch(shared: &Shared, blocks: &mut Vec<Block>) -> Result<(), Fault> {
    let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return Ok(()) };
    let first = first.revision;
    let last = last.revision;
    let changes = || blocks.iter().flat_map(|block| &block.events);
    let is_small = changes().nth(EVENTS_MAX).is_none()
        && changes().map(|change| change.kv.len()).sum::<usize>() <= BYTES_MAX;
    if !is_small || shared.budget.is_full() || shared.inbox.has_unserved_requests() {
        return Ok(());
    }
    let Some(mut table) = shared.table.try_lock() else { return Ok(()) };
    // The dispatcher has no work left if the table has reached the revision before the first block.
    if table.counts().streams == 0 || table.dispatched() + 1 != first {
        return Ok(());
    }
    let view = shared.store.view();
    let mut events = 0;
    let is_at_hand = |change: &Event| {
        let is_small = change.previous_len as usize <= BYTES_MAX;
        change.previous.is_none_or(|previous| is_small && previous.main < first && view.is_cached(previous))
    };
    for change in changes() {
        for watcher in table.synced_watchers_of(&change.key, EVENTS_MAX + 1) {
            events += 1;
            if events > EVENTS_MAX || watcher.form.prev_kv && !is_at_hand(change) {
                return Ok(());
            }
        }
    }
    let mut changes = Changes::default();
    blocks.drain(..).for_each(|block| changes.push_block(block));
    table.dispatch(&mut changes, last, &*view)?;
    Table::unlock_and_wake(table);
    Ok(())
}
