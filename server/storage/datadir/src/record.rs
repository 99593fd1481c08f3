//! The identity file `quorate-format`. A release refuses a higher format than it knows.
//!
//! ```text
//!   format 7              format 6, with the line `lineage`; `snap/db` may be a copy of the state
//!   format 6              the log has no file `*.log`, and `snap` has all records that the data needs
//!   format 5              only in a fenced directory that never got format 6
//!   format 2              the format of the state and the log
//!   cluster 48276a8f75b6a87
//!   member 2e1259d415f2a040
//!   founders […]
//!   peers […]
//!   lineage {…}           the history; format 6 has history 0
//!   adopted {…}           optional, as are the following lines
//!   beside-etcd           format 4 was raised from format 3
//!   taking-over           files still have to be moved to their places
//!   fenced {"cause":…}
//! ```

use std::fmt;
use std::num::ParseIntError;

use histories::Lineage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::founding::{Founding, Identity};

/// The state is in `snap/db`.
pub(crate) const STATE_IN_SNAP: u32 = 1;
/// The format of the files of a new member.
const USUAL: u32 = 2;
/// The format of a member that follows etcd: format 2, with etcd's entries in the log and with `snap/state/etcd`.
const MIXED: u32 = 3;
/// Format 2 or 3, with a state whose files may need Zstandard.
pub(crate) const WITH_ZSTD: u32 = 4;
const WITH_FENCE: u32 = 5;
/// The format of a directory of history 0, until all members of its cluster know format 7.
pub(crate) const WITH_RECORDS_IN_SNAP: u32 = 6;
/// The format of all other directories, and the highest one that this release reads.
pub(crate) const NEWEST: u32 = 7;

const FORMAT: &str = "format";
const CLUSTER: &str = "cluster";
const MEMBER: &str = "member";
const FOUNDERS: &str = "founders";
const PEERS: &str = "peers";
const LINEAGE: &str = "lineage";
const ADOPTED: &str = "adopted";
const WAS_MIXED: &str = "beside-etcd";
const MOVES_PENDING: &str = "taking-over";
const FENCED: &str = "fenced";

/// The content of the identity file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// True if the directory has format 6 or 7.
    pub is_newest: bool,
    /// True if it has format 7 although its history is 0.
    pub is_raised: bool,
    /// The format of the state and the log, from 1 to 4.
    pub files: u32,
    pub founding: Founding,
    /// True until the files of a conversion are in their places.
    pub is_taking_over: bool,
    pub fence: Option<Fence>,
}

/// The record that a member must not trust its own data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The kind of fault.
    pub cause: Cause,
    /// The finding, for the operator.
    pub reason: String,
}

/// The causes of a fence, from the mildest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A checksum of the state fails. All values that can be read are right.
    Damage,
    /// A log entry needs a damaged block, so the state stays behind.
    Stuck,
    /// A majority of the voters has other data.
    Outvoted,
    /// The log lacks entries that the member has acknowledged.
    LostLog,
}

impl Cause {
    /// Returns true if the cause is a failed checksum of the state.
    pub fn is_damage(self) -> bool {
        self <= Self::Stuck
    }
}

/// The reason why a text is no record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error(
        "it was written by a newer release: its format is {0}, this one reads up to {NEWEST}; start that release, or restore a snapshot from it"
    )]
    Newer(u32),
    #[error("no line {0:?}")]
    Missing(&'static str),
    #[error("{0}: {1}")]
    Number(&'static str, ParseIntError),
    #[error("{0}: {1}")]
    Json(&'static str, serde_json::Error),
}

impl Record {
    /// The record of a new member.
    pub fn new(founding: Founding) -> Self {
        let files = if founding.follows_etcd { MIXED } else { USUAL };
        Self { is_newest: true, is_raised: false, files, founding, is_taking_over: false, fence: None }
    }

    pub fn parse(text: &str) -> Result<Self, Unreadable> {
        let after_7 = text.strip_prefix(&format!("{FORMAT} {NEWEST}\n"));
        let after_newest =
            after_7.or_else(|| text.strip_prefix(&format!("{FORMAT} {WITH_RECORDS_IN_SNAP}\n")));
        let rest = without_fence(after_newest.unwrap_or(text));
        let files = required(&rest, FORMAT)?.parse().map_err(|error| Unreadable::Number(FORMAT, error))?;
        if files > WITH_ZSTD {
            return Err(Unreadable::Newer(files));
        }
        let lineage = json(&rest, LINEAGE)?;
        if after_7.is_some() && lineage.is_none() {
            return Err(Unreadable::Missing(LINEAGE));
        }
        let founding = Founding {
            lineage: lineage.unwrap_or_default(),
            identity: Identity { cluster_id: id(&rest, CLUSTER)?, member_id: id(&rest, MEMBER)? },
            // The first release did not write these lists: its clusters had a single member.
            founders: json(&rest, FOUNDERS)?.unwrap_or_default(),
            peers: json(&rest, PEERS)?.unwrap_or_default(),
            adopted: json(&rest, ADOPTED)?,
            follows_etcd: files == MIXED || rest.lines().any(|line| line == WAS_MIXED),
        };
        Ok(Self {
            is_newest: after_newest.is_some(),
            is_raised: after_7.is_some() && founding.lineage == Lineage::default(),
            files,
            founding,
            is_taking_over: rest.lines().any(|line| line == MOVES_PENDING),
            fence: value(text, FENCED).map(parse_fence),
        })
    }

    /// The format in the first line, if it is 6 or higher.
    pub fn newest_format(&self) -> u32 {
        if self.founding.lineage == Lineage::default() && !self.is_raised {
            WITH_RECORDS_IN_SNAP
        } else {
            NEWEST
        }
    }

    pub fn has_pending_moves(&self) -> bool {
        self.is_taking_over || self.files == STATE_IN_SNAP
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Founding { identity, founders, peers, adopted, follows_etcd, lineage } = &self.founding;
        if self.is_newest {
            writeln!(f, "{FORMAT} {}", self.newest_format())?;
        } else if self.fence.is_some() {
            writeln!(f, "{FORMAT} {WITH_FENCE}")?;
        }
        writeln!(f, "{FORMAT} {}", self.files)?;
        writeln!(f, "{CLUSTER} {:x}", identity.cluster_id)?;
        writeln!(f, "{MEMBER} {:x}", identity.member_id)?;
        writeln!(f, "{FOUNDERS} {}", to_json(founders))?;
        writeln!(f, "{PEERS} {}", to_json(peers))?;
        if self.newest_format() == NEWEST {
            writeln!(f, "{LINEAGE} {}", to_json(lineage))?;
        }
        if let Some(position) = adopted {
            writeln!(f, "{ADOPTED} {}", to_json(position))?;
        }
        if *follows_etcd && self.files != MIXED {
            writeln!(f, "{WAS_MIXED}")?;
        }
        if self.is_taking_over {
            writeln!(f, "{MOVES_PENDING}")?;
        }
        if let Some(fence) = &self.fence {
            writeln!(f, "{FENCED} {}", to_json(fence))?;
        }
        Ok(())
    }
}

/// The format in the first line of a text, also if the rest is damaged.
pub(crate) fn first_format(text: &str) -> Option<u32> {
    value(text.lines().next()?, FORMAT)?.parse().ok()
}

/// A text without the lines of a fence.
pub(crate) fn without_fence(text: &str) -> String {
    if value(text, FENCED).is_none() {
        return text.to_owned();
    }
    let with_fence = format!("{FORMAT} {WITH_FENCE}");
    let others = text.lines().filter(|line| *line != with_fence && value(line, FENCED).is_none());
    others.flat_map(|line| [line, "\n"]).collect()
}

fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
}

fn required<'a>(text: &'a str, name: &'static str) -> Result<&'a str, Unreadable> {
    value(text, name).ok_or(Unreadable::Missing(name))
}

fn id(text: &str, name: &'static str) -> Result<u64, Unreadable> {
    u64::from_str_radix(required(text, name)?, 16).map_err(|error| Unreadable::Number(name, error))
}

fn json<T: DeserializeOwned>(text: &str, name: &'static str) -> Result<Option<T>, Unreadable> {
    value(text, name).map(serde_json::from_str).transpose().map_err(|error| Unreadable::Json(name, error))
}

/// The cause of a fence that does not parse is unknown, so it counts as the most severe one.
fn parse_fence(text: &str) -> Fence {
    serde_json::from_str(text)
        .unwrap_or_else(|_| Fence { cause: Cause::LostLog, reason: format!("its fence is damaged: {text}") })
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the keys are strings")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_each_format_is_written_as_it_was_read() {
        let ids = "cluster c1\nmember 2\nfounders []\npeers [{\"id\":3,\"peerURLs\":[\"http://a:1\"]}]\n";
        let fence = "fenced {\"cause\":\"lost-log\",\"reason\":\"short\"}\n";
        let lineage = |history: &str, origin: &str| {
            let pedigree = format!(r#"{{"history":{history},"origin":{origin}}}"#);
            format!(
                r#"lineage {{"pedigree":{pedigree},"formers":[0],"was_forced":true,"was_challenged":false}}"#
            )
        };
        let begun = r#"{"id":9,"since":1800000000}"#;
        for (text, follows_etcd) in [
            (format!("format 7\nformat 2\n{ids}{}\n", lineage("null", r#""empty""#)), false),
            (format!("format 7\nformat 2\n{ids}{}\n", lineage(begun, r#"{"restore":5}"#)), false),
            (format!("format 7\nformat 2\n{ids}{}\n", lineage(begun, r#""etcd""#)), false),
            (format!("format 7\nformat 4\n{ids}{}\n{fence}", lineage(begun, r#""force""#)), false),
            (format!("format 7\nformat 2\n{ids}lineage {}\n", to_json(&Lineage::default())), false),
            (format!("format 1\n{ids}"), false),
            (format!("format 2\n{ids}adopted {{\"term\":7,\"index\":9}}\n"), false),
            (format!("format 3\n{ids}taking-over\n"), true),
            (format!("format 4\n{ids}"), false),
            (format!("format 4\n{ids}beside-etcd\n"), true),
            (format!("format 5\nformat 4\n{ids}{fence}"), false),
            (format!("format 6\nformat 2\n{ids}"), false),
            (format!("format 6\nformat 3\n{ids}{fence}"), true),
        ] {
            let record = Record::parse(&text).unwrap();
            assert_eq!(record.to_string(), text);
            assert_eq!(record.founding.follows_etcd, follows_etcd, "{text}");
            assert_eq!(record.fence.is_some(), text.contains(FENCED), "{text}");
        }
    }

    #[test]
    fn a_newer_format_is_refused_and_a_damaged_fence_stays_one() {
        assert!(matches!(Record::parse("format 8\nformat 2\n"), Err(Unreadable::Newer(8))));
        let without_lineage = Record::parse("format 7\nformat 2\ncluster 1\nmember 2\n");
        assert!(matches!(without_lineage, Err(Unreadable::Missing(LINEAGE))));
        let record = Record::parse("format 6\nformat 5\nformat 2\ncluster 1\nmember 2\nfenced {\n").unwrap();
        assert_eq!(record.fence.unwrap().cause, Cause::LostLog);
    }
}
