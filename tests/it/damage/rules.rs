//! One scenario for each rule, which must fail with the mutant that breaks the rule, and further cases.

use std::fs;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Cluster, Member, Options, Program, Shape, eventually, files};
use tonic::Code;

use super::harm::flip_largest;
use super::lone::Lone;
use super::writes::{PREFIX, Writes};
use super::{FINDING, content, ends_with, is_unchanged, kill_at_rest, starts};
use crate::cluster::divergence::{alarms, await_fence, change_value, set_check_interval};
use crate::cluster::move_leader;
use crate::mutant::rules;

pub(super) fn ours() -> Options {
    Options::new(Program::ours())
}

/// [`three_with`], without repairs.
async fn three(options: Options) -> Result<Cluster> {
    three_with(options, "--max-repairs-per-day=0").await
}

/// Three members with short logs, of which member 0 leads. They run no background check.
pub(super) async fn three_with(options: Options, flag: &str) -> Result<Cluster> {
    let shape =
        Shape::like(options, 3).arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10").arg(flag);
    let mut cluster = Cluster::prepare(shape).await?;
    for at in 0..3 {
        set_check_interval(&mut cluster[at], "0");
    }
    cluster.start_all().await?;
    move_leader(&mut cluster, 0).await?;
    Ok(cluster)
}

async fn a_refused_start_changes_nothing(options: Options) -> Result<()> {
    let Lone { mut member, writes, .. } = Lone::new(options, true).await?;
    let log = member.data_dir().join("member/wal");
    let away = member.dir().join("away");
    fs::rename(&log, &away)?;
    ensure!(!starts(&mut member).await?, "it starts without its log");
    member.options_mut().args.push("--force-new-cluster".into());
    ensure!(!starts(&mut member).await?, "a wrong --wal-dir would cost writes");
    ensure!(!log.exists(), "it has made a new log");
    fs::rename(&away, &log)?;
    member.start_again().await?;
    writes.are_served_by(&member.connect().await?).await
}

async fn a_lost_end_of_the_log_is_noticed(options: Options) -> Result<()> {
    let mut member = Member::start_with(options).await?;
    let mut writes = Writes::default();
    writes.put(&member.connect().await?, 0..100).await?;
    kill_at_rest(&mut member).await?;
    let log = member.data_dir().join("member/wal");
    let older = member.dir().join("older");
    files::copy(&log, &older)?;
    member.start_again().await?;
    writes.put(&member.connect().await?, 100..200).await?;
    kill_at_rest(&mut member).await?;
    files::copy(&older, &log)?;
    ensure!(!starts(&mut member).await?, "it starts without acknowledged writes");
    ensure!(writes.are_salvaged_from(&member).await?[0].starts_with("any writes after revision 101"));

    member.options_mut().args.push("--force-new-cluster".into());
    member.start_again().await?;
    member.logs("--force-new-cluster accepts a loss").await?;
    ensure!(member.connect().await?.count(PREFIX).await? == 100);
    Ok(())
}

async fn damage_does_not_travel(options: Options) -> Result<()> {
    let mut cluster = three(options).await?;
    let mut writes = Writes::default();
    cluster[2].terminate().await?;
    for numbers in [0..1500, 1500..3000] {
        writes.put(&cluster.client(0), numbers).await?;
        for at in [0, 1] {
            cluster[at].terminate().await?;
        }
        cluster[0].spawn()?;
        cluster[1].start_again().await?;
    }
    // Only the damaged member has a log that the last one accepts.
    cluster[1].terminate().await?;
    cluster[0].terminate().await?;
    flip_largest(&cluster[0].data_dir(), "sst")?;
    cluster[0].spawn()?;
    cluster[2].spawn()?;
    cluster[2].logs("refused a damaged state").await?;
    cluster[0].logs(FINDING).await?;
    cluster[1].start_again().await?;
    writes.are_served_by(&cluster.client(2)).await?;
    await_fence(&cluster[0]).await?;
    cluster[0].kill().await?;
    cluster.finish().await
}

async fn a_wrong_member_is_fenced_alone(options: Options) -> Result<()> {
    let mut cluster = three(options).await?;
    cluster.client(2).put("k", "right").await?;
    for at in [2, 1, 0] {
        cluster[at].terminate().await?;
        set_check_interval(&mut cluster[at], "1s");
    }
    change_value(&cluster[2], "k")?;
    (0..3).try_for_each(|at| cluster[at].spawn())?;
    await_fence(&cluster[2]).await?;
    // It remembers the fence, and the others have a quorum only with it.
    cluster[2].kill().await?;
    cluster[1].kill().await?;
    cluster[2].spawn()?;
    eventually("a put", || async { Ok(cluster.client(0).put("later", "").await?) }).await?;
    await_fence(&cluster[2]).await?;
    ensure!(alarms(&cluster, 0).await?.is_empty());
    cluster[2].kill().await?;
    cluster[1].start_again().await?;
    cluster.finish().await
}

async fn damage_that_costs_nothing_blocks_nothing(options: Options) -> Result<()> {
    let mut member = Member::start_with(options).await?;
    let mut writes = Writes::default();
    member.connect().await?.put("old", "AN-APPLIED-VALUE").await?;
    writes.put(&member.connect().await?, 0..100).await?;
    member.terminate().await?;
    let log = member.data_dir().join("member/wal");
    let segment = log.join(&files::list(&log)?[0]);
    let mut bytes = fs::read(&segment)?;
    let at = bytes.windows(7).position(|bytes| bytes == b"APPLIED").context("the log has the value")?;
    bytes[at] ^= 1;
    fs::write(segment, bytes)?;
    for _ in 0..2 {
        member.start_again().await?;
        let client = member.connect().await?;
        ensure!(client.get("old").await?.is_some_and(|kv| kv.value == "AN-APPLIED-VALUE"));
        writes.are_served_by(&client).await?;
        writes.put(&client, 100..110).await?;
        member.kill().await?;
    }
    Ok(())
}

rules! {
    JudgeFirst: a_refused_start_changes_nothing,
    NoticeLoss: a_lost_end_of_the_log_is_noticed,
    VerifyCopies: damage_does_not_travel,
    FenceAlone: a_wrong_member_is_fenced_alone,
    IgnoreHarmless: damage_that_costs_nothing_blocks_nothing,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_image_that_a_leader_has_seen_never_starts_again() -> Result<()> {
    let mut cluster = three(ours()).await?;
    let mut writes = Writes::default();
    let image = cluster.dir().join("image");
    cluster[2].terminate().await?;
    files::copy(&cluster[2].data_dir(), &image)?;
    cluster[2].start_again().await?;
    // With member 1 down, each write needs the acknowledgement of member 2.
    cluster[1].kill().await?;
    writes.put(&cluster.client(0), 0..20).await?;
    cluster[1].start_again().await?;
    cluster[2].kill().await?;
    files::copy(&image, &cluster[2].data_dir())?;
    cluster[2].spawn()?;
    let refusal = "which it had acknowledged: its data directory is lost or old; check --data-dir";
    ends_with(&mut cluster[2], refusal).await?;
    ensure!(!starts(&mut cluster[2]).await?, "it has forgotten the fence");
    writes.are_served_by(&cluster.client(1)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_member_finds_damage_by_itself_and_sends_no_snapshot_of_it() -> Result<()> {
    let Lone { mut member, .. } = Lone::new(ours(), false).await?;
    flip_largest(&member.data_dir(), "sst")?;
    set_check_interval(&mut member, "1s");
    member.start_again().await?;
    member.logs(FINDING).await?;
    let client = member.connect().await?;
    let error = crate::snapshot::stream(&client).await.err().context("it has sent a snapshot")?;
    ensure!(error.downcast_ref::<tonic::Status>().is_some_and(|it| it.code() == Code::DataLoss), error);
    eventually("a put", || async { Ok(client.put("later", "").await?) }).await?;
    ensure!(member.metric("quorate_data_damaged")? == 1.0);
    let report = crate::doctor::examine(&member.client_url(), &[])?.report.to_string();
    ensure!(report.contains("has damaged data") && report.contains("a-file-is-damaged"), "{report}");
    Ok(())
}

/// Regression: the member ended at this entry after each start, so the cluster lost its vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_cannot_apply_an_entry_still_votes() -> Result<()> {
    let mut cluster = three(ours()).await?;
    let mut writes = Writes::default();
    writes.put(&cluster.client(2), 0..200).await?;
    cluster[2].terminate().await?;
    flip_largest(&cluster[2].data_dir(), "sst")?;
    cluster[2].start_again().await?;
    let compare = pb::Compare {
        target: pb::compare::CompareTarget::Value.into(),
        result: pb::compare::CompareResult::NotEqual.into(),
        key: PREFIX.into(),
        range_end: "l".into(),
        target_union: Some(pb::compare::TargetUnion::Value("other".into())),
    };
    let delete = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestDeleteRange(delete)) }];
    cluster.client(0).kv.txn(pb::TxnRequest { compare: vec![compare], success, failure: vec![] }).await?;
    cluster[2].logs(FINDING).await?;
    await_fence(&cluster[2]).await?;

    // Only the stuck member has the last entries, so it must lead, and hand over.
    cluster[1].kill().await?;
    writes.put(&cluster.client(0), 200..500).await?;
    cluster[0].kill().await?;
    cluster[1].start_again().await?;
    writes.put(&cluster.client(1), 500..510).await?;
    writes.are_served_by(&cluster.client(1)).await?;
    ensure!(cluster[2].terminate().await?.code() != Some(1), "{}", cluster[2].log_tail());
    writes.are_salvaged_from(&cluster[2]).await?;
    cluster.hide_logs();
    Ok(())
}

/// Regression: the table files of a restore were lost with the manifest, because they do not name their column.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_directory_is_salvaged_without_its_manifest() -> Result<()> {
    let source = Member::start_with(ours()).await?;
    let mut writes = Writes::default();
    writes.put(&source.connect().await?, 0..100).await?;
    let mut member = Member::prepare(ours())?;
    let file = source.dir().join("snapshot");
    fs::write(&file, crate::snapshot::stream(&source.connect().await?).await?)?;
    ensure!(member.restore(&Program::etcdutl(), &file).output()?.status.success());
    member.start_again().await?;
    let client = member.connect().await?;
    writes.delete(&client, 5).await?;
    writes.put(&client, 90..110).await?;
    let revision = client.status().await?.header.unwrap_or_default().revision;
    client.kv.clone().compact(pb::CompactionRequest { revision, physical: true }).await?;
    member.terminate().await?;
    let dir = member.data_dir();
    for file in files::list(&dir)?.iter().filter(|file| file.to_string_lossy().contains("MANIFEST")) {
        fs::remove_file(dir.join(file))?;
    }
    let losses = writes.are_salvaged_from(&member).await?;
    ensure!(losses.len() == 1 && losses[0].starts_with("perhaps a table file"), "{losses:?}");
    Ok(())
}

/// Regression: the member founded a cluster in the wrong directory, and then advised a salvage of that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_data_directory_beside_a_purged_log_stays_empty() -> Result<()> {
    let Lone { mut member, writes, .. } = Lone::new(ours(), false).await?;
    let right = member.data_dir();
    let wrong = member.dir().join("typo");
    let before = content(&right)?;
    member.options_mut().args.push(format!("--wal-dir={}", right.join("member/wal").display()));
    member.options_mut().data_dir = Some(wrong.clone());
    member.spawn()?;
    ends_with(&mut member, "has none: check --data-dir").await?;
    ensure!(!wrong.exists(), "it has left {:?}", files::list(&wrong));
    is_unchanged(&right, &before)?;
    member.options_mut().data_dir = Some(right);
    member.start_again().await?;
    writes.are_served_by(&member.connect().await?).await
}

/// Regression: RocksDB took the record for one of a recycled log, and the start never ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_of_the_manifest_with_a_wrong_type_does_not_hang_a_start() -> Result<()> {
    const TYPE_AT: usize = 6;
    const RECYCLED: u8 = 4;
    let Lone { mut member, writes, .. } = Lone::new(ours(), false).await?;
    let state = member.data_dir().join("member/snap/state/db");
    let manifest = state.join(fs::read_to_string(state.join("CURRENT"))?.trim_end());
    let mut bytes = fs::read(&manifest)?;
    bytes[TYPE_AT] ^= RECYCLED;
    fs::write(&manifest, bytes)?;
    match starts(&mut member).await? {
        true => writes.are_served_by(&member.connect().await?).await,
        false => writes.are_salvaged_from(&member).await.map(drop),
    }
}

/// Regression: the reads of the older table files failed too, so no key was left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_table_file_costs_only_its_own_keys() -> Result<()> {
    let mut member = Member::prepare(ours())?;
    let mut writes = Writes::default();
    for numbers in [0..150, 150..250] {
        member.start_again().await?;
        writes.put(&member.connect().await?, numbers).await?;
        member.terminate().await?;
    }
    let dir = member.data_dir();
    let mut tables = files::list(&dir)?;
    tables.retain(|file| file.extension() == Some("sst".as_ref()));
    tables.retain(|file| fs::metadata(dir.join(file)).is_ok_and(|file| file.len() > 40_000));
    fs::remove_file(dir.join(tables.last().context("a file with records")?))?;
    fs::remove_dir_all(dir.join("member/wal"))?;
    let losses = writes.are_salvaged_from(&member).await?;
    ensure!(losses.iter().filter(|loss| loss.starts_with("key ")).count() == 100, "{losses:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_salvage_refuses_the_log_of_another_member() -> Result<()> {
    let mut members = [Member::start_with(ours()).await?, Member::start_with(ours()).await?];
    for member in &mut members {
        member.terminate().await?;
    }
    let flag = format!("--wal-dir={}", members[1].data_dir().join("member/wal").display());
    let output =
        super::salvage(&members[0].data_dir(), &members[0].dir().join("file"), &[&flag, "--accept-loss"])?;
    ensure!(String::from_utf8_lossy(&output.stderr).contains("belongs to member"), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_raises_no_alarm_at_its_quota() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 1)).await?;
    let flags = ["--serve-as-learner", "--quota-backend-bytes=100000"];
    let learner = cluster.add_learner(Program::ours(), &flags).await?;
    cluster[learner].start_again().await?;
    Writes::default().put(&cluster.client(0), 0..400).await?;
    eventually("the learner refuses a write", || async {
        let put = pb::PutRequest { key: "k".into(), value: vec![0; 200_000].into(), ..Default::default() };
        let status = cluster.client(learner).kv.put(put).await.err().context("it accepts it")?;
        ensure!(status.code() == Code::ResourceExhausted, "{status}");
        Ok(())
    })
    .await?;
    cluster.client(0).put("k", "v").await?;
    ensure!(alarms(&cluster, 0).await?.is_empty());
    cluster.finish().await
}
