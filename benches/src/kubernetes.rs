//! The load of a Kubernetes cluster with some number of nodes, on members with mutual TLS.

mod api_server;
mod counts;
mod mix;
pub(crate) mod objects;
mod pinging;
pub(crate) mod syncs;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use tests::{Cluster, Shape};
use tokio::time::sleep;

use self::counts::Counts;
use self::mix::Mix;
use crate::comparison::Comparison;
use crate::load::Seen;
use crate::process::{Usage, bytes_below, pid, stolen_time, thread_costs, thread_times, usage};
use crate::report::{Turn, mib};

/// The background work of a turn has ended when a member needs less than this share of a core.
const IDLE_CORES: f64 = 0.04;
/// The longest wait for that, in seconds.
const SETTLING_MAX: usize = 60;

/// The size of a run.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// The nodes of Kubernetes.
    pub nodes: usize,
    /// Multiplies the number of stored objects.
    pub scale: f64,
    /// The length of a turn.
    pub turn: Duration,
    /// The turns of each server.
    pub pairs: usize,
    /// True if the watches ask for the previous values, as those of kube-apiserver do.
    pub prev_kv: bool,
    /// True if each turn is preceded by one without calls.
    pub idle: bool,
}

struct Side {
    name: &'static str,
    cluster: Cluster,
    mix: Arc<Mix>,
}

/// Runs the turns on one or two clusters in alternating order, and prints the figures.
///
/// # Errors
/// When a call fails, or a watch misses an event.
pub async fn run(shapes: impl Iterator<Item = (&'static str, Shape)>, plan: Plan) -> Result<()> {
    let mut sides = Vec::new();
    for (name, shape) in shapes {
        sides.push(Side::start(name, shape, plan).await.context(name)?);
    }
    let mut table = Comparison::default();
    for pair in 0..plan.pairs {
        for at in 0..sides.len() {
            let at = (at + pair) % sides.len();
            if plan.idle {
                sides[at].idle(plan.turn, &mut table).await?;
            }
            sides[at].turn(plan, &mut table).await.context(sides[at].name)?;
        }
    }
    for Side { name, cluster, .. } in &mut sides {
        table.add(name, [("disk space of a member, MiB", mib(bytes_below(&cluster[0].data_dir())?))]);
        cluster.hide_logs();
    }
    println!("{table}");
    Ok(())
}

fn latencies(seen: &Seen) -> String {
    let [p50, p99, longest] = [0.5, 0.99, 1.0].map(|share| seen.percentile(share) / 1e3);
    format!("{:.0} a second; p50 {p50:.1} ms, p99 {p99:.1} ms, longest {longest:.0} ms", seen.rate())
}

impl Side {
    async fn start(name: &'static str, shape: Shape, plan: Plan) -> Result<Self> {
        let shape = shape
            .with_tls()
            .arg("--watch-progress-notify-interval=5s")
            .arg("--quota-backend-bytes=68719476736");
        let cluster = Cluster::start(shape).await?;
        let revisions = mix::load(&cluster[0], plan.nodes, plan.scale).await?;
        let mix = Mix::connect(&cluster, plan.nodes, revisions, plan.prev_kv).await?;
        let side = Self { name, cluster, mix };
        eprintln!("{name}: loaded with {:.1} s of CPU time", side.settled().await?.cpu_s);
        Ok(side)
    }

    async fn idle(&self, length: Duration, table: &mut Comparison) -> Result<()> {
        let before = self.usage()?;
        let counts = Counts::of(&self.cluster)?;
        let seconds = length.as_secs_f64();
        sleep(length).await;
        let cpu_ms = (self.usage()?.cpu_s - before.cpu_s) * 1e3 / seconds;
        let [wake_ups, peer_sends, _] = Counts::of(&self.cluster)?.since(counts, seconds);
        let figures = [("ms of CPU time", cpu_ms), wake_ups, peer_sends];
        table.add(self.name, figures.map(|(name, value)| (format!("idle: {name} per second"), value)));
        Ok(())
    }

    async fn turn(&mut self, plan: Plan, table: &mut Comparison) -> Result<()> {
        let leader = self.cluster.leader().await?;
        let leader = pid(&self.cluster[leader])?;
        let before = self.usage()?;
        let threads_before = thread_times(leader)?;
        let stolen = stolen_time();
        let counts = Counts::of(&self.cluster)?;
        let ((seen, events), syncs) = tokio::try_join!(self.mix.turn(plan.turn), syncs::run(plan.turn))?;
        let writes = seen.requests.max(1) as f64;
        let counts = Counts::of(&self.cluster)?.since(counts, writes);
        let after = self.settled().await?;
        let turn = Turn { seen, before, after };
        eprintln!("{}: {}; {:.0} µs of CPU time for each", self.name, latencies(&turn.seen), turn.cpu_us());
        eprintln!("  plain syncs: {}; stolen CPU time: {:.1?}", latencies(&syncs), stolen_time() - stolen);
        let threads = thread_costs(leader, &threads_before, turn.seen.requests)?;
        eprintln!("  the leader's threads, µs for a write: {threads:.1?}");
        let costs = [("µs of CPU time", turn.cpu_us()), ("KB written to disk", turn.disk_bytes() / 1e3)];
        let costs = costs.into_iter().chain(counts).map(|(name, value)| (format!("{name} per write"), value));
        table.add(self.name, costs);
        for (name, seen) in [("writes", &turn.seen), ("watch events", &events)] {
            let figure = |(kind, share)| (format!("{kind} of {name}, ms"), seen.percentile(share) / 1e3);
            table.add(self.name, [("median", 0.5), ("p99", 0.99)].map(figure));
        }
        table.add(self.name, [("memory, MiB", turn.rss_mib())]);
        // The first is the busiest thread, which more cores do not relieve.
        for thread in ["raft", "database-file"] {
            let name = format!("µs of the leader's thread `{thread}` per write");
            table.add(self.name, threads.get(thread).map(|us| (name, *us)));
        }
        Ok(())
    }

    fn usage(&self) -> Result<Usage> {
        (0..self.cluster.len()).map(|at| usage(pid(&self.cluster[at])?)).sum()
    }

    /// The usage when the members have finished their background work.
    async fn settled(&self) -> Result<Usage> {
        let mut last = self.usage()?;
        for _ in 0..SETTLING_MAX {
            sleep(Duration::from_secs(1)).await;
            let before = std::mem::replace(&mut last, self.usage()?);
            if last.cpu_s - before.cpu_s < IDLE_CORES * self.cluster.len() as f64 {
                break;
            }
        }
        Ok(last)
    }
}
