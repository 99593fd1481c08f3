//! The progress of the check, in a file and in the metrics.
//!
//! The file is only a hint, and is not synced. Without it, a leader begins a new round.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use node::Node;
use node::reads::long_read::blocking;
use observe::metrics::METRICS;
use prost::Message;
use proto::data_check::{Progress, Table};

/// The progress that this member knows.
pub(super) struct Stored {
    progress: Progress,
    file: PathBuf,
    node: Node,
    /// The number of the last repair at the beginning of the current round.
    round_began_after: Option<u64>,
}

impl Stored {
    pub(super) async fn load(file: PathBuf, node: Node) -> Self {
        let path = file.clone();
        let progress = blocking(move || fs::read(path)).await.ok().and_then(|bytes| decode(&bytes));
        let stored = Self { progress: progress.unwrap_or_default(), file, node, round_began_after: None };
        stored.publish();
        stored
    }

    pub(super) fn get(&self) -> &Progress {
        &self.progress
    }

    pub(super) async fn set(&mut self, progress: Progress) {
        if progress == self.progress {
            return;
        }
        let path = self.file.clone();
        let bytes = encode(&progress);
        self.forget_damaged_files(&progress).await;
        self.progress = progress;
        self.publish();
        // Overwrites the old bytes: a truncated file would be empty after a kill, and ext4 would write it to disk at once.
        let write = move || {
            File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?.write_all(&bytes)
        };
        if let Err(error) = blocking(write).await {
            tracing::debug!(%error, "cannot store the progress of the data check");
        }
    }

    /// Deletes the files from before a repair, if `next` ends a complete round that began after it.
    async fn forget_damaged_files(&mut self, next: &Progress) {
        let Some(repairs) = self.node.raft().repairs().cloned() else { return };
        let last_repair = Some(repairs.done().last().map_or(0, |repair| repair.number));
        if self.progress.round.is_none() && next.round.is_some() {
            self.round_began_after = last_repair;
        }
        // The only member of a cluster has compared its data with nothing.
        let has_peers = self.node.reader().members().len() > 1;
        let has_passed =
            has_peers && next.rounds > self.progress.rounds && next.complete_at == next.finished_at;
        if self.round_began_after.take_if(|_| has_passed) == last_repair {
            blocking(move || repairs.forget_damaged()).await;
        }
    }

    fn publish(&self) {
        let Progress { rounds, complete_at, round, .. } = &self.progress;
        let own = &METRICS.own;
        own.data_check_rounds.set(rounds.cast_signed());
        own.data_check_complete.set(complete_at.cast_signed());
        own.data_check_suspects.set(round.as_ref().map_or(0, |round| round.suspects.len() as i64));
        own.data_check_progress.set(match round {
            Some(round) => (round.cost as f64 / self.node.reader().bytes_in_use().max(1) as f64).min(0.99),
            None => f64::from(*rounds > 0),
        });
    }
}

/// The progress after a round. `complete`: it has compared all members.
pub(super) fn finished(before: Progress, now: u64, complete: bool) -> Progress {
    let complete_at = if complete { now } else { before.complete_at };
    Progress { rounds: before.rounds + 1, finished_at: now, complete_at, round: None }
}

/// The content of the file: a checksum, and the message with its length.
fn encode(progress: &Progress) -> Vec<u8> {
    let message = progress.encode_length_delimited_to_vec();
    [&crc32c::crc32c(&message).to_be_bytes()[..], &message].concat()
}

/// Reads the content of the file, which may be followed by older bytes. `None`: it is damaged, or from a later release.
fn decode(bytes: &[u8]) -> Option<Progress> {
    let progress = Progress::decode_length_delimited(bytes.get(size_of::<u32>()..)?).ok()?;
    let known = progress.round.as_ref().is_none_or(|round| Table::try_from(round.table).is_ok());
    (known && bytes.starts_with(&encode(&progress))).then_some(progress)
}

#[cfg(test)]
mod tests {
    use proto::data_check::Round;

    use super::*;

    #[test]
    fn a_damaged_file_is_ignored() {
        let round = Round { from: "key".into(), compared: vec![1, 2], ..Round::default() };
        let progress = Progress { round: Some(round), ..finished(Progress::default(), 7, true) };
        let bytes = encode(&progress);
        assert_eq!(decode(&[&bytes[..], b"older bytes"].concat()), Some(progress));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!((decode(&changed), decode(&bytes[..at])), (None, None), "byte {at}");
        }
    }
}
