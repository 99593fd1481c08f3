//! The names of the objects in the archive.
//!
//! ```text
//!   base/BRANCH/INDEX-REVISION-TIME.db                the state after the log entry INDEX
//!   log/BRANCH/BASE/FIRST-LAST-REVISION-TIME.entries  the log entries from FIRST to LAST; also `.log`
//! ```
//!
//! BASE is the index of the newest state when the entries were written, or 0 while the state before them was not complete
//! yet. So a new leader does not need to list all entries.
//!
//! Each number has a fixed width. A name such as `base/a-b/1-2-3.db` belongs to a foreign object.

use std::fmt;
use std::str::FromStr;

use prost::Message;

/// The beginning of the names of states.
pub(crate) const BASES: &str = "base/";
/// The beginning of the names of log entries.
pub(crate) const LOGS: &str = "log/";

/// One history of a cluster. The ids of a cluster are computed from its URLs, so a restored cluster can have the same id.
/// Its branch differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Branch {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// A random number.
    pub id: u64,
}

impl fmt::Display for Branch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.cluster_id, self.id)
    }
}

impl FromStr for Branch {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |text: &str| u64::from_str_radix(text, 16).ok().filter(|_| !text.starts_with('+'));
        let ids = text.split_once('-').and_then(|(cluster_id, id)| Some((number(cluster_id)?, number(id)?)));
        let (cluster_id, id) =
            ids.ok_or("a branch is written as two hexadecimal numbers with a dash between them")?;
        Ok(Self { cluster_id, id })
    }
}

/// The state of the cluster at a time: the last applied log entry, and the revision after it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Moment {
    /// The index of the log entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The revision after this entry.
    #[prost(int64, tag = "2")]
    pub revision: i64,
    /// The time, in milliseconds since 1970, by the clock of a member. The entry was applied before it.
    #[prost(uint64, tag = "3")]
    pub time: u64,
}

/// The name of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Base {
    /// The branch.
    pub branch: Branch,
    /// The position of the state.
    pub at: Moment,
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { branch, at: Moment { index, revision, time } } = self;
        write!(f, "{BASES}{branch}/{index:016}-{revision:016}-{time:013}.db")
    }
}

impl Base {
    /// Reads a name. `None` if it belongs to another object.
    pub fn parse(name: &str) -> Option<Self> {
        let (branch, numbers) = name.strip_prefix(BASES)?.strip_suffix(".db")?.split_once('/')?;
        let [index, revision, time] = split(numbers)?;
        let base = Self { branch: branch.parse().ok()?, at: moment(index, revision, time)? };
        (base.to_string() == name).then_some(base)
    }
}

/// The name of an object with log entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Log {
    /// The branch.
    pub branch: Branch,
    /// The index of the newest state when the object was written; 0: the state before the entries was not complete yet.
    pub base: u64,
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry. Revision and time are the last known ones, so later entries in the object may have a
    /// higher revision.
    pub end: Moment,
    /// The end of the name.
    pub suffix: Suffix,
}

/// The end of the name of an object with log entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suffix {
    /// `.entries`
    Entries,
    /// `.log`. Release 1.0.0-rc.2 reads no other, but jobs against full disks delete such files.
    Log,
}

impl Suffix {
    fn text(self) -> &'static str {
        match self {
            Self::Entries => "entries",
            Self::Log => "log",
        }
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { branch, base, first, end: Moment { index, revision, time }, suffix } = self;
        let suffix = suffix.text();
        write!(f, "{LOGS}{branch}/{base:016}/{first:016}-{index:016}-{revision:016}-{time:013}.{suffix}")
    }
}

impl Log {
    /// Reads a name. `None` if it belongs to another object.
    pub fn parse(name: &str) -> Option<Self> {
        let (path, suffix) = name.strip_prefix(LOGS)?.rsplit_once('.')?;
        let suffix = [Suffix::Entries, Suffix::Log].into_iter().find(|known| known.text() == suffix)?;
        let (branch, rest) = path.split_once('/')?;
        let (base, numbers) = rest.split_once('/')?;
        let [first, last, revision, time] = split(numbers)?;
        let end = moment(last, revision, time)?;
        let log = Self { branch: branch.parse().ok()?, base: base.parse().ok()?, first, end, suffix };
        (log.to_string() == name).then_some(log)
    }
}

fn moment(index: u64, revision: u64, time: u64) -> Option<Moment> {
    Some(Moment { index, revision: revision.try_into().ok()?, time })
}

/// Exactly `N` numbers with dashes between them.
pub(crate) fn split<const N: usize>(text: &str) -> Option<[u64; N]> {
    let numbers: Option<Vec<u64>> = text.split('-').map(|number| number.parse().ok()).collect();
    numbers?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back() {
        let branch = Branch { cluster_id: 0x4827_6a8f, id: u64::MAX };
        for (index, revision, time) in [(7, 5, 1_797_807_000_000), (u64::MAX, i64::MAX, u64::MAX)] {
            let at = Moment { index, revision, time };
            let log = Log { branch, base: 7, first: 8, end: at, suffix: Suffix::Entries };
            let base = Base { branch, at };
            assert_eq!(Base::parse(&base.to_string()), Some(base));
            assert_eq!(Log::parse(&log.to_string()), Some(log));
        }
        let name = "log/0000000048276a8f-ffffffffffffffff/0000000000000007/0000000000000008-0000000000000009-\
                    0000000000000005-1797807000000.log";
        assert_eq!(Log::parse(name).map(|log| log.end.index), Some(9));
        for other in
            ["base/a-b/1-2.db", "base/a-b/1-2-3-4.db", "base/x/1-2-3.db", "base/a-b/1-2-3.log", "notes.txt"]
        {
            assert_eq!(Base::parse(other), None, "{other}");
        }
    }

    /// Regression: such an object counted as a state of another cluster, so the leader refused the archive.
    #[test]
    fn a_name_that_only_resembles_ours_is_foreign() {
        assert_eq!(Base::parse("base/db-1/2026-12-31.db"), None);
        assert_eq!(Log::parse("log/db-1/2026/12-31-23-59.log"), None);
    }
}
