//! Reports peers that this member cannot reach, with the reason. It writes to the log, and during a start to systemd.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use base::shutdown::stopped;
use base::ticks;
use net::dial::connection_errors::ConnectionErrors;
use observe::repeats::{Repeats, without_current_time};
use proto::etcdserverpb::Member;
use raft::transport::http::Cluster;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::peer_view::PeerView;
use crate::systemd;

/// The interval between two checks. A reason is logged only if two checks in a row find it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same reason is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(600);
/// The same for the message that lists the members for which this one waits.
const REPEAT_WAITING: Duration = Duration::from_secs(60);
/// The same for the message about a member that is probably lost.
const REPEAT_GONE: Duration = Duration::from_secs(6 * 3600);
/// After this many checks without a leader, the member logs why there is none. An election is shorter.
const CHECKS_WITHOUT_LEADER: u32 = 5;
/// One in so many checks logs that also if the reason keeps changing. The line has the end of the log, by which an operator
/// chooses the member for a new cluster.
const CHECKS_FOR_CHANGING_REASON: u32 = 10;
/// systemd gets a status only if the start takes longer than this.
const USUAL_START: Duration = Duration::from_secs(10);

/// A peer that this member cannot reach.
struct Missing {
    member: Member,
    url: String,
    reason: String,
}

fn missing(cluster: &PeerView, connection_errors: &ConnectionErrors) -> Vec<Missing> {
    let own = cluster.node.member_id();
    let others = cluster.members().into_iter().filter(|member| member.id != own);
    let missing = others.filter_map(|member| {
        let (url, reason) = connection_errors.of(&member.peer_ur_ls)?;
        let url = url.to_owned();
        Some(Missing { member, url, reason })
    });
    missing.collect()
}

/// Describes a member that has not answered for long, with the commands that replace it. `None`: it may come back.
fn gone(member: &Member, silence: Duration) -> Option<String> {
    let seconds = silence.as_secs_f64();
    (seconds > diagnosis::GONE_SECONDS).then(|| {
        format!(
            "{name} has not answered for {time}: start it, or if its data is lost, replace it with \
             `etcdctl member remove {id:x}` and `{add}`",
            name = name(member),
            time = diagnosis::text::time(seconds),
            id = member.id,
            add = diagnosis::text::member_add(&name_or_id(member), &member.peer_ur_ls, member.is_learner),
        )
    })
}

/// Logs why each missing peer cannot be reached, and how to replace those that are probably lost. After a leader was
/// lost, it also logs the members that are needed to elect a new one.
pub(super) async fn follow(
    cluster: PeerView,
    connection_errors: ConnectionErrors,
    mut stop: watch::Receiver<bool>,
) {
    let logged = Repeats::every(REPEAT);
    let logged_waiting = Repeats::every(REPEAT_WAITING);
    let logged_gone = Repeats::every(REPEAT_GONE);
    let mut before = BTreeMap::new();
    // `None` until there is a first leader: before that, `wait` reports the members.
    let mut checks_without_leader = None;
    let mut waited_for = String::new();
    let mut ticks = ticks::every(POLL_INTERVAL);
    // The first two ticks may be close together.
    ticks.tick().await;
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = stopped(&mut stop) => return,
        }
        let mut now = BTreeMap::new();
        let missing = missing(&cluster, &connection_errors);
        checks_without_leader = match cluster.node.status().leader {
            0 => checks_without_leader.map(|checks: u32| checks.saturating_add(1)),
            _ => Some(0),
        };
        // `raft/member/supervise.rs` logs a disk that hangs.
        let hangs = cluster.node.raft().disk_hangs();
        if let Some(checks) =
            checks_without_leader.filter(|checks| !hangs && *checks >= CHECKS_WITHOUT_LEADER)
        {
            let text = waiting_for(&cluster.members(), &missing);
            let reason = without_current_time(&text);
            let is_due = reason == waited_for || checks.is_multiple_of(CHECKS_FOR_CHANGING_REASON);
            if is_due && logged_waiting.allow(&reason) {
                warn!("this member knows no leader, so it accepts no writes: {text}; {}", log_end(&cluster));
            }
            waited_for = reason;
        }
        for Missing { member, url, reason } in missing {
            let id = format!("{:x}", member.id);
            let name = name(&member);
            let key = format!("{id} {url} {}", without_current_time(&reason));
            if before.get(&member.id) == Some(&key) && logged.allow(&key) {
                warn!("remote-peer-id" = id, error = reason, "peer {name} ({url}): {reason}");
            }
            now.insert(member.id, key);
        }
        before = now;
        // Without a leader no member can be replaced, and its directory may be the last copy of the data.
        let has_leader = checks_without_leader == Some(0);
        for (id, silence) in cluster.node.raft().silent_peers().into_iter().filter(|_| has_leader) {
            let member = cluster.members().into_iter().find(|member| member.id == id);
            if let Some(text) = member.and_then(|member| gone(&member, silence))
                && logged_gone.allow(&format!("{id:x}"))
            {
                warn!("remote-peer-id" = format!("{id:x}"), "{text}");
            }
        }
    }
}

/// Reports the members for which this one waits, until the future is dropped.
pub(super) async fn wait(cluster: PeerView, connection_errors: ConnectionErrors) -> Infallible {
    let began = Instant::now();
    let logged = Repeats::every(REPEAT_WAITING);
    let mut reported = String::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let text = match cluster.node.status().leader {
            0 => waiting_for(&cluster.members(), &missing(&cluster, &connection_errors)),
            _ => "waiting until the cluster has recorded this member's name and URLs".to_owned(),
        };
        if logged.allow(&without_current_time(&text)) {
            info!("{text}; {}", log_end(&cluster));
        }
        if began.elapsed() > USUAL_START && text != reported {
            systemd::notify(&format!("STATUS={text}"));
            reported = text;
        }
    }
}

/// The end of this member's log. After the loss of the majority, an operator compares the members by it: it needs no
/// login, and no open client port.
fn log_end(cluster: &PeerView) -> String {
    let (term, index) = cluster.node.raft().log_end();
    format!("its log ends in term {term} at entry {index}")
}

fn waiting_for(members: &[Member], missing: &[Missing]) -> String {
    let voters = members.iter().filter(|member| !member.is_learner).count();
    let missing_voters = missing.iter().filter(|missing| !missing.member.is_learner).count();
    let needed = (voters / 2 + 1).saturating_sub(voters - missing_voters);
    if needed == 0 {
        return "waiting for the cluster to elect a leader".to_owned();
    }
    let list: Vec<String> = missing
        .iter()
        .filter(|missing| !missing.member.is_learner)
        .map(|Missing { member, url, reason }| format!("{} ({url}: {reason})", name(member)))
        .collect();
    format!("waiting for {needed} more of {}", list.join(", "))
}

/// The member's name as printable text.
fn name(member: &Member) -> String {
    diagnosis::text::printable(&name_or_id(member))
}

/// The member's name, or its id if it has never started: then it has no name yet.
fn name_or_id(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_member_can_be_replaced_with_the_logged_commands() {
        let peer_ur_ls = vec!["http://10.0.0.2:2380".to_owned()];
        let member = Member { id: 0xabc, name: "n2".to_owned(), peer_ur_ls, ..Member::default() };
        assert_eq!(gone(&member, Duration::from_secs(600)), None);
        let text = gone(&member, Duration::from_secs(3 * 3600)).expect("gone");
        assert!(text.starts_with("n2 has not answered for 3 hours: "), "{text}");
        assert!(text.contains("`etcdctl member remove abc`"), "{text}");
        assert!(text.contains("`etcdctl member add n2 --peer-urls=http://10.0.0.2:2380`"), "{text}");
    }

    /// Regression: a member that waited for its peers logged neither their names nor the reason.
    #[test]
    fn a_waiting_member_names_the_missing_peers() {
        let member = |id, name: &str| Member { id, name: name.to_owned(), ..Member::default() };
        let members = [member(1, "n1"), member(2, "n2"), member(0xabc, "")];
        let missing = |member: &Member, reason: &str| Missing {
            member: member.clone(),
            url: format!("http://10.0.0.{}:2380", member.id % 10),
            reason: reason.to_owned(),
        };
        let both = [missing(&members[1], "connection refused"), missing(&members[2], "timed out")];
        assert_eq!(
            waiting_for(&members, &both),
            "waiting for 1 more of n2 (http://10.0.0.2:2380: connection refused), abc (http://10.0.0.8:2380: timed out)"
        );
        assert_eq!(waiting_for(&members, &both[..1]), "waiting for the cluster to elect a leader");
    }
}
