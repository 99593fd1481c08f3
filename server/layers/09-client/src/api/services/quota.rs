//! The storage quota of the cluster: the service `quorate.Quota`. etcd has no such service.

use node::{Failure, Node};
use proto::insight as pb;

/// Sets the quota of all members.
pub async fn set(node: Node, request: pb::SetQuotaRequest) -> Result<pb::SetQuotaResponse, Failure> {
    node.set_quota(request.bytes).await?;
    Ok(pb::SetQuotaResponse {})
}
