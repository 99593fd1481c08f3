//! A damaged member repairs itself, and a repair never makes things worse (`server/docs/internals/decisions/0031-repairs.md`).

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::MoveLeaderRequest;
use tests::{Cluster, LinkFaults, Member, Options, Program, Shape, eventually, files};

use super::harm::flip_largest;
use super::rules::{ours, three_with};
use super::writes::{PREFIX, Writes};
use super::{
    REPAIRED, are_equal, content, ends_with, is_unchanged, kill_at_rest, request_repair, salvage, starts,
};
use crate::cluster::auto_membership::has;
use crate::cluster::divergence::{await_fence, change_value, set_check_interval};
use crate::cluster::move_leader;
use crate::mutant::rules;

const NOT_REPAIRED: &str = "this member has not repaired itself";
const DEFAULTS: &str = "--max-repairs-per-day=3";

/// Three members that have purged the beginning of their logs, and have table files.
async fn used(options: Options, flag: &str) -> Result<(Cluster, Writes)> {
    let mut cluster = three_with(options, flag).await?;
    let mut writes = Writes::default();
    writes.put(&cluster.client(0), 0..1500).await?;
    for at in [2, 1, 0] {
        writes.are_served_by(&cluster.client(at)).await?;
        cluster[at].terminate().await?;
        cluster[at].start_again().await?;
    }
    Ok((cluster, writes))
}

fn with_extension(member: &Member, extension: &str) -> Result<Vec<PathBuf>> {
    let dir = member.data_dir();
    let found = files::list(&dir)?.into_iter().filter(|file| file.extension() == Some(extension.as_ref()));
    Ok(found.filter(|file| !file.starts_with("member/damaged")).map(|file| dir.join(file)).collect())
}

/// Stops a member, and deletes its largest table file.
async fn lose_table(member: &mut Member) -> Result<()> {
    member.terminate().await?;
    delete_table(member)
}

fn delete_table(member: &Member) -> Result<()> {
    let tables = with_extension(member, "sst")?.into_iter();
    let largest = tables.max_by_key(|file| fs::metadata(file).map_or(0, |file| file.len()));
    Ok(fs::remove_file(largest.context("a table file")?)?)
}

/// Kills a member, and cuts its newest segment.
async fn lose_log(member: &mut Member) -> Result<()> {
    kill_at_rest(member).await?;
    let newest =
        with_extension(member, "seg")?.into_iter().filter(|file| file.iter().any(|part| part == "wal")).max();
    Ok(fs::File::options().write(true).open(newest.context("a segment")?)?.set_len(100)?)
}

async fn repairs(member: &Member, count: f64) -> Result<()> {
    eventually("the repair", || async {
        ensure!(member.metric("quorate_repairs_total")? == count, "{}", member.log_tail());
        ensure!(member.metric("quorate_member_fenced")? == 0.0, "it is fenced");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_block_is_repaired_under_load_and_the_old_files_go_after_a_check() -> Result<()> {
    let (mut cluster, mut writes) = used(ours(), DEFAULTS).await?;
    let id = cluster.id(2).await?;
    cluster[2].terminate().await?;
    flip_largest(&cluster[2].data_dir(), "sst")?;
    cluster[2].start_again().await?;
    let writer = cluster.client(0);
    let reader = cluster.client(2);
    // The list meets the bad block.
    let (written, _) = tokio::join!(writes.put(&writer, 1500..3000), reader.list(PREFIX));
    written?;
    repairs(&cluster[2], 1.0).await?;
    writes.are_served_by(&cluster.client(2)).await?;
    ensure!(cluster.id(2).await? == id);
    let report = crate::doctor::examine(&cluster.endpoints()[0], &[])?.report.to_string();
    ensure!(report.contains("found damaged data, and got its data from the others"), "{report}");

    let kept = cluster[2].data_dir().join("member/damaged");
    ensure!(files::list(&kept)?.iter().any(|file| file.extension() == Some("sst".as_ref())));
    for at in 0..3 {
        cluster[at].terminate().await?;
        set_check_interval(&mut cluster[at], "1s");
        cluster[at].start_again().await?;
    }
    cluster[2].logs("deleted the damaged files").await?;
    ensure!(!kept.exists());
    are_equal(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_members_without_a_state_are_a_quorum_and_change_nothing_until_the_third_is_back() -> Result<()> {
    let (mut cluster, writes) = used(ours(), DEFAULTS).await?;
    cluster[2].terminate().await?;
    for at in [0, 1] {
        lose_table(&mut cluster[at]).await?;
    }
    let state = cluster[0].data_dir().join("member/snap/state/db");
    let before = content(&state)?;
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    cluster[0].logs(NOT_REPAIRED).await?;
    cluster[0].logs("it is fenced too").await?;
    eventually("a leader", || async {
        ensure!(cluster[0].metric("etcd_server_has_leader")? == 1.0);
        Ok(())
    })
    .await?;
    await_fence(&cluster[0]).await?;
    is_unchanged(&state, &before)?;
    // Neither of them may tell a member on an empty disk that the cluster is unused.
    let own = cluster[2].data_dir();
    let away = cluster.dir().join("away");
    fs::rename(&own, &away)?;
    cluster[2].spawn()?;
    let refusal =
        format!("has already been bootstrapped, but {} has no data: first check --data-dir", own.display());
    ends_with(&mut cluster[2], &refusal).await?;
    cluster[2].wipe()?;
    fs::rename(&away, &own)?;
    cluster[2].start_again().await?;
    for at in 0..3 {
        writes.are_served_by(&cluster.client(at)).await?;
    }
    are_equal(&cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_damaged_too_often_blames_its_disk_and_still_votes() -> Result<()> {
    let (mut cluster, mut writes) = used(ours(), "--max-repairs-per-day=1").await?;
    lose_table(&mut cluster[2]).await?;
    cluster[2].start_again().await?;
    repairs(&cluster[2], 1.0).await?;
    lose_table(&mut cluster[2]).await?;
    cluster[2].start_again().await?;
    cluster[2].logs("its disk is probably faulty").await?;
    cluster[1].kill().await?;
    writes.put(&cluster.client(0), 1500..1600).await?;
    await_fence(&cluster[2]).await?;
    request_repair(&cluster[2])?;
    repairs(&cluster[2], 2.0).await?;
    writes.are_served_by(&cluster.client(2)).await
}

/// Regression: `move-leader` said that a fenced member runs with `--leadership=never`. Just after that member's start, it
/// began the transfer, which stopped all writes until it timed out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_member_takes_the_leadership_only_after_its_repair() -> Result<()> {
    let (mut cluster, _) = used(ours(), "--max-repairs-per-day=0").await?;
    let request = MoveLeaderRequest { target_id: cluster.id(2).await? };
    move_leader(&mut cluster, 0).await?;
    // A killed member does not tell the leader that it stops. So the first call waits for the member's start.
    cluster[2].kill().await?;
    delete_table(&cluster[2])?;
    cluster[2].spawn()?;
    let [first, second] = [0, 1].map(|at| cluster.client(at).maintenance);
    eventually("the refusal of the leader", || async {
        let mut refusals = String::new();
        for mut member in [first.clone(), second.clone()] {
            refusals += member.move_leader(request).await.err().context("it leads")?.message();
        }
        ensure!(refusals.contains("it is not ready to lead"), "{refusals}");
        Ok(())
    })
    .await?;
    for at in [0, 1] {
        ensure!(!cluster[at].log().contains("did not finish in time"), "{}", cluster[at].log_tail());
    }

    request_repair(&cluster[2])?;
    repairs(&cluster[2], 1.0).await?;
    move_leader(&mut cluster, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readable_rows_are_replaced_only_on_request_and_stay_as_evidence() -> Result<()> {
    let mut cluster = three_with(ours(), DEFAULTS).await?;
    cluster.client(2).put("k", "right").await?;
    for at in [2, 1, 0] {
        cluster[at].terminate().await?;
        set_check_interval(&mut cluster[at], "1s");
    }
    change_value(&cluster[2], "k")?;
    // This request is older than the finding.
    request_repair(&cluster[2])?;
    (0..3).try_for_each(|at| cluster[at].spawn())?;
    cluster[2].logs("the majority may be the wrong side; `etcdutl repair ").await?;
    request_repair(&cluster[2])?;
    repairs(&cluster[2], 1.0).await?;
    are_equal(&cluster).await?;

    let folders = fs::read_dir(cluster[2].data_dir().join("member"))?.flatten();
    let kept = folders.into_iter().find(|it| it.file_name().to_string_lossy().starts_with("outvoted-"));
    let file = cluster.dir().join("old.db");
    let output = salvage(&kept.context("no evidence")?.path(), &file, &["--accept-loss"])?;
    ensure!(output.status.success(), "{output:?}");
    ensure!(!fs::read(file)?.windows(5).any(|bytes| bytes == b"right"), "it is the new state");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_mount_is_no_damage() -> Result<()> {
    let (mut cluster, writes) = used(ours(), "--auto-membership").await?;
    cluster[2].terminate().await?;
    for folder in ["member/wal", "member/snap/state"] {
        let path = cluster[2].data_dir().join(folder);
        let away = cluster.dir().join("away");
        fs::rename(&path, &away)?;
        fs::create_dir(&path)?;
        ensure!(!starts(&mut cluster[2]).await?, "it starts without {folder}");
        fs::remove_dir_all(&path)?;
        fs::rename(&away, &path)?;
    }
    cluster[2].start_again().await?;
    writes.are_served_by(&cluster.client(2)).await?;
    repairs(&cluster[2], 0.0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_needs_one_command_without_auto_membership() -> Result<()> {
    let (mut cluster, mut writes) = used(ours(), DEFAULTS).await?;
    let old = cluster.id(2).await?;
    request_repair(&cluster[2])?;
    cluster[2].logs("ignored the request for a repair").await?;
    lose_log(&mut cluster[2]).await?;
    ensure!(!starts(&mut cluster[2]).await?);
    ensure!(cluster[2].log().contains(&format!("`etcdutl repair {}`", cluster[2].data_dir().display())));
    request_repair(&cluster[2])?;
    cluster[2].start_again().await?;
    cluster[2].logs(REPAIRED).await?;
    ensure!(cluster.id(2).await? != old);
    eventually("the vote", || async {
        let report = crate::doctor::examine(&cluster.endpoints()[0], &[])?.report.to_string();
        ensure!(report.contains("under a new ID") && !report.contains("no vote"), "{report}");
        Ok(())
    })
    .await?;
    are_equal(&cluster).await?;
    cluster[1].kill().await?;
    writes.put(&cluster.client(2), 1500..1510).await?;
    writes.are_served_by(&cluster.client(2)).await
}

/// `etcdutl repair` succeeded, but each start still took the directory for a missing mount.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_directory_of_the_log_is_repaired_on_request() -> Result<()> {
    let (mut cluster, writes) = used(ours(), "--auto-membership=false").await?;
    cluster[2].terminate().await?;
    fs::remove_dir_all(cluster[2].data_dir().join("member/wal"))?;
    ensure!(!starts(&mut cluster[2]).await?);
    ensure!(cluster[2].log().contains("if the log is lost, `etcdutl repair"), "{}", cluster[2].log_tail());
    request_repair(&cluster[2])?;
    cluster[2].start_again().await?;
    cluster[2].logs(REPAIRED).await?;
    are_equal(&cluster).await?;
    writes.are_served_by(&cluster.client(2)).await
}

/// Its check compared the data with nothing, and then deleted the old files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_member_keeps_its_damaged_files() -> Result<()> {
    let mut member = Member::start_with(ours()).await?;
    member.terminate().await?;
    let kept = member.data_dir().join("member/damaged");
    fs::create_dir(&kept)?;
    set_check_interval(&mut member, "1s");
    member.start_again().await?;
    eventually("two rounds", || async {
        ensure!(member.metric("quorate_data_check_rounds")? >= 2.0);
        Ok(())
    })
    .await?;
    ensure!(kept.exists());
    Ok(())
}

/// It waited for the lost cluster, and did not say that it ignored the flag.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_its_id_refuses_to_force_a_new_cluster() -> Result<()> {
    let mut member = Member::start_with(ours()).await?;
    member.terminate().await?;
    let removed = r#"{"cluster_id":1,"is_learner":false,"own_urls":[],"peer_urls":[],"reason":""}"#;
    fs::write(member.data_dir().join("member/rejoin"), removed)?;
    member.options_mut().args.push("--force-new-cluster".into());
    member.spawn()?;
    ends_with(&mut member, "has given up its id").await?;
    let output = salvage(&member.data_dir().join("member.replaced"), &member.dir().join("salvaged.db"), &[])?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Member 2 asks member 1, which has not noticed its own damage. Only then member 0 is back.
async fn both_are_repaired(mut cluster: Cluster, writes: &Writes) -> Result<()> {
    cluster[0].terminate().await?;
    lose_table(&mut cluster[2]).await?;
    cluster[2].spawn()?;
    eventually("the answer of member 1", || async {
        let log = cluster[2].log();
        ensure!(log.contains("it is fenced too") || log.contains(REPAIRED), "{}", cluster[2].log_tail());
        Ok(())
    })
    .await?;
    ensure!(!cluster[2].log().contains(REPAIRED), "it has taken a damaged state");
    cluster[0].start_again().await?;
    for at in [2, 1] {
        repairs(&cluster[at], 1.0).await?;
        writes.are_served_by(&cluster.client(at)).await?;
    }
    are_equal(&cluster).await
}

async fn a_damaged_state_is_never_taken(options: Options) -> Result<()> {
    let (mut cluster, writes) = used(options, DEFAULTS).await?;
    cluster[1].terminate().await?;
    flip_largest(&cluster[1].data_dir(), "sst")?;
    cluster[1].start_again().await?;
    both_are_repaired(cluster, &writes).await
}

/// RocksDB still reads the deleted file, so only the checkpoint fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_finds_its_own_file_lost_while_it_lends_is_repaired_too() -> Result<()> {
    let (cluster, writes) = used(ours(), DEFAULTS).await?;
    delete_table(&cluster[1])?;
    both_are_repaired(cluster, &writes).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_continues_after_a_broken_link() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 3).with_network()).await?;
    let mut writes = Writes::default();
    writes.put(&cluster.client(2), 0..6000).await?;
    cluster[2].terminate().await?;
    cluster[2].start_again().await?;
    lose_table(&mut cluster[2]).await?;
    // Member 0 is the only one that can lend its state.
    cluster[1].terminate().await?;
    cluster.network().set(0, 2, LinkFaults { byte_time: Duration::from_micros(2), ..Default::default() });
    cluster[2].spawn()?;
    eventually("the first bytes", || async {
        ensure!(!with_extension(&cluster[2], "part")?.is_empty(), "{}", cluster[2].log_tail());
        Ok(())
    })
    .await?;
    let failures = || cluster[2].log().matches(NOT_REPAIRED).count();
    let before = failures();
    cluster.network().isolate(&[2]);
    eventually("the break", || async {
        ensure!(failures() > before, "{}", cluster[2].log_tail());
        Ok(())
    })
    .await?;
    cluster.network().heal();
    cluster[2].logs("continuing the transfer").await?;
    repairs(&cluster[2], 1.0).await?;
    writes.are_served_by(&cluster.client(2)).await
}

async fn two_damaged_logs_stay_as_they_are(options: Options) -> Result<()> {
    let (mut cluster, _) = used(options, "--auto-membership").await?;
    for at in [1, 2] {
        lose_log(&mut cluster[at]).await?;
    }
    let before = content(&cluster[2].data_dir())?;
    (1..3).try_for_each(|at| cluster[at].spawn())?;
    cluster[2].logs("etcdutl snapshot salvage").await?;
    is_unchanged(&cluster[2].data_dir(), &before)
}

/// Two members found the cluster again, with the same ids, and write more than the old one had.
async fn another_history_is_never_taken(options: Options) -> Result<()> {
    let mut cluster = three_with(options, DEFAULTS).await?;
    let mut writes = Writes::default();
    for number in 0..50 {
        writes.put(&cluster.client(2), number..number + 1).await?;
    }
    kill_at_rest(&mut cluster[2]).await?;
    // The log keeps its first entries, and loses its last ones.
    let segment =
        with_extension(&cluster[2], "seg")?.into_iter().find(|file| file.iter().any(|part| part == "wal"));
    fs::File::options().write(true).open(segment.context("a segment")?)?.set_len(20_000)?;
    for at in [0, 1] {
        cluster[at].kill().await?;
        cluster[at].wipe()?;
    }
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    Writes::default().put(&cluster.client(0), 50..200).await?;
    request_repair(&cluster[2])?;
    let before = content(&cluster[2].data_dir())?;
    cluster[2].spawn()?;
    cluster[2].logs("it has another history").await?;
    is_unchanged(&cluster[2].data_dir(), &before)
}

rules! {
    VerifyRepair: a_damaged_state_is_never_taken,
    RetireFirst: two_damaged_logs_stay_as_they_are,
    SameHistory: another_history_is_never_taken,
}

/// Regression: the repair renamed the mounted folder, or failed at each start after it had given up the id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_repaired_on_its_mounted_disks() -> Result<()> {
    if !crate::directory::works(&["unshare", "--mount", "true"]) {
        tests::skipped("mount points", "unshare needs root");
        return Ok(());
    }
    let (mut cluster, writes) = used(ours(), "--auto-membership").await?;
    cluster.client(0).put("key", "").await?;
    for (at, part) in ["member", "member/snap", "member/wal"].into_iter().enumerate() {
        cluster[at].terminate().await?;
        let disk = cluster[at].dir().join("disk");
        let place = cluster[at].data_dir().join(part);
        let mount = format!("mount --bind {} {} && exec \"$@\"", disk.display(), place.display());
        cluster[at].options_mut().wrapper =
            ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(String::from).into();
        for lost in ["seg", "sst"] {
            for file in with_extension(&cluster[at], lost)? {
                fs::write(file, "")?;
            }
            fs::rename(&place, &disk)?;
            fs::create_dir(&place)?;
            for _ in 0..2 {
                cluster[at].start_again().await?;
                writes.are_served_by(&cluster.client(at)).await.context(part)?;
                has(&cluster, 3).await?;
                cluster[at].terminate().await?;
            }
            // This fails if the member has written beside its disk.
            fs::rename(&disk, &place)?;
        }
        cluster[at].options_mut().wrapper.clear();
        cluster[at].start_again().await?;
    }
    are_equal(&cluster).await
}
