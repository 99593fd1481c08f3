//! A cluster in which no member knows a leader.
//!
//! Invariants
//!  1. Silence proves no death. While the members that do not answer could be a majority, the finding says that the observer may
//!     be cut off.
//!  2. Nor does a refused connection, because a firewall refuses too. A finding advises a new cluster only if no majority can
//!     serve: enough members answer without a leader, or are missing on the observer's own host.

use crate::answers::{DAMAGE, LOG, NO_MAJORITY, NO_MEMBER, SETTINGS};
use crate::text::{count, list};
use crate::{Cluster, Finding, Member, Observer, State};

const KEEP: &str = "Keep every data directory.";

/// The finding if no member knows a leader.
pub fn check(cluster: &Cluster) -> Option<Finding> {
    let knows_leader = |member: &Member| member.status.value().is_some_and(|status| status.leader != 0);
    if cluster.members.iter().any(|member| knows_leader(member) || member.state() == State::NotChecked) {
        return None;
    }
    let any = |states: &[State]| cluster.members.iter().any(|member| states.contains(&member.state()));
    if !any(&[State::NoLeader, State::Waiting]) {
        // The findings about the members explain these two states.
        let is_explained = any(&[State::NotReachable, State::Corrupt]);
        return (!is_explained).then(|| without_answer(any(&[State::Silent])));
    }
    if !any(&[State::NotRunning]) && !cluster.members.iter().any(Member::answers) {
        let fact = "No member serves at the given endpoints, and the other members are unknown".to_owned();
        let advice = "The others may serve. Ask the doctor with the endpoints of all members.";
        return Some(Finding::fault("leader", fact, advice).see(SETTINGS));
    }
    if has_not_formed(cluster) {
        return Some(not_formed(cluster));
    }
    let is_damaged = |member: &&Member| member.state() == State::Corrupt || member.damage().is_some();
    Some(match cluster.members.iter().find(is_damaged) {
        Some(member) => damaged(member),
        None if cluster.is_listed() => by_voters(cluster),
        None => without_list(),
    })
}

/// The member from which a cluster without a leader would lose the fewest writes, among those that run. `None`: a member that
/// runs has not reported its log, or they have different histories.
pub fn newest_log(cluster: &Cluster) -> Option<&Member> {
    check(cluster)?;
    compare_logs(cluster).ok()
}

/// The member with the newest log, or the reason why there is no such member.
fn compare_logs(cluster: &Cluster) -> Result<&Member, String> {
    let runs =
        |member: &&Member| member.answers() || matches!(member.state(), State::Waiting | State::NotReachable);
    let has_data = |member: &&Member| !is_newcomer(member) && member.state() != State::Corrupt;
    let candidates: Vec<&Member> = cluster.members.iter().filter(runs).filter(has_data).collect();
    if let [only] = candidates[..]
        && only.answers()
    {
        return Ok(only);
    }
    let unknown = labels(candidates.iter().copied().filter(|member| member.standing().is_none()));
    if !unknown.is_empty() {
        return Err(format!("The end of the log is unknown for {unknown}."));
    }
    let standings = || candidates.iter().filter_map(|member| Some((*member, member.standing()?)));
    let newest = standings().max_by_key(|(member, it)| (it.log_term, it.log_index, !member.is_learner));
    let (newest, standing) = newest.ok_or("No member that answers has the data.")?;
    if standings().any(|(_, other)| other.history != standing.history) {
        let each: Vec<String> =
            standings().map(|(member, it)| format!("{} {}", member.label(), it.history_text)).collect();
        return Err(format!("The logs cannot be compared: {}.", each.join("; ")));
    }
    Ok(newest)
}

/// Returns true if members answer, and none of them has ever seen a commit.
pub(crate) fn has_not_formed(cluster: &Cluster) -> bool {
    let mut answering = cluster.members.iter().filter(|member| member.answers()).peekable();
    answering.peek().is_some() && answering.all(is_newcomer)
}

/// Returns true if a member has seen no commit since it was founded, emptied or restored.
pub(crate) fn is_newcomer(member: &Member) -> bool {
    member.standing().is_some_and(|standing| standing.history.is_none())
}

fn without_answer(is_silent: bool) -> Finding {
    let fact = "No member answers at the given endpoints".to_owned();
    let advice = match is_silent {
        true => {
            "This host may be cut off while the cluster serves. Check the endpoints and the network, and ask the doctor on \
                 the host of a member."
        }
        false => {
            "Check the endpoints, and give those of all members. Start each member that has its data directory."
        }
    };
    Finding::fault("leader", fact, advice).see(NO_MEMBER)
}

fn not_formed(cluster: &Cluster) -> Finding {
    let newcomers = labels(cluster.members.iter().filter(|member| is_newcomer(member)));
    let cause = match unheard(cluster).as_str() {
        "" => "the first election".to_owned(),
        missing => missing.to_owned(),
    };
    let fact = format!("The cluster has not formed yet, as seen by {newcomers}: it waits for {cause}");
    let advice = format!(
        "Start the members that do not run, and check that all reach each other at their peer URLs. If the cluster has run before, then \
         {newcomers} began on an empty disk or on a restore: ask the doctor on another host. {KEEP}"
    );
    Finding::fault("leader", fact, &advice).run([LOG])
}

/// The members that do not answer another one, with the reasons.
fn unheard(cluster: &Cluster) -> String {
    let with_reason =
        |member: &Member| Some(format!("{} ({})", member.label(), cluster.silence_of(member)?.reason));
    list(&cluster.members.iter().filter_map(with_reason).collect::<Vec<_>>())
}

fn damaged(member: &Member) -> Finding {
    let fact = format!(
        "No member that answers knows a leader, and the data of {} is damaged or differs",
        member.label()
    );
    let advice = "That member sends its data to no other, so a member that is far behind cannot catch up. Start the members \
                  that do not run: the cluster then recovers by itself. Keep every data directory. If those members are lost \
                  for good, salvage the damaged data, and restore it.";
    Finding::fault("leader", fact, advice).see(DAMAGE)
}

fn without_list() -> Finding {
    let fact =
        "No member at the given endpoints reports a leader, and the other members are unknown".to_owned();
    let advice = format!(
        "These members may be cut off, or the majority may be down. Ask the doctor with the endpoints of all members, and on \
         another host: the others may have a leader. {KEEP}"
    );
    Finding::fault("leader", fact, &advice).see(NO_MAJORITY)
}

fn by_voters(cluster: &Cluster) -> Finding {
    let voters = || cluster.members.iter().filter(|member| !member.is_learner);
    let quorum = voters().count() / 2 + 1;
    let answering = voters().filter(|member| member.answers() && !is_newcomer(member)).count();
    if answering >= quorum {
        let mut fact =
            "The cluster has no leader and accepts no writes, although enough members answer".to_owned();
        let unheard = unheard(cluster);
        if !unheard.is_empty() {
            fact += &format!(". They do not reach {unheard}");
        }
        let advice = "Check that the members reach each other (port 2380) and that no disk hangs. Their logs name the cause.";
        return Finding::fault("leader", fact, advice).run([LOG]);
    }
    let all = count(voters().count() as u64, "voting member", "voting members");
    let with_data = if voters().any(is_newcomer) { " with their data" } else { "" };
    let numbers = format!("{answering} of {all} answer{with_data}, and {quorum} are needed");
    let missing = || voters().filter(|member| !member.answers());
    let is_refused = |member: &&Member| member.state() == State::NotRunning;
    let is_down = |member: &&Member| is_refused(member) && member.is_on_own_host();
    let newest = compare_logs(cluster);
    let logs = match &newest {
        Ok(member) => format!("Of the members that answer, {} has the newest log.", member.label()),
        Err(reason) => reason.clone(),
    };
    // A member's connections to its peers are the very ones that fail if it is cut off.
    if missing().filter(|member| !is_down(member)).count() >= quorum || cluster.observer != Observer::Client {
        let fact = format!("No member that answers knows a leader: {numbers}");
        let cause = match missing().all(|member| is_refused(&member)) {
            true => {
                "The other members are stopped, or this host may be cut off by a firewall while they serve."
            }
            false => "This host may be cut off while the others serve, or they are down or hang.",
        };
        let hosts = missing().map(Member::label).collect::<Vec<_>>().join(" or ");
        let advice = format!(
            "{cause} Ask the doctor on another host: that of {hosts}. The cluster recovers by itself when they are back. {KEEP} {logs}"
        );
        return Finding::fault("leader", fact, &advice).see(NO_MAJORITY);
    }
    let fact = format!("The majority is down, so the cluster has no leader and accepts no writes: {numbers}");
    let mut advice =
        format!("Start the members that have their data: the cluster then recovers by itself. {KEEP} {logs}");
    if let Ok(member) = newest {
        advice += &format!(
            " Only if the data of the others is lost for good, make a new cluster from {} with --force-new-cluster.",
            member.label()
        );
    }
    Finding::fault("leader", fact, &advice).see(NO_MAJORITY)
}

fn labels<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    list(&members.map(Member::label).collect::<Vec<_>>())
}
