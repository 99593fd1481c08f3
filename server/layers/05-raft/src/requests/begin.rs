//! The first command of a cluster with several founders. It gives them one history, whichever of them leads first.

use std::convert::Infallible;
use std::sync::Arc;

use histories::HistoryId;
use prost::Message;
use proto::command::command::Op;
use proto::command::{Begin, Command};

use super::Requests;
use crate::consensus::Consensus;

/// Proposes a history in each term in which this member leads as a newcomer. The first one in the log counts.
pub(crate) async fn propose_history(requests: &Arc<Requests>, consensus: &Consensus) -> Infallible {
    let mut changes = consensus.status.watch();
    while consensus.ancestry.pedigree().history.is_none() {
        changes.mark_unchanged();
        let leader = consensus.status.leader();
        if leader.id != consensus.config.member_id {
            changes.changed().await.expect("the status has the sender");
            continue;
        }
        let begin = Op::Begin(Begin { history: HistoryId::draw().0 });
        let command = Command { op: Some(begin), ..Command::default() }.encode_to_vec();
        if requests.propose_in(leader.term, command.into()).await.is_err() {
            tokio::time::sleep(consensus.config.timeouts.retry_pause()).await;
        }
    }
    std::future::pending().await
}
