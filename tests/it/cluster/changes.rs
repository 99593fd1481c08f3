//! A client gives up a change of the members that is appended but not committed, and then sends another one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Client, Cluster, LinkFaults, Options, Program, Shape, eventually};
use tonic::Status;

use super::{move_leader, within};
use crate::mutant::rules;

const URL: &str = "http://127.0.0.1:1";
const URL_EXISTS: &str = "etcdserver: Peer URLs already exists";
const NOT_FOUND: &str = "etcdserver: member not found";

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Adds a learner with [`URL`].
    Add,
    Remove(u64),
    /// Gives a member [`URL`].
    Update(u64),
    Promote(u64),
}

impl Change {
    async fn ask(self, client: Client) -> Result<(), Status> {
        let mut cluster = client.cluster;
        let peer_ur_ls = vec![URL.to_owned()];
        match self {
            Self::Add => {
                cluster.member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: true }).await.map(drop)
            }
            Self::Remove(id) => cluster.member_remove(pb::MemberRemoveRequest { id }).await.map(drop),
            Self::Update(id) => {
                cluster.member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await.map(drop)
            }
            Self::Promote(id) => cluster.member_promote(pb::MemberPromoteRequest { id }).await.map(drop),
        }
    }
}

/// Member 0 leads. The election timeout is long, so that it goes on leading while it hears no follower.
async fn three(options: Options) -> Result<Cluster> {
    let shape = Shape { election_ms: 3_000, ..Shape::like(options, 3) };
    let shape = shape.arg("--strict-reconfig-check=false").arg("--max-learners=5");
    let mut cluster = Cluster::start(shape.with_network().without_turn()).await?;
    move_leader(&mut cluster, 0).await?;
    Ok(cluster)
}

/// The followers get the entry of this change, and the leader gets none of their answers.
async fn abandon(cluster: &Cluster, change: Change) -> Result<()> {
    let logged = || cluster[1].metric("etcd_disk_wal_write_bytes_total");
    eventually("all entries", || async { Ok(cluster.client(1).members(true).await?) }).await?;
    let before = logged()?;
    for follower in 1..cluster.len() {
        cluster.network().set(follower, 0, LinkFaults { cut: true, ..LinkFaults::default() });
    }
    let appended =
        eventually("the entry", || async { (logged()? > before).then_some(()).context("not appended") });
    tokio::select! {
        answer = change.ask(cluster.client(0)) => anyhow::bail!("{change:?} has ended without a quorum: {answer:?}"),
        appended = appended => appended,
    }
}

/// Abandons the first change. The second one arrives before the first one is committed, and must be refused with this text.
async fn refuses_second(cluster: &Cluster, first: Change, second: Change, text: &str) -> Result<()> {
    abandon(cluster, first).await?;
    let healing = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.network().heal();
    };
    let (answer, ()) = tokio::join!(second.ask(cluster.client(0)), healing);
    ensure!(
        answer.as_ref().is_err_and(|status| status.message() == text),
        "{second:?} after {first:?}: {answer:?}"
    );
    Ok(())
}

async fn with_the_url(cluster: &Cluster, via: usize) -> Result<Vec<u64>> {
    let members =
        eventually("the list", || async { Ok(cluster.client(via).members(true).await?.members) }).await?;
    Ok(members.iter().filter(|member| member.peer_ur_ls == [URL]).map(|member| member.id).collect())
}

/// Regression: a repeated `member add` made two members with one URL.
async fn a_change_is_checked_against_an_abandoned_one(options: Options) -> Result<()> {
    let mut cluster = three(options).await?;
    refuses_second(&cluster, Change::Add, Change::Add, URL_EXISTS).await?;
    let [added] = with_the_url(&cluster, 0).await?[..] else { anyhow::bail!("not one member has the URL") };
    refuses_second(&cluster, Change::Remove(added), Change::Update(added), NOT_FOUND).await?;

    let learner = cluster.create_member().await?;
    let id = cluster.add(learner, true, 0).await?;
    cluster[learner].start_again().await?;
    refuses_second(&cluster, Change::Update(id), Change::Add, URL_EXISTS).await?;
    let is_voter = "etcdserver: can only promote a learner member";
    eventually("the learner has caught up", || async {
        let own = cluster.client(learner).status().await?;
        let leader = cluster.client(0).status().await?;
        (own.raft_applied_index == leader.raft_applied_index).then_some(()).context("it is behind")
    })
    .await?;
    refuses_second(&cluster, Change::Promote(id), Change::Promote(id), is_voter).await?;
    refuses_second(&cluster, Change::Remove(id), Change::Remove(id), NOT_FOUND).await?;
    cluster[learner].wait_exit(Duration::from_secs(60)).await?;
    cluster.finish().await
}

rules! {
    CheckPendingChanges: a_change_is_checked_against_an_abandoned_one,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_checks_against_the_change_of_the_old_one() -> Result<()> {
    let mut cluster = three(Options::new(Program::ours())).await?;
    abandon(&cluster, Change::Add).await?;
    cluster[0].kill().await?;
    // Slow links keep the inherited entry from being committed right after the election.
    cluster.network().delay(Duration::from_millis(200));
    let repeat = |at| within(Duration::from_secs(12), Change::Add.ask(cluster.client(at)));
    eventually("a refusal", || async {
        let answers = <[_; 2]>::from(tokio::join!(repeat(1), repeat(2)));
        let is_refused =
            answers.iter().any(|answer| answer.as_ref().is_err_and(|it| it.message() == URL_EXISTS));
        is_refused.then_some(()).with_context(|| format!("{answers:?}"))
    })
    .await?;
    ensure!(with_the_url(&cluster, 1).await?.len() == 1);
    cluster.finish().await
}
