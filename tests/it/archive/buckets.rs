//! The archive in a bucket with a narrow key, and beside other objects.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::SystemTime;

use anyhow::{Result, ensure};
use tests::bucket::{Bucket, Objects};
use tests::{Member, Options, Program, eventually};

use super::tools::snapshot;
use crate::program;

const URL: &str = "s3://bucket/archive";

async fn start_archiving(bucket: &Bucket) -> Result<Member> {
    let mut options = Options::new(program()).arg(format!("--archive={URL}")).arg("--archive-interval=100ms");
    options.env.extend(bucket.variables().map(|(name, value)| (name.to_owned(), value)));
    Member::start_with(options).await
}

/// Writes a key, and waits until the archive restores it.
async fn write_and_restore(member: &Member, bucket: &Bucket, key: &str) -> Result<()> {
    let revision = member.connect().await?.put(key, "paid").await?.revision;
    let args = ["get", URL, key, "--print-value-only", &format!("--rev={revision}")];
    eventually("the archive has the key", || async {
        let value = snapshot(Program::etcdutl(), &args, &bucket.variables())?;
        ensure!(value == "paid\n", "{value}");
        Ok(())
    })
    .await
}

/// Regression: if a missing object got the status 403, the loss of the newest state stopped the archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_state_is_replaced_with_a_key_for_one_folder() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let bucket = Bucket::start(Objects::default())?;
    bucket.objects().hides_missing = true;
    let member = start_archiving(&bucket).await?;
    write_and_restore(&member, &bucket, "first").await?;
    let names = bucket.objects().names();
    for name in names.iter().filter(|name| name.starts_with("archive/base/")) {
        bucket.objects().remove(name);
    }
    write_and_restore(&member, &bucket, "second").await
}

/// Regression: the tools took the empty object for a damaged snapshot. The leader took the other object for a state of
/// another cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_objects_do_not_disturb_the_archive() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut objects = Objects::default();
    for name in ["archive", "archive/base/db-1/2026-12-31.db", "archive/base//a", "archive/log/../a"] {
        objects.put(name, "", SystemTime::now());
    }
    let bucket = Bucket::start(objects)?;
    let mut member = start_archiving(&bucket).await?;
    write_and_restore(&member, &bucket, "order").await?;
    member.terminate().await?;
    snapshot(Program::etcdutl(), &["verify", URL, "--max-age=1h"], &bucket.variables()).map(drop)
}

/// Regression: each save listed all objects of an archive below its folder, twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_does_not_list_the_folders_below() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut objects = Objects::default();
    for number in 0..30 {
        objects.put(&format!("archive/log/{number}"), "", SystemTime::now());
    }
    let bucket = Bucket::start(objects)?;
    let pages = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&pages);
    bucket.fail(move |request| {
        counter.fetch_add(request.name.is_empty().into(), Relaxed);
        None
    });
    let member = Member::start_with(Options::new(program())).await?;
    let args = ["save", "s3://bucket", "--keep=1", "--endpoints", &member.client_url()];
    snapshot(Program::etcdctl(), &args, &bucket.variables())?;
    // One list finds the new name, and one finds the old snapshots.
    ensure!(pages.load(Relaxed) == 2, "{pages:?}");
    Ok(())
}
