//! Adding, promoting, updating and removing members.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{
    LeaseGrantRequest, Member as Known, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MoveLeaderRequest, RangeRequest,
};
use tests::{Cluster, Program, Shape, eventually, free_port, skipped};
use tonic::{Code, Request, Status};

use super::load::Load;
use super::metrics::metric;
use super::watcher::open;
use super::{put_eventually, refused, shape, within};

/// A removed member ends by itself, after a second or so.
const EXIT_MAX: Duration = Duration::from_secs(30);

async fn promote(cluster: &Cluster, id: u64, via: usize) -> Result<(), Status> {
    cluster.client(via).cluster.member_promote(MemberPromoteRequest { id }).await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_added_promoted_and_removed() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let leader = cluster.leader().await?;
    let follower = cluster.others(&[leader])[0];
    let load = Load::start(cluster.clients(), "load/");
    let at = cluster.create_member().await?;
    let id = cluster.add(at, true, follower).await?;
    let known = cluster.client(leader).members(true).await?.members;
    let new = known.iter().find(|member| member.id == id).context("the learner is known")?;
    ensure!(new.is_learner && new.name.is_empty() && new.client_ur_ls.is_empty(), "{new:?}");
    let early = "etcdserver: can only promote a learner member which is in sync with leader";
    refused(promote(&cluster, id, follower).await, Code::FailedPrecondition, early)?;
    load.wait_for_writes(100).await?;
    cluster[at].start_again().await?;

    // A learner answers its status and serializable reads, nothing else.
    let client = cluster.client(at);
    ensure!(client.status().await?.is_learner);
    eventually("the learner has the data", || async {
        client.get_serializable("load/0/000000").await?.context("not yet").map(|_| ())
    })
    .await?;
    let code = Code::FailedPrecondition;
    let learner = "etcdserver: rpc not supported for learner";
    refused(client.get("k").await, code, learner)?;
    refused(client.put("k", "v").await, code, learner)?;
    refused(client.members(false).await, code, learner)?;
    refused(client.hash_kv(0).await, code, learner)?;
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    refused(client.lease.clone().lease_grant(grant).await, code, learner)?;
    let watch = open(&client, "k", 0, Request::new).await.expect_err("a watch on a learner");
    ensure!(watch.downcast_ref::<Status>().is_some_and(|status| status.message() == learner), "{watch}");
    let transfer = MoveLeaderRequest { target_id: id };
    let leader_now = cluster.leader().await?;
    let transfer = cluster.client(leader_now).maintenance.move_leader(transfer).await;
    refused(transfer, code, "etcdserver: bad leader transferee")?;

    let is_voter = "etcdserver: can only promote a learner member";
    eventually("the learner is promoted", || async {
        match promote(&cluster, id, follower).await {
            // The response to an earlier call was lost, for example with its leader.
            Err(refused) if refused.message() == is_voter => Ok(()),
            result => Ok(result?),
        }
    })
    .await?;
    refused(promote(&cluster, id, leader).await, code, is_voter)?;
    put_eventually(&cluster, at, "by the new voter", "").await?;
    cluster.leader().await?;
    load.wait_for_writes(50).await?;
    load.finish().await?.check(&cluster, &[0, 1, 2, 3]).await?;

    let removed = cluster.remove(id, follower).await?;
    ensure!(removed.members.len() == 3 && removed.members.iter().all(|member| member.id != id));
    cluster[at].wait_exit(EXIT_MAX).await.context("a removed member ends by itself")?;
    // A removed member cannot start again.
    cluster[at].spawn()?;
    cluster[at].wait_exit(EXIT_MAX).await.context("a removed member cannot come back")?;
    refused(promote(&cluster, id, leader).await, Code::NotFound, "etcdserver: member not found")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_can_be_removed_and_a_fourth_takes_its_place() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let first = cluster.leader().await?;
    let follower = cluster.others(&[first])[0];
    let at = cluster.create_member().await?;
    cluster.add(at, false, follower).await?;
    cluster[at].start_again().await?;
    let leader = cluster.leader().await?;
    let rest = cluster.others(&[leader]);
    let load = Load::start(rest.iter().map(|&at| cluster.client(at)).collect(), "load/");
    load.wait_for_writes(50).await?;
    let id = cluster.id(leader).await?;
    cluster.remove(id, rest[0]).await?;
    cluster[leader].wait_exit(EXIT_MAX).await.context("the removed leader ends by itself")?;
    let next = cluster.leader_among(&rest).await?;
    ensure!(next != leader);
    load.wait_for_writes(50).await?;
    load.finish().await?.check(&cluster, &rest).await?;
    ensure!(cluster.client(rest[0]).members(true).await?.members.len() == 3);
    cluster.finish().await
}

/// The procedure for a member whose disk was lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_replaced_under_load() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let leader = cluster.leader().await?;
    let load = Load::start(cluster.clients(), "load/");
    load.wait_for_writes(50).await?;
    let at = cluster.others(&[leader])[0];
    let id = cluster.id(at).await?;
    cluster[at].kill().await?;
    cluster.remove(id, leader).await?;
    cluster[at].wipe()?;
    let new = cluster.add(at, false, leader).await?;
    ensure!(new != id, "an ID is never used again");
    load.wait_for_writes(50).await?;
    cluster[at].start_again().await?;
    cluster.leader().await?;
    ensure!(cluster.id(at).await? == new);
    load.wait_for_writes(50).await?;
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    let known = cluster.client(at).members(true).await?.members;
    ensure!(known.len() == 3 && known.iter().all(|member| !member.name.is_empty()), "{known:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_moves_to_another_peer_address() -> Result<()> {
    let mut cluster = Cluster::start(shape(3)).await?;
    let leader = cluster.leader().await?;
    let at = cluster.others(&[leader])[0];
    let id = cluster.id(at).await?;
    let load = Load::start(cluster.clients(), "load/");
    load.wait_for_writes(50).await?;
    cluster[at].terminate().await?;
    let url = format!("http://127.0.0.1:{}", free_port());
    let update = MemberUpdateRequest { id, peer_ur_ls: vec![url.clone()] };
    let updated = cluster.client(leader).cluster.member_update(update).await?.into_inner();
    ensure!(updated.members.iter().any(|member| member.id == id && member.peer_ur_ls == [url.clone()]));
    // The last of a repeated flag wins.
    cluster[at].options_mut().args.push(format!("--listen-peer-urls={url}"));
    cluster[at].start_again().await?;
    cluster.leader().await?;
    load.wait_for_writes(50).await?;
    load.finish().await?.check(&cluster, &[0, 1, 2]).await?;
    ensure!(cluster.id(at).await? == id, "it is the same member");
    cluster.finish().await
}

/// The cluster considers members healthy once they have been connected for this long.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
const UNHEALTHY: &str = "etcdserver: unhealthy cluster";

/// Repeats a change until the cluster is healthy, and returns its result. On a busy machine a connection may break at
/// any time.
async fn when_healthy<F>(mut change: impl FnMut() -> F) -> Result<(), Status>
where
    F: Future<Output = Result<(), Status>>,
{
    let deadline = Instant::now() + 12 * HEALTHY_AFTER;
    loop {
        match change().await {
            Err(status) if status.message() == UNHEALTHY && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            answer => return answer,
        }
    }
}

async fn known(cluster: &Cluster, at: usize) -> Result<Vec<Known>> {
    eventually("the list of members", || async { Ok(cluster.client(at).members(true).await?.members) }).await
}

/// Makes valid and invalid changes of the members, and returns the name and the result of each.
async fn results_of_changes(program: Program) -> Result<Vec<(&'static str, Code, String)>> {
    let began = Instant::now();
    let mut cluster = Cluster::start(Shape::new(program, 3)).await?;
    let leader = cluster.leader().await?;
    let follower = cluster.others(&[leader])[0];
    let mut seen = Vec::new();
    let client = cluster.client(follower).cluster;
    let add = |urls: &[&str], is_learner| {
        let urls = urls.iter().map(|&url| url.to_owned()).collect();
        let request = MemberAddRequest { peer_ur_ls: urls, is_learner };
        let mut client = client.clone();
        async move { client.member_add(request).await.map(|_| ()) }
    };
    let remove = |id| {
        let mut client = client.clone();
        async move { client.member_remove(MemberRemoveRequest { id }).await.map(|_| ()) }
    };
    let update = |id, urls: &[&str]| {
        let peer_ur_ls = urls.iter().map(|&url| url.to_owned()).collect();
        let request = MemberUpdateRequest { id, peer_ur_ls };
        let mut client = client.clone();
        async move { client.member_update(request).await.map(|_| ()) }
    };
    let mut note = |what, answer: Result<(), Status>| {
        let (code, text) =
            answer.map_or_else(|s| (s.code(), s.message().to_owned()), |()| (Code::Ok, String::new()));
        seen.push((what, code, text));
    };
    let taken = cluster[leader].peer_url();
    let free = "http://127.0.0.1:1";
    note("add without URLs", add(&[], false).await);
    note("add a URL with a path", add(&["http://127.0.0.1:1/path"], false).await);
    note("add a URL without a port", add(&["http://127.0.0.1"], false).await);
    note("add no URL at all", add(&["x"], false).await);
    note("add an unknown scheme", add(&["ftp://127.0.0.1:1"], false).await);
    let early = add(&["http://127.0.0.1:6"], false).await;
    if early.is_ok() && began.elapsed() > HEALTHY_AFTER {
        // The machine was so slow that the cluster was already healthy.
        let members = known(&cluster, leader).await?;
        let added =
            members.iter().find(|member| member.name.is_empty()).context("the member that was added")?;
        cluster.remove(added.id, follower).await?;
    } else {
        refused(early, Code::Unavailable, UNHEALTHY)?;
    }
    note("add a URL that is taken", when_healthy(|| add(&[&taken], false)).await);
    note("add a learner at a URL that is taken", when_healthy(|| add(&[&taken], true)).await);
    note("remove an unknown member", remove(4711).await);
    note("promote an unknown member", promote(&cluster, 4711, follower).await);
    let own = cluster.id(follower).await?;
    let other = cluster.id(leader).await?;
    note("promote a voter", promote(&cluster, other, follower).await);
    note("update an unknown member", update(4711, &[free]).await);
    note("update to a URL that is taken", update(own, &[&taken]).await);
    note("add a learner", when_healthy(|| add(&[free], true)).await);
    note("add a second learner", when_healthy(|| add(&["http://127.0.0.1:2"], true)).await);
    let members = known(&cluster, leader).await?;
    let learner = members.iter().find(|member| member.is_learner).context("the learner")?.id;
    note("promote a learner that never started", promote(&cluster, learner, follower).await);
    let transfer = MoveLeaderRequest { target_id: learner };
    let leader = cluster.leader().await?;
    let transfer = cluster.client(leader).maintenance.move_leader(transfer).await;
    note("make a learner the leader", transfer.map(|_| ()));
    note("remove the learner", remove(learner).await);
    note("remove it again", remove(learner).await);
    note("promote it after that", promote(&cluster, learner, follower).await);
    // An ID is computed from the URLs and the current second. The ID of a removed member is never used again.
    note("add a voter that does not start", when_healthy(|| add(&["http://127.0.0.1:3"], false)).await);
    note("add another", when_healthy(|| add(&["http://127.0.0.1:4"], false)).await);
    let members = known(&cluster, leader).await?;
    for unstarted in members.iter().filter(|member| member.name.is_empty()) {
        note("remove one that never started", remove(unstarted.id).await);
    }

    let leader = cluster.leader().await?;
    let gone = cluster.others(&[leader, follower])[0];
    let live = cluster.others(&[gone, follower])[0];
    let gone_id = cluster.id(gone).await?;
    let live_id = cluster.id(live).await?;
    cluster[gone].kill().await?;
    eventually("the others notice that it is down", || async {
        for at in [live, follower] {
            let active = metric(&cluster, at, "etcd_network_active_peers")?;
            ensure!(active == 1.0, "member {at} has {active} active peers");
        }
        Ok(())
    })
    .await?;
    note("add a voter while one is down", add(&["http://127.0.0.1:5"], false).await);
    note("remove a live one while one is down", remove(live_id).await);
    note("remove the one that is down", remove(gone_id).await);
    let left = known(&cluster, live).await?.len();
    ensure!(left == 2, "{left} members are left");
    cluster.finish().await?;
    Ok(seen)
}

/// The results of a run in which etcd has answered each change.
///
/// etcd's leader silently drops a change of the members until it has applied the previous one. A follower may have
/// answered that one already. The client then waits in vain, and the run shows nothing about etcd's answers.
async fn results_of_etcd(etcd: Program) -> Result<Vec<(&'static str, Code, String)>> {
    for _ in 0..2 {
        match results_of_changes(etcd.clone()).await {
            Ok(results) if results.iter().all(|(_, code, _)| *code != Code::Cancelled) => return Ok(results),
            unanswered => eprintln!("etcd gets another run, after: {unanswered:?}"),
        }
    }
    results_of_changes(etcd).await
}

/// The same changes on etcd must have the same results.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_of_member_changes_are_etcds() -> Result<()> {
    let ours = results_of_changes(crate::program()).await?;
    for (what, code, text) in &ours {
        eprintln!("{what}: {code:?} {text:?}");
    }
    let Some(etcd) = Program::etcd() else {
        skipped("comparing the results of member changes with etcd's", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let theirs = results_of_etcd(etcd).await?;
    for (ours, theirs) in ours.iter().zip(&theirs) {
        ensure!(ours == theirs, "ours: {ours:?}, etcd's: {theirs:?}");
    }
    ensure!(ours.len() == theirs.len(), "{} answers, etcd has {}", ours.len(), theirs.len());
    Ok(())
}

/// The request is refused before anything is changed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_member_cannot_be_removed() -> Result<()> {
    let mut cluster = Cluster::start(shape(1)).await?;
    let id = cluster.id(0).await?;
    let answer = cluster.client(0).cluster.member_remove(MemberRemoveRequest { id }).await;
    let text = "etcdserver: re-configuration failed due to not enough started members";
    refused(answer, Code::Unknown, text)?;
    let read = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    within(Duration::from_secs(5), cluster.client(0).kv.range(read)).await?;
    cluster.leader().await?;
    cluster.finish().await
}

/// Regression test: within one second, the same URL gave the same id, and the member was refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_can_be_added_again_at_once() -> Result<()> {
    let cluster = Cluster::start(shape(1)).await?;
    let mut client = cluster.client(0).cluster;
    let request =
        MemberAddRequest { peer_ur_ls: vec![format!("http://127.0.0.1:{}", free_port())], is_learner: true };
    let mut ids = std::collections::BTreeSet::new();
    for _ in 0..10 {
        let id = client.member_add(request.clone()).await?.into_inner().member.context("no member")?.id;
        ensure!(ids.insert(id), "the id {id:x} is used again");
        client.member_remove(MemberRemoveRequest { id }).await?;
    }
    cluster.finish().await
}

/// Regression test: the leader's `--strict-reconfig-check` was used, not that of the member that got the request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strict_reconfig_check_of_the_called_member_is_used() -> Result<()> {
    let mut cluster = Cluster::prepare(shape(3)).await?;
    cluster[0].options_mut().args.push("--strict-reconfig-check=false".to_owned());
    for at in 0..3 {
        cluster[at].spawn()?;
    }
    if cluster.ready().await? == 0 {
        let target_id = cluster.id(1).await?;
        cluster.client(0).maintenance.move_leader(MoveLeaderRequest { target_id }).await?;
    }
    let leader = cluster.leader().await?;
    let gone = cluster.others(&[0, leader])[0];
    cluster[gone].kill().await?;
    eventually("the leader notices that it is down", || async {
        ensure!(metric(&cluster, leader, "etcd_network_active_peers")? == 1.0);
        Ok(())
    })
    .await?;
    let add = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    refused(cluster.client(leader).cluster.member_add(add.clone()).await, Code::Unavailable, UNHEALTHY)?;
    cluster.client(0).cluster.member_add(add).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_promotes_a_learner_when_it_is_ready() -> Result<()> {
    let mut cluster = Cluster::start(shape(1)).await?;
    let at = cluster.create_member().await?;
    let mut etcdctl = tokio::process::Command::new(Program::etcdctl())
        .args(["member", "add", cluster[at].name(), "--learner", "--promote-when-ready"])
        .args(["--peer-urls", &cluster[at].peer_url(), "--endpoints", &cluster[0].client_url()])
        .stdout(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let client = cluster.client(0);
    let learners =
        async || anyhow::Ok(client.members(true).await?.members.iter().filter(|m| m.is_learner).count());
    eventually("the learner is added", || async {
        (learners().await? == 1).then_some(()).context("no learner")
    })
    .await?;
    // Meanwhile the leader refuses the first promotion.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    ensure!(etcdctl.try_wait()?.is_none(), "the tool waits for the learner");

    let urls = [0, at].map(|at| format!("{}={}", cluster[at].name(), cluster[at].peer_url()));
    cluster[at].options_mut().initial_cluster = Some(urls.join(","));
    cluster[at].options_mut().args.push("--initial-cluster-state=existing".to_owned());
    cluster[at].start_again().await?;
    ensure!(tokio::time::timeout(4 * EXIT_MAX, etcdctl.wait()).await??.success());
    ensure!(learners().await? == 0);
    cluster.finish().await
}
