//! Keeps the [record of the log's end](recovery::LogEnd) up to date.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::threads;
use observe::repeats::Repeats;
use parking_lot::Mutex;
use raftlog::Log;
use recovery::LogEnd;
use tokio::sync::Notify;

/// The delay between a sync of the log and the update of the record. After a crash, the record may lack the entries of this
/// last period, plus the time of its own write. A loss of those entries goes unnoticed.
const PAUSE: Duration = Duration::from_millis(500);

/// Writes the record. Clones share it.
#[derive(Clone)]
pub(crate) struct Recorder {
    log: Log,
    /// The folder of the record. `None`: there is no record.
    dir: Option<PathBuf>,
    member_id: u64,
    written: Arc<Mutex<Option<LogEnd>>>,
}

impl Recorder {
    /// Records the end of a log that was just opened.
    pub fn start(log: Log, dir: Option<PathBuf>, member_id: u64) -> Self {
        let recorder = Self { log, dir, member_id, written: Arc::default() };
        recorder.record(false);
        recorder
    }

    /// Records each later sync, which `synced` reports.
    pub async fn run(self, synced: &Notify) -> Infallible {
        loop {
            // This lock does not block the runtime: `record` holds it during disk I/O, but the loop has awaited that call.
            while self.written.lock().as_ref().map(|end| &end.synced) == self.log.synced().as_ref() {
                synced.notified().await;
            }
            tokio::time::sleep(PAUSE).await;
            let recorder = self.clone();
            threads::blocking(move || recorder.record(false)).await.ok();
        }
    }

    /// Records that the log is closed.
    pub fn finish(self) {
        self.record(true);
    }

    /// Writes the record. A failure is only logged: the log itself is intact, and an outdated record only detects fewer
    /// losses.
    fn record(&self, is_closed: bool) {
        static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
        let mut written = self.written.lock();
        let (Some(dir), Some(synced)) = (&self.dir, self.log.synced()) else { return };
        let end = LogEnd { synced, is_closed };
        match end.write(dir, self.member_id) {
            Ok(()) => *written = Some(end),
            Err(error) if LOGGED.allow("") => {
                tracing::warn!(dir = %dir.display(), %error, "cannot record the end of the raft log: its loss would go unnoticed");
            }
            Err(_) => {}
        }
    }
}
