//! The leader removes a member that has lost a part of its log, and asks for it. That member then joins with a new id.

use datadir::ids::hex;
use proto::etcdserverpb::MemberRemoveRequest;
use proto::peer::RetireRequest;
use tonic::Status;
use tracing::warn;

use super::change_lock::ChangeLock;
use super::{quorum, remove_in_turn};
use crate::Node;

/// Removes the member, unless the cluster may still need its files.
pub(crate) async fn retire_here(node: &Node, request: RetireRequest) -> Result<(), Status> {
    let raft = node.raft();
    let id = request.member_id;
    if raft.is_mixed() {
        return Err(Status::failed_precondition("the move from etcd is not finished: replace this member"));
    }
    node.linearizable_view().await?;
    raft.check_history(request.history.unwrap_or_default()).await?;
    let turn = ChangeLock::take(node).await?;
    if node.reader().removed(id) {
        // A damaged log cannot show that it had no writes after a forced entry.
        return match node.reader().removal(id) {
            Some(removal) if !removal.may_be_forced => Ok(()),
            _ => Err(Status::failed_precondition(
                "the others may have removed it by --force-new-cluster, and lack its last writes; if they have all data, \
                 rename its directory",
            )),
        };
    }
    let voters = raft.voters();
    let contacts = raft.contacts();
    let answers = |id| contacts.iter().any(|contact| contact.id == id && contact.active_since.is_some());
    if answers(id) {
        return Err(Status::failed_precondition(format!("a running member has the id {id:x}")));
    }
    let is_sound =
        |voter: &&u64| (**voter == node.member_id() || answers(**voter)) && !raft.is_fenced(**voter);
    let sound = voters.iter().filter(is_sound).count();
    if sound < quorum(voters.len()) {
        let all = voters.len();
        return Err(Status::failed_precondition(format!(
            "only {sound} of {all} voters answer without a fence"
        )));
    }
    remove_in_turn(node, turn, &MemberRemoveRequest { id }, false).await?;
    warn!("removed-member-id" = hex(id), "removed a member with a damaged log: it joins with a new id");
    Ok(())
}
