//! The modest client of a stress scenario, and the samples of the member's memory.
//!
//! The client sends small puts and keep-alives at a fixed rate. It does not wait for the response before the next
//! request. So a pause of one second counts for all requests of that second. The client has its own thread and
//! connection, so the scenario's clients cannot delay it.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};
use tests::{Client, Member};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tokio_stream::StreamExt;

use crate::process::usage;

/// The client sends this many puts in a second, and as many keep-alives.
const PROBES_PER_SECOND: u32 = 200;
/// A probe fails if it has no response after this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between two samples of the memory.
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);
/// A member that allocates more bytes is killed, like a container. Otherwise the kernel could kill any process.
const ALLOCATED_MAX: u64 = 12 << 30;

/// One request of the modest client.
#[derive(Debug, Clone, Copy)]
pub struct Probe {
    /// When the client sent the request, since the start of the recording.
    pub at: Duration,
    /// The time until the response or the error.
    pub took: Duration,
    /// True: the request got an error, or no response.
    pub failed: bool,
}

/// The measurements of one scenario on one member. All times count from the start of the recording.
#[derive(Debug, Clone, Default)]
pub struct Recording {
    /// The start and the name of each phase, in order.
    pub phases: Vec<(Duration, String)>,
    /// The end of the last phase.
    pub end: Duration,
    /// The puts of the modest client.
    pub puts: Vec<Probe>,
    /// Its keep-alives.
    pub keep_alives: Vec<Probe>,
    /// The member's resident memory in bytes, with the time of each sample.
    pub memory: Vec<(Duration, u64)>,
    /// Further results of the scenario.
    pub notes: Vec<String>,
}

/// Records until [`Recorder::finish`].
pub(super) struct Recorder {
    shared: Arc<Shared>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<()>>,
}

struct Shared {
    began: Instant,
    recording: Mutex<Recording>,
}

impl Recorder {
    /// Starts to record. The member is killed if it has more than `resident_max` bytes of resident memory.
    pub(super) fn start(member: &Member, resident_max: u64) -> Result<Self> {
        let shared = Arc::new(Shared { began: Instant::now(), recording: Mutex::default() });
        let url = member.client_url();
        let pid = member.pid().context("the member has ended")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        runtime.spawn(Arc::clone(&shared).sample_memory(pid, resident_max));
        let probes = Arc::clone(&shared).send_probes(url, stopped);
        Ok(Self { shared, stop, thread: std::thread::spawn(move || runtime.block_on(probes)) })
    }

    /// Ends the current phase and begins the next one.
    pub(super) fn phase(&self, name: &str) {
        self.shared.recording.lock().phases.push((self.shared.began.elapsed(), name.to_owned()));
    }

    pub(super) fn note(&self, text: String) {
        self.shared.recording.lock().notes.push(text);
    }

    /// Waits for the open probes, and returns the recording.
    pub(super) fn finish(self) -> Result<Recording> {
        let end = self.shared.began.elapsed();
        drop(self.stop);
        self.thread.join().map_err(|_| anyhow!("the modest client panicked"))??;
        Ok(Recording { end, ..std::mem::take(&mut self.shared.recording.lock()) })
    }
}

impl Shared {
    async fn send_probes(self: Arc<Self>, url: String, mut stopped: oneshot::Receiver<()>) -> Result<()> {
        let mut client = Client::connect(&url, None).await?;
        let lease = client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await?.into_inner().id;
        let mut ticks = interval(Duration::from_secs(1) / (2 * PROBES_PER_SECOND));
        let mut open = JoinSet::new();
        for number in 0_u64.. {
            tokio::select! {
                _ = ticks.tick() => {}
                _ = &mut stopped => break,
            }
            let shared = Arc::clone(&self);
            let client = client.clone();
            open.spawn(async move {
                if number.is_multiple_of(2) {
                    let probe = shared.probe(client.put(format!("probe/{}", number % 1000), [0; 256])).await;
                    shared.recording.lock().puts.push(probe);
                } else {
                    let probe = shared.probe(keep_alive(client, lease)).await;
                    shared.recording.lock().keep_alives.push(probe);
                }
            });
            while open.try_join_next().is_some() {}
        }
        open.join_all().await;
        Ok(())
    }

    async fn probe<T, E>(&self, request: impl Future<Output = Result<T, E>>) -> Probe {
        let at = self.began.elapsed();
        let failed = !matches!(timeout(PROBE_TIMEOUT, request).await, Ok(Ok(_)));
        Probe { at, took: self.began.elapsed() - at, failed }
    }

    /// Runs until the member ends.
    async fn sample_memory(self: Arc<Self>, pid: Pid, resident_max: u64) {
        let mut ticks = interval(MEMORY_INTERVAL);
        while let Ok(usage) = usage(pid.as_raw_pid().cast_unsigned()) {
            self.recording.lock().memory.push((self.began.elapsed(), usage.rss));
            let is_above = usage.allocated > ALLOCATED_MAX || usage.rss > resident_max;
            if is_above && kill_process(pid, Signal::KILL).is_ok() {
                let note = format!("killed at {} MiB of resident memory, above its cap", usage.rss >> 20);
                return self.recording.lock().notes.push(note);
            }
            ticks.tick().await;
        }
    }
}

async fn keep_alive(mut client: Client, id: i64) -> Result<()> {
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let responses = client.lease.lease_keep_alive(requests).await?.into_inner();
    let responses: Vec<_> = responses.collect::<Result<_, _>>().await?;
    ensure!(responses.first().is_some_and(|response| response.ttl > 0), "the lease has expired");
    Ok(())
}
