//! Finds the history of a newcomer in its own state and log.

use histories::HistoryId;
use prost::Message;
use proto::command::Command;
use proto::command::command::Op;
use raftlog::Log;
use state::{EntryBody, Reader};

/// The log is read in parts of this size. Before its first commands, it has only small entries.
const READ_BYTES: usize = 4 << 10;

/// The history, if it is certain. `of_peer` is the history of a peer, which proves that its `Begin` is committed.
///
/// The state alone would not do. After a crash, the log may have acknowledged writes, although the state has no `Begin` yet.
pub(super) fn history(reader: &Reader, log: &Log, of_peer: Option<HistoryId>) -> Option<HistoryId> {
    // In this order: the log may only be purged up to a state that has the history.
    let applied = reader.view().applied().index;
    if let Some(id) = reader.first_history() {
        return Some(HistoryId(id));
    }
    let end = log.state().last?.position + 1;
    let mut next = applied.next_position();
    let mut begun = None;
    while next < end {
        let entries = log.read(next..end, READ_BYTES).ok()?;
        entries.first().filter(|first| first.log_id.position == next)?;
        next = entries.last()?.log_id.position + 1;
        for entry in entries.into_iter().filter_map(raftformat::to_state) {
            let EntryBody::Command(command) = entry.body else { continue };
            match Command::decode(command).ok().and_then(|command| command.op) {
                Some(Op::Begin(begin)) => begun = begun.or(Some(HistoryId(begin.history))),
                _ => return Some(begun.unwrap_or(HistoryId::ZERO)),
            }
        }
    }
    begun.filter(|_| begun == of_peer)
}
