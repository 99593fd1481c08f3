//! Members of different histories.

use crate::{Cluster, Finding, Member};

/// The runbook for members of different histories, below [`GUIDES`](crate::GUIDES).
pub const OTHER_HISTORY: &str = "server/docs/runbooks.md#members-have-different-histories";

/// One finding for each member that has met another history.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    cluster.members.iter().chain(&cluster.outsiders).filter_map(has_met_another).collect()
}

/// Returns true if a member refuses clients for that reason. The other checks would take it for a damaged one.
pub fn has_closed_a_member(cluster: &Cluster) -> bool {
    cluster.members.iter().chain(&cluster.outsiders).any(Member::gives_way)
}

fn has_met_another(member: &Member) -> Option<Finding> {
    let refusal = if member.gives_way() { ", and refuses clients" } else { "" };
    let others = member.health.value()?.other_histories.join("; ");
    let fact = format!("{} has met another history{refusal}: {others}", member.label());
    let advice = "Some members have started on a restore or on an empty disk, and others have kept their data. Keep every \
                  data directory, and decide which data counts.";
    let finding = (!others.is_empty()).then(|| Finding::fault("history", fact, advice).see(OTHER_HISTORY))?;
    // A member that serves is only the witness.
    Some(if member.serves() == Some(true) { finding } else { finding.of(member) })
}
