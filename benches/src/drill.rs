//! Takes three members with a large database through all maintenance and the usual failures, while clients keep working.

mod clients;
mod data;
mod steps;

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tests::{Cluster, Shape};

use self::clients::Clients;
use self::steps::Step;
use crate::backup::Side;
use crate::process::{bytes_below, pid, reset_peak, usage};
use crate::report::{median, mib, number};

/// A cluster during the drill.
struct Drill {
    side: Side,
    cluster: Cluster,
    clients: Clients,
    /// The disk space for each byte in use, before the compaction.
    overhead_before: f64,
    /// For the archive and the snapshot.
    backups: TempDir,
}

/// Loads this many megabytes into each member, runs the steps, and prints a row for each. With `first`, it
/// begins at the step that has this text in its name.
///
/// # Errors
/// When a member ends, or a step cannot be completed. A failed request of the clients is only counted.
pub async fn run(name: &str, side: Side, megabytes: u64, first: Option<&str>) -> Result<()> {
    let is_first = |step: &Step| first.is_none_or(|text| step.name().contains(text));
    let all: Vec<Step> = Step::all(side.server.is_ours()).collect();
    let names: Vec<&str> = all.iter().map(|step| step.name()).collect();
    let steps: Vec<Step> = all.into_iter().skip_while(|step| !is_first(step)).collect();
    ensure!(
        !steps.is_empty(),
        "no step has this text in its name; the steps of {name} are: {}",
        names.join("; ")
    );
    let shape = Shape { heartbeat_ms: 100, election_ms: 1000, ..Shape::new(side.server.clone(), 3) };
    let mut cluster = Cluster::start(shape.arg(format!("--quota-backend-bytes={}", 1_u64 << 36))).await?;
    let leader = cluster.leader().await?;
    let data = data::load(&cluster.client(leader), megabytes).await?;
    let status = cluster.client(leader).status().await?;
    println!(
        "{name}, with {} objects in two versions and {} small keys. Each member reports {} MB, and its directory has {} MB:\n",
        number(data.objects as f64),
        number(data.small_keys as f64),
        number(status.db_size as f64 / 1e6),
        number(bytes_below(&cluster[leader].data_dir())? as f64 / 1e6),
    );
    println!(
        "| step | seconds | longest put, ms | longest plain sync, ms | failed requests | highest memory, MiB |\n|---|---:|---:|---:|---:|---:|"
    );
    let clients = Clients::start(&cluster, data.objects)?;
    let mut drill = Drill { side, cluster, clients, overhead_before: 0.0, backups: tempfile::tempdir()? };
    for step in steps {
        drill.measure(step).await.context(step.name())?;
    }
    println!();
    drill.cluster.hide_logs();
    Ok(())
}

impl Drill {
    async fn measure(&mut self, step: Step) -> Result<()> {
        let mut times = Vec::new();
        for _ in 0..step.turns() {
            self.prepare(step).await?;
            self.pids().into_iter().try_for_each(reset_peak)?;
            self.clients.take();
            let began = Instant::now();
            self.perform(step).await?;
            times.push(began.elapsed().as_secs_f64());
        }
        let seconds = number(median(times));
        let seen = self.clients.settle().await;
        let peaks = self.pids().into_iter().filter_map(|pid| usage(pid).ok()).map(|usage| usage.rss_peak);
        let memory = number(mib(peaks.max().unwrap_or_default()));
        for (error, count) in &seen.errors {
            eprintln!("{}: {count} times: {error}", step.name());
        }
        let (longest, failed) = match step.has_running_members() {
            true => {
                (number(seen.longest_put.as_secs_f64() * 1e3), seen.errors.values().sum::<u64>().to_string())
            }
            false => (String::new(), String::new()),
        };
        let sync = number(seen.longest_sync.as_secs_f64() * 1e3);
        println!("| {} | {seconds} | {longest} | {sync} | {failed} | {memory} |", step.name());
        Ok(())
    }

    /// The processes of the members that run.
    fn pids(&self) -> Vec<u32> {
        (0..self.cluster.len()).filter_map(|at| pid(&self.cluster[at]).ok()).collect()
    }
}
