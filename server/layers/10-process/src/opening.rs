//! Opens the data directory, and finds a member id with which its data can be used.

use anyhow::{Context, ensure};
use config::Config;
use datadir::{DataDir, Founding, Repairs};
use diagnosis::GUIDES;
use net::dial::Dialer;
use raft::transport::http::PeerHttp;
use tracing::warn;

use super::auto_membership::survivor::{self, Survival};
use super::auto_membership::{self, Beginning, restore};
use super::parts::{self, Stored};
use super::restored::FencedRestore;
use super::{adoption, bootstrap, describe, discovery, replacement, runbooks};

/// A member that may start.
pub(super) struct Opened {
    pub dir: DataDir,
    pub founding: Founding,
    pub stored: Stored,
    /// The progress of `--survivor`, if it names this member.
    pub survival: Option<Survival>,
    /// True if the member id was already stored in the directory. False: the member has just got it.
    pub is_restart: bool,
}

/// Returns when the member has an id and usable data. That may need the other members.
pub(super) async fn open_member(
    config: &mut Config,
    mut opened: DataDir,
    dialer: &Dialer,
    http: &PeerHttp,
) -> anyhow::Result<Opened> {
    loop {
        let is_restart = opened.founding().is_some();
        let (dir, founding) = founding(config, opened, dialer, http).await?;
        let repairs = Repairs::open(dir.places(), usize::try_from(config.flags.max_repairs_per_day)?);
        if let Some(rejoin) = dir.rejoin()? {
            let old_files = dir.finish_replacement(&rejoin, &repairs)?.display().to_string();
            warn!(
                reason = rejoin.reason,
                old_files,
                "this member has repaired itself: it has a new id, and gets its data from the others; check its disk"
            );
        }
        let survival = survivor::progress(config, &dir)?;
        // `--survivor` cannot act by mistake: it has seen that the majority is lost.
        http.set_forced(config.flags.force_new_cluster && survival != Some(Survival::Due));
        config.flags.force_new_cluster |= survival == Some(Survival::Due);
        describe(config, &founding);
        match parts::inspect(config, &founding, repairs.clone()) {
            Ok(stored) => {
                // As etcd does, the first start ignores the flag.
                if config.flags.force_new_cluster && is_restart {
                    check_forced(&founding, &stored)?;
                }
                return Ok(Opened { dir, founding, stored, survival, is_restart });
            }
            Err(refusal) => overcome(config, dir, &repairs, refusal, dialer, http).await?,
        }
        opened = open_directory(config)?;
    }
}

/// Prepares another attempt to open a member whose stored data is unusable. Either an outdated fence is lifted, or the member
/// gives up its id, and the next attempt joins the cluster under a new one.
///
/// # Errors
/// If neither is possible.
async fn overcome(
    config: &Config,
    dir: DataDir,
    repairs: &Repairs,
    refusal: anyhow::Error,
    dialer: &Dialer,
    http: &PeerHttp,
) -> anyhow::Result<()> {
    if let Some(restore) = FencedRestore::find(&dir, &refusal) {
        if restore.try_to_lift(&dir, dialer, http).await? {
            return Ok(());
        }
        if !replacement::is_wanted(config, repairs) {
            return Err(FencedRestore::advise(&refusal));
        }
    }
    replacement::retire(config, dir, repairs, refusal, dialer).await
}

/// Refuses `--force-new-cluster` on a member that has joined others, and has not received their data.
fn check_forced(founding: &Founding, stored: &Stored) -> anyhow::Result<()> {
    let has_joined = !founding.peers.is_empty() && !founding.follows_etcd;
    let last_resort = match founding.adopted {
        Some(_) => format!(
            "go back to etcd's files in the folder member.etcd: see {GUIDES}/server/docs/migrate.md#move-in-place"
        ),
        None => format!("restore a backup: see {GUIDES}/server/docs/backups.md#restore"),
    };
    ensure!(
        !(has_joined && stored.is_empty()),
        "--force-new-cluster is set, but this member has not received the data of its cluster: start a member that has it; \
         if all of those are lost, {last_resort}"
    );
    Ok(())
}

/// Opens and locks the data directory.
pub(super) fn open_directory(config: &Config) -> anyhow::Result<DataDir> {
    DataDir::make_way_for_restore(&config.data_dir, &config.wal_dir)?;
    DataDir::set_aside_if_replaced(&config.data_dir, &config.wal_dir)?;
    if config.flags.force_new_cluster {
        DataDir::forget_removal(&config.data_dir)?;
    } else if config.flags.auto_membership {
        DataDir::set_aside_if_removed(&config.data_dir, &config.wal_dir)?;
    }
    let open = if config.flags.adopt || config.flags.adopt_reversibly {
        DataDir::open_or_adopt
    } else {
        DataDir::open
    };
    open(&config.data_dir, &config.wal_dir)
}

/// The id of this member, and the first members of its cluster. `--initial-*` and `--discovery-*` apply only to the first
/// start.
async fn founding(
    config: &Config,
    mut dir: DataDir,
    dialer: &Dialer,
    http: &PeerHttp,
) -> anyhow::Result<(DataDir, Founding)> {
    if let Some(founding) = dir.founding().cloned() {
        if !config.flags.discovery_endpoints.0.is_empty() {
            warn!(
                "wal-dir" = %config.wal_dir.display(),
                "discovery token is ignored since cluster already initialized; valid logs are found"
            );
        }
        return Ok((dir, founding));
    }
    if let Some(rejoin) = dir.rejoin()? {
        ensure!(
            !config.flags.force_new_cluster,
            "--force-new-cluster is set, but this member has given up its id, because its log was damaged; use another member, \
             or save the old files with `etcdutl snapshot salvage {} salvaged.db`",
            dir.replaced().display()
        );
        let founding = replacement::rejoin(config, &dir, &rejoin, dialer).await;
        dir.save_founding(founding.clone())?;
        return Ok((dir, founding));
    }
    let members = discovery::members(config).await?;
    runbooks::check_mounts_for_pods(config, &dir)?;
    let beginning = match config.flags.auto_membership {
        true => auto_membership::found_or_join(config, &members, &dir, dialer, http).await?,
        false => {
            let founding = bootstrap::create_or_join(config, &members, dialer).await;
            Beginning::Member(founding.map_err(anyhow::Error::msg)?)
        }
    };
    match beginning {
        Beginning::Member(founding) => {
            runbooks::until_safe_to_begin(&dir, &founding, dialer, http).await?;
            dir.save_founding(founding)?;
        }
        Beginning::Restore => {
            restore::run(config, dir).await?;
            dir = adoption::adopt(open_directory(config)?, config, dialer, http).await?;
        }
    }
    let founding = dir.founding().cloned().context("the directory has no record of its member")?;
    Ok((dir, founding))
}
