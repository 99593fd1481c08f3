//! The members of the cluster.

use node::{Failure, Node, cluster};
use proto::etcdserverpb as pb;

/// Lists the members. Without `linearizable`, the list comes from this member, and may be out of date.
pub async fn member_list(
    node: Node,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, Failure> {
    if request.linearizable {
        node.linearizable_view().await?;
    }
    // Membership changes have no revision. So the revision in the header is 0, as in etcd.
    Ok(pb::MemberListResponse { header: Some(node.header(0)), members: node.reader().members() })
}

/// Adds a voting member or a learner.
pub async fn member_add(node: Node, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, Failure> {
    cluster::add(&node, request).await
}

/// Removes a member permanently.
pub async fn member_remove(
    node: Node,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, Failure> {
    cluster::remove(&node, request).await
}

/// Replaces the peer URLs of a member.
pub async fn member_update(
    node: Node,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, Failure> {
    cluster::update(&node, request).await
}

/// Promotes a learner to a voting member.
pub async fn member_promote(
    node: Node,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, Failure> {
    cluster::promote(&node, request).await
}
