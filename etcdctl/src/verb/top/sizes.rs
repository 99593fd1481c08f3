//! The largest prefixes, as lists and as a tree.

use diagnosis::text::key;
use proto::insight::{self, branch::Kind};
use serde::Serialize;

/// The sizes by prefix. All lists are empty if no member has measured them.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Sizes {
    /// The prefixes with the most keys.
    pub largest: Vec<Size>,
    /// The prefixes with the most bytes.
    pub most_bytes: Vec<Size>,
    /// The whole, and then its large parts. Each row is followed by its own parts, which add up to it.
    pub tree: Vec<Branch>,
}

/// A prefix with many keys or bytes.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Size {
    /// The prefix. Escaped if it is not text.
    pub prefix: String,
    /// The exact number of keys.
    pub keys: u64,
    /// The bytes that count for the quota, with the history.
    pub bytes_estimate: u64,
    /// Whether the keys of small longer prefixes may be counted here.
    pub undivided: bool,
}

/// A row of the tree.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Branch {
    /// `prefix`, `key`, or `rest` for the keys of a prefix that its other parts lack.
    pub kind: &'static str,
    /// The prefix or the key. Escaped if it is not text.
    pub prefix: String,
    /// 0 for the whole, 1 for its parts, and so on.
    pub level: u32,
    /// The keys that exist now.
    pub keys: u64,
    /// The bytes of their newest revisions.
    pub current_bytes: u64,
    /// The bytes of older revisions and of deleted keys.
    pub history_bytes: u64,
}

impl Sizes {
    /// The sizes of the member with the newest data.
    pub fn of(loads: &[&insight::SampleResponse]) -> Self {
        let newest = loads.iter().filter(|load| load.sizes.is_some()).max_by_key(|load| load.revision);
        let Some(sizes) = newest.and_then(|load| load.sizes.as_ref()) else { return Self::default() };
        Self {
            largest: sizes.largest.iter().map(size).collect(),
            most_bytes: sizes.most_bytes.iter().map(size).collect(),
            tree: sizes.tree.iter().map(branch).collect(),
        }
    }
}

fn size(size: &insight::Size) -> Size {
    Size {
        prefix: key(&size.prefix),
        keys: size.keys,
        bytes_estimate: size.bytes_estimate,
        undivided: size.undivided,
    }
}

fn branch(branch: &insight::Branch) -> Branch {
    Branch {
        kind: match branch.kind() {
            Kind::Prefix => "prefix",
            Kind::Key => "key",
            Kind::Rest => "rest",
        },
        prefix: key(&branch.name),
        level: branch.level,
        keys: branch.keys,
        current_bytes: branch.current_bytes,
        history_bytes: branch.history_bytes,
    }
}
