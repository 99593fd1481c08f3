//! Converts etcd's entries to those of the log, and back. etcd's bytes stay unchanged.

use bytes::Bytes;
use numbering::{EtcdTerm, LogIndex};
use prost::Message;
use proto::command::{Command, EtcdEntry, command::Op};
use proto::raftpb::{Entry, EntryKind, Release};
use raftformat::{BLANK, COMMAND, FORWARDED, MEMBERSHIP, ORIGIN_LEN};

/// The command for an entry. `rules` has the release and the settings by which it is applied.
pub fn command(Entry { kind, data, .. }: Entry, rules: &EtcdEntry) -> Bytes {
    Command::from(Op::EtcdEntry(EtcdEntry { kind, data, ..*rules })).encode_to_vec().into()
}

/// An entry for the log. Its term and index must not be 0.
pub fn to_log(entry: Entry, rules: &EtcdEntry) -> raftlog::Entry {
    let term = EtcdTerm::new(entry.term).to_consensus();
    let position = LogIndex::new(entry.index).position().expect("the caller has checked the index");
    let log_id = raftlog::LogId { term, position };
    let (tag, payload) = match EntryKind::try_from(entry.kind) {
        Ok(EntryKind::Normal) if entry.data.is_empty() => (BLANK, entry.data),
        Ok(EntryKind::Finish) => (MEMBERSHIP, entry.data),
        _ => (COMMAND, command(entry, rules)),
    };
    raftlog::Entry { log_id, tag, payload }
}

/// The opposite of [`to_log`]. `None`: the entry has a command of Quorate.
pub fn to_etcd(entry: &raftlog::Entry) -> Option<Entry> {
    with_release(entry).map(|entry| Entry { release: None, ..entry })
}

/// Like [`to_etcd`], for a member that runs Quorate. It then applies the entry by the same rules.
pub fn with_release(raftlog::Entry { log_id, tag, payload }: &raftlog::Entry) -> Option<Entry> {
    let of_command = |command| match Command::decode(command).ok()?.op? {
        Op::EtcdEntry(EtcdEntry { kind, data, minor, patch, .. }) => {
            Some((kind, data, Some(Release { minor, patch })))
        }
        _ => None,
    };
    let (kind, data, release) = match *tag {
        BLANK => (EntryKind::Normal.into(), Bytes::new(), None),
        MEMBERSHIP => (EntryKind::Finish.into(), payload.clone(), None),
        FORWARDED => of_command(payload.slice(ORIGIN_LEN.min(payload.len())..))?,
        _ => of_command(payload.clone())?,
    };
    let term = EtcdTerm::from_consensus(log_id.term).get();
    Some(Entry { kind, term, index: log_id.position.log_index().get(), data, release })
}

/// True if an entry changes the members, or ends the adoption.
pub fn is_change(entry: &raftlog::Entry) -> bool {
    to_etcd(entry).is_some_and(|entry| entry.kind != EntryKind::Normal as i32)
}
