//! Damaged files cost no write, and stop only their own member (`server/docs/internals/decisions/0030-damaged-files.md`).

mod alone;
mod blocks;
pub mod harm;
mod history;
mod lone;
mod members;
mod repairs;
mod rules;
mod salvage;
mod sectors;
pub mod tables;
pub mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb::{DefragmentRequest, HashKvRequest};
use recovery::LogEnd;
use tests::{Cluster, Member, Program, eventually, files};

/// The content of each file in a directory, except for the lock, which has the number of the last process.
pub fn content(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    files::list(dir)?
        .into_iter()
        .filter(|name| !name.ends_with("member/lock"))
        .map(|name| Ok((name.clone(), std::fs::read(dir.join(name))?)))
        .collect()
}

pub fn is_unchanged(dir: &Path, before: &BTreeMap<PathBuf, Vec<u8>>) -> Result<()> {
    let after = content(dir)?;
    let changed = before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name));
    ensure!(*before == after, "these files have changed: {:?}", changed.collect::<Vec<_>>());
    Ok(())
}

/// A running member logs this when it finds a damaged block.
const FINDING: &str = "this member's data is damaged";

/// A member logs this when it has got its data from the others.
const REPAIRED: &str = "this member has repaired itself";

/// Starts a member. False: it has refused, has changed nothing, and has printed the command that saves its data. True: it is
/// ready, or has ended at an entry that needs a damaged block.
async fn starts(member: &mut Member) -> Result<bool> {
    let before = content(&member.data_dir())?;
    member.spawn()?;
    let Err(error) = member.ready().await else { return Ok(true) };
    if !member.runs() && member.log().contains(FINDING) {
        return Ok(true);
    }
    ensure!(member.exited()?.is_some_and(|status| status.code() == Some(1)), error);
    let command = format!("etcdutl snapshot salvage {}", member.data_dir().display());
    ensure!(member.log().contains(&command), "it gives no advice: {}", member.log_tail());
    is_unchanged(&member.data_dir(), &before).map_err(|changed| changed.context(error))?;
    Ok(false)
}

/// Kills a member after it has recorded the end of its log. Before that, a lost end looks like a power cut.
pub async fn kill_at_rest(member: &mut Member) -> Result<()> {
    let last = member.connect().await?.status().await?.raft_applied_index;
    kill_after_entry(member, last).await
}

async fn kill_after_entry(member: &mut Member, last: u64) -> Result<()> {
    eventually("the member records the end of its log", || async {
        let end = LogEnd::read(&member.data_dir().join("member"), 0).and_then(|end| end.synced.state.last);
        ensure!(end.is_some_and(|end| end.position.log_index().get() >= last), "{end:?}");
        Ok(())
    })
    .await?;
    member.kill().await
}

/// Merges the table files into the lowest level.
async fn defragment(member: &Member) -> Result<()> {
    member.connect().await?.maintenance.defragment(DefragmentRequest {}).await?;
    Ok(())
}

/// Waits until a member that must not go on has ended with this text.
pub async fn ends_with(member: &mut Member, text: &str) -> Result<()> {
    let status = member.wait_exit(Duration::from_secs(60)).await?;
    ensure!(!status.success() && member.log().contains(text), "{status}: {}", member.log_tail());
    Ok(())
}

/// Waits until all members have the same revision and the same hash.
async fn are_equal(cluster: &Cluster) -> Result<()> {
    eventually("equal hashes", || async {
        let mut hashes = BTreeSet::new();
        for mut client in cluster.clients() {
            let answer = client.maintenance.hash_kv(HashKvRequest::default()).await?.into_inner();
            hashes.insert((answer.hash_revision, answer.hash));
        }
        ensure!(hashes.len() == 1, "{hashes:?}");
        Ok(())
    })
    .await
}

pub fn request_repair(member: &Member) -> Result<()> {
    let output =
        std::process::Command::new(Program::etcdutl()).arg("repair").arg(member.data_dir()).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Runs our `etcdutl snapshot salvage` on a directory.
fn salvage(dir: &Path, to: &Path, flags: &[&str]) -> Result<std::process::Output> {
    let mut command = std::process::Command::new(Program::etcdutl());
    Ok(command.args(["snapshot", "salvage"]).arg(dir).arg(to).args(flags).output()?)
}
