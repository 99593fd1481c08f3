//! Changes the membership.
//!
//! The leader decides, one change at a time. It alone knows which members
//! answer, and how much of the log they have. The member that serves the client
//! answers when it has applied the change itself, so that the client sees the
//! change there.
//!
//! A change that could cost the cluster its quorum is refused. Members that
//! never started, or that have answered for less than five seconds, count as
//! missing. The member that serves the client decides with its
//! `--strict-reconfig-check` whether this is checked. For promotions, the
//! leader's flag decides. Before the leader itself is removed, the member that
//! serves the client also checks its own connections, as in etcd.

mod change_lock;
pub mod downgrade;
pub(super) mod older_members;
pub(super) mod removal;
pub(super) mod retirement;

use std::time::{Duration, Instant};

use base::clock::unix_time;
use change_lock::ChangeLock;
use datadir::ids::{self, hex};
use datadir::url::Url;
use futures::future::BoxFuture;
use numbering::LogIndex;
use observe::metrics::METRICS;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::peer::Method;
use raft::{Change, Contact};
use tracing::{info, warn};

use crate::peers::calls::at_leader;
use crate::{Failure, Node, Reconfiguration};

/// How long a member must have answered to count as healthy, as in etcd. No answer must arrive within this time.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// The part of the leader's log that a learner must have to be promoted: nine tenths.
const READY: (u64, u64) = (9, 10);
/// A new member's id is a hash of its URLs and the time in seconds. If it is taken, this many later seconds are tried.
const IDS_TRIED: u64 = 10_000;

/// Adds a member.
///
/// # Errors
/// The reason why the member cannot be added now.
pub fn add(
    node: &Node,
    mut request: pb::MemberAddRequest,
) -> BoxFuture<'_, Result<pb::MemberAddResponse, Failure>> {
    Box::pin(async move {
        let urls: Result<Vec<Url>, String> = request.peer_ur_ls.iter().map(|url| Url::parse(url)).collect();
        let mut urls = urls.map_err(|_| Reconfiguration::BadUrls)?;
        if urls.is_empty() {
            return Err(Reconfiguration::BadUrls.into());
        }
        urls.sort();
        request.peer_ur_ls = urls.iter().map(Url::to_string).collect();
        let strict = node.settings().strict_reconfig;
        let method = if strict { Method::MemberAdd } else { Method::MemberAddUnchecked };
        let here = || add_here(node, &request, method);
        let mut answer: pb::MemberAddResponse = decide(node, method, &request, here).await?;
        answer.members = members_now(node, answer.members).await;
        answer.header = Some(node.header(0));
        Ok(answer)
    })
}

/// Removes a member for good.
///
/// # Errors
/// The reason why the member cannot be removed now.
pub fn remove(
    node: &Node,
    request: pb::MemberRemoveRequest,
) -> BoxFuture<'_, Result<pb::MemberRemoveResponse, Failure>> {
    Box::pin(async move {
        let strict = node.settings().strict_reconfig;
        if strict && request.id == node.status().leader {
            let members = node.reader().members();
            let checked = ClusterView::of(node, &members).may_lose_leader(request.id);
            checked.inspect_err(|why| log_refused_removal(request.id, *why))?;
        }
        let method = if strict { Method::MemberRemove } else { Method::MemberRemoveUnchecked };
        let here = || remove_here(node, &request, strict);
        let answer: pb::MemberRemoveResponse = decide(node, method, &request, here).await?;
        let members = match request.id == node.member_id() {
            // A removed member gets no more entries.
            true => answer.members,
            false => members_now(node, answer.members).await,
        };
        Ok(pb::MemberRemoveResponse { header: Some(node.header(0)), members })
    })
}

/// Changes the peer URLs of a member.
///
/// # Errors
/// The reason why the URLs cannot be changed.
pub fn update(
    node: &Node,
    request: pb::MemberUpdateRequest,
) -> BoxFuture<'_, Result<pb::MemberUpdateResponse, Failure>> {
    Box::pin(async move {
        let here = || update_here(node, &request);
        let answer: pb::MemberUpdateResponse = decide(node, Method::MemberUpdate, &request, here).await?;
        let members = members_now(node, answer.members).await;
        Ok(pb::MemberUpdateResponse { header: Some(node.header(0)), members })
    })
}

/// Gives a learner a vote.
///
/// # Errors
/// The reason why the learner cannot get a vote now.
pub fn promote(
    node: &Node,
    request: pb::MemberPromoteRequest,
) -> BoxFuture<'_, Result<pb::MemberPromoteResponse, Failure>> {
    Box::pin(async move {
        let here = || promote_here(node, &request);
        let answer: pb::MemberPromoteResponse = decide(node, Method::MemberPromote, &request, here).await?;
        let members = members_now(node, answer.members).await;
        Ok(pb::MemberPromoteResponse { header: Some(node.header(0)), members })
    })
}

/// Lets the leader decide. In a cluster of etcd, each member decides for its own clients.
async fn decide<A: Message + Default, F: Future<Output = Result<A, Failure>>>(
    node: &Node,
    method: Method,
    request: &impl Message,
    here: impl Fn() -> F,
) -> Result<A, Failure> {
    if !node.raft().is_mixed() {
        return at_leader(node, method, request, false, here).await;
    }
    node.linearizable_view().await?;
    here().await
}

/// The members, read when this member has applied the change. If that takes too long, the leader's list.
async fn members_now(node: &Node, named: Vec<pb::Member>) -> Vec<pb::Member> {
    // The list is then this member's own. A new voter counts at once, so a read may lack its quorum.
    if node.raft().is_mixed() {
        return named;
    }
    match node.linearizable_view().await {
        Ok(_) => node.reader().members(),
        Err(failure) => {
            warn!(%failure, "the membership changed, and this member does not see it yet");
            named
        }
    }
}

pub(super) async fn add_here(
    node: &Node,
    request: &pb::MemberAddRequest,
    method: Method,
) -> Result<pb::MemberAddResponse, Failure> {
    let turn = ChangeLock::take(node).await?;
    let members = &turn.members;
    let settings = node.settings();
    let strict = method != Method::MemberAddUnchecked;
    if strict && let Err(why) = ClusterView::of(node, members).may_add(request.is_learner) {
        warn!("requested-member-add" = ?request.peer_ur_ls, error = %why, "rejecting member add request");
        return Err(why.into());
    }
    if taken(members, 0, &request.peer_ur_ls) {
        return Err(turn.refusal(Reconfiguration::UrlsExist).await);
    }
    let learners = members.iter().filter(|member| member.is_learner).count();
    if request.is_learner && learners >= settings.learners_max && method != Method::MemberJoin {
        return Err(turn.refusal(Reconfiguration::TooManyLearners).await);
    }
    let second = unix_time().as_secs();
    // A member with the same URLs may have been added and removed in this second.
    let id = (second..second + IDS_TRIED)
        .map(|second| ids::member_id(&request.peer_ur_ls, "", Some(second)))
        .find(|&id| members.iter().all(|member| member.id != id) && !node.reader().removed(id))
        .ok_or(Reconfiguration::IdExists)?;
    let member = pb::Member {
        id,
        peer_ur_ls: request.peer_ur_ls.clone(),
        is_learner: request.is_learner,
        ..pb::Member::default()
    };
    let change = Change::Add(state::Node {
        id,
        name: String::new(),
        peer_urls: request.peer_ur_ls.clone(),
        learner: request.is_learner,
    });
    turn.commit(change).await?;
    info!("added-peer-id" = hex(id), "added-peer-peer-urls" = ?member.peer_ur_ls, "added-peer-is-learner" = member.is_learner, "added member");
    Ok(pb::MemberAddResponse { header: None, member: Some(member), members: node.reader().members() })
}

pub(super) async fn remove_here(
    node: &Node,
    request: &pb::MemberRemoveRequest,
    strict: bool,
) -> Result<pb::MemberRemoveResponse, Failure> {
    remove_in_turn(node, ChangeLock::take(node).await?, request, strict).await
}

async fn remove_in_turn(
    node: &Node,
    turn: ChangeLock<'_>,
    request: &pb::MemberRemoveRequest,
    strict: bool,
) -> Result<pb::MemberRemoveResponse, Failure> {
    let members = turn.members.clone();
    if strict && let Err(why) = ClusterView::of(node, &members).may_remove(request.id) {
        log_refused_removal(request.id, why);
        return Err(why.into());
    }
    if !members.iter().any(|member| member.id == request.id) {
        return Err(turn.refusal(Reconfiguration::NotFound).await);
    }
    turn.commit(Change::Remove(request.id)).await?;
    info!("removed-remote-peer-id" = hex(request.id), "removed member");
    let members = members.into_iter().filter(|member| member.id != request.id).collect();
    Ok(pb::MemberRemoveResponse { header: None, members })
}

fn log_refused_removal(id: u64, why: Reconfiguration) {
    warn!("requested-member-remove-id" = hex(id), error = %why, "rejecting member remove request");
}

pub(super) async fn update_here(
    node: &Node,
    request: &pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Failure> {
    let turn = ChangeLock::take(node).await?;
    if !turn.members.iter().any(|member| member.id == request.id) {
        return Err(turn.refusal(Reconfiguration::NotFound).await);
    }
    if taken(&turn.members, request.id, &request.peer_ur_ls) {
        return Err(turn.refusal(Reconfiguration::UrlsExist).await);
    }
    let change = Change::Update { id: request.id, peer_urls: request.peer_ur_ls.clone() };
    turn.commit(change).await?;
    info!("updated-remote-peer-id" = hex(request.id), "updated-remote-peer-urls" = ?request.peer_ur_ls, "updated member");
    Ok(pb::MemberUpdateResponse { header: None, members: node.reader().members() })
}

pub(super) async fn promote_here(
    node: &Node,
    request: &pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Failure> {
    match promoted(node, request.id).await {
        Ok(()) => METRICS.server.learner_promote_successes.inc(),
        Err(failure) => {
            if let Failure::Reconfiguration(why) = &failure {
                let failures = &METRICS.server.learner_promote_failures;
                failures.with_label_values(&[&format!("etcdserver: {why}")]).inc();
            }
            return Err(failure);
        }
    }
    info!("promoted-member-id" = hex(request.id), "promote member");
    Ok(pb::MemberPromoteResponse { header: None, members: node.reader().members() })
}

async fn promoted(node: &Node, id: u64) -> Result<(), Failure> {
    if node.raft().is_mixed() && !node.is_leader() {
        node.forward_promotion(id).await?;
        // The response should list the new voter, but the promotion holds in any case.
        if let Err(failure) = node.linearizable_view().await {
            warn!(%failure, "the learner is promoted, and this member does not see it yet");
        }
        return Ok(());
    }
    // A follower may have applied the addition of the learner first.
    node.applied_all().await?;
    let turn = ChangeLock::take(node).await?;
    let view = ClusterView::of(node, &turn.members);
    if let Err(why) = view.may_promote(id, node.status().committed, node.settings().strict_reconfig) {
        warn!("requested-member-promote-id" = hex(id), error = %why, "rejecting member promote request");
        return Err(turn.refusal(why).await);
    }
    turn.commit(Change::Promote(id)).await
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether a member other than `except` has one of these URLs.
fn taken(members: &[pb::Member], except: u64, urls: &[String]) -> bool {
    let others = members.iter().filter(|member| member.id != except);
    others.flat_map(|member| &member.peer_ur_ls).any(|url| urls.contains(url))
}

/// The data for this member's decision about a change.
struct ClusterView<'a> {
    local: u64,
    members: &'a [pb::Member],
    contacts: Vec<Contact>,
}

impl<'a> ClusterView<'a> {
    fn of(node: &Node, members: &'a [pb::Member]) -> Self {
        Self { local: node.member_id(), members, contacts: node.raft().contacts() }
    }

    fn may_add(&self, is_learner: bool) -> Result<(), Reconfiguration> {
        let voters = self.voters().count();
        if !is_learner {
            let started = started(self.voters());
            // A cluster with one member may always grow. A restored cluster needs this.
            let grows_from_one = started == 1 && voters == 1;
            if !grows_from_one && started < quorum(voters + 1) {
                return Err(Reconfiguration::NotEnoughStarted);
            }
        }
        // The new member does not answer at first.
        if voters != 1 && self.healthy() < quorum(voters + 1) {
            return Err(Reconfiguration::Unhealthy);
        }
        Ok(())
    }

    fn may_remove(&self, id: u64) -> Result<(), Reconfiguration> {
        if self.members.iter().any(|member| member.id == id && member.is_learner) {
            return Ok(());
        }
        self.check_started_without(id)?;
        // A member that does not answer is not part of the current quorum.
        if !self.answers(id) {
            return Ok(());
        }
        // The remaining healthy members must be a quorum of the remaining voters.
        if self.healthy().saturating_sub(1) < quorum(self.voters().count().saturating_sub(1)) {
            return Err(Reconfiguration::Unhealthy);
        }
        Ok(())
    }

    /// The leader may be the only member that reaches a quorum, and it cannot see that itself.
    fn may_lose_leader(&self, leader: u64) -> Result<(), Reconfiguration> {
        self.check_started_without(leader)?;
        let answering = self.voters_without(leader).filter(|member| self.answers(member.id));
        if answering.count() < quorum(self.voters_without(leader).count()) {
            return Err(Reconfiguration::Unhealthy);
        }
        Ok(())
    }

    fn check_started_without(&self, id: u64) -> Result<(), Reconfiguration> {
        if started(self.voters_without(id)) < quorum(self.voters_without(id).count()) {
            return Err(Reconfiguration::NotEnoughStarted);
        }
        Ok(())
    }

    fn may_promote(&self, id: u64, committed: LogIndex, strict: bool) -> Result<(), Reconfiguration> {
        let member = self.members.iter().find(|member| member.id == id).ok_or(Reconfiguration::NotFound)?;
        if id != self.local {
            let matched = self.contact(id).and_then(|contact| contact.matched).unwrap_or_default();
            if matched.get().saturating_mul(READY.1) < committed.get().saturating_mul(READY.0) {
                return Err(Reconfiguration::LearnerNotReady);
            }
        }
        // The learner counts as a started voter, because it has most of the log.
        if strict && started(self.voters()) + 1 < quorum(self.voters().count() + 1) {
            return Err(Reconfiguration::NotEnoughStarted);
        }
        if member.is_learner { Ok(()) } else { Err(Reconfiguration::NotLearner) }
    }

    fn voters(&self) -> impl Iterator<Item = &'a pb::Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    fn voters_without(&self, id: u64) -> impl Iterator<Item = &'a pb::Member> {
        self.voters().filter(move |member| member.id != id)
    }

    fn answers(&self, id: u64) -> bool {
        id == self.local || self.contact(id).is_some_and(|contact| contact.active_since.is_some())
    }

    fn contact(&self, id: u64) -> Option<&Contact> {
        self.contacts.iter().find(|contact| contact.id == id)
    }

    /// The number of voters that have answered for long enough. This member always counts.
    fn healthy(&self) -> usize {
        let reached = |id| {
            let since = self.contact(id).and_then(|contact| contact.active_since);
            since.is_some_and(|since| Instant::now().duration_since(since) > HEALTHY_AFTER)
        };
        self.voters().filter(|member| member.id == self.local || reached(member.id)).count()
    }
}

/// The number of members that have started. A member publishes its name when it starts.
fn started<'a>(members: impl Iterator<Item = &'a pb::Member>) -> usize {
    members.filter(|member| !member.name.is_empty()).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members 1, 2 and so on. Member 1 decides. `d`: down, `n`: answers since now, `s`: not started, `l`: learner,
    /// others: healthy.
    fn cluster(states: &str) -> (Vec<pb::Member>, Vec<Contact>) {
        let now = Instant::now();
        let long_ago = now.checked_sub(2 * HEALTHY_AFTER).expect("the machine has run for longer");
        states
            .chars()
            .zip(1..)
            .map(|(state, id)| {
                let name = if state == 's' { String::new() } else { format!("m{id}") };
                let peer_ur_ls = vec![format!("http://127.0.0.1:{id}")];
                let member =
                    pb::Member { id, name, peer_ur_ls, is_learner: state == 'l', ..Default::default() };
                let active_since = match state {
                    'd' | 's' => None,
                    'n' => Some(now),
                    _ => Some(long_ago),
                };
                (member, Contact { id, active_since, matched: Some(LogIndex::new(100)) })
            })
            .unzip()
    }

    fn decide<T>(states: &str, check: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let (members, contacts) = cluster(states);
        check(&ClusterView { local: 1, members: &members, contacts })
    }

    #[test]
    fn a_member_is_added_when_the_quorum_can_do_without_it() {
        use Reconfiguration::{NotEnoughStarted, Unhealthy};
        for (states, voter, learner) in [
            ("+", Ok(()), Ok(())),
            ("++", Ok(()), Ok(())),
            ("+s", Err(NotEnoughStarted), Err(Unhealthy)),
            ("+n", Err(Unhealthy), Err(Unhealthy)),
            ("+++", Ok(()), Ok(())),
            ("++d", Err(Unhealthy), Err(Unhealthy)),
            ("++s", Err(NotEnoughStarted), Err(Unhealthy)),
            ("++++d", Ok(()), Ok(())),
            ("+++l", Ok(()), Ok(())),
        ] {
            assert_eq!(decide(states, |view| view.may_add(false)), voter, "{states}");
            assert_eq!(decide(states, |view| view.may_add(true)), learner, "{states}");
        }
    }

    #[test]
    fn a_member_goes_when_the_rest_are_a_quorum() {
        use Reconfiguration::{NotEnoughStarted, Unhealthy};
        for (states, id, expected) in [
            ("+", 1, Err(NotEnoughStarted)),
            ("++", 2, Ok(())),
            ("+++", 1, Ok(())),
            ("++d", 3, Ok(())),
            // Two of three are healthy, so neither of these two may be removed.
            ("++d", 2, Err(Unhealthy)),
            ("++d", 1, Err(Unhealthy)),
            ("++n", 3, Err(Unhealthy)),
            ("+s", 1, Err(NotEnoughStarted)),
            ("+sl", 3, Ok(())),
            ("+++++", 5, Ok(())),
        ] {
            assert_eq!(decide(states, |view| view.may_remove(id)), expected, "{states} without {id}");
        }
    }

    /// Regression: the leader reached two members that could not reach each other, and so it allowed its own removal.
    #[test]
    fn the_leader_goes_when_a_follower_reaches_a_quorum_of_the_rest() {
        use Reconfiguration::{NotEnoughStarted, Unhealthy};
        for (states, expected) in [
            ("++", Ok(())),
            ("+++", Ok(())),
            ("++n", Ok(())),
            ("+d+", Ok(())),
            ("++d", Err(Unhealthy)),
            ("++dl", Err(Unhealthy)),
            ("++s", Err(NotEnoughStarted)),
            ("++++d", Ok(())),
            ("+++dd", Err(Unhealthy)),
        ] {
            assert_eq!(decide(states, |view| view.may_lose_leader(2)), expected, "{states}");
        }
    }

    #[test]
    fn a_learner_is_promoted_when_it_has_nine_tenths_of_the_log() {
        use Reconfiguration::{LearnerNotReady, NotFound, NotLearner};
        let promote = |states, id, committed| decide(states, |view| view.may_promote(id, committed, true));
        assert_eq!(promote("+++l", 4, LogIndex::new(111)), Ok(()));
        assert_eq!(promote("+++l", 4, LogIndex::new(112)), Err(LearnerNotReady));
        assert_eq!(promote("+++l", 3, LogIndex::new(100)), Err(NotLearner));
        assert_eq!(promote("+++l", 1, LogIndex::new(1_000)), Err(NotLearner));
        assert_eq!(promote("+++l", 9, LogIndex::new(100)), Err(NotFound));
    }
}
