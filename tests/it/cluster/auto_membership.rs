//! `--auto-membership`, and the flags that the chart uses with it.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::LeaseGrantRequest;
use tests::{Authority, Cluster, Member, Program, Shape, eventually};

use super::histories::{refuses_clients, restore, save};
use super::put_eventually;

fn shape(members: usize) -> Shape {
    Shape::new(Program::ours(), members).arg("--auto-membership").arg("--bcrypt-cost=4").without_turn()
}

/// A cluster with the key `key`.
pub(super) async fn used(shape: Shape) -> Result<Cluster> {
    let cluster = Cluster::start(shape).await?;
    put_eventually(&cluster, 0, "key", "value").await?;
    for client in cluster.clients() {
        eventually("the key", || async { client.get("key").await?.context("missing") }).await?;
    }
    Ok(cluster)
}

/// Waits until the first `voters` members vote, and have the key.
pub async fn has(cluster: &Cluster, voters: usize) -> Result<()> {
    for at in 0..voters {
        let client = cluster.client(at);
        eventually("all voters", || async {
            let members = client.members(true).await?.members;
            ensure!(members.iter().filter(|member| !member.is_learner).count() == voters, "{members:?}");
            client.get("key").await?.context("the key is lost")
        })
        .await?;
    }
    Ok(())
}

pub(super) async fn lose_disk(member: &mut Member) -> Result<()> {
    member.kill().await?;
    member.wipe()
}

/// Starts all members, with this flag in place of an earlier one. Does not wait for them.
pub(super) async fn restart_all(cluster: &mut Cluster, flag: &str) -> Result<()> {
    for at in 0..cluster.len() {
        if cluster[at].runs() {
            cluster[at].kill().await?;
        }
    }
    for at in 0..cluster.len() {
        cluster[at].options_mut().args.push(flag.to_owned());
        cluster[at].spawn()?;
    }
    Ok(())
}

fn etcdctl(member: &Member, words: &str) -> Result<Output> {
    let mut command = Command::new(Program::etcdctl());
    Ok(command.args(words.split(' ')).args(["--endpoints", &member.client_url()]).output()?)
}

/// Regression: the new member asked for another id, which needs the leader that only its own vote could elect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_was_added_by_hand_joins_without_a_leader() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    cluster.remove(cluster.id(2).await?, 0).await?;
    cluster[2].wait_exit(Duration::from_secs(60)).await?;
    cluster[2].wipe()?;
    let added = cluster.add(2, false, 0).await?;
    // The list without a name for the new voter must be applied at the member that remains.
    eventually("the new voter is listed", || async { Ok(cluster.client(0).members(true).await?) }).await?;
    cluster[1].kill().await?;
    cluster[2].spawn()?;
    put_eventually(&cluster, 2, "later", "value").await?;
    ensure!(cluster.id(2).await? == added, "it has the id that `member add` gave it");
    cluster.finish().await
}

/// Regression: the replica used up `--max-learners`, so the voter was removed and never added again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_returns_beside_a_replica() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    let replica =
        cluster.add_learner(Program::ours(), &["--serve-as-learner", "--auto-membership=false"]).await?;
    cluster[replica].start_again().await?;
    lose_disk(&mut cluster[2]).await?;
    cluster[2].start_again().await?;
    has(&cluster, 3).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_acts_once_and_only_after_the_majority_has_lost_its_data() -> Result<()> {
    let mut cluster = used(shape(3).arg("--survivor=m2")).await?;
    lose_disk(&mut cluster[0]).await?;
    cluster[1].kill().await?;
    cluster[0].spawn()?;
    // The stopped member still has its data.
    cluster[2].logs("--survivor waits: 1 of 3 voters").await?;
    cluster[1].wipe()?;
    cluster[1].spawn()?;
    has(&cluster, 3).await?;

    for at in [0, 1] {
        lose_disk(&mut cluster[at]).await?;
    }
    (0..2).try_for_each(|at| cluster[at].spawn())?;
    cluster[2].logs("--survivor has acted before").await?;
    restart_all(&mut cluster, "--survivor=").await?;
    cluster[2].logs("waiting for").await?;
    restart_all(&mut cluster, "--survivor=m2").await?;
    has(&cluster, 3).await?;

    for at in [0, 1] {
        lose_disk(&mut cluster[at]).await?;
    }
    restart_all(&mut cluster, "--survivor=m0").await?;
    cluster[0].logs("--survivor names this member, which has no data").await?;
    cluster[2].logs("waiting for").await?;
    restart_all(&mut cluster, "--survivor=m2").await?;
    has(&cluster, 3).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_gives_way_to_a_member_with_later_writes() -> Result<()> {
    let mut cluster = used(shape(5)).await?;
    cluster[0].kill().await?;
    put_eventually(&cluster, 1, "later", "").await?;
    for at in 2..5 {
        lose_disk(&mut cluster[at]).await?;
    }
    restart_all(&mut cluster, "--survivor=m0").await?;
    cluster[0].logs("has later writes, so name that member instead").await?;
    cluster.hide_logs();
    Ok(())
}

/// Regression: after a failed restore, a start without it founded an empty cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_takes_the_place_of_an_empty_cluster_only() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    // As after `etcdctl member keep`.
    let hold = LeaseGrantRequest { id: proto::peer::hold_lease("m2"), ttl: 600 };
    cluster.client(0).lease.lease_grant(hold).await?;
    let backup = cluster.dir().join("a backup.db");
    let saved = etcdctl(&cluster[0], "snapshot save /dev/stdout")?;
    ensure!(saved.status.success(), "{saved:?}");
    fs::write(&backup, saved.stdout)?;
    for at in 0..3 {
        lose_disk(&mut cluster[at]).await?;
    }
    restart_all(&mut cluster, "--initial-restore=/typo.db").await?;
    cluster[0].logs("open /typo.db: no such file").await?;
    cluster[0].wait_exit(super::REQUEST_MAX).await?;
    restart_all(&mut cluster, "--initial-restore=").await?;
    for at in 0..3 {
        cluster[at].logs("shows an unfinished restore").await?;
    }
    let flags = "--bump-revision=1000\n--mark-compacted\n--initial-cluster-token=own";
    let restore = format!("--initial-restore={}\n{flags}", backup.display());
    restart_all(&mut cluster, &restore).await?;
    cluster[0].ready().await?;
    let members = cluster.client(0).members(false).await?.members;
    ensure!(members.iter().filter(|member| !member.is_learner).count() > 1, "one disk has all writes");
    has(&cluster, 3).await?;
    ensure!(put_eventually(&cluster, 0, "later", "").await? > 1000);

    lose_disk(&mut cluster[0]).await?;
    restart_all(&mut cluster, &restore).await?;
    has(&cluster, 3).await?;
    cluster.client(0).get("later").await?.context("the backup has replaced newer data")?;
    cluster.finish().await
}

async fn until_archived(archive: &Path, key: &str) -> Result<()> {
    eventually("the archive", || async {
        let mut get = Command::new(Program::etcdutl());
        let got = get.args(["snapshot", "get"]).arg(archive).args([key, "--to-time=now"]).output()?;
        ensure!(got.stdout.starts_with(key.as_bytes()), "{got:?}");
        Ok(())
    })
    .await
}

/// Regression: a cluster ID comes from the founders. So a cluster that had grown lost its archive at a restore.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_continues_its_archive_and_a_copy_does_not() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let url = format!("file://{}", archive.path().display());
    let archiving = |members| shape(members).arg(format!("--archive={url}")).arg("--archive-interval=1s");
    let restore = format!("--initial-restore={url}\n--to-time=now");
    let mut cluster = used(archiving(3)).await?;
    until_archived(archive.path(), "key").await?;
    for at in 0..3 {
        lose_disk(&mut cluster[at]).await?;
    }
    restart_all(&mut cluster, &restore).await?;
    has(&cluster, 3).await?;
    put_eventually(&cluster, 0, "later", "").await?;
    until_archived(archive.path(), "later").await?;

    let copy = Cluster::start(archiving(1).arg(restore)).await?;
    has(&copy, 1).await?;
    copy[0].logs("the archive belongs to the cluster").await?;
    copy.finish().await?;
    cluster.finish().await
}

/// Regression: a reinstall with one member on a lost volume, and growth to three, gave two ready clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_young_empty_cluster_of_one_gives_way_to_the_old_majority() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    cluster[0].wipe()?;
    let alone = format!("m0={}", cluster[0].peer_url());
    let all = cluster[0].options_mut().initial_cluster.replace(alone);
    cluster[0].start_again().await?;
    (1..3).try_for_each(|at| cluster[at].spawn())?;
    refuses_clients(&cluster, 0).await?;
    for at in 1..3 {
        let client = cluster.client(at);
        eventually("the old key", || async { client.get("key").await?.context("missing") }).await?;
    }
    lose_disk(&mut cluster[0]).await?;
    cluster[0].options_mut().initial_cluster = all;
    cluster[0].spawn()?;
    has(&cluster, 3).await?;
    cluster.finish().await
}

/// A restore of one member, and growth to three on the old volumes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_do_not_serve_beside_another_cluster() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    let snapshot = save(&cluster).await?;
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    let alone = format!("m0={}", cluster[0].peer_url());
    let all = cluster[0].options_mut().initial_cluster.replace(alone);
    restore(&mut cluster, 0, &snapshot)?;
    cluster[0].start_again().await?;
    (1..3).try_for_each(|at| cluster[at].spawn())?;
    for at in 1..3 {
        cluster[at].logs("because m0 serves another cluster").await?;
        ensure!(!cluster[at].is_ready());
    }
    // A restart does not change which cluster serves.
    cluster[0].terminate().await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster[0].start_again().await?;
    ensure!(!cluster[1].is_ready() && !cluster[2].is_ready());
    lose_disk(&mut cluster[0]).await?;
    cluster[0].options_mut().initial_cluster = all;
    cluster[0].spawn()?;
    has(&cluster, 3).await?;
    cluster.finish().await
}

/// Regression: the stored peer URLs kept `http`, so the rollout stopped at its first member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_between_members_comes_one_by_one_and_goes_at_once() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    let certificate = Authority::new(cluster.dir())?.issue("peers")?;
    let plain = cluster[0].options().initial_cluster.clone().context("no members")?;
    for at in [2, 1, 0] {
        cluster[at].terminate().await?;
        let options = cluster[at].options_mut();
        options.peer_tls = Some(certificate.clone());
        options.initial_cluster = Some(plain.replace("http:", "https:"));
        cluster[at].start_again().await?;
    }
    let members = cluster.client(0).members(true).await?.members;
    ensure!(members.iter().all(|member| member.peer_ur_ls[0].starts_with("https:")), "{members:?}");
    for at in 0..3 {
        let options = cluster[at].options_mut();
        options.peer_tls = None;
        options.initial_cluster = Some(plain.clone());
    }
    restart_all(&mut cluster, "--auto-membership").await?;
    cluster.ready().await?;
    has(&cluster, 3).await?;
    let members = cluster.client(0).members(true).await?.members;
    ensure!(members.iter().all(|member| member.peer_ur_ls[0].starts_with("http:")), "{members:?}");
    cluster.finish().await
}

/// Regression: clients needed no password until a hook of the chart had run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_request_needs_the_password() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, "secret")?;
    let mut cluster =
        Cluster::prepare(shape(3).arg(format!("--root-password-file={}", file.path().display()))).await?;
    (0..3).try_for_each(|at| cluster[at].spawn())?;
    for client in cluster.clients() {
        // A connection waits in the socket until the member serves.
        eventually("an answer", || async {
            match client.put("open", "").await {
                Err(status) if !status.message().contains("user name is empty") => Err(status.into()),
                answer => Ok(answer),
            }
        })
        .await?
        .err()
        .context("a put without a password has passed")?;
        client.log_in("root", "secret").await?;
    }
    cluster.hide_logs();
    Ok(())
}

/// A password file from `echo` ends with a line break, which the user does not type.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_login_names_the_line_end_of_the_password_file() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, "secret\n")?;
    let mut cluster =
        Cluster::prepare(shape(1).arg(format!("--root-password-file={}", file.path().display()))).await?;
    cluster[0].spawn()?;
    let client = cluster.client(0);
    eventually("a login with the line end", || async { Ok(client.log_in("root", "secret\n").await?) })
        .await?;
    ensure!(client.log_in("root", "secret").await.is_err());
    cluster[0].logs("a login of root has failed, and --root-password-file ends with a line break").await?;
    cluster.hide_logs();
    Ok(())
}

/// Regression: a mistyped name removed a healthy member. And a hook failed before the first member existed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_keep_refuses_a_typo_and_may_find_no_cluster() -> Result<()> {
    let mut cluster = used(shape(3)).await?;
    let typo = etcdctl(&cluster[0], "member keep m0 m1 n2 --best-effort")?;
    ensure!(String::from_utf8_lossy(&typo.stderr).contains(r#"no member has the name "n2""#), "{typo:?}");
    has(&cluster, 3).await?;
    cluster[0].kill().await?;
    let absent = etcdctl(&cluster[0], "member keep m0 --best-effort --dial-timeout=200ms")?;
    ensure!(absent.status.success() && absent.stdout.starts_with(b"No member is removed"), "{absent:?}");
    let early = etcdctl(&cluster[0], "member keep m0 --best-effort --cacert=/missing/ca.crt")?;
    ensure!(early.status.success() && early.stdout.starts_with(b"No member is removed"), "{early:?}");
    cluster.finish().await
}
