//! Replaces three members of etcd one at a time, and goes back. A rolling restart of etcd is the yardstick.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rustix::process::Signal;
use tests::{Client, Member, Program, http};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::{loaded, until};

/// The time between two puts, which take turns on the members that stay.
const PERIOD: Duration = Duration::from_millis(5);
/// The time of the puts before and after each replacement.
const MARGIN: Duration = Duration::from_secs(1);
const PUT_TIME_MAX: Duration = Duration::from_secs(5);
const STOP_TIME_MAX: Duration = Duration::from_secs(120);

/// Loads this many keys with random values of this length, and prints a row for each replaced member.
///
/// # Errors
/// When a member does not start, or the members differ at the end.
pub async fn run(etcd: Program, keys: u64, value_bytes: usize, pairs: usize) -> Result<()> {
    let mut cluster = loaded(etcd.clone(), keys, value_bytes).await?;
    let rounds =
        [("restart of etcd", etcd.clone()), ("move to Quorate", Program::ours()), ("back to etcd", etcd)];
    println!(
        "| step | role | stops after, s | then votes after, s | serves after, s | longest pause of writes, ms | failed puts |\n\
         |---|---|---:|---:|---:|---:|---:|"
    );
    for (name, program) in rounds.iter().cycle().take(rounds.len() * pairs) {
        for at in 0..cluster.len() {
            let role = if cluster.leader().await? == at { "leader" } else { "follower" };
            let others = (0..cluster.len()).filter(|other| *other != at).map(|other| cluster.client(other));
            let others = others.collect();
            let (stop, stopped) = oneshot::channel();
            let puts = tokio::spawn(puts_until(others, stopped));
            sleep(MARGIN).await;
            let times = replace(&mut cluster[at], program.clone()).await?;
            sleep(MARGIN).await;
            drop(stop);
            println!("| {name} | {role} | {times} | {} |", puts.await??);
        }
    }
    // These clients have no time limit, which a hash of gigabytes would exceed.
    let clients = try_join_all((0..cluster.len()).map(|at| cluster[at].connect())).await?;
    let revision = clients[0].put("last", "").await?.revision;
    try_join_all(clients.iter().map(|client| client.get("last"))).await?;
    let hashes = try_join_all(clients.iter().map(|client| client.hash_kv(revision))).await?;
    ensure!(hashes.iter().all(|one| one.hash == hashes[0].hash), "the members differ: {hashes:?}");
    eprintln!("equal hashes at revision {revision}");
    cluster.hide_logs();
    Ok(())
}

/// Stops a member, starts a program on its directory, and describes the times.
async fn replace(member: &mut Member, program: Program) -> Result<String> {
    let began = Instant::now();
    member.signal(Signal::TERM)?;
    member.wait_exit(STOP_TIME_MAX).await?;
    member.change_program(program)?;
    let prepared = began.elapsed();
    let started = Instant::now();
    member.spawn()?;
    // Both servers answer this only when their Raft runs.
    until(member, |member| http(member.peer_port(), "GET", "/version").is_ok_and(|answer| answer.0 == 200))
        .await?;
    let answers = started.elapsed();
    until(member, Member::is_ready).await?;
    let serves = started.elapsed();
    Ok([prepared, answers, serves].map(|time| format!("{:.1}", time.as_secs_f64())).join(" | "))
}

/// Puts at a fixed rate, and describes the longest time between two successes.
async fn puts_until(clients: Vec<Client>, mut stopped: oneshot::Receiver<()>) -> Result<String> {
    let mut ticks = interval(PERIOD);
    let mut puts = JoinSet::new();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for client in clients.into_iter().cycle() {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = &mut stopped => break,
        }
        puts.spawn(async move {
            timeout(PUT_TIME_MAX, client.put("busy", "")).await.ok()?.ok().map(|_| Instant::now())
        });
    }
    let sent = puts.len();
    let end = Instant::now();
    let mut done: Vec<Instant> = puts.join_all().await.into_iter().flatten().collect();
    let failed = sent - done.len();
    done.push(end);
    done.sort_unstable();
    let pause = done.windows(2).map(|pair| pair[1] - pair[0]).max().context("no put succeeded")?;
    Ok(format!("{} | {failed} of {sent}", pause.as_millis()))
}
