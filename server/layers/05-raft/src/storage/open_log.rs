//! Opens the log on a real or a simulated disk, and observes its writes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use observe::metrics::METRICS;
use raftlog::{Inspection, Log, Observer, Options, RealDisk};

use crate::status::Shared;

/// If the disk has less free space than this …
const FREE_SPACE_LOW: u64 = 256 << 20;
/// … the log's files are only this large, so that the log can still grow.
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

/// Opens the log in this directory, with threads of its own.
pub(crate) fn open(
    log: Inspection,
    dir: &Path,
    mut options: Options,
    status: &Arc<Shared>,
) -> anyhow::Result<Log> {
    let disk = Arc::new(RealDisk::open(dir)?);
    let space = rustix::fs::statvfs(dir)?;
    if space.f_bavail.saturating_mul(space.f_frsize) < FREE_SPACE_LOW {
        options.segment_bytes = SMALL_SEGMENT_BYTES;
    }
    Ok(Log::open_inspected(log, disk, options, Arc::new(FlushObserver(Arc::clone(status))))?)
}

/// Like [`open`], but a task of the current runtime writes the log.
#[cfg(feature = "simulation")]
pub(crate) fn open_simulated(
    (log, disk, options): (Inspection, Arc<dyn raftlog::Disk>, Options),
    status: &Arc<Shared>,
) -> anyhow::Result<Log> {
    let observer = WakingObserver { inner: FlushObserver(Arc::clone(status)), wake: Arc::default() };
    let wake = Arc::clone(&observer.wake);
    let log = Log::open_inspected_manual(log, disk, options, Arc::new(observer))?;
    tokio::spawn(flush_all(log.clone(), Arc::clone(status), wake));
    Ok(log)
}

/// Measures the log's writes, and notices when the disk hangs.
struct FlushObserver(Arc<Shared>);

impl Observer for FlushObserver {
    fn flushing(&self) {
        self.0.set_flushing(true);
    }

    fn flushed(&self, bytes: usize, write: Duration, sync: Duration) {
        self.0.set_flushing(false);
        self.0.log_synced.notify_one();
        self.0.log_writes.add(write + sync);
        let storage = &METRICS.storage;
        storage.wal_write_bytes.add(bytes as i64);
        storage.wal_write_seconds.observe(write.as_secs_f64());
        storage.wal_fsync_seconds.observe(sync.as_secs_f64());
    }
}

/// Does the work of the thread `log-flush`, as slowly as the simulated disk.
#[cfg(feature = "simulation")]
async fn flush_all(log: Log, status: Arc<Shared>, wake: Arc<tokio::sync::Notify>) {
    loop {
        wake.notified().await;
        status.set_flushing(true);
        base::simulation::wait(base::simulation::Work::Disk).await;
        log.run_pending();
        status.set_flushing(false);
    }
}

/// Wakes [`flush_all`] when the log has something to write.
#[cfg(feature = "simulation")]
struct WakingObserver {
    inner: FlushObserver,
    wake: Arc<tokio::sync::Notify>,
}

#[cfg(feature = "simulation")]
impl Observer for WakingObserver {
    fn queued(&self) {
        self.wake.notify_one();
    }

    fn flushing(&self) {
        self.inner.flushing();
    }

    fn flushed(&self, bytes: usize, write: Duration, sync: Duration) {
        self.inner.flushed(bytes, write, sync);
    }
}
