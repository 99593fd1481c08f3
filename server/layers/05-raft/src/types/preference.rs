//! `--leadership`: the members that should lead, and those that should not.

use config::value::Leadership;

/// A member with a higher preference leads first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Preference(pub(crate) i32);

/// The readiness of a peer to become the leader, as its answer to a probe shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidacy {
    /// The peer accepts the leadership.
    Open,
    /// The peer refuses the leadership for a temporary reason, such as a repair.
    Unfit,
    /// The peer runs with `--leadership=never`.
    Never,
}

impl Preference {
    pub(crate) const NEVER: Self = Self(-1);
}

impl From<Leadership> for Preference {
    fn from(leadership: Leadership) -> Self {
        match leadership {
            Leadership::Preferred => Self(1),
            Leadership::Normal => Self::default(),
            Leadership::Never => Self::NEVER,
        }
    }
}
