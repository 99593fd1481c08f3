//! Converts openraft's messages to those of [`proto::peer`], and back.

use numbering::LogPosition;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use proto::peer as pb;
use tonic::Status;

use crate::storage::codec;
use crate::types::{Candidate, OpenraftEntry, OpenraftLogId, TypeConfig, Vote, new_log_id};

pub(crate) fn vote(vote: &Vote) -> pb::Vote {
    let leader = vote.leader_id();
    pb::Vote { term: leader.term, candidate: leader.voted_for, committed: vote.is_committed() }
}

/// # Errors
/// When the message has no vote.
pub(crate) fn to_vote(vote: Option<pb::Vote>) -> Result<Vote, Status> {
    let message = vote.ok_or_else(|| malformed("a vote"))?;
    let mut vote = Vote::new(message.term, message.candidate);
    vote.committed = message.committed;
    Ok(vote)
}

pub(crate) fn log_id(log_id: &OpenraftLogId) -> pb::LogId {
    pb::LogId { term: log_id.leader_id.term, index: log_id.index }
}

/// # Errors
/// When the index is the highest number, so that no entry could follow.
fn to_log_id(log_id: pb::LogId) -> Result<OpenraftLogId, Status> {
    match log_id.index {
        u64::MAX => Err(malformed("a valid index")),
        index => Ok(new_log_id(log_id.term, LogPosition::new(index))),
    }
}

pub(crate) fn to_log_id_if_any(log_id: Option<pb::LogId>) -> Result<Option<OpenraftLogId>, Status> {
    log_id.map(to_log_id).transpose()
}

fn entry(entry: OpenraftEntry) -> pb::Entry {
    let raftlog::Entry { log_id, tag, payload } = codec::encode_entry(entry);
    pb::Entry { term: log_id.term, index: log_id.position.get(), kind: tag.into(), payload }
}

fn to_entry(entry: pb::Entry) -> Result<OpenraftEntry, Status> {
    to_log_id(pb::LogId { term: entry.term, index: entry.index })?;
    let log_id = raftlog::LogId { term: entry.term, position: LogPosition::new(entry.index) };
    let tag = u8::try_from(entry.kind).map_err(|_| malformed("a valid entry kind"))?;
    codec::decode_entry(raftlog::Entry { log_id, tag, payload: entry.payload })
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(crate) fn append_request(request: AppendEntriesRequest<TypeConfig>) -> pb::AppendRequest {
    pb::AppendRequest {
        vote: Some(vote(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id),
        entries: request.entries.into_iter().map(entry).collect(),
        committed: request.leader_commit.as_ref().map(log_id),
        ..Default::default()
    }
}

pub(crate) fn to_append_request(
    request: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    Ok(AppendEntriesRequest {
        vote: to_vote(request.vote)?,
        prev_log_id: to_log_id_if_any(request.previous)?,
        entries: request.entries.into_iter().map(to_entry).collect::<Result<_, _>>()?,
        leader_commit: to_log_id_if_any(request.committed)?,
    })
}

pub(crate) fn append_response(result: &AppendResult<TypeConfig>) -> pb::AppendResponse {
    use pb::append_response::Outcome;
    let outcome = match result {
        Ok(matched) => Outcome::Matched(pb::Matched { log_id: matched.as_ref().map(log_id) }),
        Err(AppendError::Conflict { log_id: at, .. }) => Outcome::Conflict(log_id(at)),
        Err(AppendError::HigherVote(higher)) => Outcome::HigherVote(vote(higher)),
    };
    pb::AppendResponse { outcome: Some(outcome), log_end: None }
}

pub(crate) fn to_append_response(response: pb::AppendResponse) -> Result<AppendResult<TypeConfig>, Status> {
    use pb::append_response::Outcome;
    Ok(match response.outcome.ok_or_else(|| malformed("an outcome"))? {
        Outcome::Matched(matched) => Ok(to_log_id_if_any(matched.log_id)?),
        Outcome::Conflict(at) => {
            // A member of the first releases names no end of its log.
            let end = response.log_end.map(|end| to_log_id_if_any(end.log_id)).transpose()?;
            let hint = end.map(|end| ConflictHint::new(end.into_iter().collect()));
            Err(AppendError::Conflict { log_id: to_log_id(at)?, hint })
        }
        Outcome::HigherVote(higher) => Err(AppendError::HigherVote(to_vote(Some(higher))?)),
    })
}

pub(crate) fn vote_request(request: &VoteRequest<TypeConfig>, voter_has_run: bool) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(vote(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id),
        leader_agrees: request.leadership_transfer_from.is_some(),
        voter_has_run,
    }
}

pub(crate) fn to_candidate(request: pb::VoteRequest) -> Result<Candidate, Status> {
    let vote = to_vote(request.vote)?;
    let last_log_id = to_log_id_if_any(request.last)?;
    Ok(Candidate { vote, last_log_id, is_heir: request.leader_agrees })
}

pub(crate) fn vote_response(response: &VoteResponse<TypeConfig>) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(log_id),
    }
}

pub(crate) fn to_vote_response(response: pb::VoteResponse) -> Result<VoteResponse<TypeConfig>, Status> {
    Ok(VoteResponse {
        vote: to_vote(response.vote)?,
        vote_granted: response.granted,
        last_log_id: to_log_id_if_any(response.last)?,
    })
}

pub(crate) fn transfer_request(request: &TransferLeaderRequest<TypeConfig>) -> pb::TransferRequest {
    pb::TransferRequest {
        from: Some(vote(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id),
    }
}

pub(crate) fn to_transfer_request(
    request: pb::TransferRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, Status> {
    Ok(TransferLeaderRequest::new(to_vote(request.from)?, request.to, to_log_id_if_any(request.last)?))
}

pub(crate) fn transfer_response(response: &TransferLeaderResponse<TypeConfig>) -> pb::TransferResponse {
    let mismatch = match response {
        Ok(()) => return pb::TransferResponse::default(),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => pb::Mismatch {
            expected_vote: Some(vote(expected)),
            actual_vote: Some(vote(actual)),
            ..Default::default()
        },
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => pb::Mismatch {
            expected_log: expected.as_ref().map(log_id),
            actual_log: actual.as_ref().map(log_id),
            log: true,
            ..Default::default()
        },
    };
    pb::TransferResponse { refusal: Some(pb::transfer_response::Refusal::Mismatch(mismatch)) }
}

pub(crate) fn to_transfer_response(
    response: pb::TransferResponse,
) -> Result<TransferLeaderResponse<TypeConfig>, Status> {
    let Some(pb::transfer_response::Refusal::Mismatch(mismatch)) = response.refusal else {
        return Ok(Ok(()));
    };
    Ok(Err(match mismatch.log {
        true => TransferLeaderError::LogNotFlushed {
            expected: to_log_id_if_any(mismatch.expected_log)?,
            actual: to_log_id_if_any(mismatch.actual_log)?,
        },
        false => TransferLeaderError::VoteChanged {
            expected: to_vote(mismatch.expected_vote)?,
            actual: to_vote(mismatch.actual_vote)?,
        },
    }))
}

fn malformed(what: &str) -> Status {
    Status::invalid_argument(format!("a message between members lacks {what}"))
}
