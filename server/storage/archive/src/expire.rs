//! Removes old objects.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use objects::Store;

use crate::plan::{Expiry, Listing};
use crate::{Base, Branch, Error, catalog, checksum, inspect};

/// How many objects are removed at the same time. A day of objects then takes three minutes on a link of 300 ms.
const REMOVALS_MAX: usize = 16;

/// The states that were read. With them, the next try after a failure does not read these states again.
#[derive(Debug, Default)]
pub struct Checked {
    whole: Vec<Base>,
    damaged: Vec<Base>,
}

/// Removes the objects of a cluster that are not needed to go back by the time `keep`. Returns their number. The newest
/// state stays in any case. A state replaces older objects only if it is whole, so this reads it first.
///
/// # Errors
/// If an object cannot be listed, read or removed. The next call continues.
pub async fn expire(
    store: &Store,
    current: Branch,
    keep: Duration,
    checked: &mut Checked,
) -> Result<usize, Error> {
    let hashes = checksum::list(store).await?;
    let mut listing = catalog::listing(store).await?;
    let Expiry { bases, logs, .. } = checked_expiry(store, &listing, current, keep, checked).await?;
    let mut removed = remove(store, bases.iter().map(ToString::to_string).collect()).await?;
    removed += remove(store, logs.iter().map(ToString::to_string).collect()).await?;

    listing.bases.retain(|base| !bases.contains(&base.name));
    let mut unused = Vec::new();
    for hashes in hashes.chunk_by(|a, b| a.0 == b.0).filter(|all| all[0].0.cluster_id == current.cluster_id) {
        // Only the newest hash of a branch is compared. Those since the newest state stay for a running command.
        let newest = hashes[hashes.len() - 1];
        let from =
            listing.bases_of(newest.0).last().map_or(u64::MAX, |base| base.name.at.index.min(newest.1));
        let older = hashes.iter().filter(|(_, index)| *index < from);
        unused.extend(older.map(|&(branch, index)| checksum::name(branch, index)));
    }
    remove(store, unused).await?;
    Ok(removed)
}

/// A plan that relies only on whole states.
async fn checked_expiry(
    store: &Store,
    listing: &Listing,
    current: Branch,
    keep: Duration,
    Checked { whole, damaged }: &mut Checked,
) -> Result<Expiry, Error> {
    loop {
        let expiry = listing.expiry(current, keep, damaged);
        let Some(&base) = expiry.relies_on.iter().find(|base| !whole.contains(*base)) else {
            return Ok(expiry);
        };
        match inspect::state(store, base).await {
            Ok(()) => whole.push(base),
            // Without its key, a state cannot be checked. So it replaces nothing, and expires with a later one.
            Err(Error::Store(objects::Error::UnknownKey { .. } | objects::Error::Encrypted { .. })) => {
                damaged.push(base)
            }
            Err(error) if error.is_damage() => damaged.push(base),
            Err(error) => return Err(error),
        }
    }
}

/// Removes objects until the store refuses one. Then checks that the first one is gone.
async fn remove(store: &Store, names: Vec<String>) -> Result<usize, objects::Error> {
    let count = names.len();
    let first = names.first().cloned();
    let removals = stream::iter(names).map(|name| async move { store.remove(&name).await });
    let mut removals = removals.buffer_unordered(REMOVALS_MAX);
    while let Some(removed) = removals.next().await {
        removed?;
    }
    let Some(first) = first else { return Ok(0) };
    match store.head(&first).await {
        // Without the permission to list the whole bucket, S3 refuses to say that an object is missing.
        Err(objects::Error::Missing { .. } | objects::Error::Denied { .. }) => Ok(count),
        Err(error) => Err(error),
        Ok(_) => {
            let reason = "the store has confirmed its removal, but still has it".to_owned();
            Err(objects::Error::Failed { url: store.url_of(&first), reason })
        }
    }
}
