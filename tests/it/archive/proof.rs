//! `snapshot verify` and `snapshot list` on an archive in a directory.

use std::fs;

use anyhow::{Context, Result, ensure};
use archive::checksum::{self, Checksum};
use objects::Store;
use serde_json::Value;
use tests::{Member, eventually};

use super::tools::{damage, newest, utl, verify};
use super::{archived, archiving, put};
use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_compares_the_hash_and_finds_each_loss() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let fails = |args: &[&str], text: &str| {
        let report = verify(archive, args)?;
        ensure!(
            report["sound"] == false && report["findings"].to_string().contains(text),
            "{text}: {report}"
        );
        Ok(())
    };
    fails(&[], "there is no archive")?;
    let mut member = Member::start_with(archiving(archive).arg("--archive-base-interval=24h")).await?;
    let client = member.connect().await?;
    archived(archive, 1, 0).await?;
    let compaction =
        proto::etcdserverpb::CompactionRequest { revision: put(&client, 5).await?, physical: true };
    client.kv.clone().compact(compaction).await?;
    let revision = put(&client, 5).await?;
    let hash = client.hash_kv(revision).await?.hash;
    eventually("the hash is compared", || async {
        let report = verify(archive, &["--max-age=1h"])?;
        ensure!(report["sound"] == true && report["hash"] == hash, "{report}");
        ensure!(
            report["compared"]["revision"] == revision && report["compared"]["recordedHash"] == hash,
            "{report}"
        );
        Ok(())
    })
    .await?;
    member.kill().await?;

    // Regression: the first time in the list was refused, and the last one gave an older state.
    let period: Value = serde_json::from_str(&utl("list", archive, &["-w", "json"])?.1)?;
    for (time, revision) in [("from", "firstRevision"), ("to", "lastRevision")] {
        let flag = format!("--to-time={}", period[0][time].as_str().context("a time")?);
        let (_, out, errors) = utl("get", archive, &["k/0", &flag, "-w", "json"])?;
        let answer: Value = serde_json::from_str(&out).context(errors.clone())?;
        ensure!(
            answer["header"]["revision"] == period[0][revision] && !errors.contains("warn"),
            "{answer} {errors}"
        );
    }

    let last = newest(archive, "log")?;
    let whole = fs::read(&last)?;
    damage(&last)?;
    fails(&[], "cut off or damaged")?;
    fs::rename(archive.join("log"), archive.join("away"))?;
    fails(&[], "are missing")?;
    fs::rename(archive.join("away"), archive.join("log"))?;
    fs::write(&last, whole)?;
    let store = Store::open(&format!("file://{}", archive.display()))?;
    let (branch, index) = checksum::list(&store).await?.pop().context("a hash")?;
    let recorded = Checksum::read(&store, branch, index).await?;
    fs::remove_file(newest(archive, "hash")?)?;
    Checksum { hash: !recorded.hash, ..recorded }.save(&store, branch).await?;
    fails(&[], "does not have the hash that the cluster recorded")?;
    // Earlier releases record no hashes.
    fs::remove_dir_all(archive.join("hash"))?;
    let (is_sound, out, _) = utl("verify", archive, &[])?;
    ensure!(is_sound && out.contains("note: the cluster has recorded no hash"), "{out}");
    eventually("the archive is too old", || async { fails(&["--max-age=1ms"], "--max-age") }).await
}
