//! Measures a cluster of three members with slow links and slow disks, for a table of round trips by sync times.
//!
//! Each row has a cluster of its own, with the default heartbeat interval and election timeout. First the clients of the
//! workload `progress` call all members. Then the leader is killed, several times.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::tests::Program;
use anyhow::{Context, Result, bail};
use futures::future::join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::check::progress::{call_of, succeeded};
use crate::cluster::{Cluster, Shape};
use crate::driver::Driver;
use crate::history::Operation;
use crate::monitor::leads;
use crate::run::Unfit;
use crate::stopwatch::Stopwatch;
use crate::workload::{self, probing_load};

/// The head of the table.
pub const HEAD: &str = "| round trip | sync | calls | succeed | p99 | new leader | first write |\n|---:|---:|---:|---:|---:|---:|---:|";
const MEMBERS: usize = 3;
/// The time between the slowdown and a measurement.
const SETTLE: Duration = Duration::from_secs(3);
/// The longest wait for a new leader and its first write.
const FAILOVER_MAX: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(20);
const WRITE_EVERY: Duration = Duration::from_millis(100);

/// The settings of all rows.
#[derive(Debug, Clone)]
pub struct Measurement {
    /// The server to measure.
    pub program: Program,
    /// How long clients send calls.
    pub time: Duration,
    /// How often the leader is killed.
    pub kills: usize,
}

/// One row of the table.
#[derive(Debug)]
pub struct Row {
    round_trip: Duration,
    sync_time: Duration,
    /// The duration of each call; `None` if it failed.
    calls: Vec<Option<Duration>>,
    /// For each kill, the time until another member led; `None` beyond [`FAILOVER_MAX`].
    elections: Vec<Option<Duration>>,
    /// The same until a write succeeded.
    writes: Vec<Option<Duration>>,
}

impl Measurement {
    /// Measures one row.
    ///
    /// # Errors
    /// If the cluster does not start, or does not recover on fast links and disks. [`Unfit`] without simulated disks.
    pub async fn row(&self, round_trip: Duration, sync_time: Duration) -> Result<Row> {
        let workload = workload::by_name("progress").expect("a workload of this name");
        let mut shape = Shape::new(self.program.clone(), MEMBERS);
        workload.prepare(&mut shape);
        let mut cluster = Cluster::start(shape).await.context("the cluster does not start")?;
        if !cluster.has_disks() {
            bail!(Unfit(cluster.why_no_disks().to_owned()));
        }
        // The clients get their leases before the slowdown.
        let clock = Stopwatch::start();
        let load = probing_load(MEMBERS, cluster.election_timeout());
        let driver =
            Driver::start(&*workload, load, Arc::from(cluster.endpoints()), clock, StdRng::seed_from_u64(1));
        sleep(Duration::from_secs(1)).await;
        cluster.slow_down(round_trip, sync_time)?;
        sleep(SETTLE).await;
        let from = clock.now();
        sleep(self.time).await;
        let (operations, ..) = driver.end(0).await;
        let measured = operations.iter().filter(|it| it.invoked >= from && call_of(&it.action).is_some());
        let took = |it: &Operation| succeeded(it).then(|| Duration::from_nanos(it.returned - it.invoked));
        let calls = measured.map(took).collect();

        let mut row = Row { round_trip, sync_time, calls, elections: Vec::new(), writes: Vec::new() };
        for _ in 0..self.kills {
            cluster.heal_all().await?;
            let former = cluster.some_leader().await?;
            cluster.slow_down(round_trip, sync_time)?;
            // The random part separates the kill from the rhythm of the heartbeats.
            sleep(SETTLE + WRITE_EVERY.mul_f64(rand::random())).await;
            let leader = cluster.leader().await.unwrap_or(former);
            let began = Instant::now();
            cluster.kill(leader).await?;
            let others = cluster.awake();
            let (elected, written) = tokio::join!(
                timeout(FAILOVER_MAX, first_leader(&cluster, &others)),
                timeout(FAILOVER_MAX, first_write(&cluster, &others))
            );
            row.elections.push(elected.ok().map(|at| at - began));
            row.writes.push(written.ok().map(|at| at - began));
        }
        Ok(row)
    }
}

/// The time at which one of these members names itself as the leader.
async fn first_leader(cluster: &Cluster, members: &[usize]) -> Instant {
    loop {
        let statuses =
            join_all(members.iter().map(|&at| async move { cluster.client(at).status().await })).await;
        if statuses.iter().flatten().any(leads) {
            return Instant::now();
        }
        sleep(POLL_EVERY).await;
    }
}

/// The time at which a write succeeds. New writes do not wait for earlier ones, which may be lost with the leader.
async fn first_write(cluster: &Cluster, members: &[usize]) -> Instant {
    let mut writes = JoinSet::new();
    let mut due = tokio::time::interval(WRITE_EVERY);
    let mut turn = 0;
    loop {
        tokio::select! {
            _ = due.tick() => {
                turn += 1;
                let client = cluster.client(members[turn % members.len()]);
                writes.spawn(async move { client.put("failover", "").await.is_ok() });
            }
            Some(written) = writes.join_next() => if matches!(written, Ok(true)) {
                return Instant::now();
            }
        }
    }
}

/// The smallest value that this share of the values does not exceed.
fn percentile(mut values: Vec<Duration>, percent: usize) -> Option<Duration> {
    values.sort_unstable();
    values.get((values.len() * percent).div_ceil(100).checked_sub(1)?).copied()
}

/// The median of the times of failovers. A failover that did not end counts as the longest.
fn median(times: &[Option<Duration>]) -> String {
    match percentile(times.iter().map(|time| time.unwrap_or(Duration::MAX)).collect(), 50) {
        None => "–".to_owned(),
        Some(Duration::MAX) => format!("over {} s", FAILOVER_MAX.as_secs()),
        Some(time) => format!("{:.1} s", time.as_secs_f64()),
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let successes: Vec<Duration> = self.calls.iter().flatten().copied().collect();
        // Rounded down, so that 100 % means all.
        let share = (successes.len() * 1000 / self.calls.len().max(1)) as f64 / 10.0;
        let p99 =
            percentile(successes, 99).map_or("–".to_owned(), |time| format!("{} ms", time.as_millis()));
        write!(f, "| {} ms | {} ms ", self.round_trip.as_millis(), self.sync_time.as_millis())?;
        write!(f, "| {} | {share} % | {p99} ", self.calls.len())?;
        write!(f, "| {} | {} |", median(&self.elections), median(&self.writes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_shows_failed_calls_and_failovers_without_an_end() {
        let ms = |time| Some(Duration::from_millis(time));
        let mut row = Row {
            round_trip: Duration::from_millis(60),
            sync_time: Duration::ZERO,
            calls: (1..=2000).map(ms).chain([None]).collect(),
            elections: vec![None, ms(1200), ms(2500)],
            writes: vec![None, None, ms(3000)],
        };
        assert_eq!(row.to_string(), "| 60 ms | 0 ms | 2001 | 99.9 % | 1980 ms | 2.5 s | over 30 s |");
        row.calls = vec![None];
        row.elections = Vec::new();
        assert_eq!(row.to_string(), "| 60 ms | 0 ms | 1 | 0 % | – | – | over 30 s |");
    }
}
