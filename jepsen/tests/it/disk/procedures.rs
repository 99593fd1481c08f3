//! Procedures with several steps on disk. The power fails after each of their syncs, and unsynced changes are lost.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use jepsen::disk::{Loss, NameSync};
use proto::etcdserverpb as pb;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::{Client, Cluster, Member, Options, Program, Shape, eventually, files};

use super::disk;

const PREFIX: &str = "fill/";

/// Runs `procedure` on a copy of the directory `before`, with a power cut after 0, 1, 2 … syncs, until it completes.
/// `afterwards` gets the member after the cut, and whether the procedure had reported its success.
async fn cut_after_each_sync(
    member: &mut Member,
    before: Option<&Path>,
    mut procedure: impl AsyncFnMut(&mut Member) -> Result<()>,
    mut afterwards: impl AsyncFnMut(&mut Member, bool) -> Result<()>,
) -> Result<()> {
    let program = member.options().program.clone();
    for syncs in 0.. {
        let Some(mut disk) = disk(NameSync::Posix) else { return Ok(()) };
        let options = member.options_mut();
        options.data_dir = Some(disk.path().join("data"));
        options.program = program.clone();
        before.map_or(Ok(()), |before| files::copy(before, &member.data_dir()))?;
        disk.fail_after(syncs);
        let power_fails = async {
            while disk.refused() == 0 {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let result = tokio::select! {
            result = procedure(member) => result,
            () = power_fails => Err(anyhow::anyhow!("the power has failed")),
        };
        let was_cut = disk.refused() > 0;
        if member.runs() {
            member.kill().await?;
        }
        let loss = if syncs % 3 == 2 { Loss::Torn } else { Loss::All };
        let lost = disk.crash(loss, &mut StdRng::seed_from_u64(syncs))?;
        afterwards(member, result.is_ok()).await.with_context(|| format!("after {syncs} syncs: {lost:?}"))?;
        member.kill().await?;
        if !was_cut {
            println!("{syncs} syncs");
            ensure!(syncs > 2, "the procedure has too few steps: {result:?}");
            return result;
        }
    }
    Ok(())
}

pub(super) async fn fill(client: &Client, count: i64) -> Result<()> {
    let put = async |number| client.put(format!("{PREFIX}{number}"), "value").await.map(drop);
    Ok(stream::iter(0..count).map(put).buffer_unordered(50).try_collect().await?)
}

pub(super) async fn has(member: &Member, count: i64) -> Result<()> {
    let client = member.connect().await?;
    let found = eventually("a count", || async { Ok(client.count(PREFIX).await?) }).await?;
    ensure!(found == count, "it has {found} of {count} keys");
    Ok(())
}

/// Starts the member, and writes a key.
pub(super) async fn serve(member: &mut Member) -> Result<()> {
    member.start_again().await?;
    Ok(member.connect().await?.put("acknowledged", "").await.map(drop)?)
}

/// Starts the member again. It must have the keys, and that of [`serve`] if it was acknowledged.
pub(super) async fn serves_again(member: &mut Member, count: i64, was_acknowledged: bool) -> Result<()> {
    member.start_again().await?;
    has(member, count).await?;
    ensure!(
        !was_acknowledged || member.connect().await?.get("acknowledged").await?.is_some(),
        "a write is lost"
    );
    Ok(())
}

pub(super) fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A stopped etcd with 100 keys, and its directory.
pub(super) async fn stopped_etcd(etcd: Program) -> Result<(Member, PathBuf)> {
    let mut member = Member::start(etcd).await?;
    fill(&member.connect().await?, 100).await?;
    member.terminate().await?;
    let dir = member.data_dir();
    Ok((member, dir))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_start() -> Result<()> {
    let mut member = Member::prepare(Options::new(Program::ours()))?;
    let afterwards = async |member: &mut Member, done| serves_again(member, 0, done).await;
    cut_after_each_sync(&mut member, None, serve, afterwards).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 1)).await?;
    let leader = cluster.client(0);
    fill(&leader, 100).await?;
    let at = cluster.add_learner(Program::ours(), &["--serve-as-learner"]).await?;
    // Each round has an empty disk, and so needs a new id.
    let procedure = async |learner: &mut Member| {
        let members = leader.members(true).await?.members;
        let id = members.iter().find(|member| member.is_learner).context("no learner")?.id;
        leader.cluster.clone().member_remove(pb::MemberRemoveRequest { id }).await?;
        let request = pb::MemberAddRequest { peer_ur_ls: vec![learner.peer_url()], is_learner: true };
        eventually("a new id", || async { Ok(leader.cluster.clone().member_add(request.clone()).await?) })
            .await?;
        learner.start_again().await?;
        has(learner, 100).await
    };
    let afterwards = async |learner: &mut Member, _| serves_again(learner, 100, false).await;
    cut_after_each_sync(&mut cluster[at], None, procedure, afterwards).await?;
    cluster.hide_logs();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_and_its_first_start() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    fill(&member.connect().await?, 100).await?;
    let file = member.dir().join("snapshot.db");
    run(Command::new(Program::etcdctl())
        .args(["--endpoints", &member.client_url(), "snapshot", "save"])
        .arg(&file))?;
    member.kill().await?;
    let is_restored = std::cell::Cell::new(false);
    let restore = |member: &Member| run(&mut member.restore(&Program::etcdutl(), &file));
    let procedure = async |member: &mut Member| {
        is_restored.set(restore(member).is_ok());
        ensure!(is_restored.get());
        serve(member).await
    };
    let afterwards = async |member: &mut Member, was_acknowledged| {
        // The restore refuses a directory that is complete.
        let repeated = if is_restored.take() { Ok(()) } else { restore(member) };
        serves_again(member, 100, was_acknowledged)
            .await
            .with_context(|| format!("the restore: {repeated:?}"))
    };
    cut_after_each_sync(&mut member, None, procedure, afterwards).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adoption() -> Result<()> {
    let Some(etcd) = Program::etcd_or_skip() else { return Ok(()) };
    let (mut member, before) = stopped_etcd(etcd).await?;
    member.change_program(Program::ours())?;
    let afterwards = async |member: &mut Member, done| serves_again(member, 100, done).await;
    cut_after_each_sync(&mut member, Some(&before), serve, afterwards).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_undoing_of_an_adoption() -> Result<()> {
    let Some(etcd) = Program::etcd_or_skip() else { return Ok(()) };
    let (mut member, before) = stopped_etcd(etcd.clone()).await?;
    member.options_mut().program = Program::ours();
    member.options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".into(), "true".into()));
    serve(&mut member).await?;
    member.terminate().await?;
    let procedure = async |member: &mut Member| member.change_program(etcd.clone());
    let afterwards = async |member: &mut Member, is_done| {
        let repeated = if is_done { Ok(()) } else { member.change_program(etcd.clone()) };
        member.options_mut().program = etcd.clone();
        serves_again(member, 100, true).await.with_context(|| format!("the second attempt: {repeated:?}"))
    };
    cut_after_each_sync(&mut member, Some(&before), procedure, afterwards).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_migration_from_format_1() -> Result<()> {
    let mut member = Member::prepare(Options::new(Program::ours()).arg("--force-new-cluster"))?;
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/it/testdata/stored/format-1.tar.gz");
    run(Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(stored).arg("-C").arg(member.dir()))?;
    let before = member.dir().join("m1");
    let afterwards = async |member: &mut Member, done| serves_again(member, 5000, done).await;
    cut_after_each_sync(&mut member, Some(&before), serve, afterwards).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_received_state() -> Result<()> {
    let shape =
        Shape::new(Program::ours(), 1).arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10");
    let mut cluster = Cluster::start(shape).await?;
    let at = cluster.add_learner(Program::ours(), &["--serve-as-learner"]).await?;
    cluster[at].start_again().await?;
    cluster[at].terminate().await?;
    fill(&cluster.client(0), 3000).await?;
    cluster[0].terminate().await?;
    let before = cluster[at].data_dir();
    let mut learner = Member::prepare(cluster[at].options().clone())?;
    std::mem::swap(&mut learner, &mut cluster[at]);
    let leader = tokio::sync::Mutex::new(&mut cluster[0]);
    // A new term makes the leader forget what the learner had acknowledged in the last round.
    let procedure = async |learner: &mut Member| {
        let mut leader = leader.lock().await;
        if !leader.runs() {
            leader.spawn()?;
        }
        learner.start_again().await?;
        has(learner, 3000).await?;
        ensure!(leader.log().contains("sending database snapshot"), "no state was sent");
        Ok(())
    };
    let afterwards = async |learner: &mut Member, _| {
        serves_again(learner, 3000, false).await?;
        leader.lock().await.kill().await
    };
    cut_after_each_sync(&mut learner, Some(&before), procedure, afterwards).await?;
    cluster.hide_logs();
    Ok(())
}
