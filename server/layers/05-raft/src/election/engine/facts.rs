//! The facts from which the engine decides, and the questions that they answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::check_quorum::Condition;
use crate::status::leader_end::Evidence;
use crate::transport::probes::Answer;
use crate::types::preference::Preference;
use crate::types::timeouts::Timeouts;
use crate::types::{OpenraftLogId, StoredMembership, Vote, is_quorum};

/// A member's knowledge at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub now: Instant,
    /// A random number from 0 to 1.
    pub chance: f64,
    pub me: u64,
    pub timeouts: Timeouts,
    /// `--leadership`, or the default if the peer protocol cannot tell the other members about preferences.
    pub preference: Preference,
    /// Whether an election begins with a pre-vote.
    pub pre_vote: bool,
    /// True if a peer that answers probes can also answer heartbeats, because they share a connection.
    pub probes_test_heartbeats: bool,
    pub members: Arc<StoredMembership>,
    /// The leader that openraft names, and its term.
    pub leader: Option<u64>,
    pub term: u64,
    /// This member's newest vote. It may be newer than `term`.
    pub vote: Vote,
    pub is_storing_vote: bool,
    pub last_log_id: Option<OpenraftLogId>,
    /// When this member last heard from a leader.
    pub heard_at: Option<Instant>,
    /// This member's newest evidence that a leader has ended.
    pub leader_end: Option<Evidence>,
    /// How often a voter with a longer log has refused this member, in all elections.
    pub longer_logs: u64,
    /// The time of a recent write of the log.
    pub log_write: Duration,
    pub disk_hangs: bool,
    pub is_fenced: bool,
    /// True while a snapshot waits for its import.
    pub is_importing: bool,
    /// True if many committed entries are not applied.
    pub is_lagging: bool,
    /// True while a transfer that the engine has begun is under way.
    pub is_handing_over: bool,
    pub peers: BTreeMap<u64, Peer>,
}

/// The facts about another member.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Peer {
    /// Since when it has answered all probes, and its last answer. `None`: it does not answer.
    pub answering: Option<(Instant, Answer)>,
    /// True if messages reach it on a connection that it has opened, although no probe does.
    pub has_stream: bool,
    /// True if this member has long been unable to connect to it, and no tunnel helps.
    pub is_undialable: bool,
    /// On the leader: when the newest heartbeat was sent that it has accepted in this term.
    pub accepted_at: Option<Instant>,
    /// On the leader: the last entry that it has.
    pub matched: Option<u64>,
    /// On the leader: true if it lacks only few entries.
    pub has_caught_up: bool,
}

impl Facts {
    pub fn leads(&self) -> bool {
        self.leader == Some(self.me)
    }

    pub fn has_heard_within(&self, time: Duration) -> bool {
        self.heard_at.is_some_and(|at| self.now - at < time)
    }

    /// Returns true if this member has evidence that its present leader has ended, and has not heard from it since.
    pub fn has_leader_ended(&self) -> bool {
        self.leader_end.is_some_and(|end| end.vote == self.vote && self.heard_at <= Some(end.at))
    }

    /// The last answers of the peers that answer.
    pub fn answers(&self) -> impl Iterator<Item = (u64, Answer)> {
        self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.answering?.1)))
    }

    /// Returns true if a quorum counts. This member always counts. A peer counts if `counts` returns true for it, or if it is
    /// not in `peers` yet.
    pub fn is_quorum_with(&self, counts: impl Fn(&Peer) -> bool) -> bool {
        is_quorum(self.members.membership(), |id| self.peers.get(&id).is_none_or(&counts))
    }

    /// Returns true if this member reaches a quorum. It reaches a peer that has answered a probe within `Timeouts::reach`,
    /// or that answers no probes but has opened a stream to this member.
    pub fn reaches_quorum(&self) -> bool {
        let is_near = |(_, answer): (Instant, Answer)| answer.round_trip < self.timeouts.reach();
        self.is_quorum_with(|peer| peer.answering.map_or(peer.has_stream, is_near))
    }

    /// Whether a quorum can call this member. After an interruption, a peer first gets time to connect again.
    pub fn is_reached_by_quorum(&self) -> bool {
        let cannot_call = |(since, answer): (Instant, Answer)| {
            answer.cannot_call_back && answer.asked >= since + self.timeouts.silence()
        };
        self.is_quorum_with(|peer| !peer.answering.is_some_and(cannot_call))
    }

    /// The condition of a member. A peer is `Silent` unless it has answered a probe, or accepted a heartbeat, that was sent
    /// less than `age_max` ago.
    pub fn condition(&self, id: u64, age_max: Duration) -> Condition {
        if id == self.me {
            return if self.disk_hangs { Condition::Hanging } else { Condition::Good };
        }
        let peer = self.peers.get(&id).copied().unwrap_or_default();
        let answer = peer.answering.map(|(_, answer)| answer);
        let alive_at = peer.accepted_at.max(answer.map(|answer| answer.asked));
        match answer.map(|answer| answer.log_write) {
            _ if alive_at.is_none_or(|at| self.now - at >= age_max) => Condition::Silent,
            Some(time) if time > self.timeouts.hang() => Condition::Hanging,
            Some(time) if time > self.timeouts.election => Condition::Slow,
            _ => Condition::Good,
        }
    }

    /// The other voters that answer.
    fn heirs(&self) -> impl Iterator<Item = (u64, &Peer, Instant, Answer)> {
        self.members.voter_ids().filter_map(|id| {
            let peer = self.peers.get(&id)?;
            peer.answering.map(|(since, answer)| (id, peer, since, answer))
        })
    }

    /// On the leader: the voter that should lead next, among those that answer. The criteria, most important first: its log
    /// writes take less than an election timeout; it is fit and has caught up; the highest preference; the most entries.
    pub fn successor(&self) -> Option<(u64, Answer)> {
        let best = self.heirs().max_by_key(|(_, peer, _, answer)| {
            let is_ready = !answer.is_unfit && peer.has_caught_up;
            (answer.log_write < self.timeouts.election, is_ready, answer.preference, peer.matched)
        });
        best.map(|(id, _, _, answer)| (id, answer))
    }

    /// On the leader: a voter with a higher preference than `own` that can take over, and has answered for this time.
    pub fn preferred_heir(&self, own: Preference, steady: Duration) -> Option<u64> {
        let better = self.heirs().filter(|(_, peer, since, answer)| {
            answer.preference > own
                && !answer.is_unfit
                // The heir must reach as many peers as this leader does. Otherwise some member would be cut off from the
                // new leader.
                && answer.peers_reached as usize >= self.answers().count()
                && answer.log_write.max(answer.round_trip) < self.timeouts.election / 2
                && self.now - *since >= steady
                && peer.has_caught_up
        });
        better.map(|(id, _, _, answer)| (answer.preference, id)).max().map(|(_, id)| id)
    }

    /// The measured time of a round trip and a sync, for the slowest member of the fastest quorum.
    pub fn voting_time(&self) -> Duration {
        let times = self.heirs().map(|(.., answer)| answer.round_trip + answer.log_write.max(self.log_write));
        let mut times: Vec<Duration> = times.collect();
        times.sort();
        times.truncate(self.members.voter_ids().count() / 2);
        times.pop().unwrap_or(self.log_write)
    }

    /// The time limit for each of the two phases of a transfer: the wait until the heir is ready, and the heir's election.
    pub fn transfer_time(&self) -> Duration {
        self.timeouts.silence() + 4 * self.voting_time().min(self.timeouts.election)
    }
}
