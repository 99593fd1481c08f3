//! Elections in etcd's messages: asks for votes, answers candidates, and takes over from a leader.

use bytes::Bytes;
use numbering::EtcdTerm;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use proto::raftpb::{Kind, Message};
use tokio::time::timeout;
use tonic::Status;

use super::Etcd;
use super::follower::plan::EtcdLogId;
use super::follower::{in_etcd, in_openraft, term_of, vote_of};
use crate::election::Elections;
use crate::types::{Candidate, NOBODY, TypeConfig, Vote};

/// The context of a candidate that its leader has chosen. Members answer it although they hear that leader.
const TRANSFER: Bytes = Bytes::from_static(b"CampaignTransfer");

impl Etcd {
    /// Asks for a vote or a pre-vote until the peer answers. etcd stays silent while it hears a leader.
    pub(crate) async fn ask_for_vote(
        &self,
        to: u64,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Status> {
        let (kind, answer) = if is_pre_vote {
            (Kind::PreVote, Kind::PreVoteResponse)
        } else {
            (Kind::Vote, Kind::VoteResponse)
        };
        let term = term_of(&request.vote).get();
        let last = in_etcd(request.last_log_id);
        let context = if request.leadership_transfer_from.is_some() { TRANSFER } else { Bytes::new() };
        let message = Message { term, log_term: last.term, index: last.index, context, ..Message::default() };
        let mut responses = self.responses_of(to, answer);
        let before = (self.status.vote(), self.status.last_contact());
        // Entries can arrive between the pre-vote and the election.
        while self.changes.allow_campaign() && before == (self.status.vote(), self.status.last_contact()) {
            self.outbox.send(kind, to, message.clone());
            // A refused pre-vote has the voter's own term.
            let response = responses.find(|response| response.term == term || is_pre_vote && response.reject);
            if let Ok(response) = timeout(self.peers.timeouts().heartbeat, response).await {
                let vote = if response.reject {
                    Vote::new(EtcdTerm::new(response.term).to_consensus(), NOBODY)
                } else {
                    request.vote
                };
                return Ok(VoteResponse::new(vote, None, !response.reject));
            }
        }
        Err(Status::cancelled("the election is over"))
    }

    /// Answers a request for a vote or a pre-vote. A granted vote is on disk first.
    pub(super) async fn answer_candidate(
        &self,
        elections: &Elections,
        message: &Message,
    ) -> Result<(), Fatal<TypeConfig>> {
        let Some(vote) = vote_of(message) else { return Ok(()) };
        let candidate = Candidate {
            vote: Vote { committed: false, ..vote },
            last_log_id: in_openraft(EtcdLogId { term: message.log_term, index: message.index }),
            is_heir: message.context == TRANSFER,
        };
        if elections.is_loyal(&candidate) {
            return Ok(());
        }
        let (kind, response) = match message.kind() {
            Kind::PreVote => (Kind::PreVoteResponse, elections.pre_vote(&candidate)),
            _ => (Kind::VoteResponse, elections.vote(candidate).await.map_err(|_| Fatal::Stopped)?),
        };
        let reject = !response.vote_granted;
        let term = if reject && kind == Kind::PreVoteResponse {
            term_of(&response.vote).get()
        } else {
            message.term
        };
        self.outbox.send(kind, message.from, Message { term, reject, ..Message::default() });
        Ok(())
    }

    /// Campaigns at once, if the sender is this member's leader.
    pub(super) async fn take_over(&self, message: &Message) -> Result<(), Fatal<TypeConfig>> {
        let core = self.core();
        let me = self.peers.member_id();
        if let Some(vote) =
            vote_of(message).filter(|_| self.changes.allow_campaign() && core.voter_ids().any(|id| id == me))
        {
            // A refusal has no message in etcd's protocol.
            core.handle_transfer_leader(TransferLeaderRequest::new(vote, me, None)).await?.ok();
        }
        Ok(())
    }
}
