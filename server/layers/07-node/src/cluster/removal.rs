//! Tells a removed member which entry has removed it. `process/removal.rs` decides what follows from that.

use datadir::ids::hex;
use diagnosis::GUIDES;
use numbering::LogIndex;
use proto::peer as pb;
use tracing::error;

use crate::insight::INSIGHT;
use crate::{Failure, Node, Reconfiguration};

/// Compares the member's history with this one's, and names the entry.
pub(crate) async fn describe(
    node: &Node,
    request: pb::RemovalRequest,
) -> Result<pb::RemovalResponse, Failure> {
    if !node.reader().removed(request.member_id) {
        return Err(Reconfiguration::NotFound.into());
    }
    if request.has_other_entries && INSIGHT.removed_with_other_entries.lock().insert(request.member_id) {
        error!(
            removed_member_id = hex(request.member_id),
            "a removed member has writes that this member lacks; decide which data counts, \
             see {GUIDES}/server/docs/runbooks.md#a-member-stops-as-removed"
        );
    }
    let removal = node.reader().removal(request.member_id);
    Ok(pb::RemovalResponse {
        entry: removal
            .map(|removal| pb::LogId { term: removal.entry.term, index: removal.entry.index.get() }),
        may_be_forced: removal.is_none_or(|removal| removal.may_be_forced),
        contradiction: node
            .raft()
            .contradiction(request.history.unwrap_or_default())
            .await?
            .map(LogIndex::get),
        purged: node.raft().last_purged().index.get(),
    })
}
