//! Compares the repair of a member with the start of a new one, in the same cluster.

use std::time::Instant;

use anyhow::{Context, Result};
use tests::{Member, Program, files};

use crate::comparison::{Comparison, OURS};
use crate::mixed::{loaded, until};
use crate::report::mib;

const VALUE_BYTES: usize = 10_000;

/// Loads this many megabytes of random values, and prints the times and the memory of both ways.
///
/// # Errors
/// When a member ends, or the keys cannot be loaded.
pub async fn run(megabytes: u64) -> Result<()> {
    let mut cluster =
        loaded(Program::ours(), megabytes * 1_000_000 / VALUE_BYTES as u64, VALUE_BYTES).await?;
    let learner = cluster.add_learner(Program::ours(), &[]).await?;
    let member = &mut cluster[learner];
    let mut figures = Comparison::default();
    figures.add(OURS, measure("a new member", member).await?);
    for _ in 0..2 {
        member.terminate().await?;
        let state = member.data_dir().join("member/snap/state");
        let table = files::list(&state)?.into_iter().find(|file| file.extension() == Some("sst".as_ref()));
        std::fs::remove_file(state.join(table.context("a table file")?))?;
        figures.add(OURS, measure("a member that has lost a file", member).await?);
    }
    println!("{figures}");
    cluster.hide_logs();
    Ok(())
}

/// Starts a member. Returns the seconds until it has applied an entry of its own, and its memory.
async fn measure(name: &str, member: &mut Member) -> Result<[(String, f64); 2]> {
    let began = Instant::now();
    member.spawn()?;
    until(member, |member| member.log().contains("published local member")).await?;
    Ok([
        (format!("{name}: seconds until it serves"), began.elapsed().as_secs_f64()),
        (format!("{name}: highest memory, MiB"), mib(member.resident_bytes_max()?)),
    ])
}
