//! A dry run of the move: reads a directory of etcd as `--adopt` does, and converts its database in another place.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, ensure};
use datadir::{EtcdFiles, Identity, Places};
use raftformat::founders;
use snapshot::bbolt::Database;
use snapshot::directory::Position;
use state::snapshot::{ImportError, Restore};

use crate::convert::{ACCUSED, V2Keys, founding};
use crate::{first_log, member_name, requests};

/// The facts about a directory that can move.
#[derive(Debug)]
pub struct Outlook {
    /// The ids of the cluster and the member. They stay.
    pub identity: Identity,
    /// The names of all members.
    pub members: Vec<String>,
    /// The last entry in the log. `None`: the directory was restored, and no member has run on it.
    pub last: Option<Position>,
    /// The revision of the database.
    pub revision: i64,
    /// The number of requests that only the log has.
    pub requests: usize,
    /// The disk space for the converted data, in bytes.
    pub needed_bytes: u64,
    /// Sentences about data that does not move, or may be damaged.
    pub warnings: Vec<String>,
}

/// Finds out whether a directory of etcd can move. Writes only to the empty directory `scratch`. Calls
/// `progress(done, total)` with numbers of bytes.
///
/// # Errors
/// The reason why the move would fail, or why `scratch` cannot be used.
pub fn check(
    data_dir: &Path,
    wal_dir: &Path,
    scratch: &Path,
    v2_keys: V2Keys,
    progress: &mut dyn FnMut(u64, u64),
) -> anyhow::Result<Outlook> {
    let left = EtcdFiles::inspect(&Places::of(data_dir, wal_dir))?;
    let image = Database::open(&left.db)?;
    let last = left.log_end.as_ref().map(|end| end.last);
    let end = left.log_end.clone().unwrap_or_default();
    let mut warnings = Vec::from_iter(v2_keys.check(&end)?);
    let commands = requests::commands(&image, &end.requests).context("the last requests in etcd's log")?;

    let founding = founding(left.restored.clone());
    let identity = founding.identity;
    let nodes = founders(&founding);
    let membership = first_log::membership(&nodes, BTreeSet::from([identity.member_id]))?;
    let order = Restore { applied: first_log::begin(nodes.len()), membership, nodes };
    let options = state::Options::new(scratch.join("db"));
    let state = match state::snapshot::restore(options, &image, &order, &mut |step| progress(step.bytes, image.image_len())) {
        Err(ImportError::Fault(fault)) => Err(fault).with_context(|| {
            format!("the check is incomplete, because it cannot write to {} (set TMPDIR to a directory with space for a copy of the data)", scratch.display())
        }),
        made => made.with_context(|| format!("{} is damaged (move the other members without it, or restore a snapshot)", left.db.display())),
    }?;

    let needed_bytes = bytes_in(scratch).with_context(|| format!("read {}", scratch.display()))?;
    let disk = rustix::fs::statvfs(&left.db).with_context(|| format!("the disk of {}", left.db.display()))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    // The move does not need the space of this trial.
    let is_same_disk = rustix::fs::stat(scratch)?.st_dev == rustix::fs::stat(&left.db)?.st_dev;
    ensure!(
        is_same_disk || free > needed_bytes,
        "the move needs {} on the disk of {}, but only {} are free: enlarge the disk",
        gotext::size(needed_bytes),
        data_dir.display(),
        gotext::size(free)
    );

    let members: Vec<_> = left.restored.members.iter().chain(&end.removed).collect();
    for id in requests::accused(&image, &end.requests)? {
        let accused = members.iter().find(|member| member.id == id);
        warnings.push(match accused.map_or_else(|| format!("the member {id:x}"), |member| member_name(member)) {
            _ if members.len() == 1 && [identity.member_id, 0].contains(&id) => ACCUSED.to_owned(),
            name => format!("etcd's alarm CORRUPT names {name}: move all members together with --adopt, so that they compare their data"),
        });
    }
    if state.keys_without_lease > 0 {
        warnings.push(format!(
            "{} keys are attached to missing leases, and will not expire",
            state.keys_without_lease
        ));
    }
    let members = members.into_iter().map(member_name).collect();
    Ok(Outlook {
        identity,
        members,
        last,
        revision: state.revision,
        requests: commands.len(),
        needed_bytes,
        warnings,
    })
}

/// The size of all files below a directory.
fn bytes_in(dir: &Path) -> io::Result<u64> {
    let bytes = |entry: fs::DirEntry| match entry.metadata()? {
        metadata if metadata.is_dir() => bytes_in(&entry.path()),
        metadata => Ok(metadata.len()),
    };
    fs::read_dir(dir)?.map(|entry| bytes(entry?)).sum()
}
