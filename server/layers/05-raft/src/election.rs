//! Decides who leads. [`engine`] has the rules. This module gathers their facts, and carries their decisions out. openraft
//! then runs the elections.

mod engine;
mod transfer;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use engine::facts::{Facts, Peer};
use engine::timer::First;
use engine::{Action, Engine, Output};
use mutants::Simulated;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::VoteResponse;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};

use crate::consensus::{Consensus, LAG_MAX, forged, has_caught_up};
use crate::status::Leader;
use crate::storage::log_store::last_log_id;
use crate::transport::link::Link;
use crate::types::preference::Preference;
use crate::types::{Candidate, TypeConfig};

/// This member's part in the elections.
pub(crate) struct Elections {
    consensus: Arc<Consensus>,
    engine: Mutex<Engine>,
    /// The task that runs the engine's most recent leadership transfer.
    handing_over: Mutex<Option<JoinHandle<()>>>,
}

impl Elections {
    /// Begins the timer of the first election. openraft must run.
    pub fn new(consensus: Arc<Consensus>) -> Self {
        let engine = Engine::new(&facts(&consensus), consensus.config.advance_first_election);
        let election_timeout_ms = consensus.config.timeouts.election.as_millis() as u64;
        match engine.first_election() {
            First::AwaitsPeers => {
                tracing::info!(election_timeout_ms, "starting initial election tick advance")
            }
            First::Late(_) => tracing::info!(election_timeout_ms, "skipping initial election tick advance"),
            First::Early(..) | First::Over => {}
        }
        Self { consensus, engine: Mutex::new(engine), handing_over: Mutex::default() }
    }

    /// Takes one step of the engine, and returns the longest time until the next one. A campaign or a step-down may wait
    /// for the disk, so it runs as a task in `campaign`. A new task replaces and aborts the previous one.
    pub fn step(self: &Arc<Self>, campaign: &mut JoinSet<()>) -> Duration {
        let Consensus { status, heartbeats, .. } = &*self.consensus;
        let is_handing_over = self.handing_over.lock().as_ref().is_some_and(|task| !task.is_finished());
        let facts = Facts { is_handing_over, ..facts(&self.consensus) };
        let Output { leader, is_quiet, action, pause } = self.decide(&facts);
        heartbeats.retain(|id| facts.leads() && facts.members.membership().get_node(&id).is_some());
        match heartbeats.set_quiet(is_quiet) && facts.leads() {
            true if is_quiet => tracing::warn!(
                "this leader has no quorum of members that answer and can write: it stops its heartbeats, so that the others can elect a leader"
            ),
            true => tracing::info!("this leader reaches a quorum again, and resumes its heartbeats"),
            false => {}
        }
        status.set_leader(Leader { id: leader.unwrap_or(0), term: facts.term });
        let (term, campaigns) = match action {
            None => return pause,
            Some(Action::HandOver(heir, reason)) => {
                *self.handing_over.lock() = Some(tokio::spawn(Arc::clone(self).give_way(heir, reason)));
                return pause;
            }
            Some(Action::Campaign(term)) => (term, true),
            Some(Action::StepDown { term, campaigns, cause }) => {
                tracing::warn!("{cause}: this member steps down");
                (Some(term), campaigns)
            }
        };
        // A pre-vote would leave the running election enough time to finish.
        let gives_up = mutants::simulated(Simulated::ImpatientCandidate) && !facts.vote.is_committed();
        let consensus = Arc::clone(&self.consensus);
        *campaign = JoinSet::from_iter([async move {
            if let Some(term) = term {
                consensus.step_down(term).await;
            }
            if campaigns {
                start_election(&consensus, facts.pre_vote && !gives_up).await;
            }
        }]);
        pause
    }

    fn decide(&self, facts: &Facts) -> Output {
        let mut engine = self.engine.lock();
        let before = engine.first_election();
        let output = engine.step(facts);
        if let (First::AwaitsPeers, First::Early(at, _)) = (before, engine.first_election()) {
            let remaining_ms = (at - facts.now).as_millis() as u64;
            tracing::info!(remaining_ms, "initialized peer connections; fast-forwarding election ticks");
        }
        output
    }

    fn ask<T>(&self, question: impl FnOnce(&Engine, &Facts) -> T) -> T {
        let facts = facts(&self.consensus);
        question(&self.engine.lock(), &facts)
    }

    /// Whether this member refuses the candidate, because its leader is alive.
    pub fn is_loyal(&self, candidate: &Candidate) -> bool {
        self.ask(|engine, facts| engine.is_loyal(facts, candidate))
    }

    /// Answers a request for this member's vote. A granted vote is on disk first.
    pub async fn vote(
        &self,
        candidate: Candidate,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        if self.is_loyal(&candidate) {
            return Ok(self.vote_response(false));
        }
        self.engine.lock().asked_in(candidate.vote.leader_id.term);
        let core = self.consensus.core();
        let own = self.consensus.status.vote();
        forged::vote_despite_lease(&core, own, candidate.vote, candidate.last_log_id).await
    }

    /// Answers whether the candidate would get this member's vote. This changes at most the time of its own next campaign.
    pub fn pre_vote(&self, candidate: &Candidate) -> VoteResponse<TypeConfig> {
        let facts = facts(&self.consensus);
        let granted = self.engine.lock().answer_pre_vote(&facts, candidate);
        if facts.has_leader_ended() {
            self.consensus.status.check_again.notify_one();
        }
        self.vote_response(granted)
    }

    /// The answer to a candidate, with this member's vote and the end of its log.
    pub fn vote_response(&self, granted: bool) -> VoteResponse<TypeConfig> {
        VoteResponse::new(self.consensus.status.vote(), last_log_id(&self.consensus.log), granted)
    }

    /// The values for the answer to a peer's probe: this member's preference, and whether it would be a bad leader now.
    pub fn standing(&self) -> (Preference, bool) {
        self.ask(|engine, facts| (engine.preference(facts), engine.is_unfit(facts)))
    }

    /// On the leader: the voter that should lead next.
    pub fn successor(&self) -> Option<u64> {
        facts(&self.consensus).successor().map(|(id, _)| id)
    }

    /// The member begins its shutdown, and should not lead again.
    pub fn begin_stop(&self) {
        self.engine.lock().stop_begins(Instant::now());
    }
}

async fn start_election(consensus: &Consensus, pre_vote: bool) {
    consensus.skip_to_first_term().await;
    let core = consensus.core();
    let transport = consensus.transport();
    let _log = transport.hold_log().await;
    if transport.may_campaign() {
        let released = forged::end_lease(&core, consensus.status.vote()).await;
        if released.is_err() || core.trigger().elect(pre_vote).await.is_err() {
            tracing::debug!("consensus has ended before an election");
        }
    }
}

fn facts(consensus: &Consensus) -> Facts {
    let Consensus { config, status, peers, heartbeats, log, .. } = consensus;
    let transport = consensus.transport();
    let progress = status.status();
    let metrics = consensus.core().metrics().borrow_watched().clone();
    let term = metrics.vote.leader_id.term;
    let accepted = heartbeats.accepted(term);
    let peer = |link: &Arc<Link>| {
        let id = link.id;
        let probed = *link.probed.lock();
        let answering = probed.active_since.zip(probed.last);
        let peer = Peer {
            answering,
            has_stream: transport.has_stream_from(id),
            is_undialable: peers.cannot_call(id) && peers.dial_error(link).is_some(),
            accepted_at: accepted.get(&id).copied(),
            matched: metrics.replication.as_ref().and_then(|all| *all.get(&id)?).map(|last| last.index),
            has_caught_up: has_caught_up(&metrics, id),
        };
        (id, peer)
    };
    Facts {
        me: config.member_id,
        timeouts: config.timeouts,
        preference: if transport.is_mixed() { Preference::default() } else { config.preference },
        pre_vote: config.pre_vote || transport.is_mixed(),
        probes_test_heartbeats: !transport.is_mixed(),
        members: Arc::clone(&metrics.membership_config),
        // While a new vote is being written, `current_leader` can belong to a later term than `metrics.vote`. The filter
        // drops such a leader, so that `leader` and `term` always belong together.
        leader: metrics
            .current_leader
            .filter(|id| metrics.vote.is_committed() && metrics.vote.leader_id.voted_for == *id),
        term,
        vote: status.vote(),
        is_storing_vote: status.is_storing_vote(),
        last_log_id: last_log_id(log),
        heard_at: status.last_contact(),
        leader_end: *status.leader_end.evidence.lock(),
        longer_logs: status.longer_logs.load(Ordering::Relaxed),
        log_write: status.log_write_time(),
        disk_hangs: status.disk_hangs(),
        is_fenced: progress.is_fenced,
        is_importing: transport.is_importing(),
        is_lagging: progress.committed > progress.applied + LAG_MAX,
        is_handing_over: false,
        peers: peers.links().iter().map(peer).collect(),
        chance: rand::random(),
        now: Instant::now(),
    }
}
