//! The evidence that a healthy cluster needs: the list of its members, and a linearizable read at each of them. Such a read
//! also shows a leader and a quorum.

use std::collections::BTreeMap;

use crate::answers::SETTINGS;
use crate::text::list;
use crate::{Cluster, Finding, Member, Observer, Severity, State, Unchecked};

/// Warns of the missing evidence. `found` has the findings of all other checks.
pub fn check(cluster: &Cluster, found: &[Finding]) -> Vec<Finding> {
    let mut findings = unchecked(cluster);
    let is_troubled = found.iter().chain(&findings).any(|finding| finding.severity != Severity::Note);
    if !is_troubled && !cluster.is_listed() {
        let fact =
            "The members of the cluster are unknown, so only the given endpoints were checked".to_owned();
        findings.push(
            Finding::warning("not-checked", fact, "Give the endpoint of a voting member.").see(SETTINGS),
        );
    }
    // For each other state, another check has a finding.
    let lacks_read = |member: &&Member| member.state() == State::Running && member.serves().is_none();
    let unread: Vec<&Member> = cluster.members.iter().filter(lacks_read).collect();
    if let Some(reason) = unread.first().and_then(|member| member.serving.reason()) {
        let labels: Vec<String> = unread.iter().map(|member| member.label()).collect();
        let fact = format!("It is unknown whether reads work at {}: {reason}", list(&labels));
        let command = match cluster.observer {
            Observer::Client => "etcdctl endpoint health --cluster",
            Observer::Member(_) => "etcdctl doctor",
        };
        findings.push(Finding::warning("not-checked", fact, "Try a read at each member.").run([command]));
    }
    findings
}

/// One finding for all members that were not checked for the same reason.
fn unchecked(cluster: &Cluster) -> Vec<Finding> {
    let mut members: BTreeMap<Unchecked, Vec<String>> = BTreeMap::new();
    for member in &cluster.members {
        if let Some(why) = member.unchecked {
            members.entry(why).or_default().push(member.label());
        }
    }
    let finding = |(why, labels): (Unchecked, Vec<String>)| {
        let (reason, advice) = match why {
            Unchecked::Rights => {
                ("this user lacks the role root", "Run the doctor as a user with the role root.")
            }
            Unchecked::Login => ("the login took too long", "Run the doctor with a longer --dial-timeout."),
            Unchecked::Learner => {
                ("a learner accepts no logins and lists no members", "Add a voting member to the endpoints.")
            }
            Unchecked::Deadline => ("the time was over", "Run the doctor with a longer --command-timeout."),
        };
        let fact = format!("The checks of {} are incomplete: {reason}", list(&labels));
        Finding::warning("not-checked", fact, advice).see(SETTINGS)
    };
    members.into_iter().map(finding).collect()
}
