//! A failed restore, with the states that the operator can choose instead.

use crate::restore::Target;
use crate::{Branch, Error};

/// The reason why a restore has failed, and the ways on.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct Refusal {
    /// The reason.
    pub error: Error,
    /// Empty if no other state would help, as with a store that does not answer.
    pub choices: Vec<Choice>,
}

/// A state that the archive has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// Its branch.
    pub branch: Branch,
    /// Its place in the branch.
    pub target: Target,
    /// Describes it, as in "the data before the gap".
    pub meaning: String,
}

impl Refusal {
    /// Adds a choice.
    pub(crate) fn or(mut self, branch: Branch, target: Target, meaning: impl Into<String>) -> Self {
        self.choices.push(Choice { branch, target, meaning: meaning.into() });
        self
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self { error, choices: Vec::new() }
    }
}
