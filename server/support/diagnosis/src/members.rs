//! Votes, changes of the leader, versions, lag.

use std::collections::BTreeMap;

use crate::answers::{LOG, NEW_MEMBER};
use crate::text::{at_endpoint, count, list, time};
use crate::{Cluster, Finding, Member, Program, State};

/// A member lags if it lacks more than this number of the entries that were committed a second ago.
pub const LAG_MIN: u64 = 100;
/// More changes of the leader than this are reported, if the average time between them is below [`LEADER_TIME_MIN`].
const LEADER_CHANGES_MAX: u64 = 3;
/// In seconds.
const LEADER_TIME_MIN: f64 = 3600.0;

const REMOVED: &str = "server/docs/runbooks.md#a-member-stops-as-removed";
const UPGRADE: &str = "server/docs/operate.md#upgrade";

/// Checks the members.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings: Vec<Finding> = cluster
        .members
        .iter()
        .filter(|member| member.following().is_none())
        .filter_map(|member| without_vote(cluster, member))
        .collect();
    findings.extend(cluster.members.iter().filter_map(lag));
    findings.extend(cluster.members.iter().filter_map(lacks_writes));
    findings.extend(voters(cluster));
    findings.extend(leader_changes(cluster));
    findings.extend(versions(cluster));
    findings
}

/// A member that answers, but has no vote.
fn without_vote(cluster: &Cluster, member: &Member) -> Option<Finding> {
    // A vote is given by the leader.
    let status = member.status.value().filter(|_| member.state() == State::Running && member.is_listed)?;
    let label = member.label();
    let lag = *member.lag.value()?;
    let missing = match lag {
        0 => String::new(),
        lag => format!(", and still lacks {}", count(lag, "log entry", "log entries")),
    };
    if !member.is_learner && !status.is_learner {
        let fact = format!("{label} is new and has no vote yet{missing}");
        let advice = "It gets its vote by itself when it has caught up. Until then, stop no other member.";
        return (!member.health.value()?.has_vote).then(|| Finding::note("vote", fact, advice).of(member));
    }
    if member.is_replica() {
        return None;
    }
    let fact = format!("{label} has no vote, because it was added as a learner{missing}");
    if lag > LAG_MIN {
        return Some(
            Finding::note("vote", fact, "Wait until it has caught up, and then promote it.").of(member),
        );
    }
    // A learner refuses the command, and may be the user's endpoint.
    let promote = at_endpoint(&cluster.leader()?.endpoint, &format!("member promote {:x}", member.id));
    let replica = if member.runs_etcd() { "" } else { " With --serve-as-learner, it becomes a replica." };
    let advice =
        format!("It is up to date. Give it a vote, unless you want to keep it as a learner.{replica}");
    Some(Finding::warning("vote", fact, &advice).of(member).run([&promote]).see(NEW_MEMBER))
}

/// A member that has removed others, although they had later writes.
fn lacks_writes(member: &Member) -> Option<Finding> {
    let ids: Vec<String> =
        member.health.value()?.removed_with_other_entries.iter().map(|id| format!("{id:x}")).collect();
    let removed = if ids.len() == 1 { "member" } else { "members" };
    let fact = format!("{} lacks writes of the removed {removed} {}", member.label(), ids.join(", "));
    let advice = "It has probably started with --force-new-cluster on old data. Keep the data directories of the removed \
                  members, and decide which data counts. A restart of this member ends this finding.";
    (!ids.is_empty()).then(|| Finding::warning("history", fact, advice).of(member).see(REMOVED))
}

fn lag(member: &Member) -> Option<Finding> {
    let lag = *member.lag.value().filter(|_| member.state() == State::Running)?;
    let lacks_vote = member.is_learner || member.health.value().is_some_and(|health| !health.has_vote);
    let catches_up = lacks_vote && member.following().is_none() && !member.is_replica();
    let fact = format!(
        "{} lags behind: it has not applied {} that others had a second ago",
        member.label(),
        count(lag, "log entry", "log entries")
    );
    let advice = "Its disk, its CPU or its network is slower than those of the others. Compare them.";
    (lag > LAG_MIN && !catches_up)
        .then(|| Finding::warning("lag", fact, advice).of(member).run(["etcdctl top --cluster --once"]))
}

/// The number of voters: an odd number from 3 on.
fn voters(cluster: &Cluster) -> Option<Finding> {
    if !cluster.is_listed() {
        return None;
    }
    let voters = cluster.members.iter().filter(|member| !member.is_learner).count() as u64;
    match voters {
        1 => {
            let fact = "The cluster has only one voting member: if it fails, nothing works".to_owned();
            let advice = "For a cluster that survives the loss of a member, add two.";
            Some(Finding::note("size", fact, advice).see(NEW_MEMBER))
        }
        2 => {
            let fact = "The cluster has two voting members: if either fails, it accepts no writes".to_owned();
            let advice = "Add a third member.";
            Some(Finding::warning("size", fact, advice).see(NEW_MEMBER))
        }
        even if even > 0 && even % 2 == 0 => {
            let fact = format!(
                "The cluster has {even} voting members. It survives the loss of {}, the same as a cluster of {}",
                even / 2 - 1,
                even - 1
            );
            let advice = "An odd number is better: each further member makes writes slower.";
            Some(Finding::note("size", fact, advice))
        }
        _ => None,
    }
}

fn leader_changes(cluster: &Cluster) -> Option<Finding> {
    let seen = cluster.members.iter().filter_map(|member| member.leader_changes.value());
    let most = seen.filter(|changes| changes.seconds / (changes.times.max(1) as f64) < LEADER_TIME_MIN);
    let most =
        most.max_by_key(|changes| changes.times).filter(|changes| changes.times > LEADER_CHANGES_MAX)?;
    let fact = format!("The leader changed {} times in the last {}", most.times, time(most.seconds));
    let advice = "Unless members were restarted, a disk, the network or a CPU is overloaded. Look for slow disks, and \
                  compare --election-timeout with the round-trip time between the hosts.";
    Some(Finding::warning("leader-changes", fact, advice).run([LOG]))
}

fn versions(cluster: &Cluster) -> Option<Finding> {
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for member in cluster.members.iter().filter(|member| member.following().is_none()) {
        let Some((status, program)) = member.status.value().zip(member.program.value()) else { continue };
        let version = match program {
            Program::Etcd => status.version.clone(),
            Program::Quorate(build) => format!("{} (Quorate {build})", status.version),
        };
        versions.entry(version).or_default().push(member.label());
    }
    if versions.len() < 2 {
        return None;
    }
    let of = versions.iter().map(|(version, members)| format!("{} {version}", list(members)));
    let fact = format!("Members have different versions: {}", of.collect::<Vec<_>>().join("; "));
    let advice = "Finish the upgrade, one member at a time.";
    Some(Finding::warning("version", fact, advice).see(UPGRADE))
}
