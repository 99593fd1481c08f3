//! Runbooks that know only `member/snap` and `member/wal`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Member, Program, Shape, eventually, files};

use super::{ours, script};
use crate::damage::{content, ends_with, is_unchanged, kill_at_rest, request_repair};
use crate::snapshot::stream;

const EMPTY: &str = "rm -rf member/snap/* member/wal/*";

/// A killed member with the keys `old` and `new`, and a snapshot with the first one. Only its log has the second one.
async fn used() -> Result<(Member, PathBuf)> {
    let mut member = Member::start_with(ours()).await?;
    let client = member.connect().await?;
    let file = member.dir().join("backup.db");
    client.put("old", "").await?;
    fs::write(&file, stream(&client).await?)?;
    client.put("new", "").await?;
    kill_at_rest(&mut member).await?;
    Ok((member, file))
}

/// Starts the member twice, and checks its keys.
async fn has(member: &mut Member, expected: &[&str]) -> Result<()> {
    for _ in 0..2 {
        member.start_again().await?;
        let client = member.connect().await?;
        for key in ["old", "new"] {
            ensure!(client.get(key).await?.is_some() == expected.contains(&key), "{key}");
        }
        member.kill().await?;
    }
    Ok(())
}

async fn refuses(member: &mut Member, text: &str) -> Result<()> {
    member.spawn()?;
    ends_with(member, text).await
}

/// Restores a file for this member, into the folder `restored` beside its data directory.
fn restore(member: &Member, file: &Path) -> Result<std::process::Output> {
    let mut command = member.restore(&Program::etcdutl(), file);
    Ok(command.arg("--data-dir").arg(member.dir().join("restored")).output()?)
}

fn old_files(member: &Member) -> Result<PathBuf> {
    let mut entries = fs::read_dir(member.data_dir())?.flatten().map(|entry| entry.path());
    entries.find(|path| path.to_string_lossy().contains("member.before-")).context("no old files")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_lone_member_starts_empty() -> Result<()> {
    let (mut member, _) = used().await?;
    script(&member.data_dir(), &format!("cp member/snap/db ../copy; {EMPTY}; cp ../copy member/snap/db"))?;
    refuses(&mut member, "is a copy of a member's data").await?;
    script(&member.data_dir(), EMPTY)?;
    has(&mut member, &[]).await?;
    ensure!(old_files(&member)?.join("quorate-format").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_are_not_mounted_never_make_a_member_start_empty() -> Result<()> {
    let (mut member, _) = used().await?;
    let dir = member.data_dir();
    script(&dir, "for d in snap wal; do mv member/$d ../$d; ln -s ../../$d member/$d; done")?;
    has(&mut member, &["old", "new"]).await?;
    script(&dir, "for d in snap wal; do mv ../$d ../$d.disk; mkdir ../$d; done")?;
    refuses(&mut member, "that these disks are mounted").await?;
    request_repair(&member)?;
    refuses(&mut member, "it is the only member").await?;
    script(&dir, "for d in snap wal; do rm -r ../$d; mv ../$d.disk ../$d; done")?;
    has(&mut member, &["old", "new"]).await?;
    // Without its record, the member cannot know.
    script(
        &dir,
        &format!("for d in snap wal; do rm member/$d; mkdir member/$d; done; {EMPTY} member/disks"),
    )?;
    refuses(&mut member, "that these disks are mounted").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_replaces_both_folders_or_is_copied_over_them() -> Result<()> {
    for (line, keeps_data) in [
        ("rm -rf member/snap member/wal; mv ../restored/member/* member", false),
        ("rm -f member/wal/*.wal member/snap/*.snap; cp -Rf ../restored/member .", true),
    ] {
        let (mut member, file) = used().await?;
        ensure!(restore(&member, &file)?.status.success());
        script(&member.data_dir(), line)?;
        has(&mut member, &["old"]).await.context(line)?;
        if keeps_data {
            let mut salvaged = Member::prepare(ours())?;
            let file = member.dir().join("salvaged.db");
            let mut salvage = std::process::Command::new(Program::etcdutl());
            let output =
                salvage.args(["snapshot", "salvage"]).arg(old_files(&member)?).arg(&file).output()?;
            ensure!(output.status.success(), "{output:?}");
            ensure!(salvaged.restore(&Program::etcdutl(), &file).output()?.status.success());
            has(&mut salvaged, &["old", "new"]).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_is_cut_or_was_used_already_replaces_nothing() -> Result<()> {
    let (mut member, file) = used().await?;
    let dir = member.data_dir();
    ensure!(restore(&member, &file)?.status.success());
    script(&dir, "cp -Rf ../restored/member .; truncate -s 10000 member/snap/db")?;
    let before = content(&dir)?;
    refuses(&mut member, "has changed nothing").await?;
    is_unchanged(&dir, &before)?;

    script(&dir, "cp -Rf ../restored/member .")?;
    member.start_again().await?;
    member.connect().await?.put("new", "").await?;
    member.kill().await?;
    script(&dir, "cp -Rf ../restored/member .")?;
    refuses(&mut member, "was made from this database").await?;
    script(&dir, "rm member/snap/db member/wal/*.wal")?;
    has(&mut member, &["old", "new"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_both_folders_has_the_data_and_notices_a_cut_log() -> Result<()> {
    let (mut member, _) = used().await?;
    let dir = member.data_dir();
    let copy = member.dir().join("copy");
    script(&dir, "mv member ../whole; mkdir member; cp -R ../whole/snap ../whole/wal member")?;
    files::copy(&dir, &copy)?;
    has(&mut member, &["old", "new"]).await?;
    files::copy(&copy, &dir)?;
    script(&dir, "truncate -s 100 member/wal/*.seg")?;
    refuses(&mut member, "etcdutl snapshot salvage").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_at_the_path_of_the_database_needs_force_new_cluster() -> Result<()> {
    let (mut member, _) = used().await?;
    script(&member.data_dir(), "rm -rf member; mkdir -p member/snap; cp ../backup.db member/snap/db")?;
    refuses(&mut member, "--force-new-cluster").await?;
    member.options_mut().args.push("--force-new-cluster".into());
    // It calls the `etcdutl` beside it.
    Program::etcdutl();
    has(&mut member, &["old"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_from_the_marker_has_all_data_or_fails() -> Result<()> {
    let (mut member, _) = used().await?;
    let dir = member.data_dir();
    let marker = member.data_dir().join("member/snap/db");
    let fails = |member: &Member, file: &Path, text: &str| {
        let output = restore(member, file)?;
        ensure!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(text),
            "{output:?}"
        );
        ensure!(!member.dir().join("restored/member").exists());
        Ok(())
    };
    script(&dir, "mv member/wal ../away")?;
    fails(&member, &marker, "any writes after")?;
    script(&dir, "mv ../away member/wal; mv member/snap/log-end ..")?;
    fails(&member, &marker, "the log may have been longer")?;
    script(&dir, "mv ../log-end member/snap")?;
    ensure!(restore(&member, &marker)?.status.success());
    script(&dir, "rm -r member; mv ../restored/member .")?;
    has(&mut member, &["old", "new"]).await?;
    member.start_again().await?;
    fails(&member, &marker, "stop")
}

/// Regression: the refusals advised `--adopt-reversibly` and a salvage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_says_how_to_clear_the_directory_of_its_log() -> Result<()> {
    let (mut member, file) = used().await?;
    ensure!(restore(&member, &file)?.status.success());
    let dir = member.data_dir();
    script(&dir, "mv member/wal ../wal; mv member ../old-member; mv ../restored/member .")?;
    let wal_dir = member.dir().join("wal").display().to_string();
    member.options_mut().args.push(format!("--wal-dir={wal_dir}"));
    refuses(&mut member, &format!("move any old files out of {wal_dir}")).await?;
    script(&dir, "mkdir ../old-log; mv ../wal/* ../old-log; mv member/wal/* ../wal")?;
    has(&mut member, &["old"]).await?;

    // Another token gives the member a new id, as `member add` does.
    member.wipe()?;
    member.options_mut().args.push("--initial-cluster-token=another".to_owned());
    refuses(&mut member, "move its old log out of that directory").await?;
    script(member.dir(), "mkdir older-log; mv wal/* older-log")?;
    has(&mut member, &[]).await
}

/// Members 0 and 2 have acknowledged a write that member 1 lacks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_member_never_votes_under_its_old_id() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let id = cluster.id(0).await?;
    cluster[1].terminate().await?;
    eventually("a put", || async { Ok(cluster.client(0).put("new", "").await?) }).await?;
    for at in [0, 2] {
        cluster[at].kill().await?;
    }
    script(&cluster[0].data_dir(), EMPTY)?;
    cluster[0].spawn()?;
    cluster[0].logs("it waits until").await?;
    cluster[1].spawn()?;
    ends_with(&mut cluster[0], "has its data").await?;

    cluster[2].start_again().await?;
    cluster.remove(id, 2).await?;
    cluster.add(0, false, 2).await?;
    cluster[0].start_again().await?;
    ensure!(cluster.client(0).get("new").await?.is_some() && cluster.id(0).await? != id);
    cluster.finish().await
}

/// Regression: with the request for a repair, the emptied member began under its old id, and elected the stale one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_repair_of_an_emptied_member_gives_it_a_new_id() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    let id = cluster.id(0).await?;
    cluster[1].terminate().await?;
    eventually("a put", || async { Ok(cluster.client(0).put("new", "").await?) }).await?;
    for at in [0, 2] {
        cluster[at].kill().await?;
    }
    script(&cluster[0].data_dir(), EMPTY)?;
    request_repair(&cluster[0])?;
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    cluster[0].logs("this member has not repaired itself").await?;

    cluster[2].spawn()?;
    cluster[0].logs("this member has repaired itself").await?;
    cluster.ready().await?;
    ensure!(cluster.client(0).get("new").await?.is_some() && cluster.id(0).await? != id);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_members_are_all_emptied_begins_again() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).without_turn()).await?;
    cluster.client(0).put("old", "").await?;
    for at in 0..3 {
        cluster[at].terminate().await?;
        script(&cluster[at].data_dir(), EMPTY)?;
    }
    cluster.start_all().await?;
    ensure!(cluster.client(0).get("old").await?.is_none());
    cluster.finish().await
}
