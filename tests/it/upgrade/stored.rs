//! Data that released builds have stored opens whole.
//!
//! Each file in `testdata/stored` was written by the real server of a release, and contains:
//!
//! | path | content |
//! |---|---|
//! | `m0`, `m1`, `m2` | the data directories of a killed cluster. The logs are purged, and have entries that the states lack. `m2` has received a state. The last entry of `m0` is not committed |
//! | `snapshot.db` | a snapshot |
//! | `archive` | from format 2 on: the continuous archive |
//! | `data.txt`, `members.txt` | the responses of that release about keys, history, leases and members |
//!
//! From format 2 on, the cluster also has a quota and users, so its log has version 3. In `log-5` it also has a limit
//! for a prefix, and its log and its archive have a write that this limit refused. In `format-4`, `m0` had
//! `--compress-state`. From `log-8` on it also had `--compress-writes`. `format-3` has only `m0`, a killed lone member with
//! etcd's protocol, and `data.txt`. `format-5` has `data.txt` and three killed members whose logs have the last step of a move
//! from etcd. Its `m2` is fenced, because its state is damaged.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::insight::adoption_client::AdoptionClient;
use proto::insight::quota_client::QuotaClient;
use proto::insight::{FinishAdoptionRequest, SetQuotaRequest};
use tests::{Caller, Client, Cluster, Member, Options, Program, Shape, eventually};
use tokio::time::timeout;

use super::{NO_USER, add_root, disable, enable_authentication};
use crate::archive::archived;
use crate::cluster::catch_up::{ENTRIES, fill};
use crate::cluster::{move_leader, released};
use crate::damage::harm::flip_largest;
use crate::program;
use crate::script::{grant, three_members};
use crate::snapshot::{stream, watched};

/// The names of the files, and the formats of their data directories. A file's number is its place here, from 1.
const FILES: [(&str, u32); 7] =
    [("format-1", 1), ("format-2", 2), ("log-5", 2), ("format-4", 4), ("log-8", 4), ("rc-1", 4), ("rc-2", 6)];
/// The first file with users, a quota of the cluster and the archive.
const WITH_ARCHIVE: usize = 2;
/// The first file with a limit for a prefix.
const WITH_LIMIT: usize = 3;
/// The first file with `--compress-state`.
const WITH_ZSTD: usize = 4;
/// The first file with `--compress-writes`.
const WITH_COMPRESSION: usize = 5;
/// The number in the addresses of `format-5`.
const MOVED: usize = 100;
const QUOTA: i64 = 3 << 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_1_opens_whole() -> Result<()> {
    opens_whole(1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_2_opens_whole() -> Result<()> {
    opens_whole(2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_log_version_5_opens_whole() -> Result<()> {
    opens_whole(3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_4_opens_whole() -> Result<()> {
    opens_whole(4).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_log_version_8_opens_whole() -> Result<()> {
    opens_whole(5).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_release_candidate_1_opens_whole() -> Result<()> {
    opens_whole(6).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_6_opens_whole() -> Result<()> {
    opens_whole(7).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_5_and_log_version_9_opens_whole() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (expected, revision) = unpack("format-5", dir.path(), 3)?;
    ensure!(fs::read_to_string(dir.path().join("m2/member/quorate-format"))?.starts_with("format 5\n"));
    let mut cluster = on_directories(Shape::new(Program::ours(), 3), MOVED, dir.path()).await?;
    for _ in 0..2 {
        start_all(&mut cluster).await?;
        for client in cluster.clients() {
            same(&eventually("the data", || describe(&client, revision)).await?, &expected)?;
            eventually("a write", || async { Ok(client.put("new", "").await?) }).await?;
        }
        kill_all(&mut cluster).await?;
    }
    cluster.hide_logs();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_format_3_opens_whole() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (expected, revision) = unpack("format-3", dir.path(), 3)?;
    for _ in 0..2 {
        let mut member = Member::start_with(lone(Program::ours(), dir.path())).await?;
        let client = member.connect().await?;
        same(&eventually("the data", || describe(&client, revision)).await?, &expected)?;
        client.put("new", "").await?;
        member.kill().await?;
    }
    Ok(())
}

async fn opens_whole(number: usize) -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let archive = dir.join("archive");
    let (name, format) = FILES[number - 1];
    let (expected, revision) = unpack(name, dir, format)?;

    restores(&dir.join("snapshot.db"), &[], &expected, revision).await.context("the snapshot")?;
    if number >= WITH_ARCHIVE {
        let flags = ["--to-revision", &revision.to_string()];
        restores(&archive, &flags, &expected, revision).await.context("the archive")?;
    }

    let mut cluster = prepare(program(), number, dir).await?;
    // The second start reads the files that the first one has converted or continued.
    for start in 1..=2 {
        start_all(&mut cluster).await?;
        if number >= WITH_ARCHIVE && start == 1 {
            let client = cluster.client(1);
            let root = eventually("a login", || async { Ok(client.log_in("root", "pw").await?) }).await?;
            let refused = client.put("by nobody", "").await.err().context("authentication is off")?;
            ensure!(refused.message() == NO_USER, "{refused:?}");
            disable(&client, &root).await?;
        }
        for (at, client) in cluster.clients().iter().enumerate() {
            let place = format!("member {at} after start {start}");
            same(&eventually(&place, || describe(client, revision)).await?, &expected)
                .context(place.clone())?;
            same(&members(client).await?, &fs::read_to_string(dir.join("members.txt"))?).context(place)?;
            let last = eventually("a write", || async { Ok(client.put("new", "").await?.revision) }).await?;
            if number >= WITH_LIMIT {
                is_limited(client).await?;
            }
            if number >= WITH_ARCHIVE {
                ensure!(client.status().await?.db_size_quota == QUOTA);
                let branches = archived(&archive, 1, last).await?;
                ensure!(branches.len() == 1, "the archive does not continue: {branches:?}");
            }
        }
        if start == 1 {
            kill_all(&mut cluster).await?;
        }
    }
    cluster.finish().await
}

/// Checks that the limit of the prefix holds, and that the stored key counts for it.
async fn is_limited(client: &Client) -> Result<()> {
    let refusal = client.put("limited/refused", [0; 600]).await.err().context("the limit is gone")?;
    ensure!(refusal.message().contains("would exceed their quota of 1000 bytes"), "{refusal}");
    Ok(())
}

/// Checks that a member that is restored from a snapshot or an archive has the expected data.
async fn restores(source: &Path, flags: &[&str], expected: &str, revision: i64) -> Result<()> {
    let mut member = Member::prepare(Options::new(program()))?;
    run(member.restore(&Program::etcdutl(), source).args(flags))?;
    member.start_again().await?;
    same(&describe(&member.connect().await?, revision).await?, expected)
}

/// Writes one of the [`FILES`]. Run it once for each release that stores data in a new way, and commit the file.
#[ignore = "writes a file in testdata with the server in RELEASED_ETCD_BIN, whose number is in STORED_FILE"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_stored_data() -> Result<()> {
    let number: usize = std::env::var("STORED_FILE").context("STORED_FILE")?.parse()?;
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    let archive = dir.join("archive");
    if number >= WITH_ARCHIVE {
        fs::create_dir(&archive)?;
    }
    let mut cluster = prepare(released()?, number, dir).await?;
    if number >= WITH_ZSTD {
        cluster[0].options_mut().args.push("--compress-state".to_owned());
    }
    if number >= WITH_COMPRESSION {
        cluster[0].options_mut().args.push("--compress-writes".to_owned());
    }
    start_all(&mut cluster).await?;
    move_leader(&mut cluster, 0).await?;
    let client = cluster.client(0);
    let compacted = change_keys(&client, 1).await?;
    cluster[2].kill().await?;
    // The release of format 1 keeps 10,000 entries in its log. These entries change nothing.
    for _ in 0..if number == 1 { 100 } else { 0 } {
        let delete = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
        try_join_all((0..100).map(|_| async { client.kv.clone().delete_range(delete.clone()).await }))
            .await?;
    }
    for part in 0..2 {
        fill(std::slice::from_ref(&client), part * ENTRIES, ENTRIES, 8).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    cluster[2].start_again().await?;
    eventually("member 2 catches up", || async { Ok(cluster.client(2).count("fill/").await?) }).await?;
    ensure!(cluster[0].log().contains("sending database snapshot"), "no state was sent");
    client.kv.clone().compact(pb::CompactionRequest { revision: compacted, physical: true }).await?;
    // A member that stops saves its state. So the later entries are only in its log.
    for at in 0..3 {
        cluster[at].terminate().await?;
    }
    start_all(&mut cluster).await?;
    move_leader(&mut cluster, 0).await?;
    if number >= WITH_LIMIT {
        client.put("limited/kept", [0; 600]).await?;
        is_limited(&client).await?;
    }
    if number >= WITH_COMPRESSION {
        let logged = || cluster[1].metric("etcd_disk_wal_write_bytes_total");
        let before = logged()?;
        client.put("compressed", "managedFields".repeat(10_000)).await?;
        cluster.client(1).get("compressed").await?;
        ensure!(logged()? - before < 50_000.0, "the put is not compressed");
    }
    let revision = change_keys(&client, 2).await?;

    fs::write(dir.join("data.txt"), describe(&client, revision).await?)?;
    fs::write(dir.join("members.txt"), members(&client).await?)?;
    fs::write(dir.join("snapshot.db"), stream(&client).await?)?;
    let mut caller = Caller::nobody();
    if number >= WITH_ARCHIVE {
        QuotaClient::new(client.channel.clone()).set_quota(SetQuotaRequest { bytes: QUOTA }).await?;
        archived(&archive, 1, revision).await?;
        add_root(&client, "root").await?;
        enable_authentication(&client).await?;
        caller = client.log_in("root", "pw").await?;
    }
    cluster[1].kill().await?;
    cluster[2].kill().await?;
    let put = caller.request(pb::PutRequest { key: "not committed".into(), ..Default::default() });
    ensure!(timeout(Duration::from_millis(500), client.kv.clone().put(put)).await.is_err());
    cluster[0].kill().await?;
    cluster.hide_logs();
    pack(dir, &fixture(FILES[number - 1].0))
}

/// Writes `format-3`, from a directory of etcd.
#[ignore = "writes a file in testdata with the servers in REAL_ETCD_BIN and RELEASED_ETCD_BIN"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_format_3() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = Member::start_with(lone(Program::etcd().context("REAL_ETCD_BIN")?, dir.path())).await?;
    let revision = change_keys(&member.connect().await?, 1).await?;
    member.connect().await?.kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
    member.terminate().await?;
    let options = lone(released()?, dir.path()).arg("--adopt-reversibly");
    let mut member = Member::start_with(options).await?;
    let client = member.connect().await?;
    fs::write(dir.path().join("data.txt"), describe(&client, change_keys(&client, 2).await?).await?)?;
    member.kill().await?;
    pack(dir.path(), &fixture("format-3"))
}

/// Writes `format-5`, from a cluster of etcd.
#[ignore = "writes a file in testdata with the servers in REAL_ETCD_BIN and RELEASED_ETCD_BIN"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_format_5() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let etcd = Program::etcd().context("REAL_ETCD_BIN")?;
    let mut cluster = on_directories(Shape::new(etcd, 3), MOVED, dir.path()).await?;
    start_all(&mut cluster).await?;
    let client = cluster.client(0);
    fill(std::slice::from_ref(&client), 0, 300, 100).await?;
    let revision = change_keys(&client, 1).await?;
    client.kv.clone().compact(pb::CompactionRequest { revision, physical: true }).await?;
    for at in 0..3 {
        cluster[at].terminate().await?;
        let options = cluster[at].options_mut();
        options.program = released()?;
        options.args.extend(["--adopt-reversibly", "--max-repairs-per-day=0"].map(str::to_owned));
        cluster[at].start_again().await?;
    }
    let finish = async || {
        let request = FinishAdoptionRequest { dry_run: false };
        Ok(AdoptionClient::new(client.channel.clone()).finish_adoption(request).await?)
    };
    eventually("the last step", finish).await?;
    move_leader(&mut cluster, 0).await?;
    let revision = change_keys(&client, 2).await?;
    fs::write(dir.path().join("data.txt"), describe(&cluster.client(2), revision).await?)?;
    cluster[2].terminate().await?;
    flip_largest(&cluster[2].data_dir(), "sst")?;
    cluster[2].spawn()?;
    eventually("the fence", || async {
        cluster.client(2).list("fill/").await.ok();
        ensure!(fs::read_to_string(dir.path().join("m2/member/quorate-format"))?.starts_with("format 5"));
        Ok(())
    })
    .await?;
    kill_all(&mut cluster).await?;
    cluster.hide_logs();
    pack(dir.path(), &fixture("format-5"))
}

fn lone(program: Program, dir: &Path) -> Options {
    let peer_url = Some("http://127.77.0.1:11380".to_owned());
    Options { data_dir: Some(dir.join("m0")), peer_url, ..Options::new(program) }
}

/// Returns the text of `data.txt`, and its revision.
fn unpack(name: &str, dir: &Path, format: u32) -> Result<(String, i64)> {
    run(Command::new("tar").args(["--no-same-owner", "-xzf"]).arg(fixture(name)).arg("-C").arg(dir))?;
    let identity = fs::read_to_string(dir.join("m0/member/quorate-format"))?;
    ensure!(identity.starts_with(&format!("format {format}\n")), "{identity}");
    let expected = fs::read_to_string(dir.join("data.txt"))?;
    let revision = expected.lines().next().context("the first line is the revision")?.parse()?;
    Ok((expected, revision))
}

fn pack(dir: &Path, file: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    // The diagnostic output of RocksDB and the reserved space are large, and no part of the data.
    tar.args(["--exclude=LOG", "--exclude=LOG.old.*", "--exclude=reserve"]);
    run(tar.args(["--sparse", "--sort=name", "-czf"]).arg(file).arg("-C").arg(dir).arg("."))
}

/// Puts, overwrites and deletes keys, with leases and in a transaction. Returns the last revision.
async fn change_keys(client: &Client, round: i64) -> Result<i64> {
    let kept = round;
    let revoked = round + 100;
    grant(client, &[kept, revoked]).await?;
    let put = |key: &str, lease| {
        let value = format!("{key} in round {round}").into();
        pb::PutRequest { key: format!("{key}/{round}").into(), value, lease, ..Default::default() }
    };
    let mut kv = client.kv.clone();
    for (key, lease) in [("twice", 0), ("twice", 0), ("deleted", 0), ("leased", kept), ("revoked", revoked)] {
        kv.put(put(key, lease)).await?;
    }
    let delete = pb::DeleteRangeRequest { key: format!("deleted/{round}").into(), ..Default::default() };
    let requests = [
        pb::request_op::Request::RequestPut(put("txn", 0)),
        pb::request_op::Request::RequestDeleteRange(delete),
    ];
    let success = requests.map(|request| pb::RequestOp { request: Some(request) }).to_vec();
    kv.txn(pb::TxnRequest { success, ..Default::default() }).await?;
    client.lease.clone().lease_revoke(pb::LeaseRevokeRequest { id: revoked }).await?;
    Ok(client.put(b"bytes/\xff\x00".as_slice(), (0..=255).collect::<Vec<u8>>()).await?.revision)
}

/// The hash, the keys and the history at a revision, and the leases.
async fn describe(client: &Client, revision: i64) -> Result<String> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    let pairs = client.kv.clone().range(all).await?.into_inner().kvs;
    let pb::HashKvResponse { hash, compact_revision, .. } = client.hash_kv(revision).await?;
    let mut text = format!("{revision}\nhash {hash}, compacted at {compact_revision}\n");
    for pair in pairs {
        let numbers = [pair.create_revision, pair.mod_revision, pair.version, pair.lease];
        writeln!(text, "key {} = {} {numbers:?}", pair.key.escape_ascii(), pair.value.escape_ascii())?;
    }
    let events =
        watched(client, compact_revision + 1, revision).await?.ok().context("the history is compacted")?;
    for (key, at) in events.iter().filter(|(_, at)| *at <= revision) {
        writeln!(text, "event {at} {}", key.escape_ascii())?;
    }
    let mut leases = client.lease.clone().lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases;
    leases.sort_by_key(|lease| lease.id);
    for lease in leases {
        let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let lease = client.lease.clone().lease_time_to_live(request).await?.into_inner();
        writeln!(text, "lease {} of {} s: {:?}", lease.id, lease.granted_ttl, lease.keys)?;
    }
    Ok(text)
}

async fn members(client: &Client) -> Result<String> {
    let members = eventually("the members", || async { Ok(client.members(true).await?.members) }).await?;
    let line =
        |it: &pb::Member| format!("{:x} {} {:?} learner: {}\n", it.id, it.name, it.peer_ur_ls, it.is_learner);
    Ok(members.iter().map(line).collect())
}

fn same(found: &str, expected: &str) -> Result<()> {
    let first = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    let counts = [found, expected].map(|text| text.lines().count());
    ensure!(found == expected, "found and expected: {counts:?} lines, first difference {first:?}");
    Ok(())
}

/// The cluster of one of the [`FILES`].
async fn prepare(program: Program, number: usize, dir: &Path) -> Result<Cluster> {
    let mut shape =
        Shape { program, ..three_members() }.arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10");
    if number >= WITH_ARCHIVE {
        shape = shape.arg(format!("--archive=file://{}", dir.join("archive").display()));
        shape = shape.arg("--archive-interval=200ms").arg("--bcrypt-cost=4");
    }
    let mut cluster = on_directories(shape, number, dir).await?;
    if number >= WITH_LIMIT {
        cluster[0].options_mut().args.push("--prefix-quotas=limited/=1000".to_owned());
    }
    Ok(cluster)
}

/// Three members on the directories in `dir`. Their peer URLs are part of the stored data, so they are fixed: each file
/// has its own loopback addresses.
async fn on_directories(shape: Shape, number: usize, dir: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(shape).await?;
    let url = |at: usize| format!("http://127.77.{number}.{}:11380", at + 1);
    for at in 0..3 {
        let options = cluster[at].options_mut();
        options.data_dir = Some(dir.join(format!("m{at}")));
        options.peer_url = Some(url(at));
        options.initial_cluster = Some(format!("m0={},m1={},m2={}", url(0), url(1), url(2)));
        options.args.push(format!("--listen-peer-urls={}", url(at)));
    }
    Ok(cluster)
}

async fn start_all(cluster: &mut Cluster) -> Result<()> {
    (0..3).try_for_each(|at| cluster[at].spawn())?;
    for at in 0..3 {
        cluster[at].ready().await?;
    }
    Ok(())
}

async fn kill_all(cluster: &mut Cluster) -> Result<()> {
    for at in 0..3 {
        cluster[at].kill().await?;
    }
    Ok(())
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("it/testdata/stored/{name}.tar.gz"))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(())
}
