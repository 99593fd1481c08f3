//! The continuous archive (crate `archive`): the leader uploads the committed log entries, and sometimes the whole state.
//!
//! ```text
//!   each second, each member     notes time, log index and revision; computes the lag of the archive
//!   each interval, the leader    reads the entries from its log ─► object store ─► records the end there, and in the state
//!   at SIGTERM, the leader       uploads the last entries
//!   each base interval           state ─► object store
//!   beside the uploads           checks the newest state and entries; records hashes; removes old objects
//! ```
//!
//! The decisions are in [`archive::plan`]. These modules only look and act. No fault of the archive ends a member, and
//! `duties` reports each one.
//!
//! A branch begins with a state. While it is uploaded, the entries after it are uploaded, too. So a slow store leaves a
//! gap only if it cannot take the entries as fast as they are written. Only the start of the branch is recorded until
//! the state is complete. If the leader ends before that, the next one begins another branch.
//!
//! The Raft log itself is the queue: it keeps the entries that are not archived, up to 1 GiB (`raft/storage/retention.rs`). So
//! commands never wait for the store, and a killed leader loses nothing. The progress is in the replicated state
//! (`state::archived`). So the next leader knows where to continue, and every member knows which entries it must keep.
//! A snapshot does not contain the progress: a restored cluster begins a new branch.

mod duties;
mod leader;
mod ledger;
mod marks;
mod progress;
mod rehearsal;
mod resume;
mod revision_times;
mod upkeep;

use std::time::Duration;

use archive::plan::Gap;
use base::shutdown::stopped;
use bytes::Bytes;
use node::Node;
use objects::Store;
use observe::metrics::METRICS;
use prost::Message;
use proto::command::{Command, command::Op};
use state::{Entry, EntryBody};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tracing::warn;

use self::leader::Archiver;
use self::marks::Writer;
use self::progress::Findings;
use self::revision_times::RevisionTimes;

/// A failure is logged again after this time.
const REPEATED_AFTER: Duration = Duration::from_secs(60);

/// The settings of the archive.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The object store.
    pub store: Store,
    /// The interval between two uploads of log entries.
    pub interval: Duration,
    /// The interval between two uploads of the whole state.
    pub base_interval: Duration,
    /// Objects that only restores to an earlier time need are removed. Zero: none are removed.
    pub keep: Duration,
    /// The member's `--initial-advertise-peer-urls`.
    pub peer_urls: Vec<String>,
    /// The runtime for work on a whole state: its upload, its check and its hash.
    pub upkeep: Handle,
}

/// Archives the log until `stop` is true. At `finishing`, a leader uploads the last entries, and the archiver ends. Without
/// settings, it only follows the progress that other leaders make.
pub async fn run(
    node: Node,
    settings: Option<Settings>,
    finishing: oneshot::Receiver<()>,
    mut stop: watch::Receiver<bool>,
) {
    let moments = RevisionTimes::default();
    let findings = Findings::default();
    let archiving = async {
        let Some(settings) = &settings else { return std::future::pending().await };
        // The rehearsal and the uploads of the log are repeated anyway, and their failures must show soon.
        let store = settings.store.clone().with_short_retries();
        let writer = Writer { node: &node, store: &store, peer_urls: &settings.peer_urls };
        tokio::select! {
            never = moments.follow(&node) => match never {},
            never = rehearsal::run(writer, &findings) => match never {},
            () = Archiver::new(writer, settings, &moments, &findings).run(finishing) => {}
        }
    };
    tokio::select! {
        () = stopped(&mut stop) => {}
        never = progress::follow(&node, settings.as_ref(), &moments, &findings) => match never {},
        () = archiving => {}
    }
}

/// Counts and logs that the archive lacks some states.
fn report_gap(Gap { from, to }: Gap) {
    if from < to {
        METRICS.own.archive_gaps.inc();
        warn!(from, to, "the archive has a gap: one cannot go back to the revisions between these two");
    } else {
        warn!(revision = to, "the archive lacks some log entries, but no revision");
    }
}

/// Returns true for an entry that changes no data.
fn changes_nothing(entry: &Entry) -> bool {
    let records_progress = |command: &Bytes| {
        matches!(Command::decode(command.clone()), Ok(Command { op: Some(Op::Archived(_)), .. }))
    };
    match &entry.body {
        EntryBody::Blank => true,
        EntryBody::Command(command) => records_progress(command),
        EntryBody::Membership { .. } => false,
    }
}
