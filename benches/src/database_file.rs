//! The cost of the copy at `member/snap/db` for puts.

use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use proto::etcdserverpb::CompactionRequest;
use tests::{Member, Program};
use tokio::time::sleep;

use crate::backup::options;
use crate::cases::{Case, Data};
use crate::load::connect;
use crate::process::{bytes_below, pid, usage};
use crate::report::{Turn, median, mib, number};

/// Each turn ends with this pause, in which the member completes its copy.
const PAUSE: Duration = Duration::from_secs(2);
const LOADS: [(&str, Case); 2] = [("256 bytes", Case::Put(100)), ("12 KB", Case::LargePut)];
const FIGURES: [&str; 4] =
    ["µs of CPU time per put", "KB written to disk per put", "the longest put, ms", "disk space, MiB"];

/// Measures turns of puts on a member with the copy, on one without it, and on etcd. Returns a Markdown table of the medians.
///
/// # Errors
/// When a member or a request fails.
pub async fn cost_of_puts(etcd: &Program, data: Data, turns: usize, scale: f64) -> Result<String> {
    let mut table =
        "| puts | | Quorate | with `--db-marker=text` | etcd |\n|---|---|---:|---:|---:|".to_owned();
    for (load, case) in LOADS {
        let ours = options(&Program::ours());
        let mut members = Vec::new();
        for side in [ours.clone(), ours.arg("--db-marker=text"), options(etcd)] {
            members.push((Member::start_with(side).await?, Vec::new()));
        }
        for _ in 0..turns {
            for (member, results) in &mut members {
                results.push(turn(member, case, data, scale).await?);
            }
        }
        for (at, figure) in FIGURES.into_iter().enumerate() {
            write!(table, "\n| {load} | {figure} |")?;
            for (_, results) in &members {
                write!(table, " {} |", number(median(results.iter().map(|figures| figures[at]).collect())))?;
            }
        }
    }
    Ok(table)
}

/// Compacts the history of the earlier turns, and sends puts. Returns the [`FIGURES`].
async fn turn(member: &Member, case: Case, data: Data, scale: f64) -> Result<[f64; FIGURES.len()]> {
    let channels = connect(&member.client_url(), 50).await?;
    let mut client = member.connect().await?;
    let before = usage(pid(member)?)?;
    let revision = client.put("turn", "").await?.revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await.context("compact")?;
    let seen = case.run(&channels, data, scale).await?;
    sleep(PAUSE).await;
    let turn = Turn { seen, before, after: usage(pid(member)?)? };
    let space = mib(bytes_below(&member.data_dir())?);
    Ok([turn.cpu_us(), turn.disk_bytes() / 1e3, turn.seen.percentile(1.0) / 1e3, space])
}
