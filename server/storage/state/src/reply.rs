//! The result of a command, for the caller that proposed it.

use numbering::LogIndex;
use prost::Message;
use proto::etcdserverpb as pb;

use crate::Refusal;

/// The result of one command.
#[derive(Debug, Clone)]
pub struct Reply {
    /// The revision of the store after the command. The response header contains it.
    pub revision: i64,
    /// The response, or the reason why the command was refused.
    pub result: Result<Response, Refusal>,
}

impl Reply {
    /// The approximate size in bytes. Only responses that can be long are counted.
    pub(crate) fn bytes(&self) -> usize {
        match &self.result {
            Ok(Response::Put(response)) => response.encoded_len(),
            Ok(Response::DeleteRange(response)) => response.encoded_len(),
            Ok(Response::Txn(response)) => response.encoded_len(),
            _ => 0,
        }
    }
}

/// The response to a command that was not refused. The API layer fills the top-level header; the headers of nested
/// responses in a transaction are set here.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// For a put.
    Put(pb::PutResponse),
    /// For a delete.
    DeleteRange(pb::DeleteRangeResponse),
    /// For a transaction.
    Txn(pb::TxnResponse),
    /// The compaction is accepted. The deletion of old records continues in the background.
    Compaction,
    /// For a lease grant: the lease's id and time to live.
    LeaseGrant(pb::LeaseGrantResponse),
    /// The lease and its keys are deleted.
    LeaseRevoke,
    /// For an alarm request.
    Alarm(pb::AlarmResponse),
    /// For a login: the log index, which is the second part of the token.
    Login {
        /// The log index.
        index: LogIndex,
    },
    /// For entries without a response of their own: blank entries, membership, lease checkpoints, member attributes,
    /// cluster version, downgrade, changes of users and roles.
    Done,
}
