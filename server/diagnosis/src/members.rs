//! Members that do not answer, votes, the leader, versions, lag.

use std::collections::BTreeMap;

use crate::text::{count, list, time};
use crate::{Cluster, Finding, Member};

/// A member lags if it lacks more than this number of the entries that were committed a second ago.
const LAG_MIN: u64 = 100;
/// After this time without an answer, a member is probably lost, in seconds.
pub const GONE_SECONDS: f64 = 3600.0;
/// More changes of the leader than this are reported, if the average time between them is below [`LEADER_TIME_MIN`].
const LEADER_CHANGES_MAX: u64 = 3;
/// In seconds.
const LEADER_TIME_MIN: f64 = 3600.0;

const DEAD_MEMBER: &str = "server/docs/emergencies.md#replace-a-dead-member";
const NO_MAJORITY: &str = "server/docs/emergencies.md#the-majority-is-lost";
const CORRUPTION: &str = "server/docs/emergencies.md#a-member-reports-corruption";
const NEW_MEMBER: &str = "server/docs/three-hosts.md#one-more-member";
const UPGRADE: &str = "server/docs/upgrades.md#upgrade";
const LOG: &str = "journalctl -u etcd -n 50";

/// Checks the members.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let silent = cluster.members.iter().filter_map(|member| silent(cluster, member));
    let mut findings: Vec<Finding> = silent.collect();
    findings.extend(leader(cluster));
    findings.extend(cluster.members.iter().filter_map(without_vote));
    findings.extend(cluster.members.iter().filter_map(lag));
    findings.extend(voters(cluster));
    findings.extend(leader_changes(cluster));
    findings.extend(versions(cluster));
    findings
}

/// A member that does not answer, or refuses all requests.
fn silent(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let (reason, label, id) = (member.status.as_ref().err()?, member.label(), member.id);
    if member.is_corrupt() {
        let fact = format!(
            "{label} refuses all requests: its data differs from another member's. All members refuse writes"
        );
        let advice =
            "Find out which members have the right data, and replace the others. Then run the doctor again.";
        let commands = ["etcdctl endpoint health --cluster"];
        return Some(Finding::fault("data", fact, advice).of(member).run(commands).see(CORRUPTION));
    }
    if member.name.is_empty() && id != 0 {
        let fact = format!("{label} was added to the cluster, but has never started");
        let advice =
            "Start it with the settings that `etcdctl member add` printed. If it is not needed, remove it.";
        let remove = format!("etcdctl member remove {id:x}");
        return Some(Finding::warning("answer", fact, advice).of(member).run([&remove]).see(NEW_MEMBER));
    }
    let peers = cluster.members.iter().flat_map(|other| &other.silent_peers);
    let seconds = peers.filter(|(silent, _)| *silent == id).map(|(_, seconds)| *seconds).fold(0.0, f64::max);
    if seconds > GONE_SECONDS {
        let fact = format!("{label} has not answered for {}: {reason}", time(seconds));
        let advice = "If it still has its data, start it. Otherwise replace it: remove it, add a new member, and start \
                      that one.";
        let remove = format!("etcdctl member remove {id:x}");
        let add = format!("etcdctl member add {} --peer-urls={}", member.name, member.peer_urls.join(","));
        return Some(Finding::fault("answer", fact, advice).of(member).run([&remove, &add]).see(DEAD_MEMBER));
    }
    let fact = format!("{label} does not answer at {}: {reason}", member.endpoint);
    let advice = "Start it on its host, and read its log if it ends again. If its disk or its host is lost, \
                  replace it.";
    Some(
        Finding::fault("answer", fact, advice).of(member).run(["systemctl start etcd", LOG]).see(DEAD_MEMBER),
    )
}

/// Members without a leader.
fn leader(cluster: &Cluster) -> Vec<Finding> {
    let known: Vec<(&Member, bool)> = cluster
        .members
        .iter()
        .filter_map(|member| Some((member, member.status.as_ref().ok()?.leader != 0)))
        .collect();
    let voters = || cluster.members.iter().filter(|member| !member.is_learner);
    let answering = voters().filter(|member| member.status.is_ok() || member.is_corrupt()).count();
    let quorum = voters().count() / 2 + 1;
    if known.iter().any(|(_, has_leader)| *has_leader) {
        let cut_off = known.iter().filter(|(_, has_leader)| !has_leader);
        return cut_off.map(|(member, _)| without_leader(member)).collect();
    }
    if known.is_empty() {
        return Vec::new();
    }
    if answering < quorum {
        let fact = format!(
            "The cluster has no leader and accepts no writes: {answering} of {} answer, and {quorum} are needed",
            count(voters().count() as u64, "voting member", "voting members"),
        );
        let advice = "Start the members that do not answer. The cluster then recovers by itself.";
        return vec![Finding::fault("leader", fact, advice).run(["systemctl start etcd"]).see(NO_MAJORITY)];
    }
    let fact = "The cluster has no leader and accepts no writes, although enough members answer".to_owned();
    let advice = "Check that the members reach each other (port 2380) and that no disk hangs. Their logs name \
                  the cause.";
    vec![Finding::fault("leader", fact, advice).run([LOG])]
}

fn without_leader(member: &Member) -> Finding {
    let fact = format!("{} knows no leader, although the cluster has one", member.label());
    let advice = "It does not reach the other members, or its disk hangs. Check port 2380 between the hosts, and \
                  its log.";
    Finding::fault("leader", fact, advice).of(member).run([LOG])
}

/// A member that answers, but has no vote.
fn without_vote(member: &Member) -> Option<Finding> {
    let (status, label) = (member.status.as_ref().ok()?, member.label());
    let missing = match member.lag {
        0 => String::new(),
        lag => format!(", and still lacks {}", count(lag, "log entry", "log entries")),
    };
    if member.is_learner || status.is_learner {
        let fact = format!("{label} has no vote, because it was added as a learner{missing}");
        return Some(match member.lag > LAG_MIN {
            true => {
                Finding::note("vote", fact, "Wait until it has caught up, and then promote it.").of(member)
            }
            false => {
                let promote = format!("etcdctl member promote {:x}", member.id);
                let advice = "It is up to date. Give it a vote, unless you want to keep it as a learner.";
                Finding::warning("vote", fact, advice).of(member).run([&promote]).see(NEW_MEMBER)
            }
        });
    }
    let waits = member.has_vote == Some(false) && status.leader != 0;
    let fact = format!("{label} is new and has no vote yet{missing}");
    waits.then(|| Finding::note("vote", fact, "It gets its vote by itself when it has caught up.").of(member))
}

fn lag(member: &Member) -> Option<Finding> {
    let learner = member.is_learner || member.has_vote == Some(false);
    let fact = format!(
        "{} lags behind: it has not applied {} that others had a second ago",
        member.label(),
        count(member.lag, "log entry", "log entries")
    );
    let advice = "Its disk, its CPU or its network is slower than those of the others. Compare them.";
    (member.lag > LAG_MIN && !learner)
        .then(|| Finding::warning("lag", fact, advice).of(member).run(["etcdctl top --cluster"]))
}

/// The number of voters: an odd number from 3 on.
fn voters(cluster: &Cluster) -> Option<Finding> {
    if cluster.members.iter().any(|member| member.id == 0) {
        // No member answers, so only some addresses are known.
        return None;
    }
    let voters = cluster.members.iter().filter(|member| !member.is_learner).count() as u64;
    let add = ["etcdctl member add NAME --peer-urls=https://HOST:2380"];
    match voters {
        1 => {
            let fact = "The cluster has only one voting member: if it fails, nothing works".to_owned();
            let advice = "For a cluster that survives the loss of a member, add two.";
            Some(Finding::note("size", fact, advice).run(add).see(NEW_MEMBER))
        }
        2 => {
            let fact = "The cluster has two voting members: if either fails, it accepts no writes".to_owned();
            let advice = "Add a third member.";
            Some(Finding::warning("size", fact, advice).run(add).see(NEW_MEMBER))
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
    let seen = cluster.members.iter().filter_map(|member| member.leader_changes);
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
    for member in &cluster.members {
        let Ok(status) = &member.status else { continue };
        let version = match member.build.as_str() {
            "" => status.version.clone(),
            build => format!("{} (Quorate {build})", status.version),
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
