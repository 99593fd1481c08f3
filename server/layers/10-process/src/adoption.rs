//! Converts a directory of etcd's format at the first start on it: one that `etcdutl snapshot restore` made, or with
//! `--adopt` one on which etcd has run.
//!
//! The crate [`::adoption`] converts the files. This module decides whether this member does so.
//!
//! While other members speak etcd's protocol, or with `--adopt-reversibly`, this one takes etcd's place among them ([`running`]).
//!
//! In a cluster that has stopped, only the member with the newest sound data converts its directory ([`cluster`]).
//! The others keep their files aside, and get the state from that member. Clients wait for these [`copies`].

mod cluster;
pub(super) mod copies;
mod running;
mod trust;

use adoption::{Standing, V2Keys, accused, convert, identity};
use anyhow::Context;
pub(super) use cluster::running_report;
use cluster::{Decision, StoppedCluster};
use config::Config;
use config::value::V2Deprecation;
use datadir::{DataDir, Founding, Member, RestoredDir};
use net::dial::Dialer;
use raft::transport::http::PeerHttp;
use snapshot::bbolt::Database;
use snapshot::directory::{Digest, Position};
use tracing::{info, warn};
use trust::Evidence;

use super::systemd;

const UNCHANGED: &str = "this member cannot move alone, and has changed nothing";

/// Converts a directory of etcd's format to the data directory of a member. Does nothing to any other directory.
///
/// In a cluster that has stopped, this waits until all voters have reported. `http` answers them.
///
/// # Errors
/// When the database is invalid, the disk fails, or a running member does not have the data of this one.
pub async fn adopt(
    dir: DataDir,
    config: &Config,
    dialer: &Dialer,
    http: &PeerHttp,
) -> anyhow::Result<DataDir> {
    let Some(left) = dir.restored_dir() else { return Ok(dir) };
    match running::release(left, config, dialer).await {
        Ok(Some(release)) => return running::take_place(dir, config, release).await,
        Ok(None) => {}
        Err(error) if config.flags.adopt_reversibly || left.log_end.is_none() => {
            return Err(error.context(UNCHANGED));
        }
        // The others may be about to stop.
        Err(error) => warn!(error = format!("{error:#}"), "{UNCHANGED}; it waits until all members stop"),
    }
    let v2_keys = match config.flags.v2_deprecation {
        V2Deprecation::WriteOnly => V2Keys::Refuse("--v2-deprecation=write-only-drop-data"),
        V2Deprecation::WriteOnlyDropData | V2Deprecation::Gone => V2Keys::Drop,
    };
    if let Some(end) = &left.log_end
        && let Some(dropped) = v2_keys.check(end)?
    {
        warn!("{dropped}");
    }
    let is_forced = config.flags.force_new_cluster;
    let (dir, mut stopped) =
        blocking(move || stopped_cluster(&dir, is_forced).map(|stopped| (dir, stopped))).await?;
    let mut standing = Standing::default();
    if let Some(stopped) = &mut stopped {
        let decision = loop {
            let left = dir.restored_dir().context("there is nothing to take over")?;
            tokio::select! {
                decision = systemd::wait_for(stopped.decide(dialer, http)) => break decision?,
                // Without this report, no other member continues the cluster alone. So only a later look counts.
                () = running::appears(left, config, dialer) => http.withdraw_adoption(),
            }
            if let Ok(Some(release)) = running::release(left, config, dialer).await {
                return running::take_place(dir, config, release).await;
            }
        };
        match decision {
            Decision::Join { peers, adopted } => return join(dir, peers, adopted).await,
            Decision::Continue { is_confirmed, .. } => {
                standing = Standing { is_alone: is_forced, is_confirmed }
            }
        }
    }
    let memory = usize::try_from(config.flags.memory_budget.0).unwrap_or(usize::MAX);
    let (mut dir, mut founding) =
        blocking(move || convert(&dir, memory, standing, &report).map(|founding| (dir, founding))).await?;
    // The conversion can take minutes. Meanwhile, somebody may have started etcd again on the other members.
    if let Some(stopped) = &mut stopped {
        match systemd::wait_for(stopped.decide(dialer, http)).await? {
            Decision::Join { peers, adopted } => return join(dir, peers, adopted).await,
            Decision::Continue { adopted, .. } => founding.adopted = Some(adopted),
        }
    }
    blocking(move || dir.take_over(founding).map(|()| dir)).await
}

/// The cluster of the etcd that has run on the directory. If it has other members, this reads the whole database.
fn stopped_cluster(dir: &DataDir, is_forced: bool) -> anyhow::Result<Option<StoppedCluster>> {
    let Some(left @ RestoredDir { log_end: Some(end), .. }) = dir.restored_dir() else { return Ok(None) };
    let mut evidence = Evidence::default();
    if left.restored.members.len() + end.removed.len() > 1 {
        info!("hashing the database, to compare it with those of the other members");
        let image = Database::open(&left.db)?;
        match accused(&image, &end.requests).and_then(|accused| Ok((accused, Digest::of(&image)?))) {
            Ok((accused, digest)) => {
                evidence.accused = accused;
                evidence.digest = Some(digest);
            }
            Err(error) => {
                warn!(error = format!("{error:#}"), "cannot read the database of etcd");
                evidence.is_unreadable = true;
            }
        }
    }
    Ok(Some(StoppedCluster::new(&left.restored, end, evidence, is_forced)))
}

/// Reports the progress of the conversion to systemd.
fn report(done: u64, total: u64) {
    systemd::notify(&format!("STATUS=taking over the directory: {done} of {total} bytes"));
}

/// Does work on files in a thread of its own.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let done = systemd::wait_for(tokio::task::spawn_blocking(work)).await;
    done.context("the thread that takes over the directory")?
}

/// Gives up the data of this member. It gets the state from the running members, which continued with the log up to
/// `adopted`.
async fn join(mut dir: DataDir, peers: Vec<Member>, adopted: Position) -> anyhow::Result<DataDir> {
    let Some(left) = dir.restored_dir() else { return Ok(dir) };
    let identity = identity(&left.restored);
    let founding =
        Founding { identity, founders: Vec::new(), peers, adopted: Some(adopted), follows_etcd: false };
    info!("another member has continued the cluster: this one joins it, and gets the data from there");
    blocking(move || dir.start_empty(founding).map(|()| dir)).await
}
