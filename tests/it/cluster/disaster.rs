//! Recovery with `--force-new-cluster` after the majority was lost.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb::MemberAddRequest;
use tests::{Client, Cluster, Member, eventually};

use super::catch_up::{ENTRIES, fill};
use super::load::Load;
use super::{copy_directories, move_leader, put_copies_back, put_eventually, shape};
use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_member_becomes_a_new_cluster() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let load = Load::start(cluster.clients(), "load/");
    load.wait_for_writes(100).await?;
    let written = load.finish().await?;
    let before = cluster.client(0).members(true).await?;
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    let plain = cluster[0].options_mut().args.clone();
    cluster[0].options_mut().args.push("--force-new-cluster".to_owned());
    cluster[0].start_again().await?;
    let client = cluster.client(0);
    let after = client.members(true).await?;
    ensure!(after.members.len() == 1 && before.members.contains(&after.members[0]), "{after:?}");
    let cluster_id =
        |list: &proto::etcdserverpb::MemberListResponse| list.header.map(|header| header.cluster_id);
    ensure!(cluster_id(&after) == cluster_id(&before), "{after:?}");
    put_eventually(&cluster, 0, "after", "").await?;

    // The flag is only for one start. After that, members can be added as usual.
    cluster[0].options_mut().args = plain;
    cluster[0].terminate().await?;
    cluster[0].start_again().await?;
    cluster[1].wipe()?;
    cluster.add(1, false, 0).await?;
    cluster[1].start_again().await?;
    eventually("the new member votes", || async {
        put_eventually(&cluster, 1, "again", "").await?;
        Ok(())
    })
    .await?;
    written.check(&cluster, &[0, 1]).await?;
    cluster.leader().await?;
    cluster.finish().await
}

/// Regression test: the leader sent a frozen follower only two of the writes. And the follower dropped most requests
/// that it had read when their connection ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_follower_finds_the_last_writes_in_its_socket() -> Result<()> {
    let mut cluster = Cluster::start(shape(3).arg("--election-timeout=5000")).await?;
    move_leader(&mut cluster, 0).await?;
    put_eventually(&cluster, 2, "before", "").await?;
    let sent = format!("etcd_network_peer_sent_bytes_total{{To=\"{:x}\"}}", cluster.id(2).await?);
    let received = format!("etcd_network_peer_received_bytes_total{{From=\"{:x}\"}}", cluster.id(0).await?);
    cluster[2].pause()?;
    for number in 0..70 {
        cluster.client(0).put(format!("k/{number}"), "").await?;
        // The leader then sends each write in a request of its own.
        tokio::time::sleep(Duration::from_millis(12)).await;
    }
    // The counters of bytes show when this write has passed.
    cluster.client(0).put("k/last", vec![b'v'; 40_000]).await?;
    until_above(&cluster[0], &sent, 40_000.0).await?;
    for at in 0..2 {
        cluster[at].kill().await?;
    }

    cluster[2].resume()?;
    until_above(&cluster[2], &received, 40_000.0).await?;
    cluster[2].terminate().await?;
    cluster[2].options_mut().args.push("--force-new-cluster".to_owned());
    cluster[2].start_again().await?;
    ensure!(cluster.client(2).count("k/").await? == 71);
    Ok(())
}

async fn until_above(member: &Member, metric: &str, least: f64) -> Result<()> {
    eventually(metric, || async {
        let value = member.metric(metric)?;
        ensure!(value > least, "it is {value}");
        Ok(())
    })
    .await
}

/// Regression test: the member ignored the flag, and waited for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joined_member_without_data_refuses_to_become_a_new_cluster() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let joiner = cluster.add_learner(program(), &[]).await?;
    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    // A follower without a majority names the members, but sends no data.
    cluster.client(follower).members(true).await?;
    let lost = cluster.others(&[follower, joiner]);
    for &at in &lost {
        cluster[at].kill().await?;
    }
    cluster[joiner].spawn()?;
    cluster[joiner].logs("opened the state").await?;
    cluster[joiner].kill().await?;

    cluster[joiner].options_mut().args.push("--force-new-cluster".to_owned());
    cluster[joiner].spawn()?;
    let status = cluster[joiner].wait_exit(Duration::from_secs(60)).await?;
    let log = cluster[joiner].log_tail();
    ensure!(!status.success() && log.contains("has not received the data of its cluster"), "{log}");
    for at in lost {
        cluster[at].start_again().await?;
    }
    cluster.finish().await
}

/// Regression test: the log of the remaining member had lost its last entries. The new membership got an index that the
/// state had already applied, so the lost members stayed in the cluster. And openraft refused a vote that was older
/// than the state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_log_is_older_than_its_state_becomes_a_new_cluster() -> Result<()> {
    let mut member = Member::start(program()).await?;
    member.connect().await?.put("early", "").await?;
    member.terminate().await?;
    let wal = member.data_dir().join("member/wal");
    let old = member.dir().join("old");
    ensure!(Command::new("cp").arg("-r").args([&wal, &old]).status()?.success(), "copied");
    member.start_again().await?;
    let client = member.connect().await?;
    let gone = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    client.cluster.clone().member_add(gone).await?;
    client.put("late", "").await?;
    // After SIGTERM, all entries that the member has applied are on disk.
    member.terminate().await?;
    std::fs::remove_dir_all(&wal)?;
    std::fs::rename(&old, &wal)?;

    member.options_mut().args.push("--force-new-cluster".to_owned());
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(client.members(true).await?.members.len() == 1, "it is alone");
    for key in ["early", "late"] {
        ensure!(client.get(key).await?.is_some(), "{key} is there");
    }
    client.put("after", "").await?;
    Ok(())
}

/// Regression test: two members that had forgotten their entries elected a leader, and replaced the state of the third.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_on_old_copies_do_not_replace_a_longer_history() -> Result<()> {
    let mut cluster =
        Cluster::start(shape(3).arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10")).await?;
    copy_directories(&mut cluster, &[0, 1]).await?;
    let survivor = cluster.client(2);
    let fill = async |client: &Client, count| {
        // Each attempt of `eventually` has a time limit.
        const PIECE: usize = 500;
        for from in (0..count).step_by(PIECE) {
            eventually("puts", || fill(std::slice::from_ref(client), from, PIECE, 1)).await?;
        }
        anyhow::Ok(())
    };
    fill(&survivor, 3 * ENTRIES).await?;
    cluster[2].terminate().await?;
    let term = cluster.client(0).status().await?.raft_term;
    put_copies_back(&mut cluster, &[0, 1]).await?;
    let leader = cluster.ready().await?;
    for turn in 1..=term + 1 {
        move_leader(&mut cluster, (leader + turn as usize) % 2).await?;
    }
    fill(&cluster.client(0), ENTRIES).await?;
    cluster[2].spawn()?;
    cluster[2].logs("belongs to another history").await?;
    // A member that was restored alone logs the same line, so the advice must not assume that its data counts.
    cluster[2].logs("Either this member or the leader has started on a restore").await?;

    for at in 0..3 {
        cluster[at].kill().await?;
    }
    cluster[2].options_mut().args.push("--force-new-cluster".to_owned());
    cluster[2].start_again().await?;
    let count = eventually("a count", || async { Ok(survivor.count("fill/").await?) }).await?;
    ensure!(count as usize == 3 * ENTRIES, "{count} keys");
    cluster.finish().await
}
