//! Finds out whether this member was removed from its cluster (`docs/internals/decisions/0032-evidence-of-a-removal.md`).
//!
//! One refusal of a peer stops the member, as in etcd, and a restart undoes that. The mark in its directory is for good, and
//! `--auto-membership` then sets the data aside. So the mark needs [`evidence`].

mod evidence;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::ticks;
use datadir::{DataDir, IF_REMOVED};
use diagnosis::GUIDES;
use evidence::{Answer, Verdict};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use mutants::Rule;
use net::dial::Dialer;
use net::dial::connection_errors::OTHER_MEMBER;
use node::Node;
use numbering::LogIndex;
use prost::Message;
use proto::peer::{Method, RemovalRequest, RemovalResponse};
use raft::{LogSummary, is_refusal_of_removed};
use state::{LogId, Removal};
use tokio::time::{Instant, timeout};
use tracing::{error, warn};

use crate::census;

/// How often, at most, a member checks its state for its own removal.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns once this member's state says that it was removed, or a peer does: the entry may never reach this member.
pub(super) async fn until_reported(node: &Node, dialer: &Dialer) {
    tokio::select! {
        () = until_applied(node) => {}
        () = until_refused(node, dialer.request_time()) => {}
    }
}

async fn until_applied(node: &Node) {
    let mut ticks = ticks::every(POLL_INTERVAL);
    loop {
        let applied = node.status().applied;
        if has_applied(node) {
            return;
        }
        ticks.tick().then(|_| node.raft().wait_applied(applied + 1)).await.ok();
    }
}

/// Returns at the first refusal of a voter. A learner's refusals count only if this member has no leader for `patience`.
///
/// A learner that has started with `--force-new-cluster` refuses all members. etcd's learner exits instead, so it must not stop
/// a cluster that works.
async fn until_refused(node: &Node, patience: Duration) {
    let mut refusers = node.raft().refusers();
    // A learner stays in this set after its removal, because its last refusal may arrive later.
    let mut learners = BTreeSet::new();
    let mut leaderless_since = None;
    loop {
        let all = refusers.borrow_and_update().clone();
        let listed_learners = node.reader().members().into_iter().filter(|member| member.is_learner);
        learners.extend(listed_learners.map(|member| member.id).filter(|id| all.contains(id)));
        if !all.is_subset(&learners) {
            return;
        }
        if all.is_empty() || node.status().leader != 0 {
            leaderless_since = None;
        } else if leaderless_since.get_or_insert_with(Instant::now).elapsed() > patience {
            return;
        }
        if refusers.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Marks the directory if there is evidence of the removal, and logs the next step in any case.
///
/// # Errors
/// If the disk fails.
pub(super) async fn settle(node: &Node, dir: &DataDir, dialer: &Dialer) -> anyhow::Result<()> {
    let own = node.raft().log_summary().await;
    let answers = if has_applied(node) { BTreeMap::new() } else { ask_peers(node, &own, dialer).await };
    let verdict = evidence::judge(&own, &answers);
    if verdict == Verdict::Proven || has_applied(node) || mutants::breaks(Rule::OwnEvidence) {
        warn!("this member does not start again on its data directory: {IF_REMOVED}");
        return dir.mark_removed();
    }
    let guide = format!("{GUIDES}/server/docs/runbooks.md#a-member-stops-as-removed");
    if let Verdict::HasOtherEntries(peer) = verdict {
        tell_of_other_entries(node, peer, dialer).await;
        error!(
            peers = names(node, |id| id == peer),
            "a peer has removed this member, but lacks its last writes: that peer has probably started with \
             --force-new-cluster, or on an empty disk. This member keeps its data; decide which data counts, see {guide}"
        );
    } else {
        warn!(
            peers = names(node, |id| answers.get(&id).is_some_and(|answer| *answer != Answer::Other)),
            "a peer calls this member removed, but does not prove it: this member keeps its data, and stops at each \
             start while that peer runs; see {guide}"
        );
    }
    Ok(())
}

/// The names and URLs of the chosen members.
fn names(node: &Node, is_chosen: impl Fn(u64) -> bool) -> String {
    let chosen = node.reader().members().into_iter().filter(|member| is_chosen(member.id));
    let names: Vec<String> =
        chosen.map(|member| format!("{}={}", member.name, member.peer_ur_ls.join(","))).collect();
    names.join(" ")
}

/// The peer goes on, so its operator may never read this member's log.
async fn tell_of_other_entries(node: &Node, peer: u64, dialer: &Dialer) {
    let request = RemovalRequest { member_id: node.member_id(), history: None, has_other_entries: true };
    let told = node.raft().call(peer, Method::Removal, request.encode_to_vec().into());
    timeout(dialer.request_time(), told).await.ok();
}

fn has_applied(node: &Node) -> bool {
    node.reader().removed(node.member_id())
}

/// Asks all other members at once, until the answers prove the removal.
async fn ask_peers(node: &Node, own: &LogSummary, dialer: &Dialer) -> BTreeMap<u64, Answer> {
    let history = Some(own.history.clone());
    let request = RemovalRequest { member_id: node.member_id(), history, has_other_entries: false };
    // Before its first entry, a member has only the peers from its first start.
    let peers = node.raft().contacts().into_iter().map(|contact| contact.id);
    let asked = peers.map(async |peer| {
        // One call on an open connection, and two requests on new ones.
        let answer = timeout(3 * dialer.request_time(), ask(node, peer, &request, dialer)).await;
        (peer, answer.unwrap_or(Answer::Other))
    });
    let mut asked: FuturesUnordered<_> = asked.collect();
    let mut answers = BTreeMap::new();
    while evidence::judge(own, &answers) != Verdict::Proven
        && let Some((peer, answer)) = asked.next().await
    {
        answers.insert(peer, answer);
    }
    answers
}

async fn ask(node: &Node, peer: u64, request: &RemovalRequest, dialer: &Dialer) -> Answer {
    let status = match node.raft().call(peer, Method::Removal, request.encode_to_vec().into()).await {
        Ok(response) => return RemovalResponse::decode(response).map_or(Answer::Other, named),
        Err(status) => status,
    };
    let members = node.raft().nodes();
    // While DNS has old addresses, another of the old members may answer at this URL.
    let other_id =
        status.message().strip_prefix(OTHER_MEMBER).and_then(|id| u64::from_str_radix(id.trim(), 16).ok());
    let has_new_id = other_id.is_some_and(|id| members.iter().all(|member| member.id != id));
    let urls = members.into_iter().find(|member| member.id == peer).map(|member| member.peer_urls);
    let is_gone = is_refusal_of_removed(&status, node.member_id())
        || has_new_id
        || census::of_one(&urls.unwrap_or_default(), dialer).await.has_lost_its_vote();
    if is_gone { Answer::Gone } else { Answer::Other }
}

fn named(RemovalResponse { entry, may_be_forced, contradiction, purged }: RemovalResponse) -> Answer {
    let Some(entry) = entry.map(|id| LogId { term: id.term, index: LogIndex::new(id.index) }) else {
        return Answer::Gone;
    };
    Answer::Removed {
        removal: Removal { entry, may_be_forced },
        contradiction: contradiction.map(LogIndex::new),
        purged: LogIndex::new(purged),
    }
}
