//! A plan: the writes that take keys back, and the keys that it leaves out.

use std::ops::Range;

use bytes::Bytes;

use super::kubernetes::Incidents;
use super::spool::Stored;

/// etcd allows 128 operations by default, and each guarded write needs one more for its own transaction.
const WRITES_MAX: usize = 127;
/// etcd allows requests of 1.5 MiB by default.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;
/// The most bytes that the messages around one write need.
const OVERHEAD: usize = 64;

/// The result of a comparison of the past with the present.
#[derive(Debug, Default)]
pub struct Plan {
    pub past_revision: i64,
    pub revision: i64,
    /// In the order in which they must happen.
    pub writes: Vec<Write>,
    pub left_out: Vec<LeftOut>,
    /// True: the values are objects of Kubernetes.
    pub has_objects: bool,
    /// True: each write needs a revision of its own.
    pub is_one_at_a_time: bool,
    /// Sentences that the operator must read before the plan is applied.
    pub notes: Vec<String>,
    /// The recent deletions of objects that the plan does not undo.
    pub others: Incidents,
}

/// The difference between the past and the present of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Deleted,
    Changed,
    Created,
}

/// A put of the old value, or the deletion of a later key.
#[derive(Debug, Clone)]
pub struct Write {
    pub key: Bytes,
    /// The key's last change at the revision of the plan. 0: it does not exist.
    pub guard: i64,
    /// `None` deletes the key.
    pub value: Option<Stored>,
}

/// A key that differs from its past, and stays as it is.
#[derive(Debug, Clone)]
pub struct LeftOut {
    pub key: Bytes,
    pub kind: Kind,
    pub reason: String,
    pub fate: Fate,
}

/// The meaning of a key that is left out, in the order of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// Nobody will miss its past.
    Stays,
    /// An object with other content has its key.
    Differs,
    /// The operator can create the object from a file.
    Manifest,
    /// The operator will miss the object.
    Lost,
}

impl Write {
    /// The most bytes that the write needs in a request. Its guard repeats the key.
    pub fn request_bytes(&self) -> usize {
        OVERHEAD + 2 * self.key.len() + self.value.map_or(0, |value| value.len)
    }

    /// The difference that the write undoes.
    pub fn kind(&self) -> Kind {
        match self.value {
            None => Kind::Created,
            Some(_) if self.guard == 0 => Kind::Deleted,
            Some(_) => Kind::Changed,
        }
    }
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Changed => "changed",
            Self::Created => "created",
        }
    }
}

impl Plan {
    pub fn with_fate(&self, fate: Fate) -> impl Iterator<Item = &LeftOut> {
        self.left_out.iter().filter(move |left| left.fate == fate)
    }

    /// The positions of the writes of each transaction.
    pub fn transactions(&self) -> Vec<Range<usize>> {
        let writes_max = if self.is_one_at_a_time { 1 } else { WRITES_MAX };
        let mut transactions: Vec<Range<usize>> = Vec::new();
        let mut bytes = 0;
        for (at, write) in self.writes.iter().enumerate() {
            let needed = write.request_bytes();
            bytes += needed;
            match transactions.last_mut() {
                Some(last) if last.len() < writes_max && bytes <= REQUEST_BYTES_MAX => last.end += 1,
                _ => {
                    transactions.push(at..at + 1);
                    bytes = needed;
                }
            }
        }
        transactions
    }

    /// The word for a number of the things that the plan is about, such as `1 key`.
    pub fn count(&self, number: usize) -> String {
        counted(number, if self.has_objects { "object" } else { "key" })
    }
}

/// A number with its noun, such as `2 keys`.
pub fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
