//! Removes old objects.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use objects::Store;

use crate::plan::{Expiry, Listing};
use crate::{Base, Branch, Error, catalog, inspect};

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
/// If an object cannot be listed, read or removed. The next call continues. If another cluster writes the archive too: then
/// nothing is removed.
pub async fn expire(
    store: &Store,
    current: Branch,
    keep: Duration,
    checked: &mut Checked,
) -> Result<usize, Error> {
    let mut listing = catalog::listing(store).await?;
    if let Some(rival) = listing.rival(current) {
        return Err(Error::Rival(rival));
    }
    let Expiry { bases, logs, .. } = checked_expiry(store, &listing, current, keep, checked).await?;
    let mut removed = remove(store, bases.iter().map(ToString::to_string).collect()).await?;
    removed += remove(store, logs.iter().map(ToString::to_string).collect()).await?;

    listing.bases.retain(|base| !bases.contains(&base.name));
    remove(store, listing.outdated_records(current, keep)).await?;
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
