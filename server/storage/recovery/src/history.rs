//! Compares the committed entries of two members, before one takes the other's data.
//!
//! Members that have lost their disks can bootstrap their cluster again, with the same ids and the same terms. Terms and
//! indexes then match the old log, so the samples also have checksums of the commands. For a sample that the other log has
//! purged, the only check is that its term is not above the last purged term.

use numbering::{LogIndex, LogPosition};
use prost::Message;
use proto::command::Command;
use proto::command::command::Op;
use proto::peer::{History, Sample};
use raftlog::{Entry, State};
use state::EntryBody;

/// The number of samples of a log.
const SAMPLES: u64 = 32;

/// Reads log entries from this position on. The result may begin at a later position, so the caller checks the index.
pub type Read<'a> = &'a dyn Fn(LogPosition) -> Vec<Entry>;

/// Samples of a log that is committed up to this index.
pub fn of(log: State, read: Read<'_>, committed: LogIndex) -> History {
    let first = raftlog::LogId::index_of(log.purged) + 1;
    let step = (committed.since(first) / SAMPLES).max(1);
    let indexes = (first.get()..=committed.get()).rev().step_by(usize::try_from(step).unwrap_or(usize::MAX));
    let mut samples: Vec<Sample> = indexes.filter_map(|index| sample(read, LogIndex::new(index))).collect();
    samples.extend(log.purged.map(|id| Sample {
        term: id.term,
        index: id.position.log_index().get(),
        crc: None,
    }));
    samples.reverse();
    History { samples }
}

/// The index of the first sample in `history` that contradicts `log`. `log` must be committed up to the last sample,
/// because an uncommitted entry may differ within the same history.
pub fn contradiction(history: &History, log: State, read: Read<'_>) -> Option<LogIndex> {
    let contradicts = |theirs: &&Sample| match (sample(read, LogIndex::new(theirs.index)), log.purged) {
        (Some(own), _) => own.term != theirs.term || own.crc.zip(theirs.crc).is_some_and(|(a, b)| a != b),
        // Terms never fall within a log.
        (None, Some(purged)) if LogIndex::new(theirs.index) <= purged.position.log_index() => {
            theirs.term > purged.term
        }
        (None, _) => false,
    };
    history.samples.iter().find(contradicts).map(|sample| LogIndex::new(sample.index))
}

fn sample(read: Read<'_>, index: LogIndex) -> Option<Sample> {
    let entry = raftformat::to_state(read(index.position()?).into_iter().next()?)?;
    let crc = match &entry.body {
        // An entry that came from etcd gets no checksum, because members may store it with different bytes.
        EntryBody::Command(bytes) if !is_of_etcd(bytes) => Some(crc32fast::hash(bytes)),
        _ => None,
    };
    (entry.log_id.index == index).then_some(Sample { term: entry.log_id.term, index: index.get(), crc })
}

fn is_of_etcd(command: &bytes::Bytes) -> bool {
    Command::decode(command.clone()).is_ok_and(|command| matches!(command.op, Some(Op::EtcdEntry(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is an entry: its term, and its command. The log has purged the first `purged` ones.
    fn log(words: &str, purged: usize) -> (State, impl Fn(LogPosition) -> Vec<Entry>) {
        let entry = |(word, index): (&str, u64)| Entry {
            log_id: raftlog::LogId {
                term: word[..1].parse().expect("a term"),
                position: LogPosition::new(index),
            },
            tag: raftformat::COMMAND,
            payload: word[1..].to_owned().into(),
        };
        let entries: Vec<Entry> = words.split(' ').zip(0..).map(entry).collect();
        let id = |at: Option<usize>| at.map(|at| entries[at].log_id);
        let state = State { purged: id(purged.checked_sub(1)), last: id(Some(entries.len() - 1)) };
        (state, move |first: LogPosition| {
            entries.iter().skip(purged.max(first.get() as usize)).cloned().collect()
        })
    }

    #[test]
    fn another_term_or_another_command_is_a_contradiction() {
        let (state, read) = log("1a 1b 2c 2d 2e", 1);
        let history = of(state, &read, LogIndex::new(4));
        let compare = |words, purged| {
            let (state, read) = log(words, purged);
            contradiction(&history, state, &read)
        };
        assert_eq!(compare("1a 1b 2c 2d 3x", 0), None, "the last entry was not committed");
        assert_eq!(compare("1a 1b 2c 2d 3x", 5), None);
        assert_eq!(compare("1a 1x 2c 2d", 0), Some(LogIndex::new(2)));
        assert_eq!(compare("1a 1b 2c 3d", 2), Some(LogIndex::new(4)));
        assert_eq!(compare("1a 1b 1c 1d 1e", 4), Some(LogIndex::new(3)));
    }
}
