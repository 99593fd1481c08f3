//! This member's log, for comparisons with the logs of other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use base::error::Unavailable;
use futures::future::BoxFuture;
use numbering::LogIndex;
use openraft::async_runtime::WatchReceiver;
use proto::peer::History;
use raftformat::state_id;
use state::LogId;

use super::Raft;
use crate::types::state_log_id;

/// This member's log at one moment.
#[derive(Debug, Clone, Default)]
pub struct LogSummary {
    /// The last entry that it knows as committed.
    pub committed: LogId,
    /// Its last entry.
    pub last: LogId,
    /// Its last membership, if that lacks this member.
    pub removal: Option<LogId>,
    /// The voters of its last membership. During a change there are two sets.
    pub voters: Vec<BTreeSet<u64>>,
    /// Samples of its entries, with the two above.
    pub history: History,
}

impl Raft {
    /// The last entry that the log knows as committed.
    pub fn last_committed(&self) -> LogId {
        let log = &self.consensus().log;
        log.committed().max(log.state().purged).map(state_id).unwrap_or_default()
    }

    /// The last entry that the log no longer has.
    pub fn last_purged(&self) -> LogId {
        self.consensus().log.state().purged.map(state_id).unwrap_or_default()
    }

    /// Describes the log.
    pub fn log_summary(&self) -> BoxFuture<'_, LogSummary> {
        Box::pin(async move {
            let consensus = self.consensus();
            let committed = self.last_committed();
            let last = consensus.log.state().last.map(state_id).unwrap_or_default().max(committed);
            let members = Arc::clone(&consensus.core().metrics().borrow_watched().membership_config);
            let is_listed = members.membership().get_node(&consensus.config.member_id).is_some();
            let mut history = consensus.history(committed.index).await;
            let whole = consensus.history(last.index).await;
            history
                .samples
                .extend(whole.samples.into_iter().filter(|sample| sample.index > committed.index.get()));
            LogSummary {
                committed,
                last,
                removal: members.log_id().as_ref().map(state_log_id).filter(|_| !is_listed),
                voters: members.get_joint_config().clone(),
                history,
            }
        })
    }

    /// Checks that another member's committed entries are those of this one, which must have all committed entries.
    ///
    /// # Errors
    /// When they are not.
    pub fn check_history(&self, theirs: History) -> BoxFuture<'_, Result<(), tonic::Status>> {
        Box::pin(async move { self.consensus().check_history(theirs).await })
    }

    /// The index of the first of another member's samples that this member's log contradicts.
    ///
    /// # Errors
    /// When the member stops.
    pub fn contradiction(&self, theirs: History) -> BoxFuture<'_, Result<Option<LogIndex>, Unavailable>> {
        Box::pin(async move { self.consensus().contradiction(theirs).await })
    }
}
