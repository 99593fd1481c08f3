//! The directory of a member that gets a new id, because its log is damaged. After a crash at any of these steps, the
//! next start continues the replacement.
//!
//! ```text
//!   member/rejoin          the cluster has removed the old id
//!   member.replaced/       the old files; the member may only join their cluster
//!   member/damaged/        the same files, once the member has its new id
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use durable::Batch;
use serde::{Deserialize, Serialize};

use super::aside;
use crate::files::{entries, name_of};
use crate::layout::{ASIDE_REPLACED, DAMAGED, OUTVOTED, Places, REJOIN};

/// The facts that a member needs to join its cluster again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejoin {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// True if the old member was a learner.
    pub is_learner: bool,
    /// Its peer URLs.
    pub own_urls: Vec<String>,
    /// The peer URLs of the other members.
    pub peer_urls: Vec<String>,
    /// The finding that ended the old member.
    pub reason: String,
}

/// An unfinished replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced {
    /// The facts that the old member has left.
    pub rejoin: Rejoin,
    /// The folder with its files.
    pub old_files: PathBuf,
}

pub(crate) fn unfinished(places: &Places) -> anyhow::Result<Option<Replaced>> {
    let old_files = aside::folder(places, ASIDE_REPLACED);
    if !old_files.exists() {
        return Ok(None);
    }
    let path = old_files.join(REJOIN);
    let rejoin = read(&path).with_context(|| format!("read {}", path.display()))?;
    Ok(Some(Replaced { rejoin, old_files }))
}

/// Moves the old files from `member.replaced` to `member/damaged`. Returns that folder.
pub(crate) fn take_in_old_files(places: &Places) -> anyhow::Result<PathBuf> {
    let old = aside::folder(places, ASIDE_REPLACED);
    let kept = places.member.join(DAMAGED);
    take_in(places, &old, &kept).with_context(|| format!("move {} to {}", old.display(), kept.display()))?;
    Ok(kept)
}

fn take_in(places: &Places, old: &Path, kept: &Path) -> io::Result<()> {
    let mut batch = Batch::default();
    // The files of an earlier repair.
    batch.remove(&old.join(DAMAGED))?;
    // `member/damaged` is deleted after the data check, but only the operator may delete an outvoted state.
    for path in entries(old)?.iter().filter(|path| name_of(path).starts_with(OUTVOTED)) {
        batch.move_into(path, &places.member)?;
    }
    batch.sync()?;
    batch.rename(old, kept)?;
    batch.sync()
}

fn read(path: &Path) -> anyhow::Result<Rejoin> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}
