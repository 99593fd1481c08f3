//! A member whose state differs from its log.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb::{AlarmRequest, PutRequest};
use proto::mvccpb::KeyValue;
use rocksdb::{DB, IteratorMode};
use state::{Entry, EntryBody, LogId, Options, State};
use tests::{Cluster, Member, Program, eventually, files};
use tonic::Code;

use super::{put_eventually, refused, shape};
use crate::doctor;

/// Applies a put that is not in the log to a state.
fn falsify(dir: &Path) -> Result<()> {
    let (mut state, reader) = State::open(Options::new(dir))?;
    let LogId { term, index } = state.applied();
    let put = PutRequest { key: "never".into(), value: "written".into(), ..Default::default() };
    let body = EntryBody::Command(Command::from(Op::Put(put)).encode_to_vec().into());
    state.apply(vec![Entry { log_id: LogId { term, index: index + 1 }, body }])?;
    state.flush()?;
    drop((state, reader));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_diverged_is_detected_and_refuses_requests() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let leader = cluster.leader().await?;
    let diverged = cluster.others(&[leader])[0];
    let other = cluster.others(&[leader])[1];
    let diverged_id = cluster.id(diverged).await?;
    put_eventually(&cluster, diverged, "a", "1").await?;

    cluster[diverged].terminate().await?;
    let db = cluster[diverged].data_dir().join("member/snap/state/db");
    let before = cluster.dir().join("before");
    files::copy(&db, &before)?;
    cluster[diverged].start_again().await?;
    put_eventually(&cluster, diverged, "b", "2").await?;
    cluster[diverged].terminate().await?;
    files::copy(&before, &db)?;
    falsify(&db)?;
    cluster[diverged].spawn()?;

    cluster[diverged].logs("this member's data differs from the majority's").await?;
    await_fence(&cluster[diverged]).await?;
    // The other members may not yet have noticed its restart.
    eventually("the doctor names only the member's data", || async {
        let examination = doctor::examine(&cluster.endpoints()[other], &[])?.troubles()?;
        ensure!(examination == [format!("fault data m{diverged}")], "{examination:?}");
        Ok(())
    })
    .await?;
    put_eventually(&cluster, other, "c", "3").await?;
    ensure!(alarms(&cluster, other).await?.is_empty(), "one member stops the cluster");

    // The member is replaced as after the loss of its disk: removed, wiped and added.
    cluster.remove(diverged_id, other).await?;
    cluster[diverged].wait_exit(Duration::from_secs(30)).await?;
    cluster[diverged].wipe()?;
    eventually("a member can be added", || async { Ok(cluster.client(other).put("c", "3").await?) }).await?;
    cluster.add(diverged, false, other).await?;
    cluster[diverged].start_again().await?;
    put_eventually(&cluster, diverged, "d", "4").await?;
    ensure!(
        cluster.client(diverged).get("never").await?.is_none(),
        "the put that was not in the log is still there"
    );
    cluster.finish().await
}

/// Changes the database of a member that has stopped. The checksums of the storage engine stay valid.
pub fn change_database(member: &Member, change: impl FnOnce(&DB) -> Result<()>) -> Result<()> {
    let dir = database(member)?;
    let options = rocksdb::Options::default();
    let columns = DB::list_cf(&options, &dir)?;
    let db = DB::open_cf(&options, &dir, &columns)?;
    change(&db)?;
    for column in columns {
        db.flush_cf(db.cf_handle(&column).context("a column")?)?;
    }
    Ok(())
}

/// The directory of a member's database.
pub fn database(member: &Member) -> Result<PathBuf> {
    // In the first format, the database is one level higher.
    let snap = member.data_dir().join("member/snap");
    let state = if snap.join("state").exists() { snap.join("state") } else { snap };
    let current = state.join("db.current");
    Ok(state.join(if current.exists() {
        fs::read_to_string(current)?.trim().to_owned()
    } else {
        "db".into()
    }))
}

/// Replaces the stored value of a key by `wrong`. The value must have been `right`.
pub fn change_value(member: &Member, key: &str) -> Result<()> {
    change_database(member, |db| {
        let records = db.cf_handle("rev").context("a column")?;
        for row in db.iterator_cf(records, IteratorMode::End) {
            let (revision, row) = row?;
            let record = KeyValue::decode(&row[..])?;
            if record.key == key {
                ensure!(record.value == "right", "{record:?}");
                let wrong = KeyValue { value: "wrong".into(), ..record };
                return Ok(db.put_cf(records, revision, wrong.encode_to_vec())?);
            }
        }
        bail!("no record has the key {key}")
    })
}

/// Sets `--data-check-interval` for the next start. Earlier releases ignore the variable, but would refuse the flag.
pub fn set_check_interval(member: &mut Member, interval: &str) {
    member.options_mut().env.push(("ETCD_DATA_CHECK_INTERVAL".into(), interval.into()));
}

/// The members that the alarms name, as one member knows them.
pub async fn alarms(cluster: &Cluster, at: usize) -> Result<Vec<u64>> {
    let alarms = cluster.client(at).maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms;
    Ok(alarms.iter().map(|alarm| alarm.member_id).collect())
}

/// Waits until a member refuses clients, and reports its fence.
pub async fn await_fence(member: &Member) -> Result<()> {
    eventually("a fence", || async {
        ensure!(member.metric("quorate_member_fenced")? == 1.0, "the metric is 0");
        let read = member.connect().await?.get_serializable("k").await;
        refused(read, Code::DataLoss, "etcdserver: corrupt cluster")
    })
    .await
}

/// Stops a follower, changes it, and starts it again. Then it applies `put` until the heartbeats show that it wrote
/// other rows than its leader.
pub async fn heartbeats_notice(
    cluster: &mut Cluster,
    change: impl FnOnce(&mut Member) -> Result<()>,
    put: PutRequest,
) -> Result<()> {
    let leader = cluster.leader().await?;
    let follower = cluster.others(&[leader])[0];
    put_eventually(cluster, follower, "k", "right").await?;
    cluster[follower].terminate().await?;
    set_check_interval(&mut cluster[follower], "0");
    change(&mut cluster[follower])?;
    cluster[follower].start_again().await?;
    eventually("the follower is outvoted", || async {
        cluster.client(leader).kv.put(put.clone()).await?;
        ensure!(cluster[follower].log().contains("this member's data differs from the majority's"));
        Ok(())
    })
    .await?;
    await_fence(&cluster[follower]).await?;
    ensure!(alarms(cluster, leader).await?.is_empty(), "one member stops the cluster");
    ensure!(cluster[follower].log().contains(r#""part":"rows""#), "{}", cluster[follower].log_tail());
    cluster[follower].kill().await
}

/// Like [`heartbeats_notice`], for a put that copies a wrong stored value. Command, revision and reply are the same on
/// all members.
pub async fn heartbeats_notice_a_copied_value(cluster: &mut Cluster) -> Result<()> {
    let copy = PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    heartbeats_notice(cluster, |member| change_value(member, "k"), copy).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_writes_another_row_is_detected() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    heartbeats_notice_a_copied_value(&mut cluster).await?;
    cluster.finish().await
}

/// The manual's way out if the majority is wrong.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outvoted_member_becomes_a_new_cluster_with_its_own_data() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    heartbeats_notice_a_copied_value(&mut cluster).await?;
    let is_outvoted =
        |at: &usize| cluster[*at].log().contains("this member's data differs from the majority's");
    let outvoted = (0..3).find(is_outvoted).context("the outvoted member")?;
    for at in cluster.others(&[outvoted]) {
        cluster[at].kill().await?;
    }

    cluster[outvoted].options_mut().args.push("--force-new-cluster".to_owned());
    cluster[outvoted].start_again().await?;
    put_eventually(&cluster, outvoted, "after", "").await?;
    let kept = cluster.client(outvoted).get("k").await?.context("the key")?;
    ensure!(kept.value == "wrong", "{kept:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server with the feature `mutants`, named by MUTANT_ETCD_BIN"]
async fn the_mutant_other_value_is_detected() -> Result<()> {
    let program = std::env::var_os("MUTANT_ETCD_BIN").context("MUTANT_ETCD_BIN is not set")?;
    let mut cluster = Cluster::start(shape(3)).await?;
    let mutate = |member: &mut Member| {
        member.options_mut().program = Program::at(program.into(), true);
        member.options_mut().env.push(("QUORATE_MUTANT".into(), "other-value".into()));
        Ok(())
    };
    let put = PutRequest { key: "k".into(), value: "right".into(), ..Default::default() };
    heartbeats_notice(&mut cluster, mutate, put).await?;
    cluster.finish().await
}
