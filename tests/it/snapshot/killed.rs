//! A restore, or the first start after it, is killed and repeated.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Member, Options, Program};

use super::{restore_for, stream};
use crate::program;

/// A member with 3,000 keys under `k/`, and the path of its snapshot.
async fn source_of_pairs() -> Result<(Member, PathBuf)> {
    let source = Member::start(program()).await?;
    let client = source.connect().await?;
    for at in 0..3000 {
        client.put(format!("k/{at}"), vec![b'v'; 2000]).await?;
    }
    let file = source.dir().join("file");
    std::fs::write(&file, stream(&client).await?)?;
    Ok((source, file))
}

/// A killed restore leaves a complete directory, or one on which no member starts. In the second case, the restore can
/// be repeated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_restore_can_be_repeated() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let (_source, file) = source_of_pairs().await?;
    let mut refused = 0;
    let mut whole = 0;
    for wait_ms in [10, 50, 100, 200, 400, 1000, 3000] {
        let mut member = Member::prepare(Options::new(program()))?;
        let data_dir = member.data_dir();
        let mut child =
            member.restore(&Program::etcdutl(), &file).stderr(std::process::Stdio::null()).spawn()?;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        child.kill()?;
        child.wait()?;
        // If the restore was killed before it wrote anything, a start would create a new cluster, as without a restore.
        if !data_dir.join("member").exists() && data_dir.join("member.restoring").exists() {
            let error = member.start_again().await.expect_err("half a restore");
            ensure!(format!("{error:#}").contains("has not finished"), "{error:#}");
            refused += 1;
        }
        if !data_dir.join("member").exists() {
            restore_for(&member, &file, 0)?;
        } else {
            whole += 1;
        }
        member.start_again().await.with_context(|| format!("after {wait_ms} ms"))?;
        ensure!(member.connect().await?.count("k/").await? == 3000);
        member.kill().await?;
    }
    eprintln!("of 7 restores that were killed {refused} were half done, {whole} were done");
    Ok(())
}

/// A member that is killed during its first start on a restored directory starts again, and has all data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_first_start_can_be_repeated() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let (_source, file) = source_of_pairs().await?;
    let mut under_way = 0;
    let mut done = 0;
    for wait_ms in [30, 100, 200, 400, 1000] {
        let mut member = Member::prepare(Options::new(program()))?;
        restore_for(&member, &file, 0)?;
        let data = member.data_dir();
        // The second start finds the files that the first one has left.
        for wait_ms in [wait_ms, wait_ms / 2] {
            member.spawn()?;
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            member.kill().await?;
            under_way += u32::from(data.join("member/snap/taking-over").exists());
        }
        done += u32::from(data.join("member/snap/state/db").is_dir());
        member.start_again().await.with_context(|| format!("after {wait_ms} ms"))?;
        ensure!(member.connect().await?.count("k/").await? == 3000);
        ensure!(!data.join("member/snap/taking-over").exists());
        member.kill().await?;
    }
    eprintln!(
        "of 10 first starts that were killed {under_way} were half done; {done} of 5 directories were taken over"
    );
    Ok(())
}
