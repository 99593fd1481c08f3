//! Members that do not answer, or do not serve.
//!
//! Invariant: without a leader, no finding advises to remove or replace a member. A removal needs a majority, and the
//! directory of any member may be the last copy of the data.

use crate::text::{list, member_add, printable, time};
use crate::{Cluster, Finding, Member, OTHER_HISTORY, Observer, State, outage};

/// After this time without an answer, a member is probably lost, in seconds.
pub const GONE_SECONDS: f64 = 3600.0;

pub(crate) const DEAD_MEMBER: &str = "server/docs/runbooks.md#replace-a-dead-member";
pub(crate) const NO_MAJORITY: &str = "server/docs/runbooks.md#the-majority-is-lost";
pub(crate) const NO_MEMBER: &str = "server/docs/runbooks.md#no-member-runs";
pub(crate) const RENEWAL: &str = "server/docs/security.md#renew-the-certificates";
const RESTORE: &str = "server/docs/backups.md#restore";
pub(crate) const SETTINGS: &str = "server/docs/runbooks.md#before-you-begin";
pub(crate) const CORRUPTION: &str = "server/docs/runbooks.md#a-member-reports-corruption";
pub(crate) const DAMAGE: &str = "server/docs/runbooks.md#a-file-is-damaged";
/// A repair is worth a warning for this long.
const DAY_SECONDS: u64 = 24 * 60 * 60;
pub(crate) const NEW_MEMBER: &str = "server/docs/operate.md#add-a-member";
pub(crate) const LOG: &str = "journalctl -u etcd -n 50 --no-pager";
/// Without `--no-block`, the command waits until a majority of the members is up.
pub(crate) const START: &str = "systemctl start --no-block etcd";

/// Checks whether the members answer. A finding about the whole cluster comes first, because it explains the others.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let outage = outage::check(cluster);
    let is_outage = outage.is_some();
    let members = cluster.members.iter().filter_map(|member| match is_outage {
        true => during_outage(cluster, member),
        false => beside_a_leader(cluster, member),
    });
    let strangers = cluster.strangers.iter().map(|endpoint| stranger(endpoint, is_outage));
    let damaged = cluster.members.iter().filter(|it| it.state() != State::Corrupt).filter_map(damaged);
    let undialable = cluster.members.iter().filter_map(|member| undialable(cluster, member));
    outage
        .into_iter()
        .chain(members)
        .chain(damaged)
        .chain(cluster.members.iter().filter_map(|member| repaired(cluster, member)))
        .chain(undialable)
        .chain(strangers)
        .collect()
}

/// The finding if other members cannot connect to a member that connects to them.
fn undialable(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let failing = cluster.members.iter().filter_map(|other| {
        let reason = other.health.value()?.undialable_peers.get(&member.id)?;
        Some((other.label(), reason))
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
    if is_outage {
        let advice = "Check the endpoint, and that server's --initial-cluster and --initial-cluster-token. Keep its data directory.";
        return Finding::warning("stranger", fact, advice);
    }
    let advice = "Check the endpoint. If the server was a member or a replica before a restore, stop it, and restore or join it. \
                  Keep its data directory: first check that this cluster has the keys that you expect.";
    Finding::warning("stranger", fact, advice).see(RESTORE)
}

/// The finding about a member of a cluster in which no member knows a leader.
fn during_outage(cluster: &Cluster, member: &Member) -> Option<Finding> {
    // The finding about a cluster that has not formed names these members.
    if member.is_listed && outage::has_not_formed(cluster) {
        return None;
    }
    let finding = match member.state() {
        State::Running | State::NotServing | State::NotChecked | State::NoLeader => return None,
        State::Waiting if outage::is_newcomer(member) && cluster.members.iter().any(Member::has_history) => {
            let fact = format!(
                "{} began on an empty disk or on a restore, and lacks the cluster's data",
                member.label()
            );
            Finding::fault("answer", fact, "Stop it until the cluster has a leader.")
        }
        State::Waiting if member.is_starting() => return None,
        State::Waiting => waiting(cluster, member),
        State::NotRunning if has_never_started(member) => {
            let advice =
                "Start it. After `etcdctl member add`, it needs the settings that the command has printed.";
            Finding::warning("answer", never_started(member), advice)
        }
        State::NotRunning => {
            let advice = "If it has its data directory, start it on its host. Read its log if it ends again.";
            Finding::fault("answer", no_answer(member), advice).run([START, LOG])
        }
        State::Silent => silent(member),
        State::NotReachable => not_reachable(cluster, member),
        State::Corrupt => fenced(member, false),
    };
    Some(finding.of(member))
}

/// The finding about a member of a cluster that has a leader, or may have one.
fn beside_a_leader(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let finding = match member.state() {
        State::Running | State::NotChecked => return None,
        State::NoLeader => {
            let fact = format!("{} knows no leader, although the cluster has one", member.label());
            let advice = "It and the leader cannot call each other, or its disk hangs. Check the peer URLs and their ports, \
                          and its log.";
            Finding::fault("leader", fact, advice).run([LOG])
        }
        State::NotServing => not_serving(member),
        State::Waiting => waiting(cluster, member),
        State::NotRunning | State::Silent => absent(cluster, member),
        State::NotReachable => not_reachable(cluster, member),
        State::Corrupt => fenced(member, true),
    };
    Some(finding.of(member))
}

fn not_serving(member: &Member) -> Finding {
    let failure = member.serving.value().and_then(|read| read.as_ref().err()).map_or("", String::as_str);
    let fact = format!("{} knows a leader, but does not serve: {failure}", member.label());
    let advice = "The leader's entries do not arrive, or are not stored and applied. Check the disks, the logs, and the network \
                  between the members. A wrong MTU lets heartbeats pass, and stops the entries.";
    Finding::fault("answer", fact, advice).run([LOG])
}

/// A member that runs, and answers no request of a client.
fn waiting(cluster: &Cluster, member: &Member) -> Finding {
    let label = member.label();
    if member.is_starting() || member.asked_at.is_empty() {
        let fact = format!("{label} runs, but serves no clients: it has not finished its start");
        let advice = "It catches up, or does not reach the other members. Its log names the cause, such as an expired peer \
                      certificate. If the leader cannot send it the state, the leader's log does.";
        return Finding::fault("answer", fact, advice).run([LOG]);
    }
    let fact = format!("{} runs, but serves no clients: {}", with_address(member), reason(member));
    let advice = if member.has_refused_user {
        "It has not finished its start, and has refused to tell this user more. Run the doctor as a user with the role root, and \
         check the password."
    } else if cluster.is_heard(member) {
        "It answers the other members. So it is starting, or the network between this host and it drops large packets, as a wrong \
         MTU does. Its log shows whether it has started."
    } else {
        "It hangs, or it is starting. Its log shows its last step. If it hangs, look at its disk and its process, and then \
         restart it on its data directory."
    };
    Finding::fault("answer", fact, advice).run([LOG])
}

fn silent(member: &Member) -> Finding {
    let advice = "That does not show whether it runs. It may hang, its host may be down, or the network may drop the packets. Look \
                  on its host.";
    Finding::fault("answer", no_answer(member), advice).run([LOG])
}

/// A member without a sign of life, in a cluster that has a leader.
fn absent(cluster: &Cluster, member: &Member) -> Finding {
    let remove = format!("etcdctl member remove {:x}", member.id);
    if has_never_started(member) {
        let advice = "Start it. After `etcdctl member add`, it needs the settings that the command has printed. If it is not needed, remove it \
                      from the cluster.";
        return Finding::warning("answer", never_started(member), advice).run([&remove]).see(NEW_MEMBER);
    }
    // A witness that has restarted counts from its start. So the longest time counts, if no witness hears the member.
    let silences: Option<Vec<u64>> = cluster.silences(member).into_iter().collect();
    let seconds = silences.and_then(|silences| silences.into_iter().max()).unwrap_or(0) as f64;
    if seconds > GONE_SECONDS && cluster.members.iter().any(|other| other.serves() == Some(true)) {
        let fact = format!("{} has not answered for {}: {}", member.label(), time(seconds), reason(member));
        let advice = "If it still has its data, bring it back. Otherwise replace it: remove it from the cluster, add a new \
                      member, and start that one.";
        let add = member_add(&member.name, &member.peer_urls, member.is_learner);
        return Finding::fault("answer", fact, advice).run([&remove, &add]).see(DEAD_MEMBER);
    }
    let mut finding = match member.state() {
        State::Silent => silent(member),
        _ => {
            let advice = "Start it on its host, and read its log if it ends again.";
            Finding::fault("answer", no_answer(member), advice).run([START, LOG])
        }
    };
    finding.advice += " If its disk or its host is lost, replace it.";
    if member.is_learner {
        finding.advice += " It has no vote, so the other members do not need it.";
    }
    finding.see(DEAD_MEMBER)
}

fn not_reachable(cluster: &Cluster, member: &Member) -> Finding {
    if cluster.observer != Observer::Client {
        let fact = format!("This member cannot call {}: {}", with_address(member), reason(member));
        let advice = "Check the network between these two members, and their logs.";
        return Finding::fault("peer", fact, advice).run([LOG]);
    }
    if member.has_met_other_member {
        let fact = format!("{} is not at its URL: {}", with_address(member), reason(member));
        let advice = "Keep clients away from that server. Check that all hosts or none have run a restore. On that host, check \
                      --initial-cluster, --data-dir and --advertise-client-urls.";
        return Finding::fault("settings", fact, advice).see(OTHER_HISTORY);
    }
    let fact = format!("{} cannot be reached with these settings: {}", with_address(member), reason(member));
    if member.has_met_expired_certificate {
        let advice = "A certificate has expired: the member's, or that of --cert if the member has refused it. Renew it. \
                      If its dates are right, check the clocks of both hosts.";
        return Finding::fault("settings", fact, advice).see(RENEWAL);
    }
    let advice = "This does not mean that the member is down. Check the endpoint, --cacert, --cert and --key of this command, the \
                  network to the member, and its --listen-client-urls and --advertise-client-urls.";
    Finding::fault("settings", fact, advice).see(SETTINGS)
}

fn fenced(member: &Member, has_leader: bool) -> Finding {
    let cause = match member.damage() {
        None => "its data is damaged, differs from the other members', or has another history".to_owned(),
        Some(damage) => printable(damage),
    };
    let fact = format!("{} is fenced, and refuses all requests: {cause}", member.label());
    let obstacle = member.health.value().map_or("", |health| &health.repair_obstacle);
    let finding = match has_leader {
        true if obstacle.is_empty() => Finding::fault(
            "data",
            fact,
            "It still votes. It repairs itself, or its log says why it does not.",
        ),
        true => {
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

fn damaged(member: &Member) -> Option<Finding> {
    let fact = format!(
        "{} has damaged data, and fails the reads that need it: {}",
        member.label(),
        member.damage()?
    );
    let advice = "No other member can serve in its place. Start the others. If there are none, stop it and salvage its data.";
    Some(Finding::fault("data", fact, advice).of(member).run([LOG]).see(DAMAGE))
}

/// The finding if a member has repaired itself within the last day.
fn repaired(cluster: &Cluster, member: &Member) -> Option<Finding> {
    let repair = member.health.value()?.repairs.last()?;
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

fn has_never_started(member: &Member) -> bool {
    member.is_listed && member.name.is_empty()
}

fn never_started(member: &Member) -> String {
    format!("{} was added to the cluster, but has never started", member.label())
}

fn no_answer(member: &Member) -> String {
    match member.is_listed && !member.asked_at.is_empty() {
        true => format!("{} does not answer at {}: {}", member.label(), member.asked_at, reason(member)),
        false => format!("{} does not answer: {}", member.label(), reason(member)),
    }
}

fn with_address(member: &Member) -> String {
    match member.is_listed {
        true => format!("{} at {}", member.label(), member.asked_at),
        false => member.label(),
    }
}

fn reason(member: &Member) -> &str {
    member.status.reason().unwrap_or_default()
}
