//! Proves an archive: restores its newest state, and compares a hash with the one that the cluster has recorded.

use std::path::{Path, PathBuf};

use objects::Store;
use state::HashKv;

use crate::checksum::{self, Checksum};
use crate::restore::{Progress, Restore, Restored, Target};
use crate::{Branch, Error};

/// The result of [`newest`].
#[derive(Debug)]
pub struct Verified {
    /// The newest state.
    pub restored: Restored,
    /// Its snapshot file.
    pub file: PathBuf,
    /// Its HashKV.
    pub hash: HashKv,
    /// The newest hash of the cluster, and the hash of the restored state after the same entry. `None`: the cluster has
    /// recorded none since its newest whole state.
    pub compared: Option<(Checksum, HashKv)>,
    /// A hash of the cluster after the restored state. It proves that the archive has lost its newest entries.
    pub later: Option<Checksum>,
}

impl Verified {
    /// Returns true if the restored state is not the one that the cluster had.
    pub fn differs(&self) -> bool {
        self.compared.is_some_and(|(recorded, found)| {
            (recorded.hash, recorded.revision, recorded.compact_revision)
                != (found.hash, found.hash_revision, found.compact_revision)
        })
    }
}

/// Restores the newest state as [`restore::state`](crate::restore::state) does, and hashes it on the way.
///
/// # Errors
/// If the restore fails, or the object with the newest hash is damaged.
pub async fn newest(
    store: &Store,
    branch: Option<Branch>,
    dir: &Path,
    progress: Progress<'_>,
) -> Result<Verified, Error> {
    // The leader writes a hash after its entries. So the later list of the entries has them all.
    let hashes = checksum::list(store).await?;
    let mut restore = Restore::begin(store, branch, Target::Newest, dir, progress).await?;
    let base = restore.base();
    let last = restore.last();
    let newest = hashes.into_iter().rfind(|(branch, _)| *branch == base.branch);
    let recorded = match newest {
        Some((branch, index)) => Some(Checksum::read(store, branch, index).await?),
        None => None,
    };
    let mut compared = None;
    if let Some(recorded) = recorded.filter(|recorded| recorded.index <= last) {
        restore.apply_until(recorded.index, progress).await?;
        let found = restore.hash_kv()?;
        // A hash from before the whole state still holds if no key has changed in between.
        let holds =
            (recorded.revision, recorded.compact_revision) == (found.hash_revision, found.compact_revision);
        compared = (recorded.index >= base.at.index || holds).then_some((recorded, found));
    }
    restore.apply_until(last, progress).await?;
    let hash = match compared.filter(|(recorded, _)| recorded.index == last) {
        Some((_, found)) => found,
        None => restore.hash_kv()?,
    };
    let later = recorded.filter(|recorded| recorded.index > last);
    let (restored, state) = restore.end();
    let file = state.into_file()?;
    snapshot::file::append_digest(&file).map_err(|error| Error::File { path: file.clone(), error })?;
    Ok(Verified { restored, file, hash, compared, later })
}
