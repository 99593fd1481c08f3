//! `check`: measures the performance of the cluster under a load of puts.
//!
//! Many clients put small values under a prefix. The prefix must be empty before. Afterwards the tool deletes the keys,
//! also after an interrupt.

mod datascale;
mod perf;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gotext::quote;
use indicatif::{ProgressBar, ProgressStyle};
use proto::etcdserverpb as pb;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;

use super::prefix_end;
use crate::client::Client;
use crate::failure::{Failure, exit};
use crate::globals::{Globals, Settings};
use crate::help;
use crate::output::print_line;
use crate::signals::{Signal, Signals};

/// The timeout for each step of the cleanup: deletion, compaction and defragmentation.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The commands under `check`.
#[derive(Debug, clap::Args)]
pub struct Group {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Measures how much memory a member needs for data
    Datascale(datascale::Datascale),
    /// Measures the write performance of the cluster
    Perf(perf::Perf),
}

impl Group {
    /// Runs the command that was given.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        match self.verb {
            None => help::show(&["check".to_owned()]),
            Some(Verb::Datascale(check)) => check.run(globals).await,
            Some(Verb::Perf(check)) => check.run(globals).await,
        }
    }
}

/// The size of the load.
#[derive(Clone, Copy, Debug)]
enum Size {
    Small,
    Medium,
    Large,
    ExtraLarge,
}

impl Size {
    fn parse(name: &str) -> Result<Self, Failure> {
        Ok(match name {
            "s" | "small" => Self::Small,
            "m" | "medium" => Self::Medium,
            "l" | "large" => Self::Large,
            "xl" | "xLarge" => Self::ExtraLarge,
            other => return Err(Failure::new(exit::BAD_FEATURE, format!("unknown load option {other}"))),
        })
    }
}

/// Whether any key has this prefix.
async fn has_keys(client: &Client, prefix: &str, time_max: Option<Duration>) -> Result<bool, Failure> {
    let key = prefix.as_bytes();
    let request = pb::RangeRequest {
        key: key.to_vec().into(),
        range_end: prefix_end(key),
        limit: 1,
        ..Default::default()
    };
    let deadline = time_max.map(|time| (Instant::now() + time).into());
    Ok(!client.range(deadline, request).await.map_err(Failure::general)?.kvs.is_empty())
}

/// A put of a random key with `key_bytes` bytes after the prefix.
fn random_put(prefix: &str, key_bytes: usize, value_bytes: usize) -> pb::PutRequest {
    let mut key = prefix.as_bytes().to_vec();
    key.extend_from_slice(&rand::random::<u64>().to_be_bytes());
    key.resize(prefix.len() + key_bytes, 0);
    pb::PutRequest { key: key.into(), value: vec![0; value_bytes].into(), ..Default::default() }
}

/// A group of clients that send puts.
struct Load {
    /// The queue of puts.
    work: mpsc::Sender<pb::PutRequest>,
    outcomes: mpsc::Receiver<(Duration, Option<String>)>,
}

/// The results of a load.
#[derive(Debug, Default)]
struct Tally {
    /// The duration of the whole load.
    total: Duration,
    /// The latency of each successful put, in seconds.
    seconds: Vec<f64>,
    /// The number of failures per error text.
    errors: BTreeMap<String, u64>,
    /// Whether the user interrupted the load.
    interrupted: bool,
}

impl Load {
    async fn start(settings: &Settings, clients: usize) -> Result<Self, Failure> {
        // If all clients are busy, the sender waits. The rate then falls, and this is the measurement.
        let (work, queue) = mpsc::channel::<pb::PutRequest>(clients);
        let queue = Arc::new(Mutex::new(queue));
        // `run` reads the outcomes. If it is too slow, the clients wait.
        let (results, outcomes) = mpsc::channel(clients * 4);
        for _ in 0..clients {
            let client = Client::open(settings).await?;
            let queue = queue.clone();
            let results = results.clone();
            tokio::spawn(async move {
                loop {
                    let Some(request) = queue.lock().await.recv().await else { return };
                    let start = Instant::now();
                    let error = client.put(None, request).await.err().map(|error| error.to_string());
                    if results.send((start.elapsed(), error)).await.is_err() {
                        return;
                    }
                }
            });
        }
        Ok(Self { work, outcomes })
    }

    /// Runs the load from `feed` until it ends or the user interrupts it. `shown` calculates the position of the
    /// progress bar. When this function returns, every put has an answer, so the cleanup deletes all keys.
    async fn run(
        self,
        feed: impl FnOnce(mpsc::Sender<pb::PutRequest>) -> JoinHandle<()>,
        bar: ProgressBar,
        shown: impl Fn(&Tally, Duration) -> u64,
    ) -> Result<Tally, Failure> {
        let Self { work, mut outcomes } = self;
        let start = Instant::now();
        let feeder = feed(work);
        let mut tally = Tally::default();
        let mut second = tokio::time::interval(Duration::from_secs(1));
        let mut interrupt = Signals::listen(&[Signal::Interrupt])?;
        loop {
            tokio::select! {
                outcome = outcomes.recv() => match outcome {
                    Some((took, None)) => tally.seconds.push(took.as_secs_f64()),
                    Some((_, Some(error))) => *tally.errors.entry(error).or_default() += 1,
                    None => break,
                },
                _ = second.tick() => bar.set_position(shown(&tally, start.elapsed())),
                // Without the feeder the queue closes, and then the clients end.
                _ = interrupt.received(), if !tally.interrupted => {
                    tally.interrupted = true;
                    feeder.abort();
                }
            }
        }
        if tally.interrupted {
            bar.abandon();
        } else {
            bar.finish();
        }
        tally.total = start.elapsed();
        Ok(tally)
    }
}

impl Tally {
    /// The lines about errors. Empty if there were none.
    fn error_lines(&self) -> Vec<String> {
        let mut lines: Vec<String> =
            self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}")).collect();
        if !lines.is_empty() {
            lines.insert(0, "FAIL: too many errors".to_owned());
        }
        lines
    }
}

/// A progress bar from 0 to `end`.
fn bar(end: u64, template: &str) -> Result<ProgressBar, Failure> {
    let style = ProgressStyle::with_template(template).map_err(Failure::general)?;
    Ok(ProgressBar::new(end).with_style(style.progress_chars("=> ")))
}

/// Deletes all keys with this prefix. Returns the revision of the deletion.
async fn delete(
    client: &Client,
    prefix: &str,
    time_max: Option<Duration>,
) -> Result<i64, crate::client::CallError> {
    let key = prefix.as_bytes();
    let request =
        pb::DeleteRangeRequest { key: key.to_vec().into(), range_end: prefix_end(key), prev_kv: false };
    let deadline = time_max.map(|time| (Instant::now() + time).into());
    Ok(client.delete_range(deadline, request).await?.header.map_or(0, |header| header.revision))
}

async fn compact(client: &Client, revision: i64) -> Result<(), Failure> {
    print_line(format!("Compacting with revision {revision}"))?;
    let request = pb::CompactionRequest { revision, physical: true };
    client.compact(cleanup_deadline(), request).await.map_err(Failure::general)?;
    print_line(format!("Compacted with revision {revision}"))
}

fn cleanup_deadline() -> Option<tokio::time::Instant> {
    Some(tokio::time::Instant::now() + CLEANUP_TIMEOUT)
}

async fn defragment(settings: &Settings) -> Result<(), Failure> {
    for endpoint in &settings.endpoints {
        let shown = quote(endpoint.as_bytes());
        print_line(format!("Defragmenting {shown}"))?;
        let client = Client::open_to(settings, std::slice::from_ref(endpoint)).await?;
        client.defragment(cleanup_deadline(), pb::DefragmentRequest {}).await.map_err(Failure::general)?;
        print_line(format!("Defragmented {shown}"))?;
    }
    Ok(())
}
