//! Sends the whole state to a member that needs entries which the log no longer
//! has.
//!
//! The leader sends the files of a checkpoint. These are hard links, so that
//! the leader can continue to write. The checkpoint is made when the receiver
//! answers, and kept while the transfer makes progress. So an interrupted
//! transfer continues where it stopped. Meanwhile the log keeps the entries
//! after the checkpoint. If the receiver finds a file damaged, the leader checks its own copy.

use std::collections::HashMap;
use std::fs;
use std::io::Read;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base::threads;
use bytes::Bytes;
use datadir::Cause;
use futures::Stream;
use numbering::LogIndex;
use observe::metrics::METRICS;
use openraft::raft::SnapshotResponse;
use parking_lot::Mutex;
use prometheus::IntGauge;
use proto::peer as pb;
use state::{Checkpoint, Fault};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use crate::status::fence::Fence;
use crate::storage::machine::{Checkpointer, Verifier};
use crate::types::TypeConfig;

/// Bytes of a file in one message.
const CHUNK: usize = 1 << 20;
/// Bytes sent per second. More would disturb the leader's other work.
const RATE: f64 = (256 << 20) as f64;
/// A transfer without progress for this time has ended. The next one begins with a new checkpoint. The
/// connection buffers 8 MiB, so a link must carry 70 kB per second. Round trips and syncs are far shorter.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(120);
/// The time that the receiver has to install the state. That takes one round trip and a few syncs.
pub(crate) const INSTALL_MAX: Duration = Duration::from_secs(600);
/// How long the log is kept for a member that has received a state, and now needs the entries after it (etcd 3.7:
/// `releaseDelayAfterSnapshot`).
const LOG_KEPT_AFTER: Duration = Duration::from_secs(30);
/// The pause after a failed transfer. A new attempt may need a new checkpoint, which is much work.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Sends the state to other members.
pub(crate) struct SendState {
    checkpointer: Checkpointer,
    verify: Verifier,
    fence: Fence,
    /// The directory for checkpoints, on the file system of the state.
    dir: PathBuf,
    /// The transfers, by the receiver's member id.
    transfers: Mutex<HashMap<u64, Transfer>>,
    /// The size of the last checkpoint. Before the first one: the size of the state at the start.
    bytes: AtomicU64,
}

/// A transfer of the state to one member, under way or just completed.
struct Transfer {
    /// `None` before the checkpoint is made, and after the member has received it.
    stored: Option<Arc<StoredCheckpoint>>,
    /// Whether the member will need the log after the checkpoint. False if it refused the offer.
    needs_log: bool,
    /// When this transfer is forgotten. Each step postpones it.
    ends_at: Instant,
}

/// A checkpoint on disk. Its files are removed with the last handle.
pub(crate) struct StoredCheckpoint {
    dir: PathBuf,
    pub checkpoint: Checkpoint,
    pub manifest: pb::StateManifest,
}

impl Drop for StoredCheckpoint {
    fn drop(&mut self) {
        let dir = std::mem::take(&mut self.dir);
        // Removing large files takes long, and this may be the thread that sends heartbeats.
        threads::spawn_or_run("checkpoint", move || match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(dir = %dir.display(), %error, "cannot remove a checkpoint that is not needed any more");
            }
            _ => {}
        });
    }
}

/// Counts a transfer until it ends or is dropped. All transfers are dropped when this member stops leading.
struct InFlight(IntGauge);

impl InFlight {
    fn new(to: u64) -> Self {
        let gauge = METRICS.network.snapshot_send_inflight.with_label_values(&[&format!("{to:x}")]);
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl SendState {
    /// Removes the checkpoints that an earlier process left in `dir`.
    pub fn new(checkpointer: Checkpointer, dir: PathBuf) -> std::io::Result<Self> {
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        fs::create_dir_all(&dir)?;
        Ok(Self {
            checkpointer,
            verify: |_| Ok(()),
            fence: Default::default(),
            dir,
            transfers: Default::default(),
            bytes: Default::default(),
        })
    }

    /// Raises the fence if `verify` finds damage in a checkpoint.
    pub fn verifying(self, verify: Verifier, fence: Fence) -> Self {
        Self { verify, fence, ..self }
    }

    /// Runs a transfer without a checkpoint, which calls [`SendState::progressed`] and returns its bytes.
    pub async fn stream(
        &self,
        to: u64,
        transfer: impl Future<Output = anyhow::Result<u64>>,
    ) -> Result<u64, Status> {
        self.transfers
            .lock()
            .insert(to, Transfer { stored: None, needs_log: true, ends_at: Instant::now() + STALL_MAX });
        let sent = tokio::select! {
            sent = transfer => sent,
            () = self.stalled(to) => Err(anyhow::anyhow!("the member accepts no more data")),
        };
        self.progressed(to, LOG_KEPT_AFTER);
        sent.map_err(|error| Status::aborted(format!("{error:#}"))).inspect(|bytes| self.set_bytes(*bytes))
    }

    /// Logs and counts a transfer, which returns its bytes.
    pub async fn reported(
        to: u64,
        transfer: impl Future<Output = Result<(u64, SnapshotResponse<TypeConfig>), Status>>,
    ) -> Result<SnapshotResponse<TypeConfig>, Status> {
        let peer = format!("{to:x}");
        let network = &METRICS.network;
        let labels = [peer.as_str()];
        let began = Instant::now();
        let in_flight = InFlight::new(to);
        let sent = transfer.await;
        drop(in_flight);
        match &sent {
            Ok(bytes) => {
                network.snapshot_send_success.with_label_values(&labels).inc();
                let seconds = began.elapsed().as_secs_f64();
                network.snapshot_send_seconds.with_label_values(&labels).observe(seconds);
                tracing::info!(peer, bytes = bytes.0, seconds, "sent database snapshot");
            }
            Err(status) => {
                network.snapshot_send_failures.with_label_values(&labels).inc();
                tracing::warn!(peer, error = status.message(), "failed to send database snapshot");
                sleep(RETRY_PAUSE).await;
            }
        }
        sent.map(|(_, response)| response)
    }

    /// Runs a transfer of a checkpoint. An interrupted transfer continues with
    /// its old checkpoint, if that covers all entries up to `at_least`. From then on, openraft assumes that the member has
    /// these entries.
    pub async fn transfer<F: Future<Output = Result<SnapshotResponse<TypeConfig>, Status>>>(
        self: &Arc<Self>,
        to: u64,
        at_least: Option<LogIndex>,
        send: impl FnOnce(Arc<StoredCheckpoint>) -> F,
    ) -> Result<(u64, SnapshotResponse<TypeConfig>), Status> {
        let stored = self.checkpoint(to, at_least).await?;
        let response = tokio::select! {
            response = send(Arc::clone(&stored)) => response,
            () = self.stalled(to) => Err(Status::deadline_exceeded("the member accepts no more data")),
        };
        let now = Instant::now();
        if let Some(transfer) = self.transfers.lock().get_mut(&to) {
            match response {
                Ok(_) => {
                    transfer.stored = None;
                    transfer.ends_at = now + LOG_KEPT_AFTER;
                }
                Err(_) => transfer.ends_at = transfer.ends_at.min(now + STALL_MAX),
            }
        }
        Ok((stored.bytes(), response?))
    }

    /// Reads the whole checkpoint for a member. Its table files are those of this member's own state.
    pub async fn verify(self: &Arc<Self>, to: u64, stored: &Arc<StoredCheckpoint>) -> Result<(), Status> {
        self.progressed(to, INSTALL_MAX);
        let this = Arc::clone(self);
        let stored = Arc::clone(stored);
        let verified =
            threads::blocking(move || (this.verify)(&stored.dir).inspect_err(|fault| this.report(fault)));
        let verified = verified.await.map_err(anyhow::Error::from).and_then(|verified| Ok(verified?));
        verified.map_err(|error| {
            self.transfers.lock().remove(&to);
            Status::internal(format!("checkpoint: {error:#}"))
        })
    }

    fn report(&self, fault: &Fault) {
        // RocksDB can still read a table file that was deleted while it was open.
        if fault.is_bad_block() || fault.is_damaged_file() && fault.to_string().contains(".sst") {
            self.fence.raise(Cause::Damage, fault);
        }
    }

    /// The member refused the offer.
    pub fn offer_refused(&self, to: u64) {
        if let Some(transfer) = self.transfers.lock().get_mut(&to) {
            transfer.needs_log = false;
        }
    }

    /// The member made progress. It has this much time for the next step.
    pub fn progressed(&self, to: u64, time: Duration) {
        if let Some(transfer) = self.transfers.lock().get_mut(&to) {
            transfer.needs_log = true;
            transfer.ends_at = Instant::now() + time;
        }
    }

    /// Returns when the transfer made no progress for too long.
    async fn stalled(&self, to: u64) {
        let ends_at = || self.transfers.lock().get(&to).map(|transfer| transfer.ends_at);
        while let Some(ends_at) = ends_at().filter(|ends_at| *ends_at > Instant::now()) {
            sleep_until(ends_at).await;
        }
    }

    /// Whether a member needs the log after its state: it is receiving the state, or has just received it. If the log
    /// were purged meanwhile, the member would need another state, and so on.
    pub fn is_sending(&self) -> bool {
        let now = Instant::now();
        self.transfers.lock().values().any(|transfer| transfer.needs_log && transfer.ends_at > now)
    }

    /// Sets the size of the state in bytes.
    pub fn set_bytes(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// The size of the state in bytes, at the start or when it was last sent.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Forgets the transfers that have ended, and removes their checkpoints.
    pub fn prune(&self) {
        let now = Instant::now();
        self.transfers.lock().retain(|_, transfer| transfer.ends_at > now);
    }

    /// The checkpoint of the current transfer to a member.
    pub fn stored(&self, to: u64) -> Option<Arc<StoredCheckpoint>> {
        self.transfers.lock().get(&to)?.stored.clone()
    }

    /// The checkpoint of the interrupted transfer, or a new one. An old checkpoint may end before `at_least`, if
    /// openraft was building a snapshot when it was made.
    pub async fn checkpoint(
        self: &Arc<Self>,
        to: u64,
        at_least: Option<LogIndex>,
    ) -> Result<Arc<StoredCheckpoint>, Status> {
        if let Some(stored) = self.stored(to)
            && at_least.is_none_or(|index| stored.checkpoint.applied.index >= index)
        {
            return Ok(stored);
        }
        // The log is kept from now on. If it were purged before the member answers the offer, the member would need
        // another state.
        let record = |stored| {
            let transfer = Transfer { stored, needs_log: true, ends_at: Instant::now() + STALL_MAX };
            self.transfers.lock().insert(to, transfer);
        };
        record(None);
        let this = Arc::clone(self);
        let made = threads::blocking(move || this.make()).await;
        let made = made.map_err(anyhow::Error::from).flatten().map_err(|error| {
            self.transfers.lock().remove(&to);
            Status::internal(format!("checkpoint: {error:#}"))
        })?;
        let made = Arc::new(made);
        self.set_bytes(made.bytes());
        record(Some(Arc::clone(&made)));
        Ok(made)
    }

    fn make(&self) -> anyhow::Result<StoredCheckpoint> {
        let name = format!("{:016x}", rand::random::<u64>());
        let dir = self.dir.join(&name);
        let made = self.make_in(&dir, name);
        if made.is_err()
            && let Err(error) = fs::remove_dir_all(&dir)
        {
            tracing::debug!(dir = %dir.display(), %error, "cannot remove an incomplete checkpoint");
        }
        made
    }

    fn make_in(&self, dir: &Path, name: String) -> anyhow::Result<StoredCheckpoint> {
        let checkpoint = (self.checkpointer)(dir).inspect_err(|fault| self.report(fault))?;
        let mut files = Vec::new();
        for file in fs::read_dir(dir)? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            files.push(pb::StateFile { name, size: file.metadata()?.len() });
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        let manifest = pb::StateManifest { name, files };
        Ok(StoredCheckpoint { dir: dir.to_owned(), checkpoint, manifest })
    }
}

impl StoredCheckpoint {
    pub fn bytes(&self) -> u64 {
        self.manifest.files.iter().map(|file| file.size).sum()
    }
}

/// The position of a transfer.
struct Cursor {
    stored: Arc<StoredCheckpoint>,
    file: usize,
    offset: u64,
    open: Option<fs::File>,
    began: Instant,
    sent: f64,
}

/// The bytes that the receiver lacks, sent no faster than [`RATE`]. If a file cannot be read, they end early.
pub(crate) fn chunks(
    stored: Arc<StoredCheckpoint>,
    progress: pb::StateProgress,
) -> impl Stream<Item = pb::StateChunk> {
    let file = usize::try_from(progress.files).unwrap_or(usize::MAX);
    let cursor =
        Cursor { stored, file, offset: progress.bytes, open: None, began: Instant::now(), sent: 0.0 };
    futures::stream::unfold(cursor, |cursor| async move {
        let ahead = Duration::from_secs_f64(cursor.sent / RATE).saturating_sub(cursor.began.elapsed());
        if !ahead.is_zero() {
            sleep(ahead).await;
        }
        match threads::blocking(move || cursor.next()).await {
            Ok(Ok(next)) => next,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot read a checkpoint");
                None
            }
            Err(error) => {
                tracing::warn!(%error, "reading a checkpoint failed");
                None
            }
        }
    })
}

impl Cursor {
    fn next(mut self) -> std::io::Result<Option<(pb::StateChunk, Self)>> {
        let Some(entry) = self.stored.manifest.files.get(self.file) else { return Ok(None) };
        let missing = entry.size.checked_sub(self.offset);
        let missing =
            missing.ok_or_else(|| std::io::Error::other("the peer reports more bytes than the file has"))?;
        let len = missing.min(CHUNK as u64) as usize;
        let file = match self.open.take() {
            Some(file) => file,
            None => {
                let mut file = fs::File::open(self.stored.dir.join(&entry.name))?;
                file.seek(std::io::SeekFrom::Start(self.offset))?;
                file
            }
        };
        let file = self.open.insert(file);
        let mut data = vec![0; len];
        file.read_exact(&mut data)?;
        let chunk = pb::StateChunk {
            name: self.stored.manifest.name.clone(),
            file: self.file as u64,
            offset: self.offset,
            crc: crc32c::crc32c(&data),
            data: Bytes::from(data),
        };
        self.sent += len as f64;
        self.offset += len as u64;
        if self.offset == entry.size {
            self.file += 1;
            self.offset = 0;
            self.open = None;
        }
        Ok(Some((chunk, self)))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    /// If a receiver has fewer entries than its leader assumes, it refuses all later ones.
    #[tokio::test]
    async fn a_transfer_goes_on_with_its_checkpoint_unless_that_ends_too_early() {
        let dir = tempfile::tempdir().expect("a folder");
        let applied = Arc::new(AtomicU64::new(100));
        let now = Arc::clone(&applied);
        let checkpointer: Checkpointer = Box::new(move |dir| {
            fs::create_dir(dir).map_err(|source| state::Fault::Io { path: dir.to_owned(), source })?;
            let applied = state::LogId { term: 1, index: LogIndex::new(now.load(Ordering::Relaxed)) };
            Ok(Checkpoint { applied, ..Checkpoint::default() })
        });
        let send = Arc::new(SendState::new(checkpointer, dir.path().join("send")).expect("a folder"));
        let sent =
            async |at_least| send.checkpoint(7, at_least).await.expect("made").checkpoint.applied.index;
        assert_eq!(sent(Some(LogIndex::new(90))).await, LogIndex::new(100));
        applied.store(200, Ordering::Relaxed);
        assert_eq!(sent(Some(LogIndex::new(100))).await, LogIndex::new(100));
        assert_eq!(sent(Some(LogIndex::new(150))).await, LogIndex::new(200));
        assert_eq!(sent(None).await, LogIndex::new(200));
    }

    /// If a leader lost its role while it sent a state, the metric counted that transfer forever.
    #[tokio::test]
    async fn a_transfer_that_is_given_up_is_not_counted_any_more() {
        let to = 0x5e4d;
        let counted = METRICS.network.snapshot_send_inflight.with_label_values(&[&format!("{to:x}")]);
        let mut transfer = Box::pin(SendState::reported(to, std::future::pending()));
        assert!(futures::poll!(&mut transfer).is_pending());
        assert_eq!(counted.get(), 1);
        drop(transfer);
        assert_eq!(counted.get(), 0);
    }

    /// The peer reports how much it has, and may report any number.
    #[tokio::test]
    async fn a_peer_that_has_more_than_there_is_gets_nothing() {
        let dir = tempfile::tempdir().expect("a folder");
        let checkpointer: Checkpointer = Box::new(|dir| {
            let written = fs::create_dir(dir).and_then(|()| fs::write(dir.join("a"), "content"));
            written.map_err(|source| state::Fault::Io { path: dir.to_owned(), source })?;
            Ok(Checkpoint::default())
        });
        let send = Arc::new(SendState::new(checkpointer, dir.path().join("send")).expect("a folder"));
        let stored = send.checkpoint(7, None).await.expect("made");
        let sent = async |files, bytes| {
            let chunks = chunks(Arc::clone(&stored), pb::StateProgress { files, bytes, verifies: true });
            chunks.map(|chunk| chunk.data.len()).collect::<Vec<_>>().await
        };
        assert_eq!(sent(0, 0).await, [7]);
        assert_eq!(sent(0, 3).await, [4]);
        for (files, bytes) in [(0, 8), (0, u64::MAX), (1, 0), (u64::MAX, 3)] {
            assert!(sent(files, bytes).await.is_empty());
        }
    }

    /// A checkpoint for a member that never accepted it kept the log on the leader, and used disk space.
    #[tokio::test(start_paused = true)]
    async fn only_a_transfer_that_goes_on_keeps_the_log_and_a_checkpoint() {
        let dir = tempfile::tempdir().expect("a folder");
        let checkpointer: Checkpointer = Box::new(|dir| {
            fs::create_dir(dir).map_err(|source| state::Fault::Io { path: dir.to_owned(), source })?;
            Ok(Checkpoint::default())
        });
        let folder = dir.path().join("send");
        let send = Arc::new(SendState::new(checkpointer, folder.clone()).expect("a folder"));
        let checkpoints = || fs::read_dir(&folder).expect("a folder").count();
        drop(send.checkpoint(7, None).await.expect("made"));
        assert!(send.is_sending(), "the member will need the log");
        send.offer_refused(7);
        assert!(!send.is_sending(), "the member does not take it");
        tokio::time::advance(STALL_MAX / 2).await;
        send.progressed(7, STALL_MAX);
        tokio::time::advance(STALL_MAX / 2).await;
        send.prune();
        assert!(send.is_sending());
        assert_eq!(checkpoints(), 1);
        send.stalled(7).await;
        assert!(!send.is_sending());
        send.prune();
        while checkpoints() > 0 {
            std::thread::yield_now();
        }
    }
}
