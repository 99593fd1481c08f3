//! A type for each kind of number that could be mistaken for another, and the only conversions between them.
//!
//! openraft and etcd count the same log differently:
//!
//! ```text
//!   entries                      │ first │ second │ third │
//!   LogPosition (openraft, files)    0        1       2
//!   LogIndex (state, etcd, users)    1        2       3         0: no entry
//!
//!   term of consensus (a `u64`)      0        1       2         openraft, the log, the state
//!   EtcdTerm                         1        2       3         responses, etcd's messages and files
//! ```
//!
//! `new` and `get` only wrap and unwrap a number, for stored bytes, messages and logs. They never change the count.
//!
//! ```
//! use numbering::{LogIndex, LogPosition};
//! let applied: LogIndex = LogPosition::FIRST.log_index();
//! assert_eq!(applied.get(), 1);
//! ```
//!
//! One count cannot stand for the other:
//!
//! ```compile_fail,E0308
//! let applied: numbering::LogIndex = numbering::LogPosition::FIRST;
//! ```
//!
//! ```compile_fail,E0308
//! let is_applied = numbering::LogPosition::FIRST <= numbering::LogIndex::NONE;
//! ```
//!
//! ```compile_fail,E0308
//! let revision: i64 = numbering::LeaseId::new(7);
//! ```

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

/// Declares a number that is printed like the integer in it.
macro_rules! number {
    ($(#[$documentation:meta])* $name:ident($integer:ty)) => {
        $(#[$documentation])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($integer);

        impl $name {
            /// Wraps a number that is of this kind already.
            pub const fn new(number: $integer) -> Self {
                Self(number)
            }

            /// The plain number.
            pub const fn get(self) -> $integer {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::LowerHex for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::LowerHex::fmt(&self.0, f)
            }
        }
    };
}

/// Lets a place in the log move by a number of entries. The difference of two places is such a number.
macro_rules! place_in_log {
    ($name:ident) => {
        impl $name {
            /// A bound after all entries.
            pub const MAX: Self = Self(u64::MAX);

            /// The place this many entries later, or [`Self::MAX`].
            #[must_use]
            pub const fn saturating_add(self, entries: u64) -> Self {
                Self(self.0.saturating_add(entries))
            }

            /// The place this many entries earlier, or the lowest one.
            #[must_use]
            pub const fn saturating_sub(self, entries: u64) -> Self {
                Self(self.0.saturating_sub(entries))
            }

            /// The number of entries from `earlier` to here. 0 if `earlier` is later.
            pub const fn since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl Add<u64> for $name {
            type Output = Self;

            fn add(self, entries: u64) -> Self {
                Self(self.0 + entries)
            }
        }

        impl AddAssign<u64> for $name {
            fn add_assign(&mut self, entries: u64) {
                self.0 += entries;
            }
        }

        impl Sub<u64> for $name {
            type Output = Self;

            fn sub(self, entries: u64) -> Self {
                Self(self.0 - entries)
            }
        }
    };
}

number! {
    /// The number of a log entry in the state, in etcd, and in texts for people. The first entry has 1.
    LogIndex(u64)
}
number! {
    /// The number of a log entry in openraft and in the log's files. The first entry has 0.
    LogPosition(u64)
}
number! {
    /// A term as etcd counts it, and as clients see it.
    EtcdTerm(u64)
}
number! {
    /// The id of a lease. Revisions and times to live have the same range of numbers.
    LeaseId(i64)
}
number! {
    /// The id of a cluster. The ids of members have the same range of numbers.
    ClusterId(u64)
}
place_in_log!(LogIndex);
place_in_log!(LogPosition);

impl LogIndex {
    /// No entry: the index before the first one.
    pub const NONE: Self = Self(0);

    /// The position of the same entry. `None` for [`LogIndex::NONE`].
    pub const fn position(self) -> Option<LogPosition> {
        match self.0.checked_sub(1) {
            Some(position) => Some(LogPosition(position)),
            None => None,
        }
    }

    /// The position of the entry after this one. So `a.next_position()..b.next_position()` are the entries after `a`, up to `b`.
    pub const fn next_position(self) -> LogPosition {
        LogPosition(self.0)
    }
}

impl LogPosition {
    /// The position of the first entry.
    pub const FIRST: Self = Self(0);

    /// The index of the same entry.
    pub const fn log_index(self) -> LogIndex {
        LogIndex(self.0.saturating_add(1))
    }
}

impl EtcdTerm {
    /// The term in which a cluster is founded. openraft calls it 0.
    pub const FOUNDING: Self = Self(1);

    /// Converts a term of openraft, the log or the state.
    pub const fn from_consensus(term: u64) -> Self {
        Self(term + Self::FOUNDING.0)
    }

    /// The same term for openraft, the log or the state. etcd's term 0 means that none is known, and also becomes 0.
    pub const fn to_consensus(self) -> u64 {
        self.0.saturating_sub(Self::FOUNDING.0)
    }
}

impl LeaseId {
    /// No lease.
    pub const NONE: Self = Self(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_counts_name_the_same_entry() {
        assert_eq!(LogIndex::NONE.position(), None);
        assert_eq!(LogIndex::NONE.next_position(), LogPosition::FIRST);
        let third = LogPosition::FIRST + 2;
        assert_eq!(third.log_index().get(), 3);
        assert_eq!(third.log_index().position(), Some(third));
        assert_eq!(third.log_index().next_position(), third + 1);
    }

    #[test]
    fn etcds_terms_are_higher_by_one() {
        assert_eq!(EtcdTerm::from_consensus(0), EtcdTerm::FOUNDING);
        assert_eq!(EtcdTerm::new(5).to_consensus(), 4);
        assert_eq!(EtcdTerm::new(0).to_consensus(), 0);
    }

    #[test]
    fn a_number_is_printed_without_its_type() {
        let lease = LeaseId::new(255);
        assert_eq!(format!("{lease} {lease:?} {lease:04x}"), "255 255 00ff");
    }
}
