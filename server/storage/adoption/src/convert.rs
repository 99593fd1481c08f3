//! Makes the state and the log of a member from the files of etcd.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use datadir::{DataDir, Disk, EtcdFiles, Founding, Identity, Member, Places, storage_files_max};
use histories::{Lineage, Origin, Pedigree};
use numbering::EtcdTerm;
use raftformat::founders;
use snapshot::bbolt::Database;
use snapshot::directory::{LogEnd, Restored};
use state::snapshot::{ImportError, Progress, Restore};
use tracing::{info, warn};

use crate::{first_log, requests};

/// The number of log lines that report the progress.
const PROGRESS_LINES: u64 = 10;

/// The warning about an alarm CORRUPT that no comparison has cleared.
pub(super) const ACCUSED: &str = "etcd's alarm CORRUPT may concern the data of this member, and stays after the move: check the data, and then run `etcdctl alarm disarm`";

/// The relation of the member that converts its directory to the other members.
#[derive(Debug, Clone, Copy, Default)]
pub struct Standing {
    /// True: it continues without them.
    pub is_alone: bool,
    /// True: a majority has the same data.
    pub is_confirmed: bool,
}

/// Converts the data directory of an etcd that has stopped, without starting a member. Its member will be alone in the
/// cluster. `alone`: also if the cluster has other members, which may have later writes.
///
/// # Errors
/// When etcd has never run on the directory, its data is invalid, or the disk fails.
pub fn adopt_offline(
    data_dir: &Path,
    wal_dir: &Path,
    alone: bool,
    v2_keys: V2Keys,
) -> anyhow::Result<Identity> {
    let places = Places::of(data_dir, wal_dir);
    ensure!(places.member.is_dir(), "{} is not a data directory of etcd", data_dir.display());
    let (dir, disk) = DataDir::open(places)?;
    ensure!(matches!(disk, Disk::OfEtcd(_)), "no etcd has run on {}", data_dir.display());
    let left = EtcdFiles::read(dir.places(), true)?;
    let members = left.restored.members.len() + left.log_end.as_ref().map_or(0, |end| end.removed.len());
    ensure!(
        alone || members == 1,
        "its cluster has {members} members: start a member with --adopt on each of their directories, or use --force to continue with this one alone"
    );
    if let Some(end) = &left.log_end
        && let Some(dropped) = v2_keys.check(end)?
    {
        warn!("{dropped}");
    }
    let standing = Standing { is_alone: true, is_confirmed: false };
    let founding = convert(&dir, &left, state::Options::new(data_dir).memory_budget, standing, &|_, _| {})?;
    let identity = founding.identity;
    dir.take_over(&left, founding)?;
    Ok(identity)
}

/// The operator's decision about keys of the v2 API, which no conversion keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum V2Keys {
    /// They stop the move. The text is the flag with which the operator can give them up.
    Refuse(&'static str),
    /// The move leaves them in etcd's files.
    Drop,
}

impl V2Keys {
    /// Returns the warning about the dropped keys, if there are any.
    ///
    /// # Errors
    /// If etcd has such keys, and the operator has not given them up.
    pub fn check(self, end: &LogEnd) -> anyhow::Result<Option<String>> {
        let Some(first) = end.v2_keys.first() else { return Ok(None) };
        let count = end.v2_keys.len();
        let found = format!(
            "etcd has keys of the v2 API, which this server does not serve (keys: {count}, the first is {first:?})"
        );
        match self {
            Self::Drop => Ok(Some(format!("{found}: they stay only in etcd's files"))),
            Self::Refuse(flag) => bail!(
                "{found}. Nothing was changed: start etcd again, and copy the keys that you need to the v3 API. Then move without \
                 the v2 keys: add {flag}"
            ),
        }
    }
}

/// Creates the state and the log of this member beside etcd's files. [`DataDir::take_over`] then moves them to their
/// places. `memory` is the budget of the state. Calls `report(done, total)` with numbers of bytes, about ten times.
///
/// # Errors
/// When the data is invalid, or the disk fails.
pub fn convert(
    dir: &DataDir,
    left: &EtcdFiles,
    memory: usize,
    standing: Standing,
    report: &dyn Fn(u64, u64),
) -> anyhow::Result<Founding> {
    let db = &left.db;
    info!(path = %db.display(), "taking over the directory");
    let mut founding = founding(left.restored.clone());
    founding.adopted = left.log_end.as_ref().map(|end| end.last);
    if standing.is_alone {
        founding.founders.retain(|member| member.id == founding.identity.member_id);
        founding.founders.iter_mut().for_each(|member| member.is_learner = false);
    }
    let image = Database::open(db)?;
    let commands = match &left.log_end {
        Some(end) => commands(&image, end, founding.identity.member_id, standing)?,
        None => Vec::new(),
    };
    let mut places = dir.create_dirs()?;
    let nodes = founders(&founding);
    let applied = match &left.log_end {
        Some(end) => first_log::continuation(nodes.len(), EtcdTerm::new(end.last.term)),
        None => first_log::begin(nodes.len()),
    };
    let voters: BTreeSet<u64> = match left.log_end {
        // The other members get their vote when they have the data of this one.
        Some(_) => BTreeSet::from([founding.identity.member_id]),
        None => nodes.iter().map(|node| node.id).collect(),
    };
    let membership = first_log::membership(&nodes, voters.clone())?;
    let order = Restore { applied, membership, nodes };
    let mut options = state::Options::new(&places.state);
    options.memory_budget = memory;
    options.open_files_max = storage_files_max();
    let continues = places.state.exists();
    let import = || state::snapshot::restore(options.clone(), &image, &order, &mut progress(&image, report));
    let mut made = left.while_checksummed(import);
    // After a full disk, the next start can use the incomplete state.
    if continues
        && let Err(ImportError::Fault(error)) = &made
        && !state::error::is_full_disk(error)
    {
        warn!(%error, "cannot use the incomplete state of an earlier start: starting again");
        places = dir.recreate_dirs()?;
        made = import();
    }
    if let Some(error) = made.as_ref().err().filter(|error| state::error::is_full_disk(error)) {
        bail!(
            "take over {}: {error}; the conversion needs room for a second copy of these {} bytes: enlarge the disk, and start again",
            db.display(),
            image.image_len()
        );
    }
    let state = made.with_context(|| format!("take over {}", db.display()))?;
    if state.keys_without_lease > 0 {
        warn!(keys = state.keys_without_lease, "keys are attached to leases that the snapshot does not have");
    }
    founding.lineage = Lineage::of(match left.log_end {
        Some(_) => Pedigree::draw(Origin::Etcd),
        None => Pedigree::newcomer(origin_of_restore(state.checksum, &voters)),
    });
    founding.begin_if_alone();
    let requests = commands.len();
    first_log::create_log(&places.wal, founding.identity.member_id, applied, &voters, commands)?;
    info!(
        revision = state.revision,
        "compact-revision" = state.compacted,
        records = state.taken.records,
        "records-of-an-earlier-start" = state.already_written,
        "requests-from-the-log" = requests,
        "took over the directory"
    );
    Ok(founding)
}

/// With `--archive`, a restore keeps the cluster's id, whatever its members are. So only the origin tells two lists apart.
fn origin_of_restore(checksum: u64, voters: &BTreeSet<u64>) -> Origin {
    Origin::Restore(checksum ^ datadir::ids::cluster_id(&Vec::from_iter(voters.iter().copied())))
}

/// The commands that follow the state of the database in the log of the member `own`.
fn commands(image: &Database, end: &LogEnd, own: u64, standing: Standing) -> anyhow::Result<Vec<Bytes>> {
    let mut commands = requests::commands(image, &end.requests).context("the last requests in etcd's log")?;
    for member in requests::accused(image, &end.requests)? {
        // The data of the other members is replaced. Their alarms would only block the cluster.
        if standing.is_confirmed || ![own, 0].contains(&member) {
            warn!(
                "member-id" = format!("{member:x}"),
                "disarming etcd's alarm CORRUPT: all members get the data of this one"
            );
            commands.push(requests::disarm(member));
        } else {
            warn!("{ACCUSED}");
        }
    }
    Ok(commands)
}

/// Reports the progress to the log and to `report`.
fn progress(image: &Database, report: &dyn Fn(u64, u64)) -> impl FnMut(Progress) {
    let of = image.image_len();
    let mut reported = 0;
    let part = (of / PROGRESS_LINES).max(1);
    move |step: Progress| {
        if step.bytes / part > reported {
            reported = step.bytes / part;
            info!(records = step.records, bytes = step.bytes, of, "taking over");
            report(step.bytes, of);
        }
    }
}

pub(super) fn founding(restored: Restored) -> Founding {
    let identity = identity(&restored);
    let founders = restored.members.into_iter().map(|member| Member {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_urls,
        is_learner: member.is_learner,
        ..Member::default()
    });
    Founding { founders: founders.collect(), ..Founding::of_joiner(identity, Vec::new(), Pedigree::ZERO) }
}

/// The ids of the cluster and the member. They stay.
pub fn identity(restored: &Restored) -> Identity {
    Identity { cluster_id: restored.cluster_id, member_id: restored.member_id }
}

#[cfg(test)]
mod tests;
