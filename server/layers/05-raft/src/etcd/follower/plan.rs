//! Decides what openraft gets for a message of etcd's leader. It does no I/O.
//!
//! etcd names the last committed entry by its index, and openraft also needs its term. A wrong term could commit wrong
//! entries. So the term comes from the message, or from a part of the log that is known to match the leader's.

use numbering::EtcdTerm;
use proto::raftpb::{Entry, Kind, Message};

/// Names an entry in the numbers of etcd's messages. Index 0 has term 0, and means no entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdLogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The first entry has 1.
    pub index: u64,
}

/// This member's log, in etcd's numbers.
pub struct Log<'a> {
    /// The term of an entry. `None`: the log has no such entry.
    pub term_at: &'a dyn Fn(u64) -> Option<u64>,
    /// The last index.
    pub last: u64,
    /// The last committed index.
    pub committed: u64,
}

/// The next step for a message.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// openraft gets these entries, which may be none.
    Append {
        /// The entry before them. The log has it, unless its index is 0.
        previous: EtcdLogId,
        /// The new entries.
        entries: Vec<Entry>,
        /// The last committed entry, if it is new.
        commit: Option<EtcdLogId>,
    },
    /// The log lacks the previous entry. It may match the leader's up to this one.
    Reject(EtcdLogId),
    /// The snapshot replaces the state and the log.
    Install(EtcdLogId),
}

/// The reason why a message has no step.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// No leader sends such a message.
    #[error("its terms or indexes are not in order")]
    Malformed,
    /// The leader has another history.
    #[error(
        "etcd's log differs from this member's at the committed entry {0}: etcd was restored, or founded again"
    )]
    Contradicts(u64),
    /// This member has lost acknowledged entries.
    #[error("this member lacks the entry {0}, which it had acknowledged: its data directory is lost or old")]
    Lost(u64),
}

/// The last entry that an append or a snapshot covers.
pub fn end_of(message: &Message) -> EtcdLogId {
    let position = message.snapshot.as_ref().and_then(|snapshot| snapshot.position.as_ref());
    match position.filter(|_| message.kind() == Kind::Snapshot) {
        Some(position) => EtcdLogId { term: position.term, index: position.index },
        None => message.entries.last().map_or(start_of(message), id),
    }
}

/// Adds a message to the append before it, so that both need one sync. Returns false if they do not belong together.
/// Until its first response arrives, a leader repeats the same entries at each heartbeat.
pub fn merge(append: &mut Message, next: &mut Message) -> bool {
    let end = end_of(append);
    let known =
        end.index.checked_sub(next.index).filter(|_| next.index >= append.index).map(|known| known as usize);
    let joint =
        known.and_then(|known| std::iter::once(start_of(next)).chain(next.entries.iter().map(id)).nth(known));
    let follows = next.kind() == Kind::Heartbeat || next.kind() == Kind::Append && joint == Some(end);
    let fits =
        follows && append.kind() == Kind::Append && (append.from, append.term) == (next.from, next.term);
    if fits {
        append.entries.extend(next.entries.drain(..).skip(known.unwrap_or(0)));
        append.commit = append.commit.max(next.commit);
    }
    fits
}

/// The step for a message of the current leader.
///
/// # Errors
/// When Raft's rules exclude the message.
pub fn step(message: Message, log: &Log<'_>) -> Result<Step, Unfit> {
    let end = end_of(&message);
    if end.term > message.term || (end.term == 0) != (end.index == 0) {
        return Err(Unfit::Malformed);
    }
    match message.kind() {
        Kind::Append => append(message, log),
        // The leader commits here only entries that this member has acknowledged to it.
        Kind::Heartbeat if message.commit > log.committed => {
            let previous = log.id_at(message.commit).ok_or(Unfit::Lost(message.commit))?;
            Ok(Step::Append { previous, entries: Vec::new(), commit: Some(previous) })
        }
        Kind::Snapshot if end.index > log.committed => match Some(end) > log.id_at(log.committed) {
            true => Ok(Step::Install(end)),
            false => Err(Unfit::Contradicts(log.committed)),
        },
        _ => Ok(nothing()),
    }
}

fn append(message: Message, log: &Log<'_>) -> Result<Step, Unfit> {
    let start = start_of(&message);
    let end = end_of(&message);
    let Message { mut entries, commit, .. } = message;
    let ids = || std::iter::once(start).chain(entries.iter().map(id));
    let follows = |(one, next): (EtcdLogId, EtcdLogId)| {
        one.index.checked_add(1) == Some(next.index) && one.term.max(EtcdTerm::FOUNDING.get()) <= next.term
    };
    if !ids().zip(ids().skip(1)).all(follows) || start.index == 0 && start.term != 0 {
        return Err(Unfit::Malformed);
    }
    let committed = || ids().take_while(|id| id.index <= log.committed);
    if let Some(other) = committed().find(|id| log.id_at(id.index).is_some_and(|own| own != *id)) {
        return Err(Unfit::Contradicts(other.index));
    }
    if end.index <= log.committed {
        return Ok(nothing());
    }
    let previous = committed().last().unwrap_or(start);
    if log.id_at(previous.index) != Some(previous) {
        let mut earlier =
            (log.committed..=previous.index.min(log.last)).rev().filter_map(|index| log.id_at(index));
        return earlier
            .find(|own| own.term <= previous.term)
            .map(Step::Reject)
            .ok_or(Unfit::Contradicts(log.committed));
    }
    let commit = Some(commit.min(end.index)).filter(|commit| *commit > log.committed);
    let commit = commit.and_then(|index| ids().find(|id| id.index == index).or_else(|| log.id_at(index)));
    // Entries that the log has already cost no further work.
    let later = ids().skip_while(|id| id.index <= previous.index);
    let previous = later.take_while(|id| log.id_at(id.index) == Some(*id)).last().unwrap_or(previous);
    entries.retain(|entry| entry.index > previous.index);
    Ok(Step::Append { previous, entries, commit })
}

/// openraft only learns the leader.
fn nothing() -> Step {
    Step::Append { previous: EtcdLogId::default(), entries: Vec::new(), commit: None }
}

fn start_of(message: &Message) -> EtcdLogId {
    EtcdLogId { term: message.log_term, index: message.index }
}

fn id(entry: &Entry) -> EtcdLogId {
    EtcdLogId { term: entry.term, index: entry.index }
}

impl Log<'_> {
    fn id_at(&self, index: u64) -> Option<EtcdLogId> {
        Some(EtcdLogId { term: if index == 0 { 0 } else { (self.term_at)(index)? }, index })
    }
}

// The fuzzer includes this file by its path, which moves the default place of its modules.
#[cfg(test)]
#[path = "plan/tests.rs"]
mod tests;
