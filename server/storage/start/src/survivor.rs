//! `--survivor`: the named member continues the cluster alone, after the majority has lost its data.
//!
//! The flag may reach a member at any later time, such as after a rollback. So the flag alone forces nothing: enough voters
//! must answer that they have no data. These never vote under their old ids again, so no second majority can exist.

use datadir::Member;

use crate::census::{Cluster, Peer};
use crate::facts::Survival;

/// The result of a look at the voters, on a member without a leader.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Verdict {
    /// The member starts again, with the flag due.
    #[error("{lost} of {all} voters have lost their data: this member continues alone")]
    Due {
        /// The voters without data.
        lost: usize,
        /// All voters.
        all: usize,
    },
    /// Too few voters are known to be lost.
    #[error(
        "--survivor waits: {lost} of {all} voters run without data, so the others may still be a majority"
    )]
    Unproven {
        /// The voters without data.
        lost: usize,
        /// All voters.
        all: usize,
    },
    /// The voter with this name has a later log.
    #[error("--survivor waits: {0:?} has later writes, so name that member instead")]
    Behind(String),
    /// The majority is lost a second time.
    #[error("--survivor has acted before: start this member once without it, and set it again")]
    Spent,
}

/// Judges the answers of all voters. `own` is this member's. `None`: the flag has acted, and is not needed again.
pub fn judge(own: &Cluster, voters: &[(&Member, &Peer)], progress: Survival) -> Option<Verdict> {
    let all = voters.len();
    let lost = voters.iter().filter(|(_, peer)| peer.has_lost_its_vote()).count();
    let is_majority_lost = lost > 0 && all - lost <= all / 2;
    let ends = voters.iter().filter_map(|(voter, peer)| {
        let cluster = peer.cluster().filter(|cluster| cluster.id == own.id)?;
        Some((cluster.log_end, &voter.name))
    });
    let ahead = ends.max().filter(|(end, _)| *end > own.log_end);
    match (is_majority_lost, progress, ahead) {
        (true, Survival::Unused, None) => Some(Verdict::Due { lost, all }),
        (true, Survival::Unused, Some((_, name))) => Some(Verdict::Behind(name.clone())),
        (true, _, _) => Some(Verdict::Spent),
        (false, Survival::Unused, _) => Some(Verdict::Unproven { lost, all }),
        (false, _, _) => None,
    }
}
