//! Reads from the store what the decisions of a leader need, and checks that the newest second can be restored.

use bytes::Bytes;
use futures::StreamExt as _;
use objects::{Seal, Store};
use snapshot::file::{Checker, Verdict};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use crate::catalog::{self, Listed};
use crate::part::Damage;
use crate::plan::{self, Access, Place};
use crate::{Base, Branch, Error, Log, Moment, checksum, restore};

/// How many states, and how many objects with entries, are tried before a key counts as wrong.
const SAMPLES_MAX: usize = 4;

/// The states of a branch, and its newest objects with entries. Both are ordered by their last entries.
///
/// # Errors
/// If the store cannot be listed.
pub async fn newest(store: &Store, branch: Branch) -> Result<(Vec<Base>, Vec<Log>), objects::Error> {
    let bases = names(catalog::bases(store, branch).await?);
    // While a state is written, the entries still refer to the one before it, or to 0 if there is none.
    let mut folders: Vec<u64> = bases.iter().rev().take(2).map(|base| base.at.index).chain([0]).collect();
    folders.dedup();
    let mut logs = Vec::new();
    for folder in folders {
        logs.extend(names(catalog::logs_since(store, branch, folder).await?));
    }
    logs.sort_by_key(|log| log.end.index);
    Ok((bases, logs))
}

/// Tries the keys of the store on the objects that [`newest`] has found.
///
/// # Errors
/// If the store does not answer.
pub async fn access(store: &Store, bases: &[Base], logs: &[Log]) -> Result<Access, objects::Error> {
    let branch = bases.first().map(|base| base.branch);
    let mut bases = bases.iter().rev().map(ToString::to_string);
    let mut logs = logs.iter().rev().map(ToString::to_string);
    let mut seals = Vec::new();
    for name in [bases.next(), logs.next()].into_iter().flatten() {
        seals.push(store.seal(&name).await?);
    }
    if let Access::Differs(_) = plan::access(store.has_keys(), &seals) {
        let mut older: Vec<String> = bases.take(SAMPLES_MAX).chain(logs.take(SAMPLES_MAX)).collect();
        // A quiet cluster may have only a state and its hash.
        let hash = checksum::list(store).await?.into_iter().rfind(|hash| Some(hash.0) == branch);
        older.extend(hash.map(|(branch, index)| checksum::name(branch, index)));
        for name in older {
            // Older objects can only speak for a key.
            seals.extend(Some(store.seal(&name).await?).filter(|seal| matches!(seal, Seal::Opens(_))));
        }
    }
    Ok(plan::access(store.has_keys(), &seals))
}

/// Reads a whole state, and checks its digest.
///
/// # Errors
/// If it is damaged ([`Error::is_damage`]), or the store does not answer.
pub async fn state(store: &Store, base: Base) -> Result<(), Error> {
    let name = base.to_string();
    let (_, mut content) = store.get(&name).await?;
    let (sender, mut pieces) = mpsc::channel::<Bytes>(1);
    let checking = spawn_blocking(move || {
        let mut checker = Checker::default();
        while let Some(piece) = pieces.blocking_recv() {
            checker.update(&piece);
        }
        checker.finish()
    });
    while let Some(piece) = content.next().await
        && sender.send(piece?).await.is_ok()
    {}
    drop(sender);
    match checking.await? {
        Verdict::Intact(_) => Ok(()),
        _ => Err(Error::Damaged { url: store.url_of(&name), damage: Damage::Digest }),
    }
}

/// Checks that the store has all entries between the newest state and the last archived one. Reads only the names, and
/// the newest object. Returns the end of the entries before the first missing one.
///
/// # Errors
/// If the store does not answer.
pub async fn entries(store: &Store, place: Place) -> Result<Option<Moment>, Error> {
    let (_, mut logs) = newest(store, place.branch()).await?;
    if place.first_hole(logs.clone()).is_some() {
        // Entries can also refer to a state that is gone.
        logs = names(catalog::logs(store, place.branch()).await?);
    }
    if let Some(&last) = logs.iter().find(|log| log.end.index == place.archived().index) {
        match restore::read(store, &last).await {
            Err(error) if error.is_damage() => logs.retain(|log| *log != last),
            read => drop(read?),
        }
    }
    Ok(place.first_hole(logs))
}

fn names<T>(listed: Vec<Listed<T>>) -> Vec<T> {
    listed.into_iter().map(|object| object.name).collect()
}
