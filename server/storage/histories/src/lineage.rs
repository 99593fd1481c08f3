//! The facts about its history that a member stores. The names of the fields are durable.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The ID of a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HistoryId(pub u64);

impl HistoryId {
    /// The ID of each cluster that has begun under 1.0.0-rc.2 or earlier, or in etcd's peer protocol.
    pub const ZERO: Self = Self(0);

    /// A new ID.
    pub fn draw() -> Self {
        Self(rand::random_range(1..=u64::MAX))
    }
}

/// A history that has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// Its ID.
    pub id: HistoryId,
    /// Its beginning, in seconds since 1970. 0: unknown.
    pub since: u64,
}

impl History {
    /// The history with this ID, which has just begun.
    pub fn beginning(id: HistoryId) -> Self {
        Self { id, since: unix_seconds() }
    }
}

/// The data with which a history begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// That of [`HistoryId::ZERO`].
    Unknown,
    /// An empty store.
    Empty,
    /// A snapshot. The number is a checksum of its data, and of the ids of the first members.
    Restore(u64),
    /// The data of one member of another history.
    Force,
    /// The data of a stopped etcd.
    Etcd,
}

/// The part of a lineage that members tell each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pedigree {
    /// `None`: the member is a *newcomer*. It is one of several founders, and has not seen the first commit.
    pub history: Option<History>,
    /// The origin of that history, or of the one that a newcomer waits for.
    pub origin: Origin,
}

impl Pedigree {
    /// The pedigree of [`HistoryId::ZERO`].
    pub const ZERO: Self =
        Self { history: Some(History { id: HistoryId::ZERO, since: 0 }), origin: Origin::Unknown };

    /// The pedigree of a newcomer.
    pub fn newcomer(origin: Origin) -> Self {
        Self { history: None, origin }
    }

    /// A new history. Only a member that is a quorum by itself may draw one without a commit.
    pub fn draw(origin: Origin) -> Self {
        Self { history: Some(History::beginning(HistoryId::draw())), origin }
    }

    /// The ID of the history.
    pub fn id(&self) -> Option<HistoryId> {
        self.history.map(|history| history.id)
    }

    /// The origin and the age, for people. `now` is in seconds since 1970.
    pub fn describe(&self, now: u64) -> String {
        let origin = self.origin;
        match self.history {
            None => format!("has started with {origin}, and has had no leader"),
            Some(History { since: 0, .. }) => "has a history of unknown age".to_owned(),
            Some(History { since, .. }) => {
                let age = diagnosis::text::time(now.saturating_sub(since).max(1) as f64);
                match origin {
                    // The word "empty" would point at the members that have kept their data.
                    Origin::Empty => format!("has a history that was founded {age} ago"),
                    _ => format!("has a history that began {age} ago with {origin}"),
                }
            }
        }
    }
}

impl Default for Pedigree {
    fn default() -> Self {
        Self::ZERO
    }
}

/// All that a member stores about its history. The default is that of a directory which stores nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The history and its origin.
    pub pedigree: Pedigree,
    /// The histories from which this member has forced a new cluster, the oldest first.
    pub formers: Vec<HistoryId>,
    /// True if the last start had `--force-new-cluster`.
    pub was_forced: bool,
    /// True if a member of another history has called this lone member as one of its own.
    pub was_challenged: bool,
}

impl Lineage {
    /// The lineage of a member that has not run yet.
    pub fn of(pedigree: Pedigree) -> Self {
        Self { pedigree, ..Self::default() }
    }

    /// Begins a new history, because this member has removed all others without their consent.
    pub fn fork(&mut self) {
        self.formers.extend(self.pedigree.id());
        self.pedigree = Pedigree::draw(Origin::Force);
        self.was_challenged = false;
    }

    /// Records that the history of a newcomer has begun.
    pub fn begin(&mut self, id: HistoryId) {
        match id {
            HistoryId::ZERO => *self = Self::default(),
            _ => self.pedigree.history = Some(History::beginning(id)),
        }
    }

    /// Records whether this start has `--force-new-cluster`. History 0 records nothing, so that its upgrade can go back.
    pub fn set_forced(&mut self, is_forced: bool) {
        self.was_forced = is_forced && self.pedigree != Pedigree::ZERO;
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("unknown data"),
            Self::Empty => f.write_str("an empty store"),
            Self::Restore(checksum) => write!(f, "the restore {checksum:x}"),
            Self::Force => f.write_str("a forced new cluster"),
            Self::Etcd => f.write_str("a move from etcd"),
        }
    }
}

/// The present time, in seconds since 1970.
pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
