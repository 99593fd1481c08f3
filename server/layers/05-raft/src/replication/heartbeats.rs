//! Sends the leader's heartbeats, and confirms that it still leads.
//!
//! Each peer has one stream. A heartbeat does not wait for the answer to the one before it, so a round trip may be longer
//! than the heartbeat interval, and no late answer is lost.
//!
//! Invariants
//!  1. A read or a lease keep-alive is confirmed only by answers to heartbeats that were sent after it began. Each call
//!     of `confirm` raises the round number, and each heartbeat records the number at which it was sent. No clock is involved.
//!  2. The transport passes each answer to `answered` together with the `Sent` of the heartbeat that it answers.
//!  3. No read relies on openraft's record of answers. `beat` may return a late answer to an earlier heartbeat, and
//!     openraft takes it for the answer to the newest one. That record decides only whether the leader accepts
//!     proposals.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mutants::Simulated;
use numbering::LogIndex;
use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::status::Shared;
use crate::transport::connections::ConnectionKind;
use crate::transport::link::Link;
use crate::transport::peers::Peers;
use crate::transport::{Append, Heartbeat, Sent, Transport, Transports};
use crate::types::{Membership, TypeConfig, Vote, is_quorum};

/// Heartbeats to one peer that may wait for its connection. Further ones are not sent.
const WAITING_MAX: usize = 1024;

/// The heartbeats to all peers.
pub(crate) struct Heartbeats {
    peers: Peers,
    status: Arc<Shared>,
    followers: Mutex<BTreeMap<u64, Follower>>,
    /// The newest round.
    round: AtomicU64,
    /// Notified after each answer.
    answered: Notify,
    /// True: nothing is sent, so that the followers can elect another leader.
    quiet: AtomicBool,
}

#[derive(Default)]
struct Follower {
    stream: Option<Stream>,
    /// The newest heartbeat, until it is answered.
    awaited: Option<Sent>,
    /// The newest heartbeat that the follower has accepted.
    accepted: Option<Sent>,
    /// The newest answer, and the term of its heartbeat, until openraft takes it.
    unreported: Option<(u64, AppendResult<TypeConfig>)>,
}

struct Stream {
    link: Arc<Link>,
    transport: Weak<dyn Transport>,
    heartbeats: mpsc::Sender<Heartbeat>,
    sending: JoinHandle<()>,
}

impl Heartbeats {
    pub fn new(peers: Peers, status: Arc<Shared>) -> Self {
        Self {
            peers,
            status,
            followers: Default::default(),
            round: Default::default(),
            answered: Default::default(),
            quiet: Default::default(),
        }
    }

    /// Sends a heartbeat of openraft. Returns the newest answer that openraft has not seen, which may belong to an earlier
    /// heartbeat. `None`: none came within `wait`.
    pub async fn beat(
        self: &Arc<Self>,
        transports: &Arc<Transports>,
        to: u64,
        request: Append,
        wait: Duration,
    ) -> Option<AppendResult<TypeConfig>> {
        let term = request.vote.leader_id.term;
        // A fenced leader cannot trust its data, so it sends no fingerprints. Otherwise healthy followers would find that
        // their own fingerprints differ, and would refuse clients too.
        let fingerprints =
            if self.status.is_fenced() { Vec::new() } else { self.status.fingerprints.for_heartbeat() };
        self.send(transports, to, request, fingerprints);
        let answer = async {
            loop {
                let answered = self.answered.notified();
                let unreported = self.followers.lock().get_mut(&to).and_then(|peer| peer.unreported.take());
                match unreported {
                    Some((its_term, answer)) if its_term == term => return answer,
                    _ => answered.await,
                }
            }
        };
        let answer = timeout(wait, answer).await.ok();
        if answer.is_none() && mutants::simulated(Simulated::LateAnswerDropped) {
            self.followers.lock().remove(&to);
        }
        answer
    }

    /// Returns when a quorum has accepted heartbeats with this vote that were sent after this call began. So no leader of
    /// a later term had been elected when the call began. The caller limits the time.
    pub async fn confirm(
        self: &Arc<Self>,
        transports: &Arc<Transports>,
        vote: &Vote,
        membership: &Membership,
    ) {
        let me = self.peers.member_id();
        let term = vote.leader_id().term;
        debug_assert!(
            vote.is_committed() && vote.leader_id.voted_for == me,
            "only an elected leader confirms a read"
        );
        let round = self.round.fetch_add(1, Ordering::Relaxed) + 1;
        let is_new = |sent: &Sent| sent.term == term && sent.round >= round;
        let linger = self.peers.timeouts().linger();
        loop {
            let answered = self.answered.notified();
            let (confirmed, waiting) = {
                let followers = self.followers.lock();
                let confirms = |id| {
                    id == me || followers.get(&id).and_then(|peer| peer.accepted.as_ref()).is_some_and(is_new)
                };
                // A follower with an unanswered heartbeat on an open stream gets no further one here, if that heartbeat
                // already counts for this round. If it is from an earlier round, the next one is sent when the answer
                // arrives, or once it is older than `linger`.
                let is_busy = |id| {
                    let last = followers
                        .get(&id)
                        .filter(|peer| peer.stream.as_ref().is_some_and(Stream::is_open))
                        .and_then(|peer| peer.awaited);
                    last.is_some_and(|last| is_new(&last) || last.at.elapsed() < linger)
                };
                let voters = membership.get_joint_config().iter().flatten().copied();
                let waiting: Vec<u64> = voters.filter(|id| !confirms(*id) && !is_busy(*id)).collect();
                (is_quorum(membership, confirms), waiting)
            };
            if confirmed {
                return;
            }
            self.send_empty(transports, vote, waiting);
            timeout(linger, answered).await.ok();
        }
    }

    /// Sends these members a heartbeat that contains only the vote.
    pub fn send_empty(
        self: &Arc<Self>,
        transports: &Arc<Transports>,
        vote: &Vote,
        members: impl IntoIterator<Item = u64>,
    ) {
        for to in members {
            let request = Append { vote: *vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
            self.send(transports, to, request, Vec::new());
        }
    }

    /// For each follower that accepts the leader of this term: when its newest accepted heartbeat was sent.
    pub fn accepted(&self, term: u64) -> BTreeMap<u64, Instant> {
        let followers = self.followers.lock();
        let accepted = followers.iter().filter_map(|(id, peer)| Some((*id, peer.accepted?)));
        accepted.filter(|(_, sent)| sent.term == term).map(|(id, sent)| (id, sent.at)).collect()
    }

    /// True while no heartbeats are sent.
    pub fn is_quiet(&self) -> bool {
        self.quiet.load(Ordering::Relaxed)
    }

    /// Stops or resumes all heartbeats. Returns whether this is a change.
    pub fn set_quiet(&self, quiet: bool) -> bool {
        self.quiet.swap(quiet, Ordering::Relaxed) != quiet
    }

    /// Ends the streams to all members but these.
    pub fn retain(&self, is_follower: impl Fn(u64) -> bool) {
        self.followers.lock().retain(|id, _| is_follower(*id));
    }

    /// Takes a follower's answer to a heartbeat.
    pub fn answered(&self, from: u64, mut sent: Sent, answer: AppendResult<TypeConfig>) {
        if let Some(follower) = self.followers.lock().get_mut(&from) {
            follower.awaited.take_if(|awaited| *awaited <= sent);
            if mutants::simulated(Simulated::LateAnswerConfirms) {
                sent = Sent { round: self.round.load(Ordering::Relaxed), at: Instant::now(), ..sent };
            }
            // A conflict in the log also confirms the leader: the follower has accepted the vote.
            if !matches!(answer, Err(AppendError::HigherVote(_))) {
                follower.accepted = follower.accepted.max(Some(sent));
            }
            // openraft does not get a conflict from here: it would take a late conflict for the answer to its newest
            // heartbeat, which may name another log id. The stream of log entries reports conflicts too.
            if !matches!(answer, Err(AppendError::Conflict { .. })) {
                follower.unreported = Some((sent.term, answer));
            }
        }
        self.answered.notify_waiters();
        self.status.check_again_without_leader();
    }

    fn send(
        self: &Arc<Self>,
        transports: &Arc<Transports>,
        to: u64,
        request: Append,
        fingerprints: Vec<(LogIndex, state::Fingerprint)>,
    ) {
        let (Ok(link), false) = (self.peers.link(to), self.is_quiet()) else { return };
        let mut followers = self.followers.lock();
        let Follower { stream, awaited, .. } = followers.entry(to).or_default();
        let term = request.vote.leader_id.term;
        let round = self.round.load(Ordering::Relaxed);
        let sent = *awaited.insert(Sent { term, round, at: Instant::now() });
        let transport = transports.current();
        stream.take_if(|stream| !stream.is_open() || !stream.goes_over(transport, &link));
        let stream = stream.get_or_insert_with(|| self.open(transports, link));
        // If the stream has just failed, a later heartbeat opens a new one.
        stream.heartbeats.try_send(Heartbeat { request, fingerprints, sent }).ok();
    }

    fn open(self: &Arc<Self>, transports: &Arc<Transports>, link: Arc<Link>) -> Stream {
        let transport = Arc::clone(transports.current());
        let (heartbeats, receiver) = mpsc::channel(WAITING_MAX);
        let this = Arc::clone(self);
        let transports = Arc::clone(transports);
        let its_link = Arc::clone(&link);
        let its_transport = Arc::downgrade(&transport);
        let sending = self.peers.runtime().spawn(async move {
            let opened = Instant::now();
            let Err(status) = transport.heartbeats(&its_link, receiver).await else { return };
            this.peers.failed(&its_link, ConnectionKind::Control, &status);
            if !this.reopen(&transports, its_link.id, opened) {
                // The stream counts as open until this task ends. Without the pause, each read would open a new stream to
                // a peer that is down.
                sleep(this.peers.timeouts().retry_pause() / 2).await;
            }
        });
        Stream { link, transport: its_transport, heartbeats, sending }
    }

    /// Replaces a broken stream at once, if it has worked since `opened`. The follower has seen its end too, and may take that
    /// for a crash (`grpc/leader_check.rs`). Returns false if the next heartbeat must do that.
    fn reopen(self: &Arc<Self>, transports: &Arc<Transports>, to: u64, opened: Instant) -> bool {
        let vote = self.status.vote();
        let leads = vote.is_committed() && vote.leader_id.voted_for == self.peers.member_id();
        let has_worked = |sent: Sent| sent.term == vote.leader_id.term && sent.at >= opened;
        match self.followers.lock().get_mut(&to) {
            Some(follower) if leads && follower.accepted.is_some_and(has_worked) => follower.stream = None,
            _ => return false,
        }
        self.send_empty(transports, &vote, [to]);
        true
    }
}

impl Stream {
    fn is_open(&self) -> bool {
        !self.sending.is_finished()
    }

    fn goes_over(&self, transport: &Arc<dyn Transport>, link: &Arc<Link>) -> bool {
        std::ptr::addr_eq(self.transport.as_ptr(), Arc::as_ptr(transport)) && Arc::ptr_eq(&self.link, link)
    }
}
