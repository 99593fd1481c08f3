//! Reads the objects with log entries.

use objects::Store;

use crate::catalog::Listed;
use crate::part::Damage;
use crate::{Error, Log, Part};

/// Reads an object with log entries.
///
/// # Errors
/// If the object is damaged, or the store does not answer.
pub async fn read(store: &Store, log: &Log) -> Result<Part, Error> {
    let name = log.to_string();
    let content = store.read(&name).await?;
    let part = Part::decode(&content).and_then(|part| {
        let named = (part.branch, part.first(), part.last()) == (log.branch, log.first, log.end.index);
        if named { Ok(part) } else { Err(Damage::Name) }
    });
    part.map_err(|damage| Error::Damaged { url: store.url_of(&name), damage })
}

/// Reads an object with the entry after `index`. `None`: there is none. If one is damaged, another leader may have uploaded the
/// entry too: then the damage is added to `replaced`. `logs` must be ordered by their last entries.
pub(super) async fn after(
    store: &Store,
    logs: &[Listed<Log>],
    index: u64,
    replaced: &mut Vec<Error>,
) -> Result<Option<Part>, Error> {
    let mut failed = Vec::new();
    let later = &logs[logs.partition_point(|log| log.name.end.index <= index)..];
    for log in later.iter().rev().filter(|log| log.name.first <= index + 1) {
        match read(store, &log.name).await {
            Ok(part) => {
                replaced.append(&mut failed);
                return Ok(Some(part));
            }
            Err(error) if error.is_damage() => failed.push(error),
            Err(error) => return Err(error),
        }
    }
    failed.into_iter().next().map_or(Ok(None), Err)
}
