//! The archive must not lose data, and must say so if the store does.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use archive::{Branch, Log, Moment, Suffix};
use tests::{Member, Options, eventually};

use super::tools::{damage, doctor_says, metric, newest, objects, utl, verify};
use super::{archived, archiving, archiving_member, put};
use crate::program;

/// Regression: a member that started on an empty disk deleted the only copy of a quiet cluster, and `now` gave the empty
/// state without a word.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_an_empty_disk_keeps_and_names_the_earlier_branch() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let mut member = archiving_member(dir.path()).await?;
    let revision = member.connect().await?.put("important", "data").await?.revision;
    let branch = archived(dir.path(), 1, revision).await?.remove(0).0.replace('"', "");
    member.terminate().await?;
    let mut files = objects(dir.path(), "")?;
    // These entries have no state. Their removal shows that the member has removed all that it wants to.
    let end = Moment { index: 1, revision: 1, time: 1 };
    let unused = Log {
        branch: Branch { id: 1, ..branch.parse().map_err(anyhow::Error::msg)? },
        base: 0,
        first: 1,
        end,
        suffix: Suffix::Entries,
    };
    let unused = dir.path().join(unused.to_string());
    fs::create_dir_all(unused.parent().context("a folder")?)?;
    fs::write(&unused, "")?;
    files.push(unused);
    let old = SystemTime::now() - Duration::from_secs(31 * 86_400);
    files.iter().try_for_each(|file| File::open(file)?.set_modified(old))?;
    member.wipe()?;
    // A longer time would not have passed yet: the pause may be a leap of the clock.
    member.options_mut().args.push("--archive-keep=30m".into());
    member.start_again().await?;

    member.logs("removed old objects from the archive").await?;
    ensure!(member.log().contains("the branch of the archive is suspect"));
    let (succeeded, out, errors) = utl("get", dir.path(), &["important", "--to-time=now"])?;
    let flag = format!("--branch={branch}");
    ensure!(!succeeded && out.is_empty() && errors.contains(&flag), "{errors}");
    let (_, out, errors) = utl("get", dir.path(), &["important", "--to-time=now", &flag])?;
    ensure!(out == "important\ndata\n", "{errors}");
    let report = verify(dir.path(), &[])?;
    ensure!(report["suspect"] == true && report["findings"][0]["severity"] == "error", "{report}");
    doctor_says(&member, &flag).await
}

/// Regression: a leader with another key of the same name spoiled the branch, and reported success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_another_key_writes_nothing() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let file = tempfile::NamedTempFile::new()?;
    let keys = |keys: &[(&str, &str)]| {
        fs::write(
            &file,
            keys.iter().map(|(name, byte)| format!("{name} {}\n", byte.repeat(32))).collect::<String>(),
        )
    };
    keys(&[("a", "01")])?;
    let flag = format!("--archive-key-file={}", file.path().display());
    let mut member =
        Member::start_with(archiving(dir.path()).arg(&flag).arg("--archive-base-interval=24h")).await?;
    archived(dir.path(), 1, put(&member.connect().await?, 1).await?).await?;
    // The key of the state is right in all cases. Only the newest entries have the second one.
    for (second, refusal) in [
        (Some("02"), None),
        (Some("03"), Some("is not the key of this name in the archive")),
        (None, Some("which is not in")),
        (Some("02"), None),
    ] {
        member.kill().await?;
        keys(&[("a", "01")].into_iter().chain(second.map(|byte| ("b", byte))).collect::<Vec<_>>())?;
        let before = objects(dir.path(), "")?;
        member.start_again().await?;
        let revision = put(&member.connect().await?, 1).await?;
        match refusal {
            Some(text) => {
                member.logs(text).await?;
                ensure!(objects(dir.path(), "")? == before);
            }
            None => ensure!(archived(dir.path(), 1, revision).await?.len() == 1),
        }
    }
    let report = verify(dir.path(), &[&flag])?;
    ensure!(report["sound"] == true, "{report}");
    Ok(())
}

/// Regression: a damaged newest state went unnoticed, and blocked `now` although an older state and the log were whole.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_and_lost_objects_are_replaced() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path();
    let mut member = Member::start_with(archiving(archive).arg("--archive-base-interval=24h")).await?;
    let client = member.connect().await?;
    archived(archive, 1, 0).await?;
    let is_sound = async |revision: i64| {
        eventually("the newest state is restored", || async {
            let report = verify(archive, &[])?;
            ensure!(report["sound"] == true && report["revision"] == revision, "{report}");
            Ok(())
        })
        .await
    };
    let revision = put(&client, 3).await?;
    archived(archive, 1, revision).await?;
    damage(&newest(archive, "base")?)?;
    is_sound(revision).await?;
    ensure!(metric(&member, "damaged_states_total")? >= 1.0);

    let revision = put(&client, 3).await?;
    archived(archive, 1, revision).await?;
    fs::remove_file(newest(archive, "log")?)?;
    member.logs("the archive has a gap").await?;
    is_sound(revision).await?;

    // Two whole states, with all entries between them.
    member.terminate().await?;
    let before = objects(archive, "base")?.len();
    member.options_mut().args.push("--archive-base-interval=1ms".into());
    member.start_again().await?;
    eventually("another state", || async {
        ensure!(objects(archive, "base")?.len() > before);
        Ok(())
    })
    .await?;
    member.connect().await?.put("last", "word").await?;
    member.terminate().await?;
    damage(&newest(archive, "base")?)?;
    let (_, out, errors) = utl("get", archive, &["last", "--to-time=now"])?;
    ensure!(out == "last\nword\n" && errors.contains("other objects took its place"), "{errors}");
    ensure!(verify(archive, &[])?["sound"] == false);
    Ok(())
}

/// Regression: these values ended each leader in turn, ten seconds after its start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slip_in_a_setting_ends_the_start() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let right = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
    ];
    let archive = "--archive=s3://bucket/a";
    for (flag, wrong, named) in [
        (archive, ("AWS_ACCESS_KEY_ID", "id\n"), "AWS_ACCESS_KEY_ID contains a line break"),
        (archive, ("AWS_ENDPOINT_URL", "127.0.0.1:1"), "AWS_ENDPOINT_URL must be a URL"),
        (
            "--enable-distributed-tracing",
            ("ETCD_DISTRIBUTED_TRACING_ADDRESS", "localhost:1\n"),
            "--distributed-tracing-address",
        ),
        ("--audit-log=/dev/null/audit", right[0], "--audit-log"),
    ] {
        let mut options = Options::new(program()).arg(flag);
        options.env =
            right.iter().chain([&wrong]).map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let mut member = Member::prepare(options)?;
        ensure!(member.start_again().await.is_err(), "{named}");
        let log = member.log();
        ensure!(log.contains(named) && !log.contains("panic"), "{log}");
    }
    Ok(())
}
