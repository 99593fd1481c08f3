//! Restored, emptied and forced members meet members that have kept their data.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Options, Program, Shape, eventually};

use super::{move_leader, put_eventually};
use crate::damage::ends_with;
use crate::mutant::rules;

const STRANGER: &str = "a peer belongs to another history";
const EMPTIED: &str = "has already been bootstrapped, but";
const FORCE: &str = "--force-new-cluster";

async fn start(members: usize) -> Result<Cluster> {
    start_with(Options::new(Program::ours()), members).await
}

async fn start_with(options: Options, members: usize) -> Result<Cluster> {
    Cluster::start(Shape::like(options, members).without_turn()).await
}

/// Three members, of which the first began alone, as under kubeadm.
async fn grown() -> Result<Cluster> {
    grown_with(Options::new(Program::ours())).await
}

async fn grown_with(options: Options) -> Result<Cluster> {
    let shape = Shape::like(options, 1).without_turn().arg("--strict-reconfig-check=false");
    let mut cluster = Cluster::start(shape.with_network()).await?;
    for _ in 0..2 {
        let at = cluster.create_member().await?;
        cluster.add(at, false, 0).await?;
        cluster[at].start_again().await?;
    }
    until_all_vote(&cluster).await?;
    Ok(cluster)
}

/// Returns when each member knows that all have run, and have a vote.
async fn until_all_vote(cluster: &Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        eventually("each member has a vote", || async {
            let log = cluster[at].log();
            let (_, last) = log.rsplit_once("switched to configuration voters=(").context("no members")?;
            let (voters, rest) = last.split_once(')').context("no end of the voters")?;
            ensure!(voters.split(' ').count() == cluster.len() && !rest.starts_with('&'), "{voters}");
            Ok(())
        })
        .await?;
        put_eventually(cluster, at, "known to all", "v").await?;
    }
    Ok(())
}

/// Gives a member the flags that `kubeadm upgrade` writes.
fn name_only_itself(cluster: &mut Cluster, at: usize) {
    let own = format!("{}={}", cluster[at].name(), cluster[at].peer_url());
    let options = cluster[at].options_mut();
    options.initial_cluster = Some(own);
    options.args.retain(|flag| !flag.starts_with("--initial-cluster-state"));
}

async fn has(cluster: &Cluster, at: usize, key: &str) -> Result<bool> {
    eventually("a read", || async { Ok(cluster.client(at).get(key).await?.is_some()) }).await
}

pub(super) async fn refuses_clients(cluster: &Cluster, at: usize) -> Result<()> {
    eventually("a refusal", || async {
        let answer = cluster.client(at).get_serializable("k").await;
        ensure!(
            answer.as_ref().is_err_and(|status| status.message().ends_with("corrupt cluster")),
            "{answer:?}"
        );
        Ok(())
    })
    .await
}

pub(super) async fn save(cluster: &Cluster) -> Result<PathBuf> {
    cluster[0].storage_is_current().await?;
    let file = cluster.dir().join("snapshot");
    std::fs::write(&file, crate::snapshot::stream(&cluster.client(0)).await?)?;
    Ok(file)
}

async fn stop_all(cluster: &mut Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        cluster[at].terminate().await?;
    }
    Ok(())
}

/// Restores a stopped member with the token of its cluster, so that it keeps its ids.
pub(super) fn restore(cluster: &mut Cluster, at: usize, snapshot: &Path) -> Result<()> {
    let member = &mut cluster[at];
    member.wipe()?;
    let members = member.options().initial_cluster.clone().context("a cluster")?;
    let output = member.restore_in_cluster(&Program::etcdutl(), snapshot, &members).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Only the members 0 and 1 have a write. Then 0 is restored, and meets 2.
async fn keeps_the_write(mut cluster: Cluster, snapshot: &Path) -> Result<()> {
    put_eventually(&cluster, 2, "known to all", "v").await?;
    cluster[2].terminate().await?;
    put_eventually(&cluster, 0, "acknowledged", "v").await?;
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    restore(&mut cluster, 0, snapshot)?;

    cluster[0].spawn()?;
    cluster[2].spawn()?;
    cluster[0].logs(STRANGER).await?;
    cluster[1].spawn()?;
    put_eventually(&cluster, 1, "after", "v").await?;
    eventually("the lagging member has the write", || async {
        ensure!(cluster.client(2).get("acknowledged").await?.is_some(), "it is lost");
        Ok(())
    })
    .await
}

/// Regression test: the reason has the age of a history, so it changed each second, and the member never logged it. An
/// operator who compared the ends of the logs then forced a new cluster from a member with less data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_beside_a_restored_one_logs_the_end_of_its_log() -> Result<()> {
    let mut cluster = start(3).await?;
    let snapshot = save(&cluster).await?;
    // A member looks for its first leader once a second.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    restore(&mut cluster, 0, &snapshot)?;
    cluster[0].spawn()?;
    eventually("the end of the log", || async {
        let is_wanted =
            |line: &str| line.contains("another history") && line.contains("its log ends in term");
        ensure!(cluster[2].log().lines().any(is_wanted), "{}", cluster[2].log_tail());
        Ok(())
    })
    .await
}

/// Regression: the restored member elected the lagging one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_restored_alone_elects_no_lagging_member() -> Result<()> {
    let cluster = start(3).await?;
    let snapshot = save(&cluster).await?;
    keeps_the_write(cluster, &snapshot).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_votes_at_a_late_start_but_not_after_a_second_restore() -> Result<()> {
    let mut cluster = start(3).await?;
    let snapshot = save(&cluster).await?;
    stop_all(&mut cluster).await?;
    for at in 0..3 {
        restore(&mut cluster, at, &snapshot)?;
    }
    cluster[0].spawn()?;
    cluster[1].spawn()?;
    put_eventually(&cluster, 0, "k", "v").await?;

    // The third member starts late, and the quorum needs its vote.
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    cluster[0].spawn()?;
    cluster[2].spawn()?;
    put_eventually(&cluster, 2, "late", "v").await?;
    cluster[1].start_again().await?;
    keeps_the_write(cluster, &snapshot).await
}

/// Regression: the restored members had no leader, or exited, and an old follower served stale linearizable reads.
async fn two_restored_members_serve_beside_an_old_leader_that_keeps_its_data(options: Options) -> Result<()> {
    let mut cluster = start_with(options, 3).await?;
    let snapshot = save(&cluster).await?;
    move_leader(&mut cluster, 2).await?;
    put_eventually(&cluster, 2, "after the snapshot", "v").await?;
    cluster[2].pause()?;
    for at in [0, 1] {
        cluster[at].kill().await?;
    }
    for at in [0, 1] {
        restore(&mut cluster, at, &snapshot)?;
        cluster[at].spawn()?;
    }
    put_eventually(&cluster, 0, "k", "v").await?;

    cluster[2].resume()?;
    refuses_clients(&cluster, 2).await?;
    cluster[2].logs("ago with the restore").await?;
    for at in [0, 1] {
        put_eventually(&cluster, at, "later", "v").await?;
        ensure!(has(&cluster, at, "k").await? && !has(&cluster, at, "after the snapshot").await?);
    }

    // Strangers that fall silent stay strangers.
    for at in [0, 1] {
        cluster[at].kill().await?;
    }
    cluster[2].logs("): connection refused").await?;
    refuses_clients(&cluster, 2).await?;
    cluster[2].kill().await?;
    cluster[2].options_mut().args.push(FORCE.to_owned());
    cluster[2].start_again().await?;
    ensure!(has(&cluster, 2, "after the snapshot").await? && !has(&cluster, 2, "k").await?);
    Ok(())
}

async fn an_old_member_refuses_clients_beside_a_restored_majority(options: Options) -> Result<()> {
    let mut cluster = start_with(options, 3).await?;
    let snapshot = save(&cluster).await?;
    for at in [0, 1] {
        cluster[at].kill().await?;
    }
    for at in [0, 1] {
        restore(&mut cluster, at, &snapshot)?;
        cluster[at].spawn()?;
    }
    put_eventually(&cluster, 0, "k", "v").await?;
    refuses_clients(&cluster, 2).await?;

    // Regression: the doctor took it for a damaged or a dead member, and advised to replace the only copy of the old data.
    for asked in [&[2][..], &[0, 1, 2]] {
        let endpoints: Vec<String> = asked.iter().map(|at| cluster[*at].client_url()).collect();
        let mut doctor = std::process::Command::new(Program::etcdctl());
        let output = doctor.args(["doctor", "-w=json", "--endpoints", &endpoints.join(",")]).output()?;
        let text = String::from_utf8(output.stdout)?;
        ensure!(text.contains("has met another history, and refuses clients"), "{text}");
        ensure!(!text.contains("replace") && !text.contains("damaged"), "{text}");
    }
    Ok(())
}

/// Regression: the old leader fenced the first restored member for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_members_are_restored_one_by_one() -> Result<()> {
    let mut cluster = start(5).await?;
    let snapshot = save(&cluster).await?;
    put_eventually(&cluster, 4, "after the snapshot", "v").await?;
    for at in 0..5 {
        cluster[at].terminate().await?;
        restore(&mut cluster, at, &snapshot)?;
        cluster[at].spawn()?;
        if at < 4 {
            cluster[at].logs(STRANGER).await?;
        }
        // The old majority serves until the third member is restored.
        let (serving, is_old) = if at < 2 { (4, true) } else { (at, false) };
        put_eventually(&cluster, serving, "k", "v").await?;
        ensure!(has(&cluster, serving, "after the snapshot").await? == is_old, "after member {at}");
    }
    cluster.ready().await?;
    cluster.finish().await
}

async fn members_that_are_restored_from_different_files_found_no_cluster(options: Options) -> Result<()> {
    let mut cluster = start_with(options, 3).await?;
    let earlier = cluster.dir().join("earlier");
    std::fs::rename(save(&cluster).await?, &earlier)?;
    put_eventually(&cluster, 0, "k", "v").await?;
    let snapshot = save(&cluster).await?;
    stop_all(&mut cluster).await?;
    for (at, file) in [(0, &earlier), (1, &snapshot)] {
        restore(&mut cluster, at, file)?;
        cluster[at].spawn()?;
    }
    for at in [0, 1] {
        cluster[at].logs(STRANGER).await?;
    }
    restore(&mut cluster, 2, &snapshot)?;
    cluster[2].spawn()?;
    ensure!(has(&cluster, 1, "k").await? && !cluster[0].is_ready());
    Ok(())
}

/// Regression: the emptied founder elected the lagging member, which overwrote the last copy of a write.
async fn an_emptied_founder_that_starts_first_elects_no_lagging_member(options: Options) -> Result<()> {
    let mut cluster = start_with(options, 3).await?;
    until_all_vote(&cluster).await?;
    cluster[2].terminate().await?;
    put_eventually(&cluster, 0, "acknowledged", "v").await?;
    cluster[0].kill().await?;
    cluster[1].kill().await?;
    cluster[1].wipe()?;
    cluster[1].spawn()?;
    cluster[1].logs("opened the state").await?;

    cluster[2].spawn()?;
    ends_with(&mut cluster[1], EMPTIED).await?;
    ensure!(cluster[1].exited()?.and_then(|status| status.code()) == Some(1), "a refusal is no crash");
    cluster[2].kill().await?;
    // It remembers that, also while no peer runs.
    cluster[1].spawn()?;
    ends_with(&mut cluster[1], EMPTIED).await?;

    cluster[2].spawn()?;
    cluster[0].spawn()?;
    ensure!(has(&cluster, 2, "acknowledged").await?);
    Ok(())
}

/// Regression: such a member served an empty store, and acknowledged writes beside a healthy majority.
async fn an_emptied_member_that_names_only_itself_gives_way_to_its_cluster(options: Options) -> Result<()> {
    let mut cluster = grown_with(options).await?;
    for at in [0, 2] {
        cluster[at].terminate().await?;
        let aside = cluster[at].dir().join("aside");
        std::fs::rename(cluster[at].data_dir(), &aside)?;
        name_only_itself(&mut cluster, at);

        // The peers reach it only after it has begun to serve.
        cluster.network().isolate(&[at]);
        cluster[at].start_again().await?;
        cluster.network().heal();
        refuses_clients(&cluster, at).await?;
        cluster[at].logs("expects one of its members at").await?;
        cluster[at].terminate().await?;
        let record = std::fs::read_to_string(cluster[at].data_dir().join("member/quorate-format"))?;
        ensure!(record.contains(r#""was_challenged":true"#), "{record}");

        cluster[at].wipe()?;
        std::fs::rename(&aside, cluster[at].data_dir())?;
        cluster[at].start_again().await?;
        ensure!(has(&cluster, at, "known to all").await?);
    }
    Ok(())
}

/// Regression: it served a second store under the ids of the first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_member_that_is_restored_alone_serves_once_its_old_cluster_stops() -> Result<()> {
    let mut cluster = grown().await?;
    let snapshot = save(&cluster).await?;
    move_leader(&mut cluster, 1).await?;
    cluster[0].kill().await?;
    put_eventually(&cluster, 1, "after the snapshot", "v").await?;
    name_only_itself(&mut cluster, 0);
    restore(&mut cluster, 0, &snapshot)?;
    cluster[0].spawn()?;
    // It waits, or it refuses clients if the first call comes late.
    cluster[0].logs("expects one of its members at").await?;
    put_eventually(&cluster, 1, "k", "v").await?;

    cluster[1].kill().await?;
    cluster[2].kill().await?;
    put_eventually(&cluster, 0, "k", "v").await?;
    ensure!(!has(&cluster, 0, "after the snapshot").await?);
    Ok(())
}

fn empty_snap_and_wal(cluster: &Cluster, at: usize) -> Result<()> {
    for folder in ["member/snap", "member/wal"].map(|name| cluster[at].data_dir().join(name)) {
        std::fs::remove_dir_all(&folder)?;
        std::fs::create_dir(&folder)?;
    }
    Ok(())
}

/// Regression: the first member waited for the others, which exited before they could answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grown_cluster_begins_anew_when_all_its_members_are_emptied() -> Result<()> {
    let mut cluster = grown().await?;
    stop_all(&mut cluster).await?;
    name_only_itself(&mut cluster, 0);
    for at in 0..3 {
        empty_snap_and_wal(&cluster, at)?;
    }
    for at in [1, 2] {
        cluster[at].spawn()?;
        cluster[at].logs("it waits until another member runs").await?;
    }
    cluster[0].spawn()?;
    ensure!(!has(&cluster, 0, "known to all").await?);
    Ok(())
}

/// Regression: the guard for emptied folders held only for the old id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_member_whose_flags_give_another_id_founds_no_cluster_beside_its_data() -> Result<()> {
    let mut cluster = start(3).await?;
    cluster[0].terminate().await?;
    empty_snap_and_wal(&cluster, 0)?;
    cluster[0].options_mut().args.push("--initial-cluster-token=another".to_owned());
    cluster[0].spawn()?;
    ends_with(&mut cluster[0], EMPTIED).await
}

/// Regression: the member stopped the majority, and served old data.
async fn a_forgotten_force_new_cluster_is_ignored_beside_a_majority(options: Options) -> Result<()> {
    let shape = Shape::like(options, 3).without_turn().arg("--strict-reconfig-check=false");
    let mut cluster = Cluster::start(shape).await?;
    stop_all(&mut cluster).await?;
    cluster[0].options_mut().args.push(FORCE.to_owned());
    cluster[0].start_again().await?;
    for at in [1, 2] {
        cluster[at].wipe()?;
        cluster.add(at, false, 0).await?;
        cluster[at].start_again().await?;
    }
    until_all_vote(&cluster).await?;

    // The flag stays forgotten.
    for key in ["first", "second"] {
        cluster[0].terminate().await?;
        put_eventually(&cluster, 1, key, "v").await?;
        cluster[0].start_again().await?;
        cluster[0].logs("--force-new-cluster is ignored").await?;
        ensure!(has(&cluster, 0, key).await? && cluster.client(0).members(true).await?.members.len() == 3);
    }

    // After a power cut, it boots first.
    stop_all(&mut cluster).await?;
    cluster[0].spawn()?;
    cluster[0].logs("so it may have been forgotten").await?;
    cluster[1].spawn()?;
    cluster[0].logs("--force-new-cluster is ignored").await?;
    ensure!(has(&cluster, 0, "second").await?);
    Ok(())
}

/// The forced member was down when the other one was added.
async fn a_forced_member_also_stops_a_member_that_it_does_not_know(options: Options) -> Result<()> {
    let shape = Shape::like(options, 3).without_turn().arg("--strict-reconfig-check=false");
    let mut cluster = Cluster::start(shape).await?;
    cluster[0].terminate().await?;
    put_eventually(&cluster, 1, "k", "v").await?;
    let added = cluster.create_member().await?;
    cluster.add(added, false, 1).await?;
    cluster[added].start_again().await?;
    for at in [1, 2] {
        cluster[at].kill().await?;
    }
    cluster[0].options_mut().args.push(FORCE.to_owned());
    cluster[0].start_again().await?;
    cluster[added].logs("permanently removed from the cluster").await
}

rules! {
    OneHistory: two_restored_members_serve_beside_an_old_leader_that_keeps_its_data,
    OneOrigin: members_that_are_restored_from_different_files_found_no_cluster,
    NewcomerHasNotRun: an_emptied_founder_that_starts_first_elects_no_lagging_member,
    ForceStopsOld: a_forced_member_also_stops_a_member_that_it_does_not_know,
    OutnumberedCloses: an_old_member_refuses_clients_beside_a_restored_majority,
    LoneGivesWay: an_emptied_member_that_names_only_itself_gives_way_to_its_cluster,
    ForceOnce: a_forgotten_force_new_cluster_is_ignored_beside_a_majority,
}
