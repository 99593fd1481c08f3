//! A learner joins three busy members of etcd: ours, etcd's own, and ours with little memory, in the same cluster.

use std::time::{Duration, Instant};

use anyhow::Result;
use tests::{Client, Member, Program};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::{loaded, random_bytes, until};
use crate::load::Seen;
use crate::process::{pid, usage};

/// The time between two puts: 2,000 in a second.
const PERIOD: Duration = Duration::from_micros(500);
const PUT_BYTES: usize = 256;
/// The length of a measurement while no member joins.
const STEADY: Duration = Duration::from_secs(20);

/// Loads this many keys with random values of this length, and prints a row for each phase.
///
/// # Errors
/// When a member does not start, or the keys cannot be loaded.
pub async fn run(etcd: Program, keys: u64, value_bytes: usize, pairs: usize) -> Result<()> {
    let mut cluster = loaded(etcd.clone(), keys, value_bytes).await?;
    let leader = cluster.leader().await?;
    let client = cluster.client(leader);
    println!("no learner: {}", puts_during(&client, pause()).await?);
    let learners: [(_, _, &[&str]); 3] = [
        ("ours", Program::ours(), &[]),
        ("etcd", etcd, &[]),
        ("ours with 64 MiB", Program::ours(), &["--memory-budget=64MiB"]),
    ];
    for (name, program, flags) in learners.iter().cycle().take(learners.len() * pairs) {
        let learner = cluster.add_learner(program.clone(), flags).await?;
        // A member is ready when it has applied an entry of its own.
        cluster[learner].spawn()?;
        let joining = until(&mut cluster[learner], Member::is_ready);
        println!("{name} joins: {}", puts_during(&client, joining).await?);
        // Both servers still work on their files, and ours compares its first hash.
        println!("{name} settles: {}", puts_during(&client, pause()).await?);
        let follower = (cluster.leader().await? + 1) % 3;
        let both = || anyhow::Ok((usage(pid(&cluster[learner])?)?, usage(pid(&cluster[follower])?)?));
        let before = both()?;
        println!("{name} follows: {}", puts_during(&client, pause()).await?);
        let after = both()?;
        println!(
            "{name} / an etcd follower: {:.2} / {:.2} s of CPU, {} / {} MiB resident, {} / {} MiB allocated",
            after.0.cpu_s - before.0.cpu_s,
            after.1.cpu_s - before.1.cpu_s,
            after.0.rss >> 20,
            after.1.rss >> 20,
            after.0.allocated >> 20,
            after.1.allocated >> 20,
        );
        cluster.remove(cluster.id(learner).await?, 0).await?;
        cluster[learner].wait_exit(3 * STEADY).await?;
        cluster[learner].wipe()?;
    }
    cluster.hide_logs();
    Ok(())
}

async fn pause() -> Result<()> {
    sleep(STEADY).await;
    Ok(())
}

/// Puts at a fixed rate until the phase ends, and describes the latencies.
async fn puts_during(client: &Client, phase: impl Future<Output = Result<()>>) -> Result<String> {
    let began = Instant::now();
    let mut ticks = interval(PERIOD);
    let mut puts = JoinSet::new();
    tokio::pin!(phase);
    loop {
        let due = tokio::select! {
            due = ticks.tick() => due,
            ended = &mut phase => break ended?,
        };
        let client = client.clone();
        let key = format!("busy/{}", puts.len() % 10_000);
        puts.spawn(async move {
            (client.put(key, random_bytes(PUT_BYTES)).await.is_ok(), due.elapsed().as_micros() as u32)
        });
    }
    let wall = began.elapsed();
    let puts = puts.join_all().await;
    let failed = puts.iter().filter(|(is_done, _)| !is_done).count();
    let seen = Seen::of(puts.iter().map(|(_, latency)| *latency).collect(), wall);
    let p50 = seen.percentile(0.5) / 1e3;
    let p99 = seen.percentile(0.99) / 1e3;
    Ok(format!("{wall:.1?}, put p50 {p50:.1} ms, p99 {p99:.1} ms, {failed} of {} failed", seen.requests))
}
