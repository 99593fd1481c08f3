//! The majority, and members that do not answer or were not checked.
//!
//! Invariant: without a leader, no finding advises to remove or replace a member. A removal needs a majority, and the
//! directory of any member may be the last copy of the data.

use std::collections::BTreeMap;

use crate::text::{count, list, member_add, printable, time};
use crate::{Cluster, Finding, Member, State, Unchecked};

/// After this time without an answer, a member is probably lost, in seconds.
pub const GONE_SECONDS: f64 = 3600.0;

pub(crate) const DEAD_MEMBER: &str = "server/docs/runbooks.md#replace-a-dead-member";
pub(crate) const NO_MAJORITY: &str = "server/docs/runbooks.md#the-majority-is-lost";
pub(crate) const NO_MEMBER: &str = "server/docs/runbooks.md#no-member-runs";
const RENEWAL: &str = "server/docs/security.md#renew-the-certificates";
const RESTORE: &str = "server/docs/backups.md#restore";
const SETTINGS: &str = "server/docs/runbooks.md#before-you-begin";
pub(crate) const CORRUPTION: &str = "server/docs/runbooks.md#a-member-reports-corruption";
const DAMAGE: &str = "server/docs/runbooks.md#a-file-is-damaged";
/// A repair is worth a warning for this long.
const DAY_SECONDS: u64 = 24 * 60 * 60;
pub(crate) const NEW_MEMBER: &str = "server/docs/operate.md#add-a-member";
pub(crate) const LOG: &str = "journalctl -u etcd -n 50 --no-pager";
/// Without `--no-block`, the command waits until a majority of the members is up.
pub(crate) const START: &str = "systemctl start --no-block etcd";

/// Checks whether the members answer. A finding about the whole cluster comes first, because it explains the others.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let outage = outage(cluster);
    let members = cluster.members.iter().filter_map(|member| match &outage {
        Some(outage) => during_outage(member, outage),
        None => beside_a_leader(cluster, member),
    });
    let members: Vec<Finding> = members.collect();
    let is_outage = outage.is_some();
    let strangers = cluster.strangers.iter().map(|endpoint| stranger(endpoint, is_outage));
    let damaged = cluster.members.iter().filter(|it| !it.damage.is_empty() && !it.is_corrupt()).map(damaged);
    let undialable = cluster.members.iter().filter_map(|member| undialable(cluster, member));
    outage
        .into_iter()
        .chain(members)
        .chain(damaged)
        .chain(cluster.members.iter().filter_map(|member| repaired(cluster, member)))
        .chain(undialable)
        .chain(strangers)
        .chain(unchecked(cluster))
        .collect()
}

/// The finding if other members cannot connect to a member that connects to them.
fn undialable(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let failing = cluster.members.iter().filter_map(|other| {
        other
            .undialable_peers
            .iter()
            .find(|(id, _)| *id == member.id)
            .map(|(_, reason)| (other.label(), reason))
    });
    let (names, reasons): (Vec<String>, Vec<&String>) = failing.unzip();
    let reason = printable(reasons.first()?);
    let fact = format!("{} cannot connect to the peer URL of {}: {reason}", list(&names), member.label());
    let advice = "The members use the connections in the other direction for now, but a new member cannot. Check the peer \
                  URL in the list of members, the firewall and the peer certificates.";
    Some(Finding::warning("peer", fact, advice).run(["etcdctl member list"]).of(member))
}

fn stranger(endpoint: &str, is_outage: bool) -> Finding {
    let fact =
        format!("The server at {endpoint} is no member of this cluster, and may serve other or older data");
    let advice = match is_outage {
        true => "Check the endpoint, and keep the data directory of that server.",
        false => {
            "Check the endpoint. If the server was a member or a replica before a restore, stop it. It can join again only \
             without its old data directory."
        }
    };
    Finding::warning("stranger", fact, advice).see(RESTORE)
}

/// The finding if the cluster has no leader.
fn outage(cluster: &Cluster) -> Option<Finding> {
    let any = |states: &[State]| cluster.members.iter().any(|member| states.contains(&member.state()));
    if any(&[State::Running, State::NotChecked]) {
        return None;
    }
    if !any(&[State::NoLeader, State::Waiting]) {
        let fact = "No member answers at the given endpoints".to_owned();
        let advice = "Check the endpoints, and give those of all members. Start each member that has its data \
                      directory.";
        let is_down = any(&[State::NotRunning]) && !any(&[State::NotReachable, State::Corrupt]);
        return is_down.then(|| Finding::fault("leader", fact, advice).see(NO_MEMBER));
    }
    if let Some(damaged) =
        cluster.members.iter().find(|it| it.state() == State::Corrupt || !it.damage.is_empty())
    {
        let fact = format!(
            "The cluster accepts no writes, and the data of {} is damaged or differs",
            damaged.label()
        );
        let advice = "That member sends its data to no other, so a member that is far behind cannot catch up. Start the members \
                      that do not run: the cluster then recovers by itself. Keep every data directory. If those members are lost \
                      for good, salvage the damaged data, and restore it.";
        return Some(Finding::fault("leader", fact, advice).see(DAMAGE));
    }
    let advice = "Start the members that do not run: the cluster then recovers by itself. Keep every data directory. \
                  If those members are lost for good, or refuse to start on old or damaged files, make a new cluster from a \
                  remaining member with --force-new-cluster.";
    if !cluster.is_listed() {
        let fact = "The majority is probably lost: no member at the given endpoints knows a leader. Without a leader, \
                    the cluster accepts no writes and no logins";
        let advice = format!(
            "Ask the doctor with the endpoints of all members: the others may have a leader. {advice}"
        );
        return Some(Finding::fault("leader", fact.to_owned(), &advice).see(NO_MAJORITY));
    }
    let voters = || cluster.members.iter().filter(|member| !member.is_learner);
    let in_state = |states: &[State]| voters().filter(|member| states.contains(&member.state())).count();
    let answering = in_state(&[State::NoLeader, State::Corrupt]);
    let quorum = voters().count() / 2 + 1;
    if answering >= quorum {
        let fact =
            "The cluster has no leader and accepts no writes, although enough members answer".to_owned();
        let advice = "Check that the members reach each other (port 2380) and that no disk hangs. Their logs name \
                      the cause.";
        return Some(Finding::fault("leader", fact, advice).run([LOG]));
    }
    let fact = format!(
        "The majority is {}lost, so the cluster has no leader and accepts no writes: {answering} of {} answer, and \
         {quorum} are needed",
        if answering + in_state(&[State::NotReachable]) >= quorum { "probably " } else { "" },
        count(voters().count() as u64, "voting member", "voting members"),
    );
    Some(Finding::fault("leader", fact, advice).see(NO_MAJORITY))
}

/// The finding about a member of a cluster without a leader.
fn during_outage(member: &Member, outage: &Finding) -> Option<Finding> {
    let label = member.label();
    let keep = "Keep its data directory: it may have the only copy of the data.";
    let finding = match member.state() {
        State::Running | State::NotChecked => return None,
        State::NoLeader if outage.guide.is_empty() => return None,
        State::NoLeader => Finding::note("leader", format!("{label} runs without a leader"), keep),
        State::Waiting => {
            let fact = format!("{label} runs, but serves no clients: it waits for a majority, or it hangs");
            let advice = format!("Its log names the members that it waits for. {keep}");
            Finding::fault("answer", fact, &advice).run([LOG])
        }
        State::NotRunning if has_never_started(member) => {
            let advice = "Start it with the settings that `etcdctl member add` printed.";
            Finding::warning("answer", never_started(member), advice)
        }
        State::NotRunning => {
            let advice = "If it has its data directory, start it on its host. Read its log if it ends again.";
            Finding::fault("answer", no_answer(member), advice).run([START, LOG])
        }
        State::NotReachable => not_reachable(member),
        State::Corrupt => fenced(member, false),
    };
    Some(finding.of(member))
}

/// The finding about a member of a cluster that has a leader, or may have one.
fn beside_a_leader(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let label = member.label();
    let advice = "It and the leader cannot call each other, or its disk hangs. Check the peer URLs and their ports, and \
                  its log.";
    let finding = match member.state() {
        State::Running | State::NotChecked => return None,
        State::NoLeader => {
            let fact = format!("{label} knows no leader, although the cluster has one");
            Finding::fault("leader", fact, advice).run([LOG])
        }
        State::Waiting => {
            let fact = match member.endpoint.as_str() {
                "" => format!("{label} runs, but serves no clients: it has never been ready"),
                endpoint => format!("{label} runs, but serves no clients at {endpoint}: {}", reason(member)),
            };
            let advice = "It is starting, does not reach the other members, or hangs. Its log names the cause, such as an \
                 expired peer certificate. If the leader cannot send it the state, the leader's log does.";
            Finding::fault("answer", fact, advice).run([LOG])
        }
        State::NotRunning => not_running(cluster, member),
        State::NotReachable => not_reachable(member),
        State::Corrupt => fenced(member, true),
    };
    Some(finding.of(member))
}

fn not_running(cluster: &Cluster, member: &Member) -> Finding {
    let remove = format!("etcdctl member remove {:x}", member.id);
    if has_never_started(member) {
        let advice = "Start it with the settings that `etcdctl member add` printed. If it is not needed, remove it \
                      from the cluster.";
        return Finding::warning("answer", never_started(member), advice).run([&remove]).see(NEW_MEMBER);
    }
    let peers = cluster.members.iter().flat_map(|other| &other.silent_peers);
    let seconds = peers.filter(|(id, _)| *id == member.id).map(|(_, seconds)| *seconds).fold(0.0, f64::max);
    if seconds > GONE_SECONDS {
        let fact = format!("{} has not answered for {}: {}", member.label(), time(seconds), reason(member));
        let advice = "If it still has its data, start it. Otherwise replace it: remove it from the cluster, add a new \
                      member, and start that one.";
        let add = member_add(&member.name, &member.peer_urls, member.is_learner);
        return Finding::fault("answer", fact, advice).run([&remove, &add]).see(DEAD_MEMBER);
    }
    let advice = "Start it on its host, and read its log if it ends again. If its disk or its host is lost, \
                  replace it.";
    let vote = if member.is_learner { " It has no vote, so the other members do not need it." } else { "" };
    Finding::fault("answer", no_answer(member), &format!("{advice}{vote}")).run([START, LOG]).see(DEAD_MEMBER)
}

fn not_reachable(member: &Member) -> Finding {
    let fact = format!("{} cannot be reached with these settings: {}", with_endpoint(member), reason(member));
    if member.has_met_expired_certificate {
        let advice = "A certificate has expired: the member's, or that of --cert if the member has refused it. Renew it. \
                      If its dates are right, check the clocks of both hosts.";
        return Finding::fault("settings", fact, advice).see(RENEWAL);
    }
    let advice = "This does not mean that the member is down. Check the endpoint, --cacert, --cert and --key of this \
                  command, and the network to the member.";
    Finding::fault("settings", fact, advice).see(SETTINGS)
}

fn fenced(member: &Member, has_leader: bool) -> Finding {
    let cause = match member.damage.as_str() {
        "" => "its data is damaged, differs from the other members', or has another history".to_owned(),
        damage => printable(damage),
    };
    let fact = format!("{} is fenced, and refuses all requests: {cause}", member.label());
    let finding = match has_leader {
        true if member.repair_obstacle.is_empty() => Finding::fault(
            "data",
            fact,
            "It still votes. It repairs itself, or its log says why it does not.",
        ),
        true => {
            let obstacle = printable(&member.repair_obstacle);
            Finding::fault("data", fact, &format!("It still votes. It has not repaired itself: {obstacle}."))
        }
        false => Finding::fault(
            "data",
            fact,
            "It still votes. Keep its data directory until the cluster has a leader. If no other member has its data, \
             salvage it.",
        ),
    };
    finding.run([LOG]).see(CORRUPTION)
}

fn damaged(member: &Member) -> Finding {
    let fact = format!(
        "{} has damaged data, and fails the reads that need it: {}",
        member.label(),
        printable(&member.damage)
    );
    let advice = "No other member can serve in its place. Start the others. If there are none, stop it and salvage its data.";
    Finding::fault("data", fact, advice).of(member).run([LOG]).see(DAMAGE)
}

/// The finding if a member has repaired itself within the last day.
fn repaired(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let repair = member.repairs.last()?;
    let is_recent = cluster.unix_seconds.abs_diff(repair.unix_seconds.cast_signed()) < DAY_SECONDS;
    let finding = Finding::warning("data", describe_repair(member, repair), "Check its disk.");
    is_recent.then(|| finding.of(member).see(DAMAGE))
}

/// One sentence about a repair.
pub fn describe_repair(member: &Member, repair: &proto::insight::Repair) -> String {
    let id = if repair.has_new_id { ", under a new ID" } else { "" };
    format!(
        "{} found damaged data, and got its data from the others{id}: {}",
        member.label(),
        printable(&repair.reason)
    )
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

fn has_never_started(member: &Member) -> bool {
    member.is_listed && member.name.is_empty()
}

fn never_started(member: &Member) -> String {
    format!("{} was added to the cluster, but has never started", member.label())
}

fn no_answer(member: &Member) -> String {
    match member.is_listed {
        true if member.endpoint.is_empty() => {
            format!("{} does not answer: {}", member.label(), reason(member))
        }
        true => format!("{} does not answer at {}: {}", member.label(), member.endpoint, reason(member)),
        false => format!("{} does not answer: {}", member.endpoint, reason(member)),
    }
}

fn with_endpoint(member: &Member) -> String {
    match member.is_listed {
        true => format!("{} at {}", member.label(), member.endpoint),
        false => member.endpoint.clone(),
    }
}

fn reason(member: &Member) -> &str {
    member.status.as_ref().err().map_or("", String::as_str)
}
