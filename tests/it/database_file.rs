//! `member/snap/db` is a database of etcd that follows the state (`server/docs/internals/decisions/0013-place-of-the-database.md`).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::snapshot::Copy;
use tests::{Client, Cluster, Member, Options, Program, Shape, eventually};

use crate::cluster::catch_up::{ENTRIES, fill, with_short_logs};
use crate::cluster::move_leader;
use crate::damage::tables::{self, Block};

pub fn database(member: &Member) -> PathBuf {
    member.data_dir().join("member/snap/db")
}

/// Returns when the member's file has this revision.
pub async fn until_copied(member: &Member, revision: i64) -> Result<()> {
    eventually("the file has the revision", || async {
        let found = Copy::revision_of(&database(member));
        ensure!(found >= Some(revision), "it has {found:?}");
        Ok(())
    })
    .await
}

/// Starts a new member on a copy of such a file.
async fn restored(file: &Path) -> Result<Member> {
    let mut member = Member::prepare(Options::new(Program::ours()))?;
    let output = member.restore(&Program::etcdutl(), file).arg("--skip-hash-check").output()?;
    ensure!(output.status.success(), "{output:?}");
    member.start_again().await?;
    Ok(member)
}

fn cp(from: &Path, to: &Path) -> Result<()> {
    let output = Command::new("cp").args([from, to]).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// The write at each revision: a key, and the length of its value. `None` is a delete.
type History = Arc<Mutex<BTreeMap<i64, (String, Option<usize>)>>>;

/// Puts, deletes and compacts, until the task is aborted. The member must stay the leader, so that each write has an answer.
async fn write(mut client: Client, seed: u64, history: History) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    loop {
        let key = format!("k/{}", rng.random_range(0..40));
        let (revision, len) = if rng.random_bool(0.3) {
            let delete = pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
            let deleted = client.kv.delete_range(delete).await?.into_inner();
            if deleted.deleted == 0 {
                continue;
            }
            (deleted.header.context("a header")?.revision, None)
        } else {
            let len = rng.random_range(0..100_000);
            (client.put(key.clone(), vec![b'v'; len]).await?.revision, Some(len))
        };
        history.lock().expect("no panic").insert(revision, (key, len));
        if rng.random_bool(0.03) {
            client.kv.compact(pb::CompactionRequest { revision, physical: false }).await?;
        }
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

async fn has_one_revision(file: &Path, history: &History) -> Result<()> {
    if let Some(etcdutl) = std::env::var_os("OFFICIAL_ETCDUTL_BIN") {
        // This runs bbolt's own check.
        let output = Command::new(etcdutl).args(["snapshot", "status"]).arg(file).output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    let output = Command::new(Program::etcdutl()).args(["snapshot", "verify"]).arg(file).output()?;
    ensure!(output.status.success(), "{output:?}");
    let member = restored(file).await?;
    let list = member.connect().await?.list("k/").await?;
    let revision = list.header.context("a header")?.revision;
    let mut expected = BTreeMap::new();
    for (key, len) in history.lock().expect("no panic").range(..=revision).map(|(_, write)| write.clone()) {
        match len {
            Some(len) => expected.insert(key, len),
            None => expected.remove(&key),
        };
    }
    let found = list.kvs.iter().map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.value.len()));
    ensure!(found.collect::<BTreeMap<_, _>>() == expected, "revision {revision} has other keys");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_during_writes_compactions_rewrites_transfers_repairs_and_kills_have_one_revision()
-> Result<()> {
    let seed = seeds::first();
    println!("SEED={seed}");
    let mut rng = StdRng::seed_from_u64(seed);
    let shape = with_short_logs(Shape::new(Program::ours(), 3)).arg("--election-timeout=5000");
    let mut cluster = Cluster::start(shape).await?;
    move_leader(&mut cluster, 0).await?;
    until_copied(&cluster[2], 1).await?;
    let history = History::default();
    let writer = tokio::spawn(write(cluster.client(0), seed, Arc::clone(&history)));
    let mut copies = Vec::new();
    for turn in 0..12 {
        match turn % 6 {
            1 => drop(cluster.client(2).maintenance.defragment(pb::DefragmentRequest {}).await?),
            3 => cluster[2].kill().await?,
            // The member then needs a transfer.
            4 if turn < 6 => drop(fill(&[cluster.client(0)], 0, ENTRIES, 10).await?),
            4 => tables::flip(&cluster[2].data_dir(), "rev", Block::Data)?,
            5 => cluster[2].start_again().await?,
            _ => {}
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..1_000))).await;
        copies.push(cluster.dir().join(format!("copy-{turn}")));
        cp(&database(&cluster[2]), &copies[turn])?;
    }
    // This finds the damage, unless the member has found it before.
    cluster.client(2).maintenance.defragment(pb::DefragmentRequest {}).await.ok();
    copies.push(cluster.dir().join("copy-in-repair"));
    cp(&database(&cluster[2]), &copies[12])?;
    let revision = cluster.client(0).put("last", "").await?.revision;
    until_copied(&cluster[2], revision).await?;
    if writer.is_finished() {
        return writer.await?;
    }
    writer.abort();
    for copy in copies {
        has_one_revision(&copy, &history).await.with_context(|| copy.display().to_string())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_leaves_all_data_and_an_idle_restart_writes_nothing() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    let revision = member.connect().await?.put("key", vec![b'v'; 5_000]).await?.revision;
    member.terminate().await?;
    ensure!(Copy::revision_of(&database(&member)) == Some(revision));
    member.start_again().await?;
    let revision = member.connect().await?.put("later", "").await?.revision;
    until_copied(&member, revision).await?;
    ensure!(!member.log().contains("wrote a new copy"), "it has not continued the file");
    member.storage_is_current().await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let modified = || database(&member).metadata()?.modified();
    let before = modified()?;
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    ensure!(modified()? == before);
    Ok(())
}

/// Regression: the call returned while the file still had all deleted data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defragmentation_returns_when_the_space_of_the_file_is_free() -> Result<()> {
    let member = Member::start(Program::ours()).await?;
    let mut client = member.connect().await?;
    for _ in 0..40 {
        client.put("key", vec![b'v'; 1 << 20]).await?;
    }
    let revision = client.put("key", "").await?.revision;
    until_copied(&member, revision).await?;
    ensure!(database(&member).metadata()?.len() > 40 << 20);

    client.kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
    client.maintenance.defragment(pb::DefragmentRequest {}).await?;
    let len = database(&member).metadata()?.len();
    ensure!(len < 10 << 20, "the file has {len} bytes");
    Ok(())
}

/// Regression: the last read for the file started a merge, which deleted a table file of the last flush. The state before
/// the last record of the manifest then lacked that file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_starts_without_the_last_record_that_its_stop_added_to_the_manifest() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    let client = member.connect().await?;
    until_copied(&member, client.put("k/early", "").await?.revision).await?;
    client.put("k/late", "").await?;
    member.terminate().await?;
    let is_manifest = |path: &PathBuf| path.to_string_lossy().contains("MANIFEST-");
    let files = fs::read_dir(member.data_dir().join("member/snap/state/db"))?;
    let manifest = files.flatten().map(|file| file.path()).find(is_manifest).context("a manifest")?;
    let mut bytes = fs::read(&manifest)?;
    let end = bytes.len();
    bytes[end - 16..].fill(0);
    fs::write(&manifest, bytes)?;
    member.start_again().await?;
    ensure!(member.connect().await?.list("k/").await?.kvs.len() == 2);
    Ok(())
}

/// Without its guard, etcd replaces the folder of the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_that_starts_by_mistake_exits_and_harms_nothing() -> Result<()> {
    let Some(etcd) = Program::etcd_or_skip() else { return Ok(()) };
    let mut member = Member::start(Program::ours()).await?;
    until_copied(&member, member.connect().await?.put("key", "").await?.revision).await?;
    member.connect().await?.put("only in the log", "").await?;
    member.kill().await?;
    for flags in [&[][..], &["--force-new-cluster"]] {
        let mut command = Command::new("timeout");
        command.arg("30").arg(etcd.path()).arg("--data-dir").arg(member.data_dir()).args(flags);
        command.args([
            "--listen-client-urls",
            &member.client_url(),
            "--advertise-client-urls",
            &member.client_url(),
        ]);
        let output = command.args(["--listen-peer-urls", &member.peer_listen_url()]).output()?;
        ensure!(matches!(output.status.code(), Some(1 | 2)), "{output:?}");
    }
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(client.get("only in the log").await?.is_some());
    until_copied(&member, client.put("later", "").await?.revision).await
}

/// Regression: the member took the new file for a foreign database, and did not start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcds_offline_defragmentation_harms_nothing() -> Result<()> {
    let (Some(_), Some(etcdutl)) = (Program::etcd_or_skip(), std::env::var_os("OFFICIAL_ETCDUTL_BIN")) else {
        return Ok(());
    };
    let mut member = Member::start(Program::ours()).await?;
    let revision = member.connect().await?.put("key", "").await?.revision;
    member.terminate().await?;
    let output = Command::new(etcdutl).args(["defrag", "--data-dir"]).arg(member.data_dir()).output()?;
    ensure!(output.status.success() && Copy::revision_of(&database(&member)).is_none(), "{output:?}");
    member.start_again().await?;
    until_copied(&member, revision).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_becomes_the_data_of_a_member_only_on_request() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    member.connect().await?.put("key", "").await?;
    member.terminate().await?;
    let copy = member.dir().join("copy");
    cp(&database(&member), &copy)?;
    member.wipe()?;
    fs::create_dir_all(member.data_dir().join("member/snap"))?;
    cp(&copy, &database(&member))?;
    member.spawn()?;
    crate::damage::ends_with(&mut member, "--force-new-cluster").await?;
    member.options_mut().args.push("--force-new-cluster".to_owned());
    member.start_again().await?;
    ensure!(member.connect().await?.get("key").await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_or_cut_file_comes_back_and_a_foreign_one_is_not_replaced() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    let client = member.connect().await?;
    let revision = client.put("key", "").await?.revision;
    until_copied(&member, revision).await?;
    fs::remove_file(database(&member))?;
    until_copied(&member, revision).await?;
    fs::File::options().write(true).open(database(&member))?.set_len(8192)?;
    let guard = member.data_dir().join("member/wal/not-for-etcd.wal");
    fs::remove_file(&guard)?;
    eventually("both files are whole again", || async {
        ensure!(guard.exists() && database(&member).metadata()?.len() > 8192);
        Ok(())
    })
    .await?;

    member.storage_is_current().await?;
    let snapshot = crate::snapshot::stream(&client).await?;
    let new = member.data_dir().join("new");
    fs::write(&new, &snapshot)?;
    fs::rename(new, database(&member))?;
    member.logs("another program has put a database").await?;
    member.terminate().await?;
    ensure!(fs::read(database(&member))? == snapshot);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_text_marker_frees_the_space() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    until_copied(&member, 1).await?;
    member.terminate().await?;
    member.options_mut().args.push("--db-marker=text".to_owned());
    member.start_again().await?;
    member.terminate().await?;
    ensure!(fs::read_to_string(database(&member))?.contains("no backup"));
    Ok(())
}

/// Regression: the text marker replaced the only sound copy of the data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_member_keeps_its_last_copy_and_the_salvage_names_it() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    fill(&[member.connect().await?], 0, 200, 1_000).await?;
    member.terminate().await?;
    tables::flip(&member.data_dir(), "rev", Block::Data)?;
    member.start_again().await?;
    ensure!(member.connect().await?.list("fill/").await.is_err(), "it has not found the damage");
    member.terminate().await?;
    member.options_mut().args.push("--db-marker=text".to_owned());
    member.start_again().await?;
    member.terminate().await?;

    // The log would still have all writes.
    fs::remove_dir_all(member.data_dir().join("member/wal"))?;
    let last = member.data_dir().join("member/snap/last-copy.db");
    let mut salvage = Command::new(Program::etcdutl());
    let output = salvage
        .args(["snapshot", "salvage"])
        .arg(member.data_dir())
        .arg(member.dir().join("saved"))
        .output()?;
    let advice = format!("{} has all data up to revision 201", last.display());
    ensure!(String::from_utf8_lossy(&output.stdout).contains(&advice), "{output:?}");
    let restored = restored(&last).await?;
    ensure!(restored.connect().await?.list("fill/").await?.kvs.len() == 200);
    Ok(())
}
