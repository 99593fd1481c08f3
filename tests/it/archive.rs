//! The continuous archive: `--archive`, and `etcdutl snapshot restore` to a revision.

mod bad_link;
mod buckets;
mod duties;
mod losses;
mod progress;
mod proof;
mod real_stores;
mod restores;
mod tools;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use archive::Log;
use objects::Store;
use tests::{Client, Cluster, Fault, Member, Options, Program, S3, Shape, eventually};

use crate::program;

/// The options of a member that archives to `archive` ten times in a second.
fn archiving(archive: &Path) -> Options {
    let options = Options::new(program()).arg(format!("--archive=file://{}", archive.display()));
    options.arg("--archive-interval=100ms").arg("--archive-base-interval=1s")
}

async fn archiving_member(archive: &Path) -> Result<Member> {
    Member::start_with(archiving(archive)).await
}

/// The periods of the archive: branch, first and last revision.
fn periods(archive: &Path) -> Result<Vec<(String, i64, i64)>> {
    let output =
        Command::new(Program::etcdutl()).args(["snapshot", "list", "-w", "json"]).arg(archive).output()?;
    ensure!(output.status.success(), "{output:?}");
    let periods: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout)?;
    let periods = periods.iter().map(|period| {
        let revision = |name: &str| period[name].as_i64().with_context(|| format!("{name} in {period}"));
        Ok((period["branch"].to_string(), revision("firstRevision")?, revision("lastRevision")?))
    });
    periods.collect()
}

/// Waits until the newest branch contains the revision, no branch has a gap, and there are at least `count` branches.
/// Returns the periods of all branches. A state can appear before the entries that lead to it, which looks like a gap.
pub async fn archived(archive: &Path, count: usize, revision: i64) -> Result<Vec<(String, i64, i64)>> {
    eventually("the revision is archived", || async {
        let periods = periods(archive)?;
        let branches: BTreeSet<_> = periods.iter().map(|(branch, ..)| branch).collect();
        ensure!(branches.len() == periods.len() && periods.len() >= count, "{periods:?}");
        ensure!(periods.last().is_some_and(|(_, _, last)| *last >= revision), "{periods:?}");
        Ok(periods)
    })
    .await
}

/// Writes keys, also while there is no leader. Returns the last revision.
async fn put(client: &Client, count: usize) -> Result<i64> {
    let mut revision = 0;
    for at in 0..count {
        let write = || async { Ok(client.put(format!("k/{at}"), vec![b'v'; 1000]).await?) };
        revision = eventually("the key is written", write).await?.revision;
    }
    Ok(revision)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_key_comes_back_from_the_archive() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let mut member = archiving_member(dir.path()).await?;
    let client = member.connect().await?;
    archived(dir.path(), 1, 0).await?;
    let before = put(&client, 20).await?;
    let hash = client.hash_kv(before).await?.hash;
    let delete = proto::etcdserverpb::DeleteRangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        ..Default::default()
    };
    client.kv.clone().delete_range(delete).await?;
    let after = client.put("later", "1").await?.revision;
    archived(dir.path(), 1, after).await?;

    let mut get = Command::new(Program::etcdutl());
    get.args(["snapshot", "get"]).arg(dir.path()).args(["k/7", "--keys-only", &format!("--rev={before}")]);
    let found = get.output()?;
    ensure!(found.stdout.starts_with(b"k/7\n"), "{found:?}");

    member.kill().await?;
    member.wipe()?;
    let mut restore = member.restore(&Program::etcdutl(), dir.path());
    let restored = restore.args(["--to-revision", &before.to_string()]).output()?;
    ensure!(restored.status.success(), "{restored:?}");
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(client.count("k/").await? == 20 && client.get("later").await?.is_none());
    ensure!(client.hash_kv(before).await?.hash == hash);

    // The restored cluster has the same id, but another history.
    let periods = archived(dir.path(), 2, client.put("other", "1").await?.revision).await?;
    ensure!(periods[0].0 != periods[1].0, "{periods:?}");
    ensure!(periods[0].2 >= after && periods[1].1 >= before, "{periods:?}");
    Ok(())
}

/// Nothing is missing in the archive after a store that was away, and after members that were killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_has_no_gap_after_faults() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    let away = dir.path().join("away");
    fs::create_dir(&archive)?;
    let mut member = archiving_member(&archive).await?;
    archived(&archive, 1, put(&member.connect().await?, 20).await?).await?;
    for _ in 0..3 {
        put(&member.connect().await?, 100).await?;
        member.kill().await?;
        member.start_again().await?;
    }
    fs::rename(&archive, &away)?;
    put(&member.connect().await?, 20).await?;
    eventually("the failure is logged", || async {
        ensure!(member.log().contains("cannot write to the archive"));
        Ok(())
    })
    .await?;
    member.kill().await?;
    member.start_again().await?;
    let client = member.connect().await?;
    let last = put(&client, 20).await?;
    fs::rename(&away, &archive)?;
    archived(&archive, 1, last).await?;

    let mut copy = Member::prepare(Options::new(program()))?;
    let restored = copy.restore(&Program::etcdutl(), &archive).args(["--to-time", "now"]).output()?;
    ensure!(restored.status.success(), "{restored:?}");
    copy.start_again().await?;
    ensure!(copy.connect().await?.hash_kv(last).await?.hash == client.hash_kv(last).await?.hash);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_continues_the_archive() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let shape = Shape::new(program(), 3).arg(format!("--archive=file://{}", dir.path().display()));
    let mut cluster = Cluster::start(shape.arg("--archive-interval=100ms")).await?;
    let leader = cluster.leader().await?;
    let before = archived(dir.path(), 1, put(&cluster.client(leader), 20).await?).await?;
    cluster[leader].kill().await?;
    let next = cluster.leader().await?;
    let after = archived(dir.path(), 1, put(&cluster.client(next), 20).await?).await?;
    ensure!(before.len() == after.len(), "{before:?}, {after:?}");
    cluster[leader].start_again().await?;
    cluster.finish().await
}

/// Regression: after somebody had deleted the archive, the leader uploaded useless entries for a day, and reported success.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_archive_begins_again() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let member = Member::start_with(archiving(dir.path()).arg("--archive-base-interval=24h")).await?;
    let client = member.connect().await?;
    archived(dir.path(), 1, put(&client, 5).await?).await?;
    fs::remove_dir_all(dir.path().join("base"))?;
    archived(dir.path(), 1, put(&client, 5).await?).await?;
    ensure!(member.log().contains("check the newest base backup in the archive"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_of_another_cluster_is_refused() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let owner = archiving_member(dir.path()).await?;
    archived(dir.path(), 1, put(&owner.connect().await?, 5).await?).await?;
    let other = archiving_member(dir.path()).await?;
    put(&other.connect().await?, 5).await?;
    eventually("the doctor reports the refusal", || async {
        let mut doctor = Command::new(Program::etcdctl());
        let report = doctor.args(["doctor", "--endpoints", &other.client_url()]).output()?;
        ensure!(
            String::from_utf8_lossy(&report.stdout).contains("cannot write to the archive"),
            "{report:?}"
        );
        Ok(())
    })
    .await?;
    ensure!(other.log().contains("the archive belongs to the cluster"));
    ensure!(fs::read_dir(dir.path().join("base"))?.count() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_uploads_its_last_entries_when_it_stops() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let mut member = Member::start_with(archiving(dir.path()).arg("--archive-base-interval=24h")).await?;
    archived(dir.path(), 1, put(&member.connect().await?, 5).await?).await?;
    member.terminate().await?;
    member.options_mut().args.push("--archive-interval=24h".into());
    member.start_again().await?;
    let last = put(&member.connect().await?, 5).await?;
    member.terminate().await?;
    let periods = periods(dir.path())?;
    ensure!(matches!(periods[..], [(_, _, end)] if end == last), "{periods:?}, and not up to {last}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_stops_although_its_bucket_never_answers() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let mut options = Options::new(program()).arg("--archive=s3://archive/a");
    let variables = [
        ("AWS_ENDPOINT_URL", format!("http://{}", silent.local_addr()?)),
        ("AWS_ACCESS_KEY_ID", "id".into()),
        ("AWS_SECRET_ACCESS_KEY", "secret".into()),
    ];
    options.env = variables.map(|(name, value)| (name.to_owned(), value)).to_vec();
    let mut member = Member::start_with(options).await?;
    put(&member.connect().await?, 1).await?;
    member.terminate().await?;
    let log = member.log();
    ensure!(log.contains("the last upload to the archive takes too long"), "{log}");
    ensure!(log.contains("log and state are flushed"), "{log}");
    Ok(())
}

/// Nothing is missing after a bucket was overloaded, refused all requests, and lost connections during uploads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_has_no_gap_after_faults_of_a_bucket() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let Some(s3) = S3::start("the archive in a bucket")? else { return Ok(()) };
    s3.create_bucket("archive")?;
    let (proxy, variables) = s3.behind_proxy()?;
    let mut options = Options::new(program()).arg("--archive=s3://archive/a").arg("--archive-interval=100ms");
    options.env = variables.map(|(name, value)| (name.to_owned(), value)).to_vec();
    let member = Member::start_with(options).await?;
    let client = member.connect().await?;
    let mut last = put(&client, 20).await?;
    for fault in [Fault::Status(503), Fault::CutOff, Fault::Status(403)] {
        proxy.set(fault);
        last = put(&client, 20).await?;
        eventually("requests fail", || async {
            ensure!(proxy.failed() >= 3, "{fault:?}: {}", proxy.failed());
            Ok(())
        })
        .await?;
        proxy.set(Fault::None);
    }
    let mut copy = Member::prepare(Options::new(program()))?;
    eventually("all entries are archived", || async {
        let mut restore = copy.restore(&Program::etcdutl(), "s3://archive/a".as_ref());
        restore.args(["--to-revision", &last.to_string()]).envs(s3.variables());
        let restored = restore.output()?;
        ensure!(restored.status.success(), "{restored:?}");
        Ok(())
    })
    .await?;
    copy.start_again().await?;
    ensure!(copy.connect().await?.hash_kv(last).await?.hash == client.hash_kv(last).await?.hash);
    Ok(())
}

/// The entries waited until the first state was uploaded. With a slow store, the log lost some of them before that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_are_archived_before_the_first_state_is_complete() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    // No state can be written while a file has the name of its folder.
    let blocked = dir.path().join("base");
    fs::write(&blocked, "")?;
    let member = archiving_member(dir.path()).await?;
    // Writes before the branch begins belong to its first state, and get no log object.
    member.logs("cannot write to the archive").await?;
    let last = put(&member.connect().await?, 20).await?;
    let store = Store::open(&format!("file://{}", dir.path().display()))?;
    eventually("the entries are archived", || async {
        let logs: Vec<_> = store.list("log/").await?.iter().filter_map(|log| Log::parse(&log.name)).collect();
        ensure!(logs.iter().any(|log| log.end.revision >= last), "{logs:?}");
        Ok(())
    })
    .await?;
    fs::remove_file(blocked)?;
    archived(dir.path(), 1, last).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_archive_needs_its_keys() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    let key_file = dir.path().join("keys");
    fs::create_dir(&archive)?;
    let [old, new] = ["old", "new"].map(|name| format!("{name} {}\n", "5a".repeat(32)));
    fs::write(&key_file, &old)?;
    let key_file_flag = format!("--archive-key-file={}", key_file.display());
    let mut member = Member::start_with(archiving(&archive).arg(&key_file_flag)).await?;
    let first = member.connect().await?.put("a", "before").await?.revision;
    archived(&archive, 1, first).await?;
    // A new key continues the archive.
    member.kill().await?;
    fs::write(&key_file, old + &new)?;
    member.start_again().await?;
    let second = member.connect().await?.put("a", "after").await?.revision;
    archived(&archive, 1, second).await?;

    let get = |flags: &[&str]| {
        let mut command = Command::new(Program::etcdutl());
        command.args(["snapshot", "get"]).arg(&archive).args(["a", "--print-value-only"]).args(flags).output()
    };
    let revision = format!("--to-revision={first}");
    for (flag, expected) in [(&revision[..], "before\n"), ("--to-time=now", "after\n")] {
        let output = get(&[flag, &key_file_flag])?;
        ensure!(output.stdout == expected.as_bytes(), "{output:?}");
    }
    let refused = String::from_utf8(get(&[&revision])?.stderr)?;
    ensure!(refused.contains("it is encrypted with the key "), "{refused}");

    // A member without keys must not continue with readable objects.
    member.kill().await?;
    member.options_mut().args.retain(|flag| *flag != key_file_flag);
    member.start_again().await?;
    eventually("the member refuses to archive", || async {
        ensure!(member.log().contains("the archive is encrypted: start all members with --archive-key-file"));
        Ok(())
    })
    .await
}
