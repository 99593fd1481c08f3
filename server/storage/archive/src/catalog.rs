//! Lists the archive.

use std::time::SystemTime;

use objects::Store;

use crate::names::{BASES, LOGS};
use crate::plan::Listing;
use crate::{Base, Branch, Log, Moment, checksum, marks};

/// An object in a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed<T> {
    /// The name.
    pub name: T,
    /// The length in bytes.
    pub bytes: u64,
    /// When it was written, by the clock of the store.
    pub written: SystemTime,
}

/// A period of a branch without a gap. One can go back to each revision and second in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    /// The branch.
    pub branch: Branch,
    /// The first state.
    pub from: Moment,
    /// The last known state.
    pub to: Moment,
    /// The number of objects.
    pub objects: usize,
    /// Their size in bytes.
    pub bytes: u64,
}

/// The states of all branches, ordered by branch and index.
///
/// # Errors
/// If the store cannot be listed.
pub async fn all_bases(store: &Store) -> Result<Vec<Listed<Base>>, objects::Error> {
    list_bases(store, BASES).await
}

/// The states of a branch, ordered by index.
///
/// # Errors
/// If the store cannot be listed.
pub async fn bases(store: &Store, branch: Branch) -> Result<Vec<Listed<Base>>, objects::Error> {
    list_bases(store, &format!("{BASES}{branch}/")).await
}

async fn list_bases(store: &Store, prefix: &str) -> Result<Vec<Listed<Base>>, objects::Error> {
    let mut bases = list(store, prefix, Base::parse).await?;
    bases.sort_by_key(|base| (base.name.branch, base.name.at.index, base.name.at.time));
    Ok(bases)
}

/// All log entries of a branch, ordered by their first index.
///
/// # Errors
/// If the store cannot be listed.
pub async fn logs(store: &Store, branch: Branch) -> Result<Vec<Listed<Log>>, objects::Error> {
    list_logs(store, &format!("{LOGS}{branch}/")).await
}

/// The log entries that were written while the newest state was the one with the index `base`, ordered by their first
/// index.
///
/// # Errors
/// If the store cannot be listed.
pub async fn logs_since(
    store: &Store,
    branch: Branch,
    base: u64,
) -> Result<Vec<Listed<Log>>, objects::Error> {
    list_logs(store, &format!("{LOGS}{branch}/{base:016}/")).await
}

/// The end of the log entries that follow `from` without a gap. `logs` can have any order.
pub fn end_without_gap(from: Moment, mut logs: Vec<Log>) -> Moment {
    logs.sort_by_key(|log| (log.first, log.end.index));
    logs.iter().fold(from, |end, log| {
        let follows = log.first <= end.index.saturating_add(1) && log.end.index >= end.index;
        if follows { log.end } else { end }
    })
}

async fn list_logs(store: &Store, prefix: &str) -> Result<Vec<Listed<Log>>, objects::Error> {
    let mut logs = list(store, prefix, Log::parse).await?;
    logs.sort_by_key(|log| (log.name.first, log.name.end.index));
    Ok(logs)
}

/// The objects with this prefix whose names `parse` accepts.
pub(crate) async fn list<T>(
    store: &Store,
    prefix: &str,
    parse: fn(&str) -> Option<T>,
) -> Result<Vec<Listed<T>>, objects::Error> {
    let found = store.list(prefix).await?.into_iter();
    let listed = |object: objects::Object| {
        Some(Listed { name: parse(&object.name)?, bytes: object.len, written: object.modified })
    };
    Ok(found.filter_map(listed).collect())
}

/// The periods of all branches, the oldest first. Between two periods of a branch, entries are missing.
///
/// # Errors
/// If the store cannot be listed.
pub async fn periods(store: &Store) -> Result<Vec<Period>, objects::Error> {
    let mut periods = Vec::new();
    for bases in all_bases(store).await?.chunk_by(|a, b| a.name.branch == b.name.branch) {
        periods.extend(periods_of(bases, &logs(store, bases[0].name.branch).await?));
    }
    periods.sort_by_key(|period| period.from.time);
    Ok(periods)
}

/// The periods of one branch. Both lists must be ordered.
fn periods_of(bases: &[Listed<Base>], logs: &[Listed<Log>]) -> Vec<Period> {
    let mut periods: Vec<Period> = Vec::new();
    let mut logs = logs.iter().peekable();
    for Listed { name: Base { branch, at }, bytes, .. } in bases {
        // Entries that change nothing are archived later. So a state can be ahead of the entries without a gap.
        let follows = |period: &&mut Period| at.index <= period.to.index || at.revision == period.to.revision;
        match periods.last_mut().filter(follows) {
            Some(period) => {
                period.objects += 1;
                period.bytes += bytes;
                if at.index > period.to.index {
                    period.to = *at;
                }
            }
            None => periods.push(Period { branch: *branch, from: *at, to: *at, objects: 1, bytes: *bytes }),
        }
        let period = periods.last_mut().expect("the line above adds one");
        while let Some(log) = logs.next_if(|log| log.name.first <= period.to.index + 1) {
            if log.name.end.index > period.to.index {
                period.to = log.name.end;
            }
            period.objects += 1;
            period.bytes += log.bytes;
        }
    }
    periods
}

/// The names of all objects.
///
/// # Errors
/// If the store cannot be listed.
pub async fn listing(store: &Store) -> Result<Listing, objects::Error> {
    // A leader writes marks and hashes after their entries. So the later lists have all entries that these name.
    let marks = marks::list(store).await?;
    let hashes = checksum::list(store).await?;
    let bases = all_bases(store).await?;
    let logs = list_logs(store, LOGS).await?;
    Ok(Listing { bases, logs, marks, hashes })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const BRANCH: Branch = Branch { cluster_id: 7, id: 1 };

    fn at(index: u64) -> Moment {
        Moment { index, revision: index as i64 * 10, time: index * 1000 }
    }

    fn base(branch: Branch, index: u64) -> Base {
        Base { branch, at: at(index) }
    }

    fn log(branch: Branch, base: u64, first: u64, last: u64) -> Log {
        Log { branch, base, first, end: at(last), suffix: crate::Suffix::Entries }
    }

    async fn store(bases: &[Base], logs: &[Log]) -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = Store::open(&format!("file://{}", dir.path().display())).expect("a store");
        let bases = bases.iter().map(|base| (base.to_string(), base.at.time));
        for (name, time) in bases.chain(logs.iter().map(|log| (log.to_string(), log.end.time))) {
            store.create(&name, &b"1234"[..]).await.expect("created");
            let file = std::fs::File::options().write(true).open(dir.path().join(name)).expect("there");
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_millis(time)).expect("our file");
        }
        (dir, store)
    }

    #[tokio::test]
    async fn a_gap_divides_two_periods() {
        // The entries 3 to 6 are in two objects, the entries 10 to 14 are missing.
        let logs = [(5, 6, 6), (5, 3, 9), (15, 16, 20), (15, 15, 17)];
        let logs = logs.map(|(from, first, last)| log(BRANCH, from, first, last));
        let (_dir, store) = store(&[5, 8, 15].map(|index| base(BRANCH, index)), &logs).await;
        let periods = periods(&store).await.expect("listed");
        let period = |from, to, objects| Period {
            branch: BRANCH,
            from: at(from),
            to: at(to),
            objects,
            bytes: objects as u64 * 4,
        };
        assert_eq!(periods, [period(5, 9, 4), period(15, 20, 3)]);
    }

    #[test]
    fn entries_after_a_gap_do_not_count() {
        // The entries 10 to 14 are missing.
        let logs = [(15, 20), (6, 9), (3, 6), (7, 8)].map(|(first, last)| log(BRANCH, 0, first, last));
        for (from, end) in [(1, 1), (2, 9), (5, 9), (9, 9), (10, 10), (14, 20), (21, 21)] {
            assert_eq!(end_without_gap(at(from), logs.to_vec()), at(end), "from {from}");
        }
    }

    #[tokio::test]
    async fn only_unneeded_objects_expire() {
        let old = Branch { id: 2, ..BRANCH };
        let other = Branch { cluster_id: 8, id: 1 };
        let bases = [base(BRANCH, 5), base(BRANCH, 8), base(BRANCH, 15), base(old, 3), base(other, 3)];
        let without_state = Branch { id: 3, ..BRANCH };
        let logs = [log(BRANCH, 5, 6, 8), log(BRANCH, 5, 9, 10), log(BRANCH, 15, 16, 20)];
        let logs = [&logs[..], &[log(old, 3, 4, 5), log(without_state, 0, 6, 7)]].concat();
        let (_dir, store) = store(&bases, &logs).await;
        let listing = listing(&store).await.expect("listed");
        let expiry = |keep| listing.expiry(BRANCH, Duration::from_secs(keep), &[]);
        // The newest state is from second 15.
        assert_eq!(expiry(11), Default::default());
        // Someone may still want to go back to second 10, for which the state of second 8 is needed.
        assert!(expiry(5).relies_on.iter().all(|base| *base == bases[1]));
        assert_eq!(expiry(5).bases, [bases[0], bases[3]]);
        assert_eq!(expiry(5).logs, [logs[0], logs[3], logs[4]]);
        assert_eq!(expiry(0).bases, [bases[0], bases[1], bases[3]]);
    }
}
