//! A peer's word stops a member. Only the member's own evidence marks it as removed, or moves its data.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Member, Options, Program, Shape, eventually};

use super::auto_membership::{has, lose_disk, restart_all, used};
use super::{copy_directories, put_copies_back, put_eventually, released, shape};
use crate::damage::{content, ends_with, is_unchanged};
use crate::mutant::rules;

const EXIT_MAX: Duration = Duration::from_secs(60);
const HAS_LATER_WRITES: &str = "lacks its last writes";
const UNPROVEN: &str = "does not prove it";

fn pods(options: Options, members: usize) -> Shape {
    Shape::like(options, members).arg("--auto-membership").without_turn()
}

fn ours() -> Options {
    Options::new(Program::ours())
}

async fn force(member: &mut Member) -> Result<()> {
    member.options_mut().args.push("--force-new-cluster".to_owned());
    member.spawn()?;
    member.options_mut().args.pop();
    member.logs("forced a new cluster").await
}

/// A member that has joined gets format 6 a moment later. Until then, its mark lies outside `snap`.
fn is_marked(member: &Member) -> bool {
    ["member/snap/removed", "member/removed"].iter().any(|name| member.data_dir().join(name).exists())
}

/// Waits for the end of a member that keeps its data, and logs this text.
async fn only_stops(member: &mut Member, text: &str) -> Result<()> {
    let status = member.wait_exit(EXIT_MAX).await?;
    ensure!(!is_marked(member), "it is marked as removed");
    ensure!(!member.data_dir().join("member.removed").exists(), "it has set its data aside");
    ensure!(status.success() && member.log().contains(text), "{status}: {}", member.log_tail());
    Ok(())
}

/// Waits for the end of a member that has evidence, and starts it again.
async fn sets_its_data_aside(member: &mut Member) -> Result<()> {
    member.wait_exit(EXIT_MAX).await?;
    ensure!(is_marked(member), "{}", member.log_tail());
    member.spawn()?;
    member.logs("it has set its data aside").await
}

async fn serves_later_write(cluster: &Cluster, at: usize) -> Result<()> {
    let found = eventually("a read", || async { Ok(cluster.client(at).get("later").await?) }).await?;
    found.map(drop).context("an acknowledged write is lost")
}

/// Regression: the majority set its data aside, and joined the stale member.
async fn a_stale_forced_member_costs_no_write(options: Options) -> Result<()> {
    let mut cluster = used(pods(options, 3)).await?;
    cluster[2].terminate().await?;
    put_eventually(&cluster, 0, "later", "").await?;
    force(&mut cluster[2]).await?;
    for at in [0, 1] {
        only_stops(&mut cluster[at], HAS_LATER_WRITES).await?;
    }
    ensure!(cluster[0].log().contains("\"peers\":\"m2=http"), "{}", cluster[0].log_tail());
    cluster[2].logs("a removed member has writes that this member lacks").await?;
    // Alone, and after the other log has grown beyond its own.
    for _ in 0..20 {
        put_eventually(&cluster, 2, "other", "").await?;
    }
    cluster[0].spawn()?;
    only_stops(&mut cluster[0], HAS_LATER_WRITES).await?;
    cluster[2].kill().await?;
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    serves_later_write(&cluster, 0).await?;
    cluster.finish().await
}

rules! {
    OwnEvidence: a_stale_forced_member_costs_no_write,
}

/// Regression: the start deleted the mark, and then failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_start_on_a_busy_port_changes_nothing() -> Result<()> {
    let mut cluster = used(Shape::like(ours(), 3)).await?;
    let id = cluster.id(2).await?;
    cluster.remove(id, 0).await?;
    let member = &mut cluster[2];
    member.wait_exit(EXIT_MAX).await?;
    ensure!(is_marked(member), "{}", member.log_tail());

    let before = content(&member.data_dir())?;
    let busy = TcpListener::bind("127.0.0.1:0")?;
    for flag in ["--listen-client-urls", "--listen-peer-urls", "--listen-metrics-urls"] {
        let usual = member.options().args.clone();
        let forced = ["--force-new-cluster".to_owned(), format!("{flag}=http://{}", busy.local_addr()?)];
        member.options_mut().args.extend(forced);
        member.spawn()?;
        ends_with(member, "address already in use").await?;
        is_unchanged(&member.data_dir(), &before).context(flag)?;
        member.options_mut().args = usual;
    }

    force(member).await?;
    member.ready().await?;
    ensure!(!is_marked(member), "a forced member stays removed");
    Ok(())
}

/// The other voter alone is no quorum, but it has the only copy of a write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_is_forced_on_an_old_copy() -> Result<()> {
    let mut cluster = used(pods(ours(), 2)).await?;
    let old = cluster.dir().join("old");
    cluster[1].terminate().await?;
    tests::files::copy(&cluster[1].data_dir(), &old)?;
    cluster[1].start_again().await?;
    put_eventually(&cluster, 0, "later", "").await?;
    cluster[1].kill().await?;
    tests::files::copy(&old, &cluster[1].data_dir())?;
    force(&mut cluster[1]).await?;
    only_stops(&mut cluster[0], HAS_LATER_WRITES).await?;
    cluster[1].kill().await?;
    force(&mut cluster[0]).await?;
    serves_later_write(&cluster, 0).await?;
    cluster.finish().await
}

/// Regression: the empty member joined the forced one, and accepted writes for that history.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_joins_a_forced_one_only_after_its_start_without_the_flag() -> Result<()> {
    let mut cluster = used(pods(ours(), 3)).await?;
    lose_disk(&mut cluster[2]).await?;
    for at in [0, 1] {
        cluster[at].kill().await?;
    }
    force(&mut cluster[0]).await?;
    cluster[2].spawn()?;
    cluster[2].logs("but m1 may still have the data of the old cluster").await?;
    cluster[0].terminate().await?;
    ensure!(!cluster[2].log().contains("joined the running cluster"), "{}", cluster[2].log_tail());
    cluster[0].start_again().await?;
    put_eventually(&cluster, 2, "later", "").await?;
    serves_later_write(&cluster, 0).await?;
    cluster.finish().await
}

/// Regression: the empty member found the forced one in the list of an old member, and joined it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_list_of_an_old_member_does_not_lead_an_empty_one_to_the_forced_one() -> Result<()> {
    let mut cluster = used(pods(ours(), 3).with_network()).await?;
    let id = cluster.id(2).await?;
    lose_disk(&mut cluster[2]).await?;
    cluster.remove(id, 1).await?;
    put_eventually(&cluster, 1, "later", "").await?;
    cluster[0].kill().await?;
    // So the old member does not hear of its removal, and keeps answering.
    cluster.network().refuse(0, 1);
    cluster.network().refuse(1, 0);
    force(&mut cluster[0]).await?;
    put_eventually(&cluster, 0, "other", "").await?;
    cluster[2].spawn()?;
    cluster[2].logs("but m1 may still have the data of the old cluster").await?;
    ensure!(!cluster[2].log().contains("joined the running cluster"), "{}", cluster[2].log_tail());
    for at in [1, 2] {
        cluster[at].kill().await?;
    }
    cluster.finish().await
}

/// The forced member has all writes, but the two others may go on without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_does_not_end_a_majority_for_good() -> Result<()> {
    let mut cluster = used(pods(ours(), 3)).await?;
    cluster[0].kill().await?;
    put_eventually(&cluster, 1, "later", "").await?;
    for at in [1, 2] {
        cluster[at].kill().await?;
    }
    force(&mut cluster[2]).await?;
    cluster[0].spawn()?;
    only_stops(&mut cluster[0], UNPROVEN).await?;
    cluster[2].kill().await?;
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    serves_later_write(&cluster, 0).await?;
    cluster.finish().await
}

/// Two members start on old copies of their directories, and remove the one with the last copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_in_another_history_marks_nothing() -> Result<()> {
    let mut cluster = used(shape(3).without_turn()).await?;
    let id = cluster.id(2).await?;
    copy_directories(&mut cluster, &[0, 1]).await?;
    for _ in 0..10 {
        put_eventually(&cluster, 2, "later", "").await?;
    }
    cluster[2].terminate().await?;
    put_copies_back(&mut cluster, &[0, 1]).await?;
    for _ in 0..30 {
        put_eventually(&cluster, 0, "other", "").await?;
    }
    cluster.remove(id, 0).await?;
    // Both have applied it, so neither accepts the member.
    eventually("the list", || async { Ok(cluster.client(1).members(true).await?) }).await?;
    cluster[2].spawn()?;
    only_stops(&mut cluster[2], HAS_LATER_WRITES).await?;
    cluster.finish().await
}

/// As when the chart shrinks to one member, and grows again. One member is down during its removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_a_quorum_has_removed_join_again() -> Result<()> {
    let mut cluster = used(pods(ours(), 3)).await?;
    let ids = [cluster.id(1).await?, cluster.id(2).await?];
    cluster[2].kill().await?;
    put_eventually(&cluster, 0, "later", "").await?;
    cluster.remove(ids[1], 0).await?;
    cluster.remove(ids[0], 0).await?;
    sets_its_data_aside(&mut cluster[1]).await?;
    cluster[2].spawn()?;
    sets_its_data_aside(&mut cluster[2]).await?;
    has(&cluster, 3).await?;
    cluster.finish().await
}

/// The second member with data gets only one refusal: the three others have no data, or new ids.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_members_are_rescued_while_a_second_one_has_its_data() -> Result<()> {
    let mut cluster = used(pods(ours(), 5)).await?;
    cluster[1].kill().await?;
    put_eventually(&cluster, 0, "later", "").await?;
    serves_later_write(&cluster, 0).await?;
    for at in 2..5 {
        lose_disk(&mut cluster[at]).await?;
    }
    restart_all(&mut cluster, "--survivor=m0").await?;
    // As a kubelet does. At its first stop, another member may just be starting, and prove nothing.
    for _ in 0..5 {
        cluster[1].wait_exit(EXIT_MAX).await?;
        if is_marked(&cluster[1]) {
            break;
        }
        cluster[1].spawn()?;
    }
    sets_its_data_aside(&mut cluster[1]).await?;
    has(&cluster, 5).await?;
    serves_later_write(&cluster, 1).await?;
    cluster.finish().await
}

/// Regression: a learner that was forced by mistake stopped all voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_learner_stops_only_a_member_without_a_leader() -> Result<()> {
    let mut cluster = used(Shape::like(ours(), 3).with_network()).await?;
    let learner = cluster.add_learner(Program::ours(), &[]).await?;
    cluster[learner].start_again().await?;
    cluster[learner].terminate().await?;
    // It would refuse the flag if it reached the voters.
    cluster.network().isolate(&[learner]);
    force(&mut cluster[learner]).await?;
    cluster.network().heal();
    cluster[learner].logs("rejected message from removed member").await?;
    cluster[0].terminate().await?;
    cluster[0].start_again().await?;
    for at in 0..3 {
        put_eventually(&cluster, at, "later", "").await?;
    }
    for at in [1, 2] {
        cluster[at].kill().await?;
    }
    only_stops(&mut cluster[0], HAS_LATER_WRITES).await?;
    cluster.finish().await
}

/// Regression: the status 403 of a proxy marked each caller as removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_a_proxy_stops_nobody() -> Result<()> {
    let mut cluster = used(pods(ours(), 3).with_network()).await?;
    for status in [403, 404, 502] {
        let leader = cluster.leader().await?;
        let callers = cluster.others(&[leader]);
        callers.iter().for_each(|from| cluster.network().answer(*from, leader, status));
        for at in callers {
            put_eventually(&cluster, at, "k", "v").await.with_context(|| format!("status {status}"))?;
        }
        cluster.network().heal();
    }
    ensure!((0..3).all(|at| cluster[at].runs()));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the server of the last release, named by RELEASED_ETCD_BIN"]
async fn beside_the_last_release_a_forced_member_costs_no_write() -> Result<()> {
    let mut cluster = used(pods(Options::new(released()?), 3)).await?;
    for at in [0, 1] {
        cluster[at].terminate().await?;
        cluster[at].options_mut().program = Program::ours();
        cluster[at].start_again().await?;
    }
    cluster[2].terminate().await?;
    put_eventually(&cluster, 0, "later", "").await?;
    force(&mut cluster[2]).await?;
    for at in [0, 1] {
        only_stops(&mut cluster[at], "keeps its data").await?;
    }
    cluster[2].kill().await?;
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    serves_later_write(&cluster, 0).await?;
    cluster.finish().await
}
