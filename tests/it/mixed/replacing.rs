//! Replaces members of etcd one at a time, goes back, and takes the last step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinHandle;

use super::refusals::fails_with;
use super::*;
use crate::cluster::move_leader;

/// Stops a member, and starts the other program on its directory.
pub async fn swap(member: &mut Member) -> Result<()> {
    if member.runs() {
        member.terminate().await?;
    }
    let other = if member.options().program.is_ours() { Program::etcd().unwrap() } else { Program::ours() };
    member.change_program(other)?;
    member.start_again().await
}

/// Kills an etcd after it has committed its database. Before the first commit, Quorate cannot take its place.
async fn kill_after_a_commit(etcd: &mut Member) -> Result<()> {
    // etcd commits before it computes this hash.
    etcd.connect().await?.maintenance.hash(pb::HashRequest {}).await?;
    etcd.kill().await
}

/// The output of `etcdctl`, or its error.
pub fn ctl(member: &Member, args: &str) -> Result<String> {
    let mut command = Command::new(Program::etcdctl());
    command.args(args.split(' ')).args(["--command-timeout=30s", "--endpoints", &member.client_url()]);
    let output = tokio::task::block_in_place(|| command.output())?;
    ensure!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Writes new keys through all members, and reads each one through the next member.
pub struct Writers(Arc<AtomicBool>, Vec<JoinHandle<Vec<String>>>);

impl Writers {
    pub fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let limit = Duration::from_secs(1);
        let write = |at| {
            let client = cluster.client(at);
            let next = cluster.client((at + 1) % cluster.len());
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let mut written = Vec::new();
                for key in (0..)
                    .map(|number| format!("w/{at}/{number}"))
                    .take_while(|_| !stop.load(Ordering::Relaxed))
                {
                    if let Ok(Ok(_)) = tokio::time::timeout(limit, client.put(key.clone(), "v")).await {
                        let read = tokio::time::timeout(limit, next.get(key.clone())).await;
                        assert!(!matches!(read, Ok(Ok(None))), "a stale read of {key}");
                        written.push(key);
                    }
                    tokio::time::sleep(Duration::from_millis(40)).await;
                }
                written
            })
        };
        let tasks = (0..cluster.len()).map(write).collect();
        Self(stop, tasks)
    }

    /// Checks that no acknowledged put is lost, and none was applied twice.
    pub async fn check(self, client: &Client) -> Result<()> {
        self.0.store(true, Ordering::Relaxed);
        let written = futures::future::try_join_all(self.1).await?.concat();
        let found = eventually("a list", || async { Ok(client.list("w/").await?.kvs) }).await?;
        ensure!(!written.is_empty() && found.iter().all(|kv| kv.version == 1));
        let lost = written.iter().find(|key| found.iter().all(|kv| kv.key != **key));
        ensure!(lost.is_none(), "{lost:?} is lost");
        Ok(())
    }
}

pub async fn put(client: Client) -> Result<()> {
    eventually("a put", || async {
        Ok(tokio::time::timeout(Duration::from_secs(2), client.put("k", "v")).await?.map(drop)?)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_move_there_back_and_there_again() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::prepare(shape).await?;
    let wal = format!("--wal-dir={}", cluster.dir().join("wal").display());
    cluster[1].options_mut().args.push(wal);
    for at in 0..3 {
        cluster[at].options_mut().env.push(("ETCD_DATA_CHECK_INTERVAL".into(), "1s".into()));
    }
    cluster.start_all().await?;
    let writers = Writers::start(&cluster);
    for (step, at) in [0, 1, 2, 1, 0, 2, 2, 0, 1].into_iter().enumerate() {
        swap(&mut cluster[at]).await?;
        eventually("a role", || async { ctl(&cluster[at], &format!("role add r{}", rand::random::<u32>())) })
            .await?;
        if step < 2 {
            ensure!(
                ctl(&cluster[at], "finish-adoption --yes").unwrap_err().to_string().contains("runs etcd")
            );
            let report = examine(&cluster[2].client_url(), &[])?.report.to_string();
            ensure!(report.contains(&format!("Quorate answers on {} of 3", step + 1)), "{report}");
            // The cluster needs the new member, which has the longer log.
            cluster[2].kill().await?;
            put(cluster.client(at)).await?;
            cluster[1 - at].kill().await?;
            cluster[2].start_again().await?;
            cluster[1 - at].start_again().await?;
        }
    }
    let refusal = async |member: &Member, args, cause| {
        eventually(cause, || async {
            let error = ctl(member, args).unwrap_err().to_string();
            ensure!(error.contains(cause), "{error}");
            Ok(())
        })
        .await
    };
    refusal(&cluster[0], "quota set 1GB", "finish-adoption").await?;
    cluster[2].terminate().await?;
    refusal(&cluster[0], "finish-adoption --yes", "does not answer").await?;
    cluster[2].start_again().await?;
    refusal(&cluster[0], "finish-adoption", "cannot be undone").await?;
    ensure!((0..3).all(|at| !cluster[at].data_dir().join("member/snap/state/etcd/sealed").exists()));

    eventually("the last step", || async { ctl(&cluster[0], "finish-adoption --yes") }).await?;
    eventually("a command of Quorate", || async { ctl(&cluster[0], "quota set 1GB") }).await?;
    let leader = cluster.leader().await?;
    cluster[leader].logs("finished a round of the data check").await?;
    cluster[leader].kill().await?;
    ensure!(swap(&mut cluster[leader]).await.unwrap_err().to_string().contains("has closed this way"));
    cluster[leader].start_again().await?;
    writers.check(&cluster.client(leader)).await?;
    ensure!(ctl(&cluster[0], "alarm list")?.is_empty());
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_leader_sends_snapshots_and_changes_the_members() -> Result<()> {
    let Some(shape) = etcds(2) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.with_tls()).await?;
    swap(&mut cluster[0]).await?;
    move_leader(&mut cluster, 0).await?;
    let writers = Writers::start(&cluster);
    // The log of the leader begins at its conversion, so each new member needs a snapshot.
    for (program, via) in [(Program::etcd().unwrap(), 1), (Program::ours(), 0)] {
        let new = cluster.create_member().await?;
        cluster[new].options_mut().program = program;
        let id = cluster.add(new, true, via).await?;
        let promote = async |cluster: &Cluster, id| {
            cluster.client(via).cluster.member_promote(pb::MemberPromoteRequest { id }).await
        };
        ensure!(promote(&cluster, id).await.unwrap_err().message().contains("in sync with leader"));
        ensure!(promote(&cluster, 7).await.unwrap_err().message() == "etcdserver: member not found");
        cluster[new].start_again().await?;
        eventually("a promotion", || async { Ok(promote(&cluster, id).await?) }).await?;
        // As in etcd, a voter that lags behind the writers is refused for its lag.
        eventually("the refusal of a voter", || async {
            let refusal = promote(&cluster, id).await.unwrap_err();
            ensure!(refusal.message() == "etcdserver: can only promote a learner member", "{refusal}");
            Ok(())
        })
        .await?;
        cluster[new].kill().await?;
        cluster[new].start_again().await?;
    }
    cluster[0].logs("sent database snapshot").await?;
    move_leader(&mut cluster, 0).await?;
    for (removed, via) in [(1, 0), (0, 2)] {
        cluster.remove(cluster.id(removed).await?, via).await?;
        cluster[removed].wait_exit(EXIT_TIME).await?;
        put(cluster.client(2)).await?;
    }
    move_leader(&mut cluster, 3).await?;
    swap(&mut cluster[3]).await?;
    writers.check(&cluster.client(3)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn our_leader_keeps_and_ends_the_leases_of_etcds_clients() -> Result<()> {
    let Some(shape) = etcds(2) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--bcrypt-cost=4")).await?;
    swap(&mut cluster[0]).await?;
    move_leader(&mut cluster, 0).await?;
    for (id, ttl) in [(1, 600), (2, 8)] {
        cluster.client(1).lease.lease_grant(pb::LeaseGrantRequest { id, ttl }).await?;
        ctl(&cluster[1], &format!("put key{id} v --lease={id}"))?;
    }
    let root = |args: &str| ctl(&cluster[1], &format!("--user=root:pw {args}"));
    root("user add root:pw")?;
    root("auth enable")?;
    ensure!(root("lease keep-alive --once 1")?.contains("TTL(600)"));
    ensure!(root("lease timetolive --keys 1")?.contains("[key1]"));
    eventually("the short lease ends on etcd", || async {
        ensure!(root("get key2")?.is_empty());
        Ok(())
    })
    .await?;
    ensure!(
        root("lease timetolive 2")?.contains("already expired") && root("lease keep-alive --once 2").is_err()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_goes_back_with_its_last_write() -> Result<()> {
    let Some(shape) = etcds(1) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    let member = &mut cluster[0];
    member.options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".into(), "true".into()));
    member.logs("cluster version").await?;
    ctl(member, "put k first")?;
    swap(member).await?;
    ctl(member, "put k last")?;
    member.kill().await?;

    member.options_mut().program = Program::etcd().unwrap();
    ensure!(member.start_again().await.is_err(), "etcd starts on our directory");
    member.options_mut().program = Program::ours();
    member.options_mut().args.push("--force-new-cluster".into());
    let before = crate::damage::content(&member.data_dir())?;
    member.spawn()?;
    fails_with(member, "undo-adoption").await?;
    crate::damage::is_unchanged(&member.data_dir(), &before)?;
    member.options_mut().args.pop();
    for _ in 0..2 {
        swap(member).await?;
        ensure!(ctl(member, "get k")? == "k\nlast\n");
    }
    ctl(member, "finish-adoption --yes")?;
    ctl(member, "quota set 1GB").map(drop)
}

/// Regression test: the response to `member add` waited for a quorum, which needs the new member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_gets_a_second_voter() -> Result<()> {
    let grow = async |is_ours| {
        let Some(shape) = etcds(1) else { return Ok(()) };
        let mut cluster = Cluster::start(shape).await?;
        cluster[0].options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".into(), "true".into()));
        cluster[0].logs("cluster version").await?;
        cluster.client(0).put("k", "v").await?;
        swap(&mut cluster[0]).await?;
        let new = cluster.create_member().await?;
        if is_ours {
            cluster[new].options_mut().program = Program::ours();
        }
        cluster.add(new, false, 0).await?;
        cluster[new].spawn()?;
        // After a snapshot, etcd proposes nothing until it has applied another entry.
        agrees(&cluster, 0).await?;
        ensure!(!cluster[0].log().contains("does not see it yet"), "the response waited for a quorum");
        cluster[new].ready().await?;
        agrees(&cluster, new).await?;
        cluster.finish().await
    };
    futures::future::try_join_all([false, true].map(grow)).await.map(drop)
}

/// Regression test: etcd noticed the end of an old stream after the replacement, and then refused new members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_counts_a_replaced_member_as_connected() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--strict-reconfig-check=true")).await?;
    // Between two followers, that stream is nearly silent.
    move_leader(&mut cluster, 2).await?;
    kill_after_a_commit(&mut cluster[0]).await?;
    swap(&mut cluster[0]).await?;
    let new = cluster.create_member().await?;
    cluster.add(new, true, 1).await.map(drop)
}

/// etcd commits its database for the first time 100 ms after its start. Here it waits for an hour.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_that_was_killed_before_its_first_commit_is_replaced_as_advised() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--backend-batch-interval=1h")).await?;
    cluster.client(0).put("k", "first").await?;
    cluster[0].kill().await?;
    let refusal = swap(&mut cluster[0]).await.unwrap_err().to_string();
    ensure!(refusal.contains("start etcd again, and stop it with SIGTERM"), "{refusal}");
    cluster[0].options_mut().program = Program::etcd().unwrap();
    cluster[0].start_again().await?;
    swap(&mut cluster[0]).await?;

    kill_after_a_commit(&mut cluster[1]).await?;
    swap(&mut cluster[1]).await?;
    for at in [0, 1] {
        ensure!(ctl(&cluster[at], "get k")? == "k\nfirst\n");
    }
    cluster.finish().await
}

/// Regression test: each member stored its own shortest time for a lease, and the data check raised the alarm CORRUPT.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_different_election_timeouts_raise_no_alarm() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::prepare(shape).await?;
    cluster[0].options_mut().args.push("--election-timeout=50000".into());
    cluster.start_all().await?;
    for at in 0..3 {
        let grant = pb::LeaseGrantRequest { id: 0, ttl: 70 };
        eventually("a lease", || async { Ok(cluster.client(at).lease.lease_grant(grant).await?) }).await?;
        cluster[at].options_mut().args.push("--data-check-interval=1s".into());
        swap(&mut cluster[at]).await?;
    }
    eventually("the last step", || async { ctl(&cluster[1], "finish-adoption --yes") }).await?;
    let leader = cluster.leader().await?;
    cluster[leader].logs("finished a round of the data check").await?;
    ensure!(ctl(&cluster[leader], "alarm list")?.is_empty());
    cluster.finish().await
}

/// Our leader promoted a learner for any caller on the peer port. etcd wants the token of root there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promotion_on_the_peer_port_needs_root() -> Result<()> {
    let Some(shape) = etcds(2) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--bcrypt-cost=4")).await?;
    swap(&mut cluster[0]).await?;
    move_leader(&mut cluster, 0).await?;
    ctl(&cluster[0], "user add root:secret")?;
    ctl(&cluster[0], "auth enable")?;
    let (status, _, body) = http(cluster[0].peer_port(), "POST", "/members/promote/7")?;
    ensure!(status == 500 && body.contains("user name is empty"), "{status}: {body}");
    for via in 0..2 {
        let root = cluster.client(via).log_in("root", "secret").await?;
        let promoted = cluster
            .client(via)
            .cluster
            .member_promote(root.request(pb::MemberPromoteRequest { id: 7 }))
            .await;
        assert_eq!(promoted.unwrap_err().message(), "etcdserver: member not found");
    }
    cluster.hide_logs();
    Ok(())
}

/// Regression test: a read during the last step kept the leader's heartbeats in etcd's protocol, and the followers deposed it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_leader_keeps_its_term_through_changes_of_members_and_the_last_step() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--election-timeout=3000")).await?;
    for at in 0..3 {
        swap(&mut cluster[at]).await?;
    }
    let leader = cluster.leader().await?;
    let client = cluster.client(leader);
    let mut readers = tokio::task::JoinSet::new();
    let term = client.status().await?.raft_term;
    for client in vec![client.clone(); 8] {
        readers.spawn(async move {
            loop {
                client.get("k").await.ok();
            }
        });
    }
    let new = cluster.create_member().await?;
    let id = cluster.add(new, true, leader).await?;
    cluster.remove(id, leader).await?;
    eventually("the last step", || async { ctl(&cluster[leader], "finish-adoption --yes") }).await?;
    // Followers without heartbeats would campaign in this time.
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(client.put("k", "v").await?.raft_term, term);
    cluster.hide_logs();
    Ok(())
}

/// Regression test: a restored member converted its directory for good, and did not speak with the etcd beside it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_during_the_move_keeps_the_way_back_open() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    cluster[0].logs("cluster version").await?;
    cluster.client(0).put("saved", "v").await?;
    let file = cluster.dir().join("saved.db");
    ctl(&cluster[0], &format!("snapshot save {}", file.display()))?;
    for at in 0..3 {
        cluster[at].kill().await?;
        cluster[at].wipe()?;
        let mut restore = cluster[at].restore(&Program::etcdutl(), &file);
        let all = &cluster[at].options().initial_cluster;
        ensure!(restore.arg("--initial-cluster").args(all).output()?.status.success());
    }
    cluster[0].options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".into(), "true".into()));
    for at in [0, 2] {
        cluster[at].options_mut().program = Program::ours();
    }
    cluster[0].spawn()?;
    cluster[0].logs("replaced etcd").await?;
    cluster[1].start_again().await?;
    cluster[2].spawn()?;
    fails_with(&mut cluster[2], "if it was restored too, start with --adopt-reversibly").await?;
    cluster[2].options_mut().args.push("--adopt-reversibly".into());
    cluster[2].start_again().await?;
    cluster[2].options_mut().args.pop();
    for at in [0, 2] {
        swap(&mut cluster[at]).await?;
        ensure!(ctl(&cluster[at], "get saved")? == "saved\nv\n");
    }
    cluster.finish().await
}

/// Regression test: the members that waited for a replaced one advised only `--force-new-cluster`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_majority_names_the_flag_with_which_it_serves() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    swap(&mut cluster[0]).await?;
    cluster[0].kill().await?;
    for at in [1, 2] {
        kill_after_a_commit(&mut cluster[at]).await?;
    }
    cluster[1].change_program(Program::ours())?;
    cluster[1].spawn()?;
    cluster[1].logs("start with --adopt-reversibly").await?;
    cluster[1].kill().await?;
    for at in [1, 2] {
        cluster[at].options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".into(), "true".into()));
        cluster[at].change_program(Program::ours())?;
        cluster[at].spawn()?;
    }
    put(cluster.client(2)).await?;
    cluster.finish().await
}
