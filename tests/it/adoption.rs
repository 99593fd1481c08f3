//! Continues clusters of etcd with this server, on the same data directories: `--adopt`.

mod faults;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, MemberAddRequest, MoveLeaderRequest, PutRequest,
};
use tests::{Client, Cluster, Member, Program, Shape, eventually, skipped};
use tokio::time::timeout;

use crate::program;

/// The writes that each writer has made before etcd stops.
const WRITES_MIN: i64 = 50;
/// A write without an answer in this time is not counted.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const LEASE: i64 = 77;

/// The end of the processes of etcd.
#[derive(Clone, Copy, PartialEq)]
enum End {
    /// One after the other, by SIGTERM. So the members stop at different entries.
    Stopped,
    /// By SIGKILL, and only the logs have the writes. Then a member of this server is killed while it takes over its
    /// directory.
    Killed,
}

/// Writes keys until the member does not answer. `acknowledged` is the number of written keys.
async fn write(client: Client, prefix: String, acknowledged: Arc<AtomicI64>) {
    for number in 0.. {
        let put = client.put(format!("{prefix}/{number}"), vec![b'v'; 100]);
        match timeout(WRITE_TIMEOUT, put).await {
            Ok(Ok(_)) => acknowledged.store(number + 1, Ordering::Relaxed),
            _ => return,
        }
    }
}

/// Writes to each member until no etcd runs. Returns the number of acknowledged writes for each member.
async fn write_until_the_end(cluster: &mut Cluster, end: End) -> Result<Vec<i64>> {
    let counts: Vec<Arc<AtomicI64>> = (0..cluster.len()).map(|_| Arc::default()).collect();
    let writers: Vec<_> = (0..cluster.len())
        .map(|at| tokio::spawn(write(cluster.client(at), format!("w{at}"), Arc::clone(&counts[at]))))
        .collect();
    eventually("each member accepts writes", || async {
        let least = counts.iter().map(|count| count.load(Ordering::Relaxed)).min().unwrap_or_default();
        ensure!(least >= WRITES_MIN, "{least} writes");
        Ok(())
    })
    .await?;
    for at in 0..cluster.len() {
        match end {
            End::Stopped => drop(cluster[at].terminate().await?),
            End::Killed => cluster[at].kill().await?,
        }
    }
    for writer in writers {
        writer.await?;
    }
    Ok(counts.iter().map(|count| count.load(Ordering::Relaxed)).collect())
}

/// Starts this server on the directories of a stopped etcd, and does not wait.
fn begin_to_adopt(cluster: &mut Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        let options = cluster[at].options_mut();
        options.program = program();
        options.args.push("--adopt".to_owned());
        cluster[at].spawn()?;
    }
    Ok(())
}

/// Moves a stopped etcd to this server.
async fn adopt(cluster: &mut Cluster, end: End) -> Result<()> {
    begin_to_adopt(cluster)?;
    let newest = eventually("a member takes over its directory", || async {
        let began = |at: &usize| cluster[*at].log().contains("taking over the directory");
        (0..cluster.len()).find(began).context("none has begun")
    });
    let newest = newest.await?;
    if end == End::Killed {
        cluster[newest].kill().await?;
        cluster[newest].spawn()?;
    } else if cluster.len() > 1 {
        check_that_one_disk_takes_no_write(cluster, newest).await?;
    }
    cluster.ready().await?;
    Ok(())
}

/// Regression: the member that continued the cluster acknowledged writes before another one had its data.
async fn check_that_one_disk_takes_no_write(cluster: &Cluster, newest: usize) -> Result<()> {
    cluster[newest].logs("published local member").await?;
    let mut others = (0..cluster.len()).filter(|at| *at != newest);
    others.clone().try_for_each(|at| cluster[at].pause())?;
    let answer = timeout(WRITE_TIMEOUT, cluster.client(newest).put("alone", "v")).await;
    ensure!(!matches!(answer, Ok(Ok(_))), "a write on one disk was acknowledged");
    others.try_for_each(|at| cluster[at].resume())
}

/// Moves the leadership to each member in turn.
async fn let_each_member_lead(cluster: &Cluster) -> Result<()> {
    let mut ids = Vec::new();
    for at in 0..cluster.len() {
        ids.push(cluster.id(at).await?);
    }
    for (at, target_id) in ids.iter().copied().enumerate() {
        eventually("each member can lead", || async {
            let leader = cluster.client(at).status().await?.leader;
            let leader = ids.iter().position(|id| *id == leader).context("there is no leader")?;
            if leader != at {
                let request = MoveLeaderRequest { target_id };
                cluster.client(leader).maintenance.clone().move_leader(request).await?;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Moves a cluster of etcd to this server, and checks the data.
async fn check_move(etcd: Program, members: usize, end: End) -> Result<()> {
    let mut shape = Shape::new(etcd, members);
    if end == End::Killed {
        // etcd's databases lack all writes. This server ignores these flags.
        let flags = ["--backend-batch-interval=1h", "--backend-batch-limit=1000000"];
        shape = shape.with_tls().arg(flags[0]).arg(flags[1]);
    }
    let mut cluster = Cluster::start(shape).await?;
    let client = cluster.client(0);
    eventually("a key with a lease", || async {
        // The put shows whether the lease exists. A second grant fails.
        client.lease.clone().lease_grant(LeaseGrantRequest { ttl: 3600, id: LEASE }).await.ok();
        let put = PutRequest { key: "leased".into(), lease: LEASE, ..PutRequest::default() };
        client.kv.clone().put(put).await?;
        Ok(())
    })
    .await?;
    // Each election raises the term.
    for _ in 0..2 {
        let_each_member_lead(&cluster).await?;
    }
    let members_now = || async { Ok(client.members(true).await?) };
    let before = eventually("the list of members", members_now).await?;

    let acknowledged = write_until_the_end(&mut cluster, end).await?;
    adopt(&mut cluster, end).await?;

    for (at, written) in acknowledged.iter().enumerate() {
        let found = eventually("a read", || async { Ok(client.count(&format!("w{at}/")).await?) }).await?;
        ensure!(
            found >= *written,
            "{written} writes were acknowledged through member {at}, {found} are there"
        );
    }
    let after = eventually("the list of members", members_now).await?;
    let cluster_id = |response: &proto::etcdserverpb::MemberListResponse| {
        response.header.as_ref().map(|header| header.cluster_id)
    };
    ensure!(
        cluster_id(&before) == cluster_id(&after) && before.members == after.members,
        "{before:?}\n{after:?}"
    );
    // Regression: the term began again at 3, and a running Patroni refused all members.
    let old_term = before.header.context("no header")?.raft_term;
    let new_term = after.header.context("no header")?.raft_term;
    ensure!(new_term > old_term, "the term goes from {old_term} to {new_term}");
    eventually("the key is still attached to its lease", || async {
        client.lease.clone().lease_revoke(LeaseRevokeRequest { id: LEASE }).await.ok();
        ensure!(client.get("leased").await?.is_none(), "the key exists");
        Ok(())
    })
    .await?;

    // Only a member with a vote can lead.
    let_each_member_lead(&cluster).await?;
    for client in cluster.clients() {
        eventually("a new write", || async { Ok(client.put("new", "v").await?) }).await?;
    }
    cluster.finish().await
}

/// Converts the directory of a member with others, which then continues alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdutl_converts_the_directory_of_an_etcd() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    let mut member = Member::start(etcd).await?;
    let client = member.connect().await?;
    let id = client.put("a", "1").await?.member_id;
    let add = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    client.cluster.clone().member_add(add).await?;
    member.kill().await?;
    let migrate = |force: &[&str]| {
        let mut command = Command::new(Program::etcdutl());
        command.args(["migrate", "--from-etcd"]).arg(member.data_dir()).args(force).output()
    };
    let refused = migrate(&[])?;
    let text = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && text.contains("2 members") && text.contains("--adopt"), "{text}");
    let converted = migrate(&["--force"])?;
    ensure!(converted.status.success(), "{converted:?}");
    member.options_mut().program = program();
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(client.get("a").await?.is_some_and(|pair| pair.value == "1"), "the key is there");
    let members = client.members(true).await?.members;
    ensure!(members.len() == 1 && members[0].id == id, "{members:?}");
    Ok(())
}

fn etcd() -> Option<Program> {
    let etcd = Program::etcd().filter(|_| program().is_ours());
    if etcd.is_none() {
        skipped("clusters of etcd", "REAL_ETCD_BIN is not set");
    }
    etcd
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_etcd_continues_without_losing_a_write() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    check_move(etcd, 3, End::Stopped).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_cluster_of_etcd_continues_without_losing_a_write() -> Result<()> {
    let Some(etcd) = etcd() else { return Ok(()) };
    check_move(etcd, 3, End::Killed).await
}

/// The same with other releases of etcd, and with single members.
#[ignore = "needs programs of etcd 3.4 or later, named by ETCD_RELEASES as path:path"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_of_all_releases_of_etcd_continue() -> Result<()> {
    let programs = std::env::var_os("ETCD_RELEASES").context("ETCD_RELEASES is not set")?;
    for path in std::env::split_paths(&programs) {
        for (members, end) in [(1, End::Stopped), (1, End::Killed), (3, End::Stopped), (3, End::Killed)] {
            let how = if end == End::Killed { "killed" } else { "stopped" };
            let moved = check_move(Program::at(path.clone(), false), members, end).await;
            moved.with_context(|| format!("{}, {members} members, {how}", path.display()))?;
            println!("{}: {members} members, {how}: ok", path.display());
        }
    }
    Ok(())
}
