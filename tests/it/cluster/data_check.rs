//! The background check of the stored data: it finds each kind of wrong row, and raises no alarm without one.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use tests::{Client, Cluster, Member, Program, Shape, eventually, skipped};
use tokio::task::JoinSet;

use super::catch_up::{ENTRIES, fill};
use super::divergence::{
    alarms, await_fence, change_database, change_value, database, heartbeats_notice_a_copied_value,
    set_check_interval,
};
use super::metrics::metric;
use super::{move_leader, put_eventually, shape};
use crate::program;

/// With this interval, one round follows the other.
const OFTEN: &str = "1s";
const ROUNDS: &str = "quorate_data_check_rounds";
const COMPLETE: &str = "quorate_data_check_complete_seconds";
const PROGRESS: &str = "quorate_data_check_progress_ratio";
const SUSPECTS: &str = "quorate_data_check_suspects";

async fn prepare(mut shape: Shape) -> Result<Cluster> {
    // The tests need certain leaders, also on a busy host.
    shape.heartbeat_ms = 100;
    shape.election_ms = 2000;
    let mut cluster = Cluster::prepare(shape).await?;
    for at in 0..cluster.len() {
        set_check_interval(&mut cluster[at], OFTEN);
    }
    Ok(cluster)
}

/// Puts keys with values of `len` bytes, 50 in each transaction.
async fn put_keys(cluster: &Cluster, numbers: Range<usize>, len: usize) -> Result<()> {
    let put = |number| {
        let put = pb::PutRequest {
            key: format!("fill/{number:06}").into(),
            value: vec![b'v'; len].into(),
            ..Default::default()
        };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    for puts in numbers.map(put).collect::<Vec<_>>().chunks(50) {
        let txn = pb::TxnRequest { success: puts.to_vec(), ..Default::default() };
        eventually("a transaction", || async { Ok(cluster.client(0).kv.txn(txn.clone()).await?) }).await?;
    }
    Ok(())
}

/// A cluster with some keys, and the key `k` in their middle.
async fn start(shape: Shape) -> Result<Cluster> {
    let mut cluster = prepare(shape).await?;
    cluster.start_all().await?;
    put_keys(&cluster, 0..200, 100).await?;
    put_eventually(&cluster, 0, "k", "right").await?;
    put_keys(&cluster, 200..400, 100).await?;
    for client in cluster.clients() {
        eventually("all members have the keys", || async { Ok(client.get("k").await?) }).await?;
    }
    Ok(cluster)
}

/// Waits until a member's metric is above a value, and returns it.
async fn above(cluster: &Cluster, at: usize, name: &str, value: f64) -> Result<f64> {
    eventually(name, || async {
        let now = metric(cluster, at, name)?;
        ensure!(now > value, "it is {now}, not above {value}");
        Ok(now)
    })
    .await
}

/// Waits until a round has begun and ended after this call, and checks that it found nothing. The round must have
/// compared all members if the metric is [`COMPLETE`].
async fn clean_round(cluster: &Cluster, at: usize, name: &str) -> Result<()> {
    let mut value = metric(cluster, at, name)?;
    for _ in 0..2 {
        value = above(cluster, at, name, value).await?;
    }
    no_alarm(cluster, at).await
}

/// Checks that the cluster has no alarm, and this member no fence.
async fn no_alarm(cluster: &Cluster, at: usize) -> Result<()> {
    let alarms = eventually("the alarms", || alarms(cluster, at)).await?;
    ensure!(alarms.is_empty(), "{alarms:x?}");
    ensure!(!cluster[at].log().contains("this member is fenced"), "{}", cluster[at].log_tail());
    Ok(())
}

/// Waits until one line of a member's log contains all texts.
async fn logs(member: &Member, texts: &[&str]) -> Result<()> {
    eventually("a log line", || async {
        let found = member.log().lines().any(|line| texts.iter().all(|text| line.contains(text)));
        ensure!(found, "no line has {texts:?}");
        Ok(())
    })
    .await
}

/// Changes the files of a follower, and checks that the leader names this member and the place. Returns the follower.
async fn finds(
    cluster: &mut Cluster,
    change: impl FnOnce(&Member) -> Result<()>,
    place: &str,
) -> Result<usize> {
    let leader = cluster.leader().await?;
    let wrong = cluster.others(&[leader])[0];
    let id = cluster.id(wrong).await?;
    cluster[wrong].terminate().await?;
    change(&cluster[wrong])?;
    cluster[wrong].spawn()?;
    await_fence(&cluster[wrong]).await?;
    let leader = cluster.leader_among(&cluster.others(&[wrong])).await?;
    logs(&cluster[leader], &["differs from the majority's", &format!("{id:x}"), place]).await?;
    no_alarm(cluster, leader).await?;
    Ok(wrong)
}

/// Writes, deletes, grants, revokes and compacts until the result is dropped. Errors are ignored: members restart.
fn load(clients: Vec<Client>) -> JoinSet<()> {
    paced_load(clients, Duration::ZERO)
}

/// Like [`load`]. Each client pauses after four or five requests.
fn paced_load(clients: Vec<Client>, pause: Duration) -> JoinSet<()> {
    let write = |(writer, client): (i64, Client)| async move {
        for number in 0i64.. {
            tokio::time::sleep(pause).await;
            let mut kv = client.kv.clone();
            let mut leases = client.lease.clone();
            let id = (writer + 1) << 32 | number;
            leases.lease_grant(pb::LeaseGrantRequest { id, ttl: 600 }).await.ok();
            let put = pb::PutRequest { key: format!("load/{id}").into(), lease: id, ..Default::default() };
            kv.put(put).await.ok();
            leases.lease_revoke(pb::LeaseRevokeRequest { id: id - 3 }).await.ok();
            match client.put(format!("fill/{:06}", number * 7 % 400), "new").await {
                Ok(pb::ResponseHeader { revision, .. }) if number % 5 == 0 => {
                    kv.compact(pb::CompactionRequest { revision, physical: false }).await.ok();
                }
                Ok(_) => {}
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    };
    (0..).zip(clients).map(write).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_value_stops_its_member_until_the_member_is_removed() -> Result<()> {
    let mut cluster = start(shape(3)).await?;
    let writers = load(cluster.clients());
    let wrong = finds(&mut cluster, |member| change_value(member, "k"), r#"of key \"k\""#).await?;
    drop(writers);
    let other = cluster.others(&[wrong])[0];
    let name = cluster[wrong].name().to_owned();
    let members =
        eventually("the members", || async { Ok(cluster.client(other).members(true).await?) }).await?;
    let member_id = members.members.iter().find(|member| member.name == name).context("the member")?.id;

    // A restart does not help. The others compare their data meanwhile.
    cluster[wrong].kill().await?;
    cluster[wrong].spawn()?;
    await_fence(&cluster[wrong]).await?;
    clean_round(&cluster, other, ROUNDS).await?;

    cluster[wrong].kill().await?;
    cluster.remove(member_id, other).await?;
    clean_round(&cluster, other, COMPLETE).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_and_additional_rows_are_found() -> Result<()> {
    for (column, key, value, place) in [
        ("idx", &b"k"[..], None, r#"index of key \"k\""#),
        ("lease", b"k\0\0\0\0\0\0\0\x07k", Some(b""), r#"key \"k\" of lease 0000000000000007"#),
        ("auth", b"ughost", Some(b""), r#"\"ghost\""#),
    ] {
        let mut cluster = start(shape(3)).await?;
        let change = |member: &Member| {
            change_database(member, |db| {
                let column = db.cf_handle(column).context("a column")?;
                Ok(value.map_or_else(|| db.delete_cf(column, key), |value| db.put_cf(column, key, value))?)
            })
        };
        let wrong = finds(&mut cluster, change, place).await?;
        cluster[wrong].kill().await?;
        cluster.finish().await?;
    }
    Ok(())
}

/// Flips a bit in the largest file with records.
fn flip(member: &Member) -> Result<()> {
    let mut name = None;
    change_database(member, |db| {
        let records = db.live_files()?.into_iter().filter(|file| file.column_family_name == "rev");
        name = records.max_by_key(|file| file.size).map(|file| file.name);
        Ok(())
    })?;
    let path = database(member)?.join(name.context("a file with records")?.trim_start_matches('/'));
    let mut bytes = fs::read(&path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(path, bytes)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_reports_a_member_with_a_damaged_file() -> Result<()> {
    let mut cluster = start(shape(3).arg("--max-repairs-per-day=0")).await?;
    move_leader(&mut cluster, 0).await?;
    cluster[2].terminate().await?;
    set_check_interval(&mut cluster[2], "0");
    flip(&cluster[2])?;
    cluster[2].start_again().await?;
    // The hash for the first examination reads the file.
    eventually("the doctor names the member", || async {
        let examination = crate::doctor::examine(&cluster.endpoints()[0], &[])?.troubles()?;
        ensure!(examination == ["fault data m2"], "{examination:?}");
        Ok(())
    })
    .await?;
    await_fence(&cluster[2]).await?;
    cluster[2].kill().await?;
    cluster.finish().await
}

/// The check must not end the member at a damaged block, nor make RocksDB rewrite the file: that would end it too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_a_file_is_found() -> Result<()> {
    let mut cluster = start(shape(3).arg("--max-repairs-per-day=0")).await?;
    cluster[2].terminate().await?;
    flip(&cluster[2])?;
    cluster[2].spawn()?;
    await_fence(&cluster[2]).await?;
    logs(&cluster[2], &["this member's data is damaged", ".sst"]).await?;
    put_eventually(&cluster, 0, "k", "later").await?;
    clean_round(&cluster, 0, ROUNDS).await?;
    cluster[2].kill().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_changed_value_is_outvoted_and_hands_over() -> Result<()> {
    let mut cluster = start(shape(3)).await?;
    move_leader(&mut cluster, 1).await?;
    cluster[2].terminate().await?;
    set_check_interval(&mut cluster[2], "0");
    cluster[2].start_again().await?;
    cluster[0].terminate().await?;
    change_value(&cluster[0], "k")?;
    cluster[0].start_again().await?;

    // Two members differ, and the third one does not answer.
    move_leader(&mut cluster, 0).await?;
    logs(&cluster[0], &["there is no majority", r#"of key \"k\""#]).await?;
    no_alarm(&cluster, 0).await?;
    above(&cluster, 0, SUSPECTS, 0.0).await?;

    cluster[2].terminate().await?;
    set_check_interval(&mut cluster[2], OFTEN);
    cluster[2].start_again().await?;
    await_fence(&cluster[0]).await?;
    cluster.leader_among(&[1, 2]).await?;
    no_alarm(&cluster, 1).await?;
    ensure!(cluster.client(1).get("k").await?.is_some_and(|found| found.value == "right"));
    cluster[0].kill().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_without_a_majority_raise_the_alarm() -> Result<()> {
    let mut cluster = start(shape(2)).await?;
    cluster[1].terminate().await?;
    change_value(&cluster[1], "k")?;
    cluster[1].spawn()?;
    eventually("an alarm", || async {
        ensure!(alarms(&cluster, 0).await? == [0], "there is none for an unknown member");
        Ok(())
    })
    .await?;
    let refusal = cluster.client(0).put("k", "later").await.err().context("a write is accepted")?;
    ensure!(refusal.message() == "etcdserver: corrupt cluster", "{refusal}");
    // The manual advises a snapshot of each side.
    for (at, endpoint) in cluster.endpoints().iter().enumerate() {
        let mut save = Command::new(Program::etcdctl());
        save.args(["--endpoints", endpoint, "snapshot", "save"])
            .arg(cluster.dir().join(format!("side-{at}")));
        let output = save.output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    cluster.hide_logs();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rounds_end_without_an_alarm_under_writes_compactions_and_faults() -> Result<()> {
    let mut cluster = start(shape(3).with_network()).await?;
    // This member's compactions are always behind.
    cluster[2].terminate().await?;
    cluster[2]
        .options_mut()
        .args
        .extend(["--compaction-batch-limit=1", "--compaction-sleep-interval=1s"].map(String::from));
    cluster[2].start_again().await?;
    // The check looks up each record that this member has not deleted. At full speed, the writers would add them so fast
    // that each round takes much longer than the one before.
    let writers = paced_load(cluster.clients(), Duration::from_millis(250));
    clean_round(&cluster, 0, COMPLETE).await?;
    cluster.network().delay(Duration::from_millis(150));
    clean_round(&cluster, 0, COMPLETE).await?;
    cluster.network().heal();

    move_leader(&mut cluster, 0).await?;
    cluster[1].kill().await?;
    clean_round(&cluster, 0, ROUNDS).await?;
    let complete = metric(&cluster, 0, COMPLETE)?;
    clean_round(&cluster, 0, ROUNDS).await?;
    ensure!(metric(&cluster, 0, COMPLETE)? == complete, "a round without a member is not complete");
    cluster[1].start_again().await?;
    clean_round(&cluster, 0, COMPLETE).await?;
    drop(writers);
    settle(&cluster).await?;
    cluster.finish().await
}

/// Waits until the requests of a dropped [`load`] are applied.
async fn settle(cluster: &Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        put_eventually(cluster, at, "settled", "").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_round_continues_after_restarts_and_under_another_leader() -> Result<()> {
    let mut cluster = prepare(shape(3)).await?;
    for at in 0..3 {
        set_check_interval(&mut cluster[at], "0");
    }
    cluster.start_all().await?;
    // At the rate below, a round takes eight minutes.
    put_keys(&cluster, 0..200, 10_000).await?;
    for at in 0..3 {
        ensure!(metric(&cluster, at, "quorate_data_check_read_bytes_total")? == 0.0, "the check is off");
        cluster[at].kill().await?;
        set_check_interval(&mut cluster[at], OFTEN);
        cluster[at].options_mut().args.push("--data-check-rate=4000B".into());
    }
    let leader = cluster.start_all().await?;
    let next = cluster.others(&[leader])[0];
    let mut before = above(&cluster, next, PROGRESS, 0.012).await?;
    for restarts in [false, true] {
        if restarts {
            for at in 0..3 {
                cluster[at].kill().await?;
            }
            cluster.start_all().await?;
        } else {
            move_leader(&mut cluster, next).await?;
        }
        // A new round would show smaller values first.
        let leader = cluster.leader().await?;
        before = eventually("more progress", || async {
            let now = metric(&cluster, leader, PROGRESS)?;
            assert!(now > before / 2.0, "the progress went from {before} to {now}");
            ensure!(now > before + 0.004, "{now}");
            Ok(now)
        })
        .await?;
    }
    cluster.finish().await
}

/// The programs of earlier releases, from `EARLIER_ETCD_BINS`. Colons separate their paths.
fn earlier_releases() -> Result<Vec<Program>> {
    let paths = std::env::var_os("EARLIER_ETCD_BINS").context("EARLIER_ETCD_BINS is not set")?;
    Ok(std::env::split_paths(&paths).map(|path| Program::at(path, true)).collect())
}

async fn switch(cluster: &mut Cluster, at: usize, to: &Program) -> Result<()> {
    cluster[at].terminate().await?;
    cluster[at].options_mut().program = to.clone();
    cluster[at].start_again().await
}

/// Lets each member lead, so that each one compares its fingerprint with all others.
async fn lead_in_turn(cluster: &mut Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        move_leader(cluster, at).await?;
        settle(cluster).await?;
        // Heartbeats are sent meanwhile. With fewer, the test only checks less.
        tokio::time::sleep(Duration::from_millis(200)).await;
        no_alarm(cluster, at).await?;
    }
    Ok(())
}

async fn switch_under_load(cluster: &mut Cluster, at: usize, to: &Program) -> Result<()> {
    let writers = load(cluster.clients());
    switch(cluster, at, to).await?;
    for _ in 0..80 {
        put_eventually(cluster, at, "often", "").await?;
    }
    drop(writers);
    lead_in_turn(cluster).await
}

/// The line with the format of a member's directory.
fn format(member: &Member) -> Result<Option<String>> {
    let identity = fs::read_to_string(member.data_dir().join("member/quorate-format"))?;
    Ok(identity.lines().next().map(str::to_owned))
}

/// Restarts a member with another program after it has missed so much that it gets the leader's state.
async fn switch_with_transfer(cluster: &mut Cluster, at: usize, to: &Program, leader: usize) -> Result<()> {
    let before = database(&cluster[at])?;
    // The leader purges its log in the background, and the first release keeps 10,000 entries.
    for entries in [ENTRIES, 5 * ENTRIES, 5 * ENTRIES] {
        move_leader(cluster, leader).await?;
        cluster[at].terminate().await?;
        fill(&[cluster.client(leader)], 1000, entries, 100).await?;
        cluster[at].options_mut().program = to.clone();
        cluster[at].start_again().await?;
        if database(&cluster[at])?.file_name() != before.file_name() {
            return Ok(());
        }
    }
    bail!("the member got no state")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the servers of earlier releases, named by EARLIER_ETCD_BINS"]
async fn upgrades_downgrades_and_transfers_between_releases_raise_no_alarm() -> Result<()> {
    for earlier in earlier_releases()? {
        let shape =
            Shape::new(earlier.clone(), 3).arg("--snapshot-count=100").arg("--snapshot-catchup-entries=200");
        let mut cluster = start(shape).await?;
        let earlier_format = format(&cluster[0])?;
        switch_under_load(&mut cluster, 0, &program()).await?;
        switch_with_transfer(&mut cluster, 2, &earlier, 0).await?;
        lead_in_turn(&mut cluster).await?;
        switch_with_transfer(&mut cluster, 1, &program(), 2).await?;
        lead_in_turn(&mut cluster).await?;

        // The two new members compare their data. The third one takes part, or only gets their markers.
        move_leader(&mut cluster, 0).await?;
        let writers = load(cluster.clients());
        let takes_part = cluster[2].metric(ROUNDS).is_ok();
        clean_round(&cluster, 0, if takes_part { COMPLETE } else { ROUNDS }).await?;
        ensure!(
            takes_part || metric(&cluster, 0, COMPLETE)? == 0.0,
            "a round without a member is not complete"
        );
        drop(writers);

        // A member can go back until the last one is upgraded. Only then does it write its database file.
        ensure!(format(&cluster[0])? == earlier_format, "the way back is closed");
        switch_under_load(&mut cluster, 0, &earlier).await?;
        switch_under_load(&mut cluster, 0, &program()).await?;
        switch_under_load(&mut cluster, 2, &program()).await?;
        for at in 0..3 {
            crate::database_file::until_copied(&cluster[at], 2).await?;
        }
        clean_round(&cluster, 0, COMPLETE).await?;

        // The members were upgraded at different entries.
        heartbeats_notice_a_copied_value(&mut cluster).await?;
        cluster.finish().await?;
    }
    Ok(())
}

/// Restores all members of a prepared cluster from a snapshot file.
fn restore(cluster: &Cluster, file: &Path) -> Result<()> {
    for at in 0..cluster.len() {
        let members = cluster[at].options().initial_cluster.as_ref().context("a list of members")?;
        let mut command = cluster[at].restore(&Program::etcdutl(), file);
        let output = command.arg("--initial-cluster").arg(members).output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_members_raise_no_alarm() -> Result<()> {
    let source = start(shape(3)).await?;
    let writers = load(source.clients());
    clean_round(&source, 0, COMPLETE).await?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("snapshot");
    let mut save = Command::new(Program::etcdctl());
    let output =
        save.args(["--endpoints", &source.endpoints()[0], "snapshot", "save"]).arg(&file).output()?;
    ensure!(output.status.success(), "{output:?}");
    drop(writers);
    settle(&source).await?;
    source.finish().await?;

    for first in [program()].into_iter().chain(earlier_releases().unwrap_or_default()) {
        let mut cluster = prepare(shape(3)).await?;
        restore(&cluster, &file)?;
        cluster[0].options_mut().program = first;
        cluster.start_all().await?;
        lead_in_turn(&mut cluster).await?;
        switch(&mut cluster, 0, &program()).await?;
        clean_round(&cluster, 0, COMPLETE).await?;
        cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adopted_members_raise_no_alarm() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        skipped("the data check after an adoption", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let mut cluster = start(Shape::new(etcd, 3)).await?;
    let writers = load(cluster.clients());
    for _ in 0..80 {
        put_eventually(&cluster, 0, "often", "").await?;
    }
    for at in 0..3 {
        cluster[at].kill().await?;
        cluster[at].options_mut().program = program();
        cluster[at].options_mut().args.push("--adopt".into());
    }
    drop(writers);
    cluster.start_all().await?;
    lead_in_turn(&mut cluster).await?;
    clean_round(&cluster, 0, COMPLETE).await?;
    cluster.finish().await
}
