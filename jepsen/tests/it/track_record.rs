//! The track record: known bugs of etcd and of Quorate. Each has a scenario
//! that reproduces it.
//!
//! A test is named after the symptom that a user saw. It forces the order of
//! events that triggers the bug, so that a server with the bug fails reliably.
//! Each test runs on Quorate and, if `REAL_ETCD_BIN` is set, on etcd too. If
//! etcd has fixed the bug, this shows that the scenario is correct.
//!
//! The comment of each test describes its bug. A number such as #13766 names an
//! issue or a pull request at <https://github.com/etcd-io/etcd>.

mod crashes;
mod divergence;
mod leaders;
mod leases;
mod load;
mod long_lived;
mod members;
mod stream;
mod users;
mod watches;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jepsen::cluster::{Cluster, Shape};
use jepsen::disk::NameSync;
use jepsen::nemesis::by_name;
use jepsen::net::Link;
use tests::{Client, Program, eventually, skipped};
use tokio::time::timeout;

use crate::common::{has_all, has_recovered, start};

/// The timeout of one request, after which the scenario continues without its response.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Runs a scenario on Quorate, and then on etcd if it is available, even if the first run failed. Afterwards
/// all members must have the same data.
///
/// etcd still shows some of these bugs now and then. So a failure on etcd alone is reported, but does not fail the test.
async fn run_scenario(
    shape: impl Fn(Program) -> Shape,
    scenario: impl AsyncFn(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let ours = run_once(shape(Program::ours()), &scenario).await;
    let Some(program) = Program::etcd() else {
        skipped("the scenario on etcd", "REAL_ETCD_BIN is not set");
        return ours;
    };
    match (ours, run_once(shape(program), &scenario).await) {
        (ours, Ok(())) => ours,
        (Ok(()), Err(etcds)) => {
            // Writes to stderr directly, because cargo hides the output of `eprintln!` when a test passes.
            let test = std::thread::current().name().unwrap_or("a scenario").to_owned();
            Ok(writeln!(std::io::stderr(), "NOTE {test} fails only on etcd: {etcds:#}")?)
        }
        (Err(ours), Err(etcds)) => Err(ours.context(format!("on both; on etcd: {etcds:#}"))),
    }
}

async fn run_once(shape: Shape, scenario: &impl AsyncFn(&mut Cluster) -> Result<()>) -> Result<()> {
    let disks = shape.disks.is_some();
    let clocks = shape.clocks;
    let (_turn, mut cluster) = start(shape).await?;
    if disks && !cluster.has_disks() {
        skipped("a scenario with disks", cluster.why_no_disks());
        return Ok(());
    }
    if clocks && !cluster.has_clocks() {
        skipped("a scenario with clocks", cluster.why_no_clocks());
        return Ok(());
    }
    let began = Instant::now();
    let mut result = scenario(&mut cluster).await;
    if result.is_ok() {
        result = has_recovered(&mut cluster).await;
    }
    println!("ran on {} in {:.1?}", cluster.program().path().display(), began.elapsed());
    if result.is_err() {
        for at in cluster.all() {
            eprintln!("--- last lines of member {at} ---\n{}", cluster.log_tail(at));
        }
    }
    result
}

/// One member.
fn one(program: Program) -> Shape {
    Shape::new(program, 1)
}

/// Three members.
fn three(program: Program) -> Shape {
    Shape::new(program, 3)
}

/// Members with simulated disks, which can lose data and hang.
fn with_disks(program: Program, members: usize) -> Shape {
    let names = if program.is_ours() { NameSync::Posix } else { NameSync::Journal };
    Shape { disks: Some(names), ..Shape::new(program, members) }
}

/// Three members whose log is short enough for [`jepsen::nemesis::fill_until_snapshot`].
fn with_short_logs(program: Program) -> Shape {
    let mut shape = three(program);
    by_name("snapshot").expect("a nemesis of this name").prepare(&mut shape);
    shape
}

/// Waits for a leader.
async fn leader(cluster: &Cluster) -> Result<usize> {
    eventually("there is a leader", || async { cluster.leader().await.context("no leader") }).await
}

/// Waits until another member than `old` is the leader.
async fn next_leader(cluster: &Cluster, old: usize) -> Result<usize> {
    eventually("another member leads", || async {
        let now = cluster.leader().await.context("no leader")?;
        ensure!(now != old, "{old} still leads");
        Ok(now)
    })
    .await
}

/// A follower.
async fn follower(cluster: &Cluster) -> Result<usize> {
    let leader = leader(cluster).await?;
    cluster.all().into_iter().find(|&at| at != leader).context("there are others")
}

/// Cuts the links between this member and all others. Clients can still reach it.
fn isolate(cluster: &Cluster, at: usize) -> Result<()> {
    for other in cluster.all().into_iter().filter(|&other| other != at) {
        cluster.set_link(at, other, Link::CUT)?;
        cluster.set_link(other, at, Link::CUT)?;
    }
    Ok(())
}

/// Repeats a write until it is acknowledged; gives its revision.
async fn put(client: &Client, key: &str, value: &str) -> Result<i64> {
    eventually("a write", || async { Ok(timeout(ANSWER_MAX, client.put(key, value)).await??.revision) }).await
}

/// Reads the value of a key, and repeats the read until there is a response.
async fn value(client: &Client, key: &str) -> Result<Option<String>> {
    let read = || async { Ok(timeout(ANSWER_MAX, client.get(key)).await??) };
    let pair = eventually("a read", read).await?;
    Ok(pair.map(|pair| String::from_utf8_lossy(&pair.value).into_owned()))
}

/// The current revision of a member.
async fn revision(client: &Client) -> Result<i64> {
    let status = eventually("a status", || async { Ok(client.status().await?) }).await?;
    Ok(status.header.unwrap_or_default().revision)
}

/// Waits until every member has applied this revision.
async fn all_have(cluster: &Cluster, wanted: i64) -> Result<()> {
    for at in cluster.all() {
        let client = cluster.client(at);
        eventually("a member has a revision", || async {
            let now = revision(&client).await?;
            ensure!(now >= wanted, "{now} of {wanted}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// How many snapshots members have started to send.
fn snapshots_sent(cluster: &Cluster) -> usize {
    log_count(cluster, "sending database snapshot")
}

/// How many snapshots did not arrive.
fn snapshots_failed(cluster: &Cluster) -> usize {
    log_count(cluster, "failed to send database snapshot")
}

/// How often this text is in the logs of all members, since each last started.
fn log_count(cluster: &Cluster, what: &str) -> usize {
    cluster.all().into_iter().map(|at| cluster.member(at).log().matches(what).count()).sum()
}

/// Waits until members have started to send `count` snapshots.
async fn wait_for_snapshot(cluster: &Cluster, count: usize) -> Result<()> {
    eventually("a member sends a snapshot", || async {
        ensure!(snapshots_sent(cluster) >= count, "no snapshot is sent");
        Ok(())
    })
    .await
}
