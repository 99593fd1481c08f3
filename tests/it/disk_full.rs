//! Members on a full disk.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp,
    SnapshotRequest, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use tests::{Client, Member, Options, Program, eventually, skipped};

use crate::database_file::{database, until_copied};
use crate::program;
use crate::watch::{Stream, watch};

/// A small file system. It is unmounted when the test ends.
struct Disk {
    dir: tempfile::TempDir,
}

impl Disk {
    /// Returns `None` if the test may not mount.
    fn mount(mebibytes: u32) -> Result<Option<Disk>> {
        let dir = tempfile::tempdir()?;
        let size = format!("size={mebibytes}m");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir.path()).output()?;
        Ok(mounted.status.success().then_some(Disk { dir }))
    }

    fn grow(&self, mebibytes: u32) -> Result<()> {
        let size = format!("remount,size={mebibytes}m");
        let status = Command::new("mount").args(["-o", &size]).arg(self.dir.path()).status()?;
        ensure!(status.success(), "the disk cannot grow");
        Ok(())
    }

    /// Uses up the free space except for some MiB. Returns the file that has the rest.
    fn fill_but(&self, mebibytes: u64) -> Result<PathBuf> {
        let filler = self.dir.path().join("filler");
        let file = File::options().create(true).append(true).open(&filler)?;
        loop {
            let bytes = file.metadata()?.blocks() * 512 + self.free_bytes()? - (mebibytes << 20);
            file.set_len(bytes)?;
            match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
                // The member has taken some space meanwhile.
                Err(Errno::NOSPC) => {}
                allocated => return Ok(allocated.map(|()| filler)?),
            }
        }
    }

    /// Like [`Disk::fill_but`], after the member has freed all the space that it can.
    async fn squeeze_to(&self, member: &Member, mebibytes: u64) -> Result<PathBuf> {
        eventually("the member frees its reserve", || async {
            self.fill_but(1)?;
            ensure!(member.log().contains("freed reserved space"));
            Ok(())
        })
        .await?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.fill_but(mebibytes)
    }

    fn free_bytes(&self) -> Result<u64> {
        let disk = statvfs(self.dir.path())?;
        Ok(disk.f_bavail * disk.f_frsize)
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

/// Uses up the free space of a disk.
fn fill(path: &Path) -> Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    for piece in [vec![1; 1 << 20], vec![1; 4096], vec![1; 1]] {
        loop {
            match file.write_all(&piece) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(())
}

/// A transaction that puts this many keys of `LEN` bytes, without values.
fn puts_of_random_keys<const LEN: usize>(rng: &mut StdRng, keys: usize, lease: i64) -> TxnRequest {
    let success = Vec::from_iter((0..keys).map(|_| {
        let key = rng.random::<[u8; LEN]>().to_vec().into();
        RequestOp { request: Some(Request::RequestPut(PutRequest { key, lease, ..Default::default() })) }
    }));
    TxnRequest { success, ..Default::default() }
}

/// Converts the directory to format 1 of an earlier release, which had the state in another place. The next start
/// converts it back.
fn to_format_1(member: &Path) -> Result<()> {
    let snap = member.join("snap");
    let identity = member.join("quorate-format");
    std::fs::remove_file(snap.join("db"))?;
    std::fs::remove_file(member.join("wal/not-for-etcd.wal")).ok();
    for entry in std::fs::read_dir(snap.join("state"))? {
        let entry = entry?;
        std::fs::rename(entry.path(), snap.join(entry.file_name()))?;
    }
    std::fs::remove_dir(snap.join("state"))?;
    for name in ["identity-copy", "log-end"] {
        std::fs::remove_file(snap.join(name))?;
    }
    let log = member.join("wal");
    for segment in tests::files::list(&log)?.iter().filter(|file| file.extension() == Some("seg".as_ref())) {
        std::fs::rename(log.join(segment), log.join(segment.with_extension("log")))?;
    }
    let text = std::fs::read_to_string(&identity)?;
    let rest = text.strip_prefix("format 7\nformat 2\n").with_context(|| text.clone())?;
    let (rest, _) = rest.split_once("lineage ").with_context(|| text.clone())?;
    Ok(std::fs::write(identity, format!("format 1\n{rest}"))?)
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Unmounts lazily, because processes of the test may still use the disk.
        Command::new("umount").arg("-l").arg(self.dir.path()).status().ok();
    }
}

/// Regression: the member ended, although it held a reserve, spare files and a long log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_uses_up_its_disk_and_then_refuses_puts() -> Result<()> {
    let Some(disk) = Disk::mount(500)? else {
        skipped("a full disk", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let mut options = Options::new(program());
    options.data_dir = Some(disk.path());
    let mut member = Member::start_with(options).await?;
    let client = member.connect().await?;
    until_copied(&member, 1).await?;
    let value = |at: u64| StdRng::seed_from_u64(at).random::<[u8; 100_000]>().repeat(10);
    let mut acknowledged = 0;
    let refusal = loop {
        match client.put(format!("k/{acknowledged}"), value(acknowledged)).await {
            Ok(_) => acknowledged += 1,
            Err(refusal) => break refusal,
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    ensure!(refusal.message().ends_with("database space exceeded"), "{refusal}: {}", member.log_tail());
    ensure!(acknowledged > 350, "it has stored only {acknowledged} MB");

    // The copy in etcd's format has made way.
    ensure!(database(&member).is_file() && std::fs::read(database(&member)).is_err());
    ensure!(member.metric("quorate_database_file_missing")? == 1.0);
    let report = crate::doctor::examine(&member.client_url(), &[])?.report.to_string();
    ensure!(report.contains("has no data, so a copy of it fails: its disk lacks"), "{report}");

    member.kill().await?;
    disk.grow(4_000)?;
    member.start_again().await?;
    let client = member.connect().await?;
    for at in 0..acknowledged {
        ensure!(
            client.get(format!("k/{at}")).await?.is_some_and(|kv| kv.value == value(at)),
            "k/{at} is lost"
        );
    }
    until_copied(&member, client.put("after", "1").await?.revision).await
}

/// Regression test: a killed member did not start again on a full disk, because the storage engine could not write its
/// manifest. The member must start after each kill. It must answer reads, delete and compact, and accept writes again
/// once the disk has space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_member_starts_on_a_full_disk() -> Result<()> {
    let Some(disk) = Disk::mount(200)? else {
        skipped("a start on a full disk", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let mut options = Options::new(program());
    options.data_dir = Some(disk.path());
    let mut member = Member::start_with(options).await?;
    let client = member.connect().await?;
    for at in 0..100 {
        client.put(format!("k/{}", at % 50), vec![b'x'; 100_000]).await?;
    }
    let filler = disk.dir.path().join("filler");
    for start in 1..=3 {
        member.kill().await?;
        if start == 1 && program().is_ours() {
            to_format_1(&disk.path().join("member"))?;
        }
        fill(&filler)?;
        member.start_again().await.with_context(|| format!("start {start} on a full disk"))?;
        let client = member.connect().await?;
        ensure!(client.get("k/7").await?.is_some_and(|kv| kv.value.len() == 100_000), "it answers reads");
        let refused = client.put("more", "1").await.expect_err("a put needs space");
        ensure!(refused.message() == "etcdserver: mvcc: database space exceeded", "{refused}");
        let delete = DeleteRangeRequest { key: format!("k/{start}").into(), ..Default::default() };
        let deleted = client.kv.clone().delete_range(delete).await?.into_inner();
        ensure!(deleted.deleted == 1, "it deletes");
        let revision = deleted.header.context("a header")?.revision;
        client.kv.clone().compact(CompactionRequest { revision, physical: true }).await?;
        client.maintenance.clone().defragment(DefragmentRequest {}).await?;
    }
    std::fs::remove_file(&filler)?;
    eventually("it takes writes again", || async { Ok(member.connect().await?.put("more", "1").await?) })
        .await?;
    ensure!(member.connect().await?.count("k/").await? == 47, "all but what was deleted is there");
    Ok(())
}

/// Regression: the member accepted writes while RocksDB had no room to merge its files, until they hung without a message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_refuses_writes_after_a_merge_has_found_the_disk_full() -> Result<()> {
    let Some(disk) = Disk::mount(400)? else {
        skipped("a full disk under a merge", "tmpfs cannot be mounted here");
        return Ok(());
    };
    // The member flushes after about 100 entries.
    let mut options = Options::new(program()).arg("--snapshot-count=20");
    options.data_dir = Some(disk.path());
    let member = Member::start_with(options).await?;
    let mut client = member.connect().await?;
    let mut rng = StdRng::seed_from_u64(0);
    // Each flush repeats the first key of each changed page. With longer keys, the flushes would fill the disk before a merge.
    for _ in 0..130 {
        client.kv.txn(puts_of_random_keys::<2_500>(&mut rng, 100, 0)).await?;
    }
    client.maintenance.defragment(DefragmentRequest {}).await?;
    // The new keys and their flushes fit. A merge with the 32 MB of old keys does not, and begins after eight flushes or a few more.
    let filler = disk.squeeze_to(&member, 24).await?;
    eventually("it accepts writes", || async { Ok(client.put("k", "1").await?) }).await?;
    while client.put(rng.random::<[u8; 2_500]>().to_vec(), "").await.is_ok() {
        // The member goes on purging its log.
        if disk.free_bytes()? > 25 << 20 {
            disk.fill_but(24)?;
        }
    }
    eventually("it refuses writes although a flush would fit", || async {
        let rocksdb_log = std::fs::read(disk.path().join("member/snap/state/db/LOG"))?;
        ensure!(String::from_utf8_lossy(&rocksdb_log).contains("No space left"), "no merge has failed");
        ensure!(disk.free_bytes()? > 10 << 20, "the disk is full");
        client.put("k", "1").await.err().context("it accepts them")
    })
    .await?;
    disk.fill_but(1)?;
    lacks_space_to_defragment(&client).await?;
    let refused = client.put("k", "2").await.expect_err("a put needs space");
    ensure!(refused.message() == "etcdserver: mvcc: database space exceeded", "{refused}");
    let delete = DeleteRangeRequest { key: "k".into(), ..Default::default() };
    ensure!(client.kv.delete_range(delete).await?.into_inner().deleted == 1, "it deletes");
    std::fs::remove_file(&filler)?;
    eventually("it accepts writes again", || async { Ok(client.put("k", "3").await?) }).await?;
    client.maintenance.defragment(DefragmentRequest {}).await?;
    Ok(())
}

/// Regression: after a defragmentation had failed, the member refused writes. After a second one, it exited.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defragmentation_needs_room_for_the_live_data_and_does_no_harm_without_it() -> Result<()> {
    let Some(disk) = Disk::mount(400)? else {
        skipped("a defragmentation on a full disk", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let (member, mut client) = member_with_merged_values(&disk, 300).await?;
    forget(&mut client, "k/100", "k/110").await?;
    disk.squeeze_to(&member, 12).await?;
    eventually("it accepts writes", || async { Ok(client.put("after", "1").await?) }).await?;
    for _ in 0..10 {
        lacks_space_to_defragment(&client).await?;
        client.put("after", "1").await?;
    }

    // 1 MB is live. etcd needs no more room than this either.
    forget(&mut client, "k/020", "k/300").await?;
    disk.fill_but(2)?;
    let before = disk.free_bytes()?;
    client.maintenance.defragment(DefragmentRequest {}).await?;
    ensure!(disk.free_bytes()? > before + 12_000_000, "the space of 14 MB of values is free");
    eventually("it accepts writes", || async { Ok(client.put("after", "2").await?) }).await?;
    ensure!(client.count("k/").await? == 20, "the other keys are there");
    Ok(())
}

/// Regression: the download kept the old files, so a second merge found the disk full, and the member refused writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defragmentation_beside_a_stalled_download_leaves_room_for_writes() -> Result<()> {
    let Some(disk) = Disk::mount(400)? else {
        skipped("a defragmentation beside a download", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let (member, mut client) = member_with_merged_values(&disk, 800).await?;
    let mut download = member.connect().await?.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    download.message().await?;
    forget(&mut client, "k/100", "k/800").await?;

    disk.squeeze_to(&member, 60).await?;
    eventually("it accepts writes", || async { Ok(client.put("after", "1").await?) }).await?;
    lacks_space_to_defragment(&client).await?;
    let mut rng = StdRng::seed_from_u64(1);
    for at in 0..200 {
        client.put(format!("after/{at}"), rng.random::<[u8; 50_000]>().to_vec()).await?;
    }
    Ok(())
}

/// Starts a member whose files have `count` values of 50 KB, from the key `k/000`.
async fn member_with_merged_values(disk: &Disk, count: usize) -> Result<(Member, Client)> {
    let mut options = Options::new(program());
    options.data_dir = Some(disk.path());
    let member = Member::start_with(options).await?;
    let mut client = member.connect().await?;
    let mut rng = StdRng::seed_from_u64(0);
    for at in 0..count {
        client.put(format!("k/{at:03}"), rng.random::<[u8; 50_000]>().to_vec()).await?;
    }
    client.maintenance.defragment(DefragmentRequest {}).await?;
    Ok((member, client))
}

/// Deletes a range of keys, and compacts their history.
async fn forget(client: &mut Client, from: &'static str, to: &'static str) -> Result<()> {
    let delete = DeleteRangeRequest { key: from.into(), range_end: to.into(), ..Default::default() };
    let revision = client.kv.delete_range(delete).await?.into_inner().header.context("a header")?.revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    Ok(())
}

async fn lacks_space_to_defragment(client: &Client) -> Result<()> {
    let answer = client.maintenance.clone().defragment(DefragmentRequest {}).await;
    let failed = answer.err().context("a defragmentation needs space")?;
    ensure!(failed.message().contains("no space left on device; enlarge the disk"), "{failed}");
    Ok(())
}

/// On a full disk, a restore and the first start after a restore fail with a clear error. Both succeed once the disk
/// has space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_ends_a_restore_and_a_first_start() -> Result<()> {
    let Some(disk) = Disk::mount(5)? else {
        skipped("a full disk under a restore", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let source = Member::start(program()).await?;
    let client = source.connect().await?;
    // Random values, because compression cannot make them smaller.
    let value = |at: u64| {
        let mut value = vec![0; 1 << 16];
        StdRng::seed_from_u64(at).fill(&mut value[..]);
        value
    };
    for at in 0..160 {
        client.put(format!("k/{at}"), value(at)).await?;
    }
    let file = source.dir().join("file");
    let mut save = Command::new(Program::etcdctl());
    save.args(["--endpoints", &source.client_url(), "snapshot", "save"]).arg(&file);
    ensure!(save.output()?.status.success(), "saved");
    let mut options = Options::new(program());
    options.data_dir = Some(disk.path());
    let mut member = Member::prepare(options)?;

    let refused = member.restore(&Program::etcdutl(), &file).output()?;
    let stderr = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && stderr.contains("No space left on device"), "{stderr}");
    ensure!(stderr.contains("snap/db"), "it names the file: {stderr}");
    ensure!(!disk.path().exists(), "it leaves nothing");
    disk.grow(16)?;
    ensure!(member.restore(&Program::etcdutl(), &file).output()?.status.success(), "restored");

    let error = format!("{:#}", member.start_again().await.expect_err("there is no space for both"));
    ensure!(error.to_lowercase().contains("no space left"), "{error}");
    ensure!(disk.path().join("member/snap/db").is_file(), "what the restore left is there");
    disk.grow(400)?;
    member.start_again().await?;
    let client = member.connect().await?;
    for at in 0..160 {
        let pair = client.get(format!("k/{at}").as_str()).await?;
        ensure!(pair.is_some_and(|pair| pair.value == value(at)), "{at}");
    }
    Ok(())
}

/// Regression: if the index waited for a flush that then found the disk full, the first start hung without a message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_ends_a_first_start_that_waits_for_a_flush() -> Result<()> {
    let Some(disk) = Disk::mount(100)? else {
        skipped("a full disk under a flush", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let source = Member::start(program()).await?;
    let mut client = source.connect().await?;
    let mut rng = StdRng::seed_from_u64(0);
    // With a lease, more columns are written. So the write buffers fill sooner.
    let lease = client.lease.lease_grant(LeaseGrantRequest { ttl: 3_600, id: 0 }).await?.into_inner().id;
    for _ in 0..500 {
        client.kv.txn(puts_of_random_keys::<150>(&mut rng, 128, lease)).await?;
    }
    let file = source.dir().join("file");
    let mut save = Command::new(Program::etcdctl());
    save.args(["--endpoints", &source.client_url(), "snapshot", "save"]).arg(&file);
    ensure!(save.output()?.status.success(), "saved");
    let mut options = Options::new(program()).arg("--memory-budget=16MiB");
    options.data_dir = Some(disk.path());
    let mut member = Member::prepare(options)?;
    ensure!(member.restore(&Program::etcdutl(), &file).output()?.status.success(), "restored");
    for free in [1, 3, 6] {
        disk.grow((file.metadata()?.len() >> 20) as u32 + free)?;
        let error = format!("{:#}", member.start_again().await.expect_err("there is no space for both"));
        ensure!(error.contains("ended with") && error.to_lowercase().contains("no space left"), "{error}");
    }
    Ok(())
}

/// Regression: the history that a slow watcher needed filled the disk, and the member refused all puts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_disk_keeps_no_compacted_history_for_a_watcher() -> Result<()> {
    let Some(disk) = Disk::mount(500)? else {
        skipped("a full disk", "tmpfs cannot be mounted here");
        return Ok(());
    };
    let mut options = Options::new(program());
    options.data_dir = Some(disk.path());
    let member = Member::start_with(options).await?;
    let mut writer = member.connect().await?;
    let mut stream = Stream::open(&member.connect().await?, watch("import")).await?;
    ensure!(stream.next().await?.created);
    let mut revision = 0;
    for _ in 0..40 {
        revision = writer.put("import", vec![0; 500_000]).await?.revision;
    }
    disk.squeeze_to(&member, 40).await?;
    writer.kv.compact(CompactionRequest { revision, physical: true }).await?;
    let mut events = 0;
    while events < 40 {
        let response = stream.next().await?;
        if response.canceled {
            return Ok(());
        }
        events += response.events.len();
    }
    anyhow::bail!("the member has kept the history")
}
