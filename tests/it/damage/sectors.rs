//! A sector that always answers EIO is damage. An outage of the whole storage is not.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Member, files};

use super::rules::{ours, three_with};
use super::writes::{PREFIX, Writes};
use super::{FINDING, REPAIRED, are_equal, tables};

/// Three members, of which member 2 is stopped. At its next start, the returned file decides which of its reads fail.
async fn prepared() -> Result<(Cluster, Writes, PathBuf)> {
    let mut cluster = three_with(ours(), "--max-repairs-per-day=3").await?;
    let mut writes = Writes::default();
    writes.put(&cluster.client(2), 0..300).await?;
    cluster[2].terminate().await?;
    let [source, library, rule] = ["sectors.c", "sectors.so", "sectors"].map(|name| cluster.dir().join(name));
    fs::write(&source, include_str!("sectors.c"))?;
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"])
        .args([&library, &source])
        .output()?;
    ensure!(built.status.success(), "{built:?}");
    let variables = [("LD_PRELOAD", &library), ("SECTORS", &rule)];
    cluster[2]
        .options_mut()
        .env
        .extend(variables.map(|(name, path)| (name.into(), path.display().to_string())));
    Ok((cluster, writes, rule))
}

fn spoil(rule: &Path, file: &Path, offset: usize) -> Result<()> {
    // The link keeps the inode from being used again.
    fs::hard_link(file, rule.with_extension("link"))?;
    Ok(fs::write(rule, format!("{} {offset}", fs::metadata(file)?.ino()))?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_sector_in_a_table_is_repaired() -> Result<()> {
    let (mut cluster, writes, rule) = prepared().await?;
    let table = tables::largest(&cluster[2].data_dir(), "rev")?;
    spoil(&rule, &cluster[2].data_dir().join(table.file), table.size / 2)?;
    cluster[2].spawn()?;
    writes.are_served_by(&cluster.client(2)).await?;
    cluster[2].logs(REPAIRED).await?;
    are_equal(&cluster).await
}

/// It is never taken for the torn end of the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_sector_in_the_log_costs_no_write() -> Result<()> {
    let (mut cluster, mut writes, rule) = prepared().await?;
    cluster[2].start_again().await?;
    let id = cluster.id(2).await?;
    writes.put(&cluster.client(2), 300..320).await?;
    cluster[2].kill().await?;
    let log = cluster[2].data_dir().join("member/wal");
    let segment = files::list(&log)?.into_iter().rfind(|file| file.extension() == Some("seg".as_ref()));
    let segment = log.join(segment.context("a segment")?);
    let last = fs::read(&segment)?.iter().rposition(|byte| *byte != 0).context("a record")?;
    spoil(&rule, &segment, last)?;
    cluster[2].options_mut().args.push("--auto-membership".into());
    cluster[2].spawn()?;
    writes.are_served_by(&cluster.client(2)).await?;
    ensure!(cluster.id(2).await? != id, "it has forgotten votes under its old id");
    Ok(())
}

async fn ends_without_a_finding(member: &mut Member) -> Result<()> {
    ensure!(!member.wait_exit(Duration::from_secs(60)).await?.success());
    ensure!(
        !member.log().contains(FINDING) && member.log().contains("nput/output error"),
        "{}",
        member.log_tail()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_costs_no_id_and_no_repair() -> Result<()> {
    let (mut cluster, writes, rule) = prepared().await?;
    cluster[2].options_mut().args.push("--auto-membership".into());
    cluster[2].start_again().await?;
    let id = cluster.id(2).await?;
    fs::write(&rule, "0 0")?;
    ensure!(cluster.client(2).list(PREFIX).await.is_err());
    ends_without_a_finding(&mut cluster[2]).await?;
    cluster[2].spawn()?;
    ends_without_a_finding(&mut cluster[2]).await?;
    fs::remove_file(&rule)?;
    cluster[2].start_again().await?;
    writes.are_served_by(&cluster.client(2)).await?;
    ensure!(cluster.id(2).await? == id && cluster[2].metric("quorate_repairs_total")? == 0.0);
    cluster.finish().await
}
