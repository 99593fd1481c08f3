//! Searches for a linearization of each single key, without trusting revisions.
//!
//! This is the algorithm of Wing and Gong with the cache of Lowe: choose an
//! operation that may come next, continue, and backtrack if no order works. The
//! cache holds each combination of completed operations and state that the
//! search has visited. Three rules keep the search short:
//!
//!  * A history is linearizable only if the part of each key is linearizable. So
//!    each key is searched alone.
//!  * If a read fits the current state, it is placed immediately. No later place
//!    would be better.
//!  * An operation without a response is placed only if the next operation needs
//!    it. It may take effect at any later time, so placing it earlier gains nothing.
//!
//! The revisions in responses decide which order is tried first. They also show
//! which value a compare of a revision refers to. Neither can make a wrong
//! history look correct.

mod project;
mod search;

use std::collections::BTreeMap;

use super::Check;
use crate::history::History;
pub use search::Outcome;

/// The maximum number of search steps for one key. After that, the key has no verdict.
pub const STEPS_MAX: u64 = 2_000_000;

/// Searches a linearization for every key.
pub fn check(history: &History) -> Check {
    let mut check = Check::new("wgl");
    let (parts, skipped) = project::project(history);
    check.count("keys", parts.len());
    check.count("reads of many keys left out", skipped);
    for part in parts.values() {
        check.count("operations by key", part.answered.len() + part.unanswered.len());
        match search::search(part, STEPS_MAX) {
            Outcome::Linearizable => {}
            Outcome::Undecided => check.count("keys given up", 1),
            Outcome::Not { stuck, state } => {
                let value = part.value(state).map_or("absent".to_string(), |value| format!("{value:?}"));
                let key = &part.key;
                check.add("nonlinearizable", stuck.clone(), || {
                    format!(
                        "No order of the operations on {key} fits their responses. After the longest order that fits, {key} \
                        is {value}, and none of the operations {stuck:?} can come next."
                    )
                });
            }
        }
    }
    check
}

/// The result of the search for each key.
pub fn verdicts(history: &History) -> BTreeMap<String, Outcome> {
    let (parts, _) = project::project(history);
    parts.into_iter().map(|(key, part)| (key, search::search(&part, STEPS_MAX))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generate::{Plan, Workload, history};

    #[test]
    fn a_correct_store_is_linearizable_key_by_key() {
        for seed in 0..60 {
            for workload in [Workload::Mix, Workload::Register, Workload::Append, Workload::Lock] {
                let mut plan = Plan::new(workload, seed);
                plan.clients = 8;
                plan.keys = 2;
                let check = check(&history(&plan));
                assert_eq!(check.anomalies, &[], "{workload:?} seed {seed}");
                assert!(!check.looked_at.contains_key("keys given up"), "{workload:?} seed {seed}");
            }
        }
    }

    /// Many lost responses give the search many orders that do not work. It must still end.
    #[test]
    fn lost_answers_do_not_make_the_search_endless() {
        for seed in 0..10 {
            let mut plan = Plan::new(Workload::Lock, seed);
            plan.unknown = 300;
            plan.operations = 1_000;
            plan.keys = 1;
            assert_eq!(check(&history(&plan)).anomalies, &[], "seed {seed}");
        }
    }
}
