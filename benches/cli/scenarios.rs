//! Runs the measurements that replace the cases, and prints their figures.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use benches::archive;
use benches::backup::{Side as Tools, backup, options};
use benches::cases::Data;
use benches::compaction::compaction;
use benches::comparison::{Comparison, OURS};
use benches::failover::failover;
use benches::report::{mib, ratios};
use benches::stress::{self, Scenario};
use benches::uptime::Uptime;
use tests::{Cluster, Program};

use crate::args::{Args, shape};

/// Measures both servers in turns, and prints the medians.
async fn compare<const N: usize>(
    etcd: Program,
    pairs: usize,
    mut turn: impl AsyncFnMut(&Program) -> Result<[(&'static str, f64); N]>,
) -> Result<()> {
    let mut table = Comparison::default();
    for _ in 0..pairs {
        for (name, program) in [(OURS, &Program::ours()), ("etcd", &etcd)] {
            let figures = turn(program).await.context(name)?;
            eprintln!("{name}: {figures:.2?}");
            table.add(name, figures);
        }
    }
    println!("{table}");
    Ok(())
}

/// Measures the time without a leader, on both sides in turns.
pub async fn failovers(etcd: Program, args: &Args, rounds: usize) -> Result<()> {
    ensure!(args.members >= 3, "--failover needs --members 3 or more");
    let mut sides = Vec::new();
    for (name, program) in args.servers(etcd)? {
        sides.push((name, Cluster::start(args.shape(program)).await?, Vec::new()));
    }
    for _ in 0..rounds {
        for (name, cluster, kills) in &mut sides {
            let kill = failover(cluster).await.context(*name)?;
            eprintln!("{name}: {kill:?}");
            kills.push(kill);
        }
    }
    let mut table = Comparison::default();
    for (name, cluster, kills) in sides {
        let pauses = kills.iter().map(|kill| kill.pause.as_secs_f64() * 1e3);
        table.add(name, pauses.clone().map(|pause| ("pause of the writes, median, ms", pause)));
        table.add(name, [("longest pause, ms", pauses.fold(0.0, f64::max))]);
        let failed: usize = kills.iter().map(|kill| kill.failed_calls).sum();
        table.add(name, [("failed calls at the other members, in all kills", failed as f64)]);
        cluster.finish().await?;
    }
    println!("{table}");
    Ok(())
}

/// Measures the cost of a backup.
pub async fn backups(etcd: Program, data: Data, clients: usize, pairs: usize) -> Result<()> {
    compare(etcd, pairs, async |program| {
        let seen = backup(&tools_of(program.clone())?, data, clients).await?;
        Ok([
            ("size of the snapshot, MiB", mib(seen.file)),
            ("seconds to save it", seen.save.took.as_secs_f64()),
            ("further memory of the member meanwhile, MiB", mib(seen.server_grew)),
            ("p99 of puts before, ms", seen.before_us / 1e3),
            ("p99 of puts meanwhile, ms", seen.meanwhile_us / 1e3),
            ("longest put meanwhile, ms", seen.worst_us / 1e3),
            ("seconds to restore it", seen.restore.took.as_secs_f64()),
            ("memory of the restoring tool, MiB", mib(seen.restore.rss_peak)),
            ("seconds for the first start after the restore", seen.serves.as_secs_f64()),
        ])
    })
    .await
}

/// Measures a compaction and a defragmentation.
pub async fn compactions(etcd: Program, data: Data, clients: usize, pairs: usize) -> Result<()> {
    compare(etcd, pairs, async |program| {
        let seen = compaction(options(program), data, clients).await?;
        Ok([
            ("seconds to compact", seen.took.as_secs_f64()),
            ("p99 of puts before, ms", seen.before_us / 1e3),
            ("p99 of puts during the compaction, ms", seen.meanwhile_us / 1e3),
            ("p99 of puts during the defragmentation, ms", seen.defragmentation_us / 1e3),
            ("longest put before, ms", seen.worst_before_us / 1e3),
            ("longest put during the compaction, ms", seen.worst_us / 1e3),
            ("longest put during the defragmentation, ms", seen.worst_defragmentation_us / 1e3),
        ])
    })
    .await
}

/// Runs a stress scenario on both servers.
pub async fn stresses(etcd: Program, scenario: Scenario, data: Data, args: &Args) -> Result<()> {
    let mut recordings = Vec::new();
    for (name, program) in args.servers(etcd)? {
        let title = if name == OURS { "Quorate" } else { name };
        let recording = stress::run(scenario, program, data, args.scale).await.context(name)?;
        recordings.push((title, recording));
    }
    println!("{}", stress::report::table(&recordings));
    args.write_plot(&stress::report::picture(&recordings)?)
}

/// Measures the cost of the archive.
pub async fn archives(args: &Args) -> Result<()> {
    let outcome = archive::cost_of_puts(args.pairs, (200_000.0 * args.scale) as u64).await?;
    println!("{}", ratios(&[outcome]));
    Ok(())
}

/// Looks for resources that grow with the uptime, on both servers.
pub async fn uptimes(etcd: Program, minutes: u64, args: &Args) -> Result<()> {
    for (name, program) in args.servers(etcd)? {
        let time = std::time::Duration::from_mins(minutes);
        let uptime = Uptime::measure(shape(program, 3), time).await.context(name)?;
        println!("{name}: {uptime}");
        ensure!(name != OURS || uptime.growing().is_empty(), "these grow: {:?}", uptime.growing());
    }
    Ok(())
}

pub async fn drills(etcd: Program, megabytes: u64, args: &Args) -> Result<()> {
    // A missing tool must not show only after the first drill.
    let sides: Vec<Tools> =
        args.servers(etcd)?.map(|(_, program)| tools_of(program)).collect::<Result<_>>()?;
    for side in sides {
        let name = if side.server.is_ours() { "Quorate" } else { "etcd" };
        benches::drill::run(name, side, megabytes, args.first_step.as_deref()).await?;
    }
    Ok(())
}

/// A server with its own `etcdctl` and `etcdutl`.
pub fn tools_of(server: Program) -> Result<Tools> {
    if server.is_ours() {
        return Ok(Tools { server, etcdctl: Program::etcdctl(), etcdutl: Program::etcdutl() });
    }
    let official =
        |name: &str| std::env::var_os(name).map(PathBuf::from).with_context(|| format!("no {name}"));
    Ok(Tools {
        server,
        etcdctl: official("OFFICIAL_ETCDCTL_BIN")?,
        etcdutl: official("OFFICIAL_ETCDUTL_BIN")?,
    })
}
