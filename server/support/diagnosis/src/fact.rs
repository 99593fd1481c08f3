//! A fact that an observer has learned, or has failed to learn.

/// A fact about a member. A check that needs an unknown fact finds nothing.
#[derive(Clone, Debug, PartialEq)]
pub enum Fact<T> {
    /// The observer has learned it.
    Known {
        /// The fact.
        value: T,
        /// The observer's time of the answer, in seconds since 1970.
        unix_seconds: f64,
    },
    /// The observer has not learned it, for this reason.
    Unknown(String),
}

impl<T> Fact<T> {
    /// A fact that was learned at this time.
    pub fn known(value: T, unix_seconds: f64) -> Self {
        Self::Known { value, unix_seconds }
    }

    /// A fact that is unknown for this reason.
    pub fn unknown(reason: impl ToString) -> Self {
        Self::Unknown(reason.to_string())
    }

    /// The value, if it is known.
    pub fn value(&self) -> Option<&T> {
        match self {
            Self::Known { value, .. } => Some(value),
            Self::Unknown(_) => None,
        }
    }

    /// The time at which it was learned, in seconds since 1970.
    pub fn unix_seconds(&self) -> Option<f64> {
        match self {
            Self::Known { unix_seconds, .. } => Some(*unix_seconds),
            Self::Unknown(_) => None,
        }
    }

    /// The reason, if it is unknown.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Known { .. } => None,
            Self::Unknown(reason) => Some(reason),
        }
    }
}

/// A fact that nobody has asked for.
impl<T> Default for Fact<T> {
    fn default() -> Self {
        Self::unknown("it was not asked")
    }
}
