//! A restore gives what was asked for, or fails before it writes. The restored cluster works for its clients.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use archive::time;
use tests::{Cluster, Member, Options, Program, Shape, eventually};

use super::tools::{doctor_says, objects, utl, verify};
use super::{archived, archiving, archiving_member, put};
use crate::program;

/// Runs an export that must fail without a file. Returns its error.
fn refused_export(archive: &Path, flag: &str) -> Result<String> {
    let dir = tempfile::tempdir()?;
    let (succeeded, _, errors) = utl("export", archive, &[&dir.path().join("a.db").to_string_lossy(), flag])?;
    ensure!(!succeeded && fs::read_dir(dir.path())?.count() == 0, "{errors}");
    Ok(errors)
}

/// Runs each command that a refused `get` of a key offers. Returns the values.
fn offered_values(archive: &Path, key: &str, flag: &str) -> Result<Vec<String>> {
    let (_, _, errors) = utl("get", archive, &[key, "--print-value-only", flag])?;
    let mut values = Vec::new();
    for command in errors.lines().filter(|line| line.starts_with("    ")) {
        let output = Command::new("sh").args(["-c", command]).output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
        values.push(String::from_utf8(output.stdout)?.trim().to_owned());
    }
    Ok(values)
}

/// Takes a member back to a state of its archive, with the same cluster ID.
async fn restore(member: &mut Member, archive: &Path, flags: &[&str]) -> Result<()> {
    member.terminate().await?;
    member.wipe()?;
    let mut restore = member.restore(&Program::etcdutl(), archive);
    let restored = restore.arg(format!("--archive=file://{}", archive.display())).args(flags).output()?;
    ensure!(restored.status.success(), "{restored:?}");
    member.start_again().await
}

/// Regression: once clients had written enough to an empty store, nothing showed the loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_start_blocks_restores_until_one_is_chosen() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let mut member = archiving_member(archive).await?;
    let revision = member.connect().await?.put("important", "data").await?.revision;
    let branch = archived(archive, 1, revision).await?.remove(0).0.replace('"', "");
    member.kill().await?;
    member.wipe()?;
    member.start_again().await?;
    archived(archive, 2, put(&member.connect().await?, 20).await?).await?;
    ensure!(refused_export(archive, "--to-time=now")?.contains("its members started without data"));
    ensure!(offered_values(archive, "important", "--to-time=now")? == ["data", ""]);

    restore(&mut member, archive, &["--to-time=now", "--branch", &branch]).await?;
    archived(archive, 3, member.connect().await?.put("important", "news").await?.revision).await?;
    let (_, out, errors) = utl("get", archive, &["important", "--to-time=now"])?;
    ensure!(out == "important\nnews\n" && verify(archive, &[])?["sound"] == true, "{errors}");
    Ok(())
}

/// Regression: after a job had deleted `*.log`, an export gave the base backup as the newest data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loss_of_the_newest_objects_shows() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let mut member = Member::start_with(archiving(archive).arg("--archive-base-interval=24h")).await?;
    archived(archive, 1, 0).await?;
    archived(archive, 1, put(&member.connect().await?, 5).await?).await?;
    member.terminate().await?;
    let entries = objects(archive, "log")?;
    ensure!(entries.iter().all(|file| file.extension().is_some_and(|end| end == "entries")), "{entries:?}");
    fs::remove_dir_all(archive.join("log"))?;
    ensure!(refused_export(archive, "--to-time=now")?.contains("the newest objects are missing"));
    ensure!(offered_values(archive, "k/0", "--to-time=now")? == [""]);
    ensure!(verify(archive, &[])?["sound"] == false);
    Ok(())
}

/// Regression: an export lacked a write from before its time, because the crash had taken the time of that write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_that_a_crash_has_lost_is_refused() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    let away = dir.path().join("away");
    fs::create_dir(&archive)?;
    let mut member = Member::start_with(archiving(&archive).arg("--archive-base-interval=24h")).await?;
    let client = member.connect().await?;
    archived(&archive, 1, 0).await?;
    archived(&archive, 1, client.put("k", "old").await?.revision).await?;
    fs::rename(&archive, &away)?;
    let revision = client.put("k", "new").await?.revision;
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let flag = format!("--to-time={}", time::show(time::now()));
    member.kill().await?;
    fs::rename(&away, &archive)?;
    member.start_again().await?;
    archived(&archive, 1, revision).await?;
    ensure!(refused_export(&archive, &flag)?.contains("does not know the data at"));
    ensure!(offered_values(&archive, "k", &flag)? == ["old", "new"]);
    Ok(())
}

/// Regressions: the term went back under the same cluster ID, so Patroni refused all members. The quota was lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_keeps_its_quota_and_raises_its_term() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let mut member = archiving_member(archive).await?;
    let mut quota = Command::new(Program::etcdctl());
    let set = quota.args(["quota", "set", "3GiB", "--endpoints", &member.client_url()]).output()?;
    ensure!(set.status.success(), "{set:?}");
    let revision = put(&member.connect().await?, 1).await?;
    archived(archive, 1, revision).await?;
    for _ in 0..2 {
        member.kill().await?;
        member.start_again().await?;
        let before = member.connect().await?.put("k", "v").await?;
        restore(&mut member, archive, &["--to-revision", &revision.to_string()]).await?;
        let client = member.connect().await?;
        let after = client.put("k", "v").await?;
        ensure!(
            after.cluster_id == before.cluster_id && after.raft_term > before.raft_term,
            "{before:?} {after:?}"
        );
        ensure!(client.status().await?.db_size_quota == 3 << 30);
    }
    Ok(())
}

/// Regression: each leader began a branch on its own disk, and an export on a former leader gave old data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_for_each_host_is_never_healthy() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?];
    let mut cluster = Cluster::prepare(Shape::new(program(), 3)).await?;
    for (at, folder) in folders.iter().enumerate() {
        cluster[at].options_mut().args.extend(archiving(folder.path()).args);
    }
    let leader = cluster.start_all().await?;
    archived(folders[leader].path(), 1, put(&cluster.client(leader), 5).await?).await?;
    doctor_says(&cluster[leader], "all members must share one folder").await?;

    cluster[leader].kill().await?;
    let next = cluster.leader().await?;
    archived(folders[next].path(), 1, put(&cluster.client(next), 5).await?).await?;
    cluster[leader].start_again().await?;
    let stale = folders[leader].path();
    let errors =
        eventually("the export refuses", || async { refused_export(stale, "--to-time=now") }).await?;
    ensure!(
        errors.contains("each host has its own folder") && verify(stale, &[])?["sound"] == false,
        "{errors}"
    );
    cluster.finish().await
}

/// Regression: a copy for practice took over the archive of the real cluster, and deleted its objects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_at_other_peer_urls_deletes_nothing() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let mut real = archiving_member(archive).await?;
    archived(archive, 1, put(&real.connect().await?, 5).await?).await?;
    real.terminate().await?;
    let backups = [objects(archive, "base")?, objects(archive, "log").unwrap_or_default()].concat();

    let options = Options { data_dir: Some(real.data_dir()), ..archiving(archive) };
    let copy = Member::start_with(options.arg("--archive-keep=1s").arg("--force-new-cluster")).await?;
    let client = copy.connect().await?;
    eventually("the copy has written several states", || async {
        client.put("practice", "1").await?;
        ensure!(objects(archive, "base")?.iter().filter(|file| !backups.contains(file)).count() > 2);
        Ok(())
    })
    .await?;
    doctor_says(&copy, "another cluster has written this archive too").await?;
    backups.iter().try_for_each(|file| fs::metadata(file).map(drop)).context("a backup is deleted")?;
    ensure!(offered_values(archive, "practice", "--to-time=now")? == ["", "1"]);
    Ok(())
}

/// Regression: a clone of the disks added its entries to the real branch, and an export gave a mixture of both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_leaves_a_branch_that_a_clone_has_continued() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let mut real = Member::start_with(archiving(archive).arg("--archive-base-interval=24h")).await?;
    archived(archive, 1, put(&real.connect().await?, 5).await?).await?;
    real.pause()?;
    let disk = real.dir().join("clone");
    tests::files::copy(&real.data_dir(), &disk)?;
    let options = Options { data_dir: Some(disk), peer_url: Some(real.peer_url()), ..real.options().clone() };
    let mut clone = Member::start_with(options).await?;
    let client = clone.connect().await?;
    put(&client, 5).await?;
    archived(archive, 1, client.put("who", "clone").await?.revision).await?;
    clone.terminate().await?;
    real.resume()?;
    archived(archive, 2, real.connect().await?.put("who", "real").await?.revision).await?;
    real.terminate().await?;
    ensure!(offered_values(archive, "who", "--to-time=now")? == ["clone", "real"]);
    Ok(())
}

/// Regression: for one upload interval after a restore, a second restore gave the abandoned data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_does_not_wait_for_the_upload_interval() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let shape = Shape::new(program(), 3).arg(format!("--archive=file://{}", dir.path().display()));
    let mut cluster = Cluster::start(shape.arg("--archive-interval=24h")).await?;
    archived(dir.path(), 1, 0).await?;
    // Only the old leader knows the time of this write.
    let leader = cluster.leader().await?;
    let next = cluster.others(&[leader])[0];
    cluster[next].kill().await?;
    cluster.client(leader).put("k", "v").await?;
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let flag = format!("--to-time={}", time::show(time::now()));
    cluster[next].start_again().await?;
    crate::cluster::move_leader(&mut cluster, next).await?;
    eventually("the time is known", || async {
        let (_, out, errors) = utl("get", dir.path(), &["k", &flag])?;
        ensure!(out == "k\nv\n", "{errors}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}
