//! The archive makes progress, or every member says that it does not.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use archive::{Branch, Log, Moment};
use tests::{Cluster, Member, Shape, eventually};

use super::tools::{doctor_says, metric, objects};
use super::{archived, archiving, put};
use crate::cluster::move_leader;
use crate::program;

/// Regression: a leader without `--archive` stopped the archive, and nobody said so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_knows_the_lag() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::prepare(Shape::new(program(), 3).arg("--archive-interval=100ms")).await?;
    for at in 0..2 {
        cluster[at].options_mut().args.push(format!("--archive=file://{}", dir.path().display()));
    }
    cluster.start_all().await?;
    for (leader, is_behind) in [(0, false), (2, true), (1, false)] {
        move_leader(&mut cluster, leader).await?;
        put(&cluster.client(leader), 1).await?;
        if is_behind {
            cluster[0].logs("the archive is behind").await?;
            cluster[2].logs("this leader has no --archive").await?;
            doctor_says(&cluster[0], "leads and has no --archive").await?;
            doctor_says(&cluster[0], "the archive is behind").await?;
        }
        for at in 0..3 {
            eventually("the member knows the lag", || async {
                let lag = metric(&cluster[at], "lag_seconds")?;
                let until = metric(&cluster[at], "complete_until_seconds")?;
                ensure!(until > 0.0 && (lag > 3.0) == is_behind, "member {at}: {lag} since {until}");
                Ok(())
            })
            .await?;
        }
    }
    ensure!(archived(dir.path(), 1, put(&cluster.client(1), 1).await?).await?.len() == 1);
    doctor_says(&cluster[0], "The archive can restore up to 2").await?;
    cluster.finish().await
}

/// Regression: no entry was uploaded while old objects were removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_go_on_while_the_removal_hangs() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let mut member = Member::start_with(archiving(dir.path()).arg("--archive-base-interval=24h")).await?;
    let branch = archived(dir.path(), 1, 0).await?.remove(0).0;
    member.terminate().await?;
    // The removal reads the state that replaces older objects. This one is a pipe, so the read waits for a writer.
    let branch = Branch { id: 1, ..branch.replace('"', "").parse().map_err(anyhow::Error::msg)? };
    let at = Moment { index: 1, revision: 1, time: 1 };
    let log = Log { branch, base: 0, first: 1, end: at, suffix: archive::Suffix::Entries };
    let base = archive::Base { branch, at };
    let [pipe, old] = [base.to_string(), log.to_string()].map(|name| dir.path().join(name));
    for file in [&pipe, &old] {
        fs::create_dir_all(file.parent().context("a folder")?)?;
    }
    fs::write(&old, "")?;
    ensure!(std::process::Command::new("mkfifo").arg(&pipe).status()?.success());
    let writer = File::options().read(true).write(true).open(&pipe)?;
    writer.set_modified(SystemTime::now() - Duration::from_secs(31 * 86_400))?;
    member.options_mut().args.push("--archive-keep=30m".into());
    member.start_again().await?;
    let descriptors = format!("/proc/{}/fd", member.pid().context("it runs")?.as_raw_nonzero());
    eventually("the removal reads the pipe", || async {
        ensure!(
            fs::read_dir(&descriptors)?
                .flatten()
                .any(|open| fs::read_link(open.path()).is_ok_and(|to| to == pipe))
        );
        Ok(())
    })
    .await?;
    archived(dir.path(), 2, put(&member.connect().await?, 3).await?).await?;
    ensure!(objects(dir.path(), "log")?.contains(&old));
    // Regression: the stop waited for that read.
    member.terminate().await?;
    Ok(())
}
