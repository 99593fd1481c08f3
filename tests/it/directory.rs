//! Which data directories a member accepts, and how it refuses the others.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest};
use tests::{Member, Options, Program, skipped};

use crate::program;

/// How long a member may take to refuse its directory.
const REFUSAL_MAX: Duration = Duration::from_secs(30);

fn member_on_directory_of(directory: &Member) -> Result<Member> {
    let mut options = Options::new(program());
    options.data_dir = Some(directory.data_dir());
    Member::prepare(options)
}

/// etcd waits for the lock for ever. Our server exits with an error that gives the reason (`server/docs/reference/differences.md`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_processes_on_one_directory_are_refused() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let first = Member::start(program()).await?;
    let client = first.connect().await?;
    client.put("a", "1").await?;
    let mut second = member_on_directory_of(&first)?;
    second.spawn()?;
    let status = second.wait_exit(REFUSAL_MAX).await?;
    assert!(!status.success());
    let log = second.log();
    assert!(log.contains("lock") || log.contains("in use"), "the reason is named: {log}");
    client.put("a", "2").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_etcds_is_refused_and_left_alone() -> Result<()> {
    let (Some(etcd), true) = (Program::etcd(), program().is_ours()) else {
        skipped("a directory of etcd's", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let mut theirs = Member::start(etcd).await?;
    theirs.connect().await?.put("a", "1").await?;
    theirs.terminate().await?;
    let mut ours = member_on_directory_of(&theirs)?;
    ours.spawn()?;
    let status = ours.wait_exit(REFUSAL_MAX).await?;
    assert!(!status.success());
    let log = ours.log();
    assert!(log.contains("etcd") && log.contains("snapshot"), "the way over is named: {log}");
    theirs.start_again().await?;
    assert!(theirs.connect().await?.get("a").await?.is_some(), "etcd still finds its data");
    Ok(())
}

/// A single member moves from etcd to this server and back, on the same directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_etcds_is_adopted_on_request() -> Result<()> {
    let (Some(etcd), true) = (Program::etcd(), program().is_ours()) else {
        skipped("a directory of etcd's", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let mut theirs = Member::start(etcd).await?;
    let client = theirs.connect().await?;
    let lease = client.lease.clone().lease_grant(LeaseGrantRequest { ttl: 3600, id: 77 }).await?.into_inner();
    let put = PutRequest { key: "leased".into(), lease: lease.id, ..PutRequest::default() };
    let before = client.kv.clone().put(put).await?.into_inner().header.context("a header")?;
    for value in ["1", "2"] {
        client.put("a", value).await?;
    }
    theirs.kill().await?;

    let mut ours = member_on_directory_of(&theirs)?;
    ours.options_mut().args.push("--adopt".to_owned());
    ours.start_again().await?;
    let client = ours.connect().await?;
    ensure!(client.get("a").await?.is_some_and(|pair| pair.value == "2"), "only etcd's log had the last put");
    let old = RangeRequest { key: "a".into(), revision: before.revision + 1, ..RangeRequest::default() };
    let old = client.kv.clone().range(old).await?.into_inner();
    ensure!(old.kvs.first().is_some_and(|pair| pair.value == "1"), "the old revisions are there: {old:?}");
    let after = old.header.context("a header")?;
    ensure!((after.cluster_id, after.member_id) == (before.cluster_id, before.member_id), "{after:?}");
    client.lease.clone().lease_revoke(LeaseRevokeRequest { id: lease.id }).await?;
    ensure!(client.get("leased").await?.is_none(), "the key was attached to its lease");
    ours.terminate().await?;
    ours.start_again().await?;
    ours.terminate().await?;

    let dir = ours.data_dir();
    std::fs::rename(dir.join("member"), dir.join("member.quorate"))?;
    std::fs::rename(dir.join("member.etcd"), dir.join("member"))?;
    theirs.start_again().await?;
    ensure!(theirs.connect().await?.get("leased").await?.is_some(), "etcd continues where it stopped");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_with_unknown_files_is_refused_and_left_alone() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut member = Member::prepare(Options::new(program()))?;
    let snap = member.data_dir().join("member/snap");
    std::fs::create_dir_all(&snap)?;
    std::fs::create_dir_all(member.data_dir().join("member/wal"))?;
    std::fs::write(snap.join("db"), b"no database at all")?;
    std::fs::write(member.data_dir().join("member/wal/0000000000000000-0000000000000000.wal"), b"no log")?;
    member.spawn()?;
    let status = member.wait_exit(REFUSAL_MAX).await?;
    assert!(!status.success());
    assert_eq!(std::fs::read(snap.join("db"))?, b"no database at all", "what is not ours is not touched");
    Ok(())
}

/// Damage with valid records after it is not an incomplete last write. If the member ignored it, it would lose
/// acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_log_is_refused_with_file_and_offset() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut member = Member::start(program()).await?;
    let client = member.connect().await?;
    for at in 0..200 {
        client.put(format!("k/{at}"), vec![b'v'; 500]).await?;
    }
    member.kill().await?;
    let mut segments: Vec<_> = std::fs::read_dir(member.data_dir().join("member/wal"))?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    segments.retain(|path| path.is_file());
    segments.sort();
    let mut damaged = None;
    for path in &segments {
        let mut bytes = std::fs::read(path)?;
        let value = vec![b'v'; 500];
        // The first record with a value: others follow it.
        if let Some(at) = bytes.windows(500).position(|window| window == value) {
            bytes[at + 250] ^= 0x40;
            std::fs::write(path, bytes)?;
            damaged = Some(path.clone());
            break;
        }
    }
    let damaged = damaged.expect("a value stands in the log as it is");
    member.spawn()?;
    let status = member.wait_exit(REFUSAL_MAX).await?;
    assert!(!status.success());
    let log = member.log();
    let name = damaged.file_name().expect("a file has a name").to_string_lossy().into_owned();
    assert!(log.contains(&name) && log.contains("offset"), "{name} and the offset are named: {log}");
    Ok(())
}

/// Whether a command succeeds. Tests use it to find out if they may mount or change the user, which needs root.
pub fn works(command: &[&str]) -> bool {
    let output = Command::new(command[0]).args(&command[1..]).output();
    output.is_ok_and(|output| output.status.success())
}

/// A member with the key `a`, and the path of its snapshot.
async fn backup() -> Result<(Member, PathBuf)> {
    let source = Member::start(program()).await?;
    source.connect().await?.put("a", "1").await?;
    let file = source.dir().join("backup");
    let mut save = Command::new(Program::etcdctl());
    save.args(["--endpoints", &source.client_url(), "snapshot", "save"]).arg(&file);
    let saved = save.output()?;
    ensure!(saved.status.success(), "{saved:?}");
    Ok((source, file))
}

/// Regression test: the first start after a restore renamed and removed directories. It failed if one of them was a
/// mount point, and so did every later start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_directory_may_have_mount_points_in_it() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    if !works(&["unshare", "--mount", "true"]) {
        skipped("mount points", "unshare needs root");
        return Ok(());
    }
    let (_source, file) = backup().await?;
    for part in ["member", "member/snap", "member/wal"] {
        let mut member = Member::prepare(Options::new(program()))?;
        let restored = member.restore(&Program::etcdutl(), &file).output()?;
        ensure!(restored.status.success(), "{restored:?}");
        let mounted = member.dir().join("disk");
        let place = member.data_dir().join(part);
        std::fs::rename(&place, &mounted)?;
        std::fs::create_dir(&place)?;
        let mount = format!("mount --bind {} {} && exec \"$@\"", mounted.display(), place.display());
        member.options_mut().wrapper =
            ["unshare", "--mount", "sh", "-c", &mount, "sh"].map(str::to_owned).to_vec();
        for _ in 0..2 {
            member.start_again().await?;
            ensure!(member.connect().await?.get("a").await?.is_some(), "{part}");
            member.terminate().await?;
        }
        ensure!(std::fs::read_dir(&place)?.next().is_none(), "{part}: all is on the disk that was mounted");
    }
    Ok(())
}

/// Regression test: the only message was "Permission denied".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_user_names_both_users() -> Result<()> {
    let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    if !program().is_ours() || !works(&[&nobody[..], &["true"]].concat()) {
        skipped("a directory of another user", "only root can run a program as the user `nobody`");
        return Ok(());
    }
    let mut member = Member::start(program()).await?;
    member.terminate().await?;
    std::fs::set_permissions(member.dir(), std::fs::Permissions::from_mode(0o755))?;
    // The user may not be allowed to enter the directory where the program was built.
    let copy = member.dir().join("etcd");
    std::fs::copy(program().path(), &copy)?;
    member.options_mut().program = Program::at(copy, true);
    member.options_mut().wrapper = nobody.map(str::to_owned).to_vec();
    member.spawn()?;
    ensure!(!member.wait_exit(REFUSAL_MAX).await?.success());
    let log = member.log();
    let data = member.data_dir().display().to_string();
    for part in [&data, "belongs to root", "runs as nobody", "etcdctl snapshot save", "chown -R nobody"] {
        ensure!(log.contains(part), "{part}: {log}");
    }

    // The user has an empty data directory, but may not create the directory of the log.
    member.wipe()?;
    std::fs::create_dir_all(member.data_dir())?;
    std::os::unix::fs::chown(member.data_dir(), Some(65534), Some(65534))?;
    let wal_dir = member.dir().join("wal").display().to_string();
    member.options_mut().args.push(format!("--wal-dir={wal_dir}"));
    member.spawn()?;
    ensure!(!member.wait_exit(REFUSAL_MAX).await?.success());
    ensure!(member.log().contains(&format!("create {wal_dir} for nobody")), "{}", member.log());
    Ok(())
}
