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

use std::sync::Arc;

use adoption::{Standing, V2Keys, accused, convert, identity};
pub(super) use cluster::running_report;
use cluster::stopped::{Decision, StoppedCluster};
use config::Config;
use config::value::V2Deprecation;
use datadir::{DataDir, EtcdFiles, Founding, Member};
use histories::Pedigree;
use net::dial::Dialer;
use raft::transport::http::PeerHttp;
use snapshot::bbolt::Database;
use snapshot::directory::{Digest, Position};
use tracing::{info, warn};
use trust::Evidence;

use crate::systemd;
use crate::waiting::blocking;

const UNCHANGED: &str = "this member cannot move alone, and has changed nothing";

/// Converts a directory of etcd's format to the data directory of a member.
///
/// In a cluster that has stopped, this waits until the voters have reported. `http` answers them.
///
/// # Errors
/// When the database is invalid, the disk fails, or a running member does not have the data of this one.
pub async fn adopt(dir: DataDir, config: &Config, dialer: &Dialer, http: &PeerHttp) -> anyhow::Result<()> {
    let left = Arc::new(EtcdFiles::read(dir.places(), config.flags.adopt || config.flags.adopt_reversibly)?);
    dir.lock_log()?;
    match running::release(&left, config, dialer).await {
        Ok(Some(release)) => return running::take_place(dir, left, config, release).await,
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
    let files = left.clone();
    let mut stopped = blocking(move || stopped_cluster(&files, is_forced)).await?;
    let mut standing = Standing::default();
    if let Some(stopped) = &mut stopped {
        let decision = loop {
            tokio::select! {
                decision = systemd::wait_for(stopped.decide(dialer, http)) => break decision?,
                // Without this report, no other member continues the cluster alone. So only a later look counts.
                () = running::appears(&left, config, dialer) => http.withdraw_adoption(),
            }
            if let Ok(Some(release)) = running::release(&left, config, dialer).await {
                return running::take_place(dir, left, config, release).await;
            }
        };
        match decision {
            Decision::Join { peers, adopted, pedigree } => {
                return join(dir, left, peers, adopted, pedigree).await;
            }
            Decision::Continue { is_confirmed, .. } => {
                standing = Standing { is_alone: is_forced, is_confirmed }
            }
        }
    }
    let memory = usize::try_from(config.flags.memory_budget.0).unwrap_or(usize::MAX);
    let target = dir.clone();
    let files = left.clone();
    let mut founding = blocking(move || convert(&target, &files, memory, standing, &report)).await?;
    // The conversion can take minutes. Meanwhile, somebody may have started etcd again on the other members.
    if let Some(stopped) = &mut stopped {
        match systemd::wait_for(stopped.decide(dialer, http)).await? {
            Decision::Join { peers, adopted, pedigree } => {
                return join(dir, left, peers, adopted, pedigree).await;
            }
            Decision::Continue { adopted, .. } => founding.adopted = Some(adopted),
        }
        // The others now count this member as busy. So a late voter with a newer log does not continue too.
        http.withdraw_adoption();
    }
    blocking(move || dir.take_over(&left, founding)).await
}

/// The cluster of the etcd that has run on the directory. If it has other members, this reads the whole database.
fn stopped_cluster(left: &EtcdFiles, is_forced: bool) -> anyhow::Result<Option<StoppedCluster>> {
    let Some(end) = &left.log_end else { return Ok(None) };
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

/// Gives up the data of this member. It gets the state from the running members, which continued with the log up to
/// `adopted`.
async fn join(
    dir: DataDir,
    left: Arc<EtcdFiles>,
    peers: Vec<Member>,
    adopted: Position,
    pedigree: Pedigree,
) -> anyhow::Result<()> {
    let founding =
        Founding { adopted: Some(adopted), ..Founding::of_joiner(identity(&left.restored), peers, pedigree) };
    info!("another member has continued the cluster: this one joins it, and gets the data from there");
    blocking(move || dir.recreate_dirs().and_then(|_| dir.take_over(&left, founding))).await
}
