//! The objects that record where a branch comes from, and where it ends.
//!
//! ```text
//!   branch/BRANCH/REVISION-TIME.restore.origin   also `empty`, `unknown`, `after-ID` and `copy-of-ID`
//!   branch/BRANCH/INDEX-TIME.end                 the archive has had all entries up to INDEX
//! ```
//!
//! The facts are in the names, so a list shows them without a key. The content names the [members](Members) that wrote them.
//!
//! Invariants
//!  1. A branch with an origin has an end. The leader writes an end before the origin, and a new end before it removes the old one.
//!     So the loss of the newest objects shows, even if the end is among them.
//!  2. An end is written after its entries. An end above 0 also proves that the branch has had a state.
//!
//! An end is a new object each time, because some stores let only a user who may delete replace an object.

use std::fmt;

use objects::Store;
use prost::Message;

use crate::catalog::{self, Listed};
use crate::names::split;
use crate::{Branch, Error, envelope};

/// The beginning of the names. A copy in alphabetical order takes them before the entries.
const MARKS: &str = "branch/";
/// The first bytes of an object. The last one is the version of the format.
const MAGIC: &[u8; 8] = b"QUORMRK1";

/// The name of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The branch.
    pub branch: Branch,
    /// The recorded fact.
    pub fact: Fact,
}

/// A fact about a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fact {
    /// Where its data comes from, and when it began.
    Origin(Origin, Start),
    /// How far it reaches at least.
    End(End),
}

/// Where the data of a branch comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The cluster began without data.
    Empty,
    /// An operator has restored the cluster from a snapshot or from the archive.
    Restore,
    /// The cluster wrote the branch with this id before, and could not continue it.
    After(u64),
    /// The cluster has the data of the branch with this id, but runs at other peer URLs.
    CopyOf(u64),
    /// The members cannot tell.
    Unknown,
}

/// The beginning of a branch, or a later moment if the branch is older than its marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// The cluster's revision.
    pub revision: i64,
    /// The time, in milliseconds since 1970.
    pub time: u64,
}

/// The end of a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct End {
    /// The last archived entry. 0: the first state is not complete.
    pub index: u64,
    /// The time until which the branch was complete, in milliseconds since 1970.
    pub time: u64,
}

/// The content of a mark: the cluster that wrote it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Members {
    /// The ids of its members.
    #[prost(fixed64, repeated, tag = "1")]
    pub ids: Vec<u64>,
    /// Their peer URLs.
    #[prost(string, repeated, tag = "2")]
    pub peer_urls: Vec<String>,
}

impl Fact {
    /// The origin, if this is one.
    pub fn origin(self) -> Option<Origin> {
        match self {
            Self::Origin(origin, _) => Some(origin),
            Self::End(_) => None,
        }
    }

    /// The end, if this is one.
    pub fn end(self) -> Option<End> {
        match self {
            Self::End(end) => Some(end),
            Self::Origin(..) => None,
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARKS}{}/", self.branch)?;
        match self.fact {
            Fact::Origin(origin, Start { revision, time }) => {
                write!(f, "{revision:016}-{time:013}.{origin}.origin")
            }
            Fact::End(End { index, time }) => write!(f, "{index:016}-{time:013}.end"),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("empty"),
            Self::Restore => f.write_str("restore"),
            Self::After(id) => write!(f, "after-{id:016x}"),
            Self::CopyOf(id) => write!(f, "copy-of-{id:016x}"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

impl Mark {
    /// Reads a name. `None` if it belongs to another object.
    pub fn parse(name: &str) -> Option<Self> {
        let (branch, file) = name.strip_prefix(MARKS)?.split_once('/')?;
        let (numbers, kind) = file.split_once('.')?;
        let [position, time] = split(numbers)?;
        let fact = match kind.strip_suffix(".origin") {
            Some(origin) => {
                Fact::Origin(parse_origin(origin)?, Start { revision: position.try_into().ok()?, time })
            }
            None => Fact::End(End { index: position, time }),
        };
        let mark = Self { branch: branch.parse().ok()?, fact };
        (mark.to_string() == name).then_some(mark)
    }

    /// Writes the mark, unless it exists.
    ///
    /// # Errors
    /// If the store refuses.
    pub async fn save(self, store: &Store, members: &Members) -> Result<(), objects::Error> {
        store.create(&self.to_string(), &envelope::wrap(MAGIC, members)[..]).await.map(drop)
    }

    /// Reads the members that wrote the mark.
    ///
    /// # Errors
    /// If the object is missing or damaged.
    pub async fn members(self, store: &Store) -> Result<Members, Error> {
        let name = self.to_string();
        let members = envelope::unwrap(MAGIC, &store.read(&name).await?);
        members.map_err(|damage| Error::Damaged { url: store.url_of(&name), damage })
    }
}

fn parse_origin(text: &str) -> Option<Origin> {
    match text.rsplit_once('-') {
        None if text == "empty" => Some(Origin::Empty),
        None if text == "restore" => Some(Origin::Restore),
        None if text == "unknown" => Some(Origin::Unknown),
        Some(("after", id)) => u64::from_str_radix(id, 16).ok().map(Origin::After),
        Some(("copy-of", id)) => u64::from_str_radix(id, 16).ok().map(Origin::CopyOf),
        _ => None,
    }
}

/// The marks of one branch. Its ends are in ascending order.
///
/// # Errors
/// If the store cannot be listed.
pub async fn of_branch(store: &Store, branch: Branch) -> Result<Vec<Mark>, objects::Error> {
    let marks = catalog::list(store, &format!("{MARKS}{branch}/"), Mark::parse).await?;
    Ok(marks.into_iter().map(|mark| mark.name).collect())
}

/// The marks of all branches.
pub(crate) async fn list(store: &Store) -> Result<Vec<Listed<Mark>>, objects::Error> {
    let marks = catalog::list(store, MARKS, Mark::parse).await?;
    let mut branches = marks.chunk_by(|a, b| a.name.branch == b.name.branch);
    if branches.all(|marks| marks.iter().any(|mark| mark.name.fact.end().is_some())) {
        return Ok(marks);
    }
    // While the leader replaces an end, a list can miss both the old and the new one.
    catalog::list(store, MARKS, Mark::parse).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read these names.
    #[test]
    fn the_names_do_not_change() {
        let folder = "branch/0000000000000007-00000000000000ff/0000000000000009-1797807000000";
        let time = 1_797_807_000_000;
        let start = Start { revision: 9, time };
        for (kind, fact) in [
            ("empty.origin", Fact::Origin(Origin::Empty, start)),
            ("restore.origin", Fact::Origin(Origin::Restore, start)),
            ("unknown.origin", Fact::Origin(Origin::Unknown, start)),
            ("after-00000000000000ab.origin", Fact::Origin(Origin::After(0xab), start)),
            ("copy-of-00000000000000ab.origin", Fact::Origin(Origin::CopyOf(0xab), start)),
            ("end", Fact::End(End { index: 9, time })),
        ] {
            let mark = Mark { branch: Branch { cluster_id: 7, id: 255 }, fact };
            assert_eq!(Mark::parse(&format!("{folder}.{kind}")), Some(mark));
        }
        for kind in ["after-ab.origin", "other.origin", "txt"] {
            assert_eq!(Mark::parse(&format!("{folder}.{kind}")), None, "{kind}");
        }
    }
}
