//! The maintenance service, without snapshots.

use base::error::Unavailable;
use node::cluster::downgrade;
use node::peers::calls;
use node::{Encoded, Failure, Needs, Node, Reconfiguration};
use observe::metrics::METRICS;
use proto::command::command::Op;
use proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use raft::Candidacy;
use state::Response;
use tracing::{info, warn};

use crate::api::call::timing;

/// Lists, activates or deactivates alarms. All these requests go through the log, so that all members give the same
/// response.
pub async fn alarm(node: Node, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, Failure> {
    if request.action != AlarmAction::Get as i32 {
        node.check(Needs::Root).await?;
    }
    let timed = timing::ALARM.start();
    let applied = timed.end(node.propose(Encoded::new(Op::Alarm(request))).await)?;
    match applied.response {
        Response::Alarm(mut response) => {
            response.header = Some(node.header(applied.revision));
            Ok(response)
        }
        other => unreachable!("the state machine answered another command: {other:?}"),
    }
}

/// The status of this member. Needs neither leader nor quorum.
pub async fn status(node: Node, _request: pb::StatusRequest) -> Result<pb::StatusResponse, Failure> {
    // A hand-over begins sooner than in etcd. A client that polls would take its gap for a cluster without a leader.
    node.raft().wait_out_hand_over().await;
    Ok(node.reported_status())
}

/// Removes deleted data from the files, and responds at the end. Reads and writes are served meanwhile.
pub async fn defragment(
    node: Node,
    _request: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, Failure> {
    info!("starting defragment");
    // As in etcd, the run goes on after the client has gone.
    let run = tokio::spawn(async move {
        let ended = node.defragment().await;
        match &ended {
            Ok(()) => info!("finished defragment"),
            Err(error) => warn!(%error, "failed to defragment"),
        }
        ended
    });
    run.await.map_err(|_cancelled| Unavailable::Stopped)??;
    Ok(pb::DefragmentResponse { header: None })
}

/// The hash of all data of this member.
pub async fn hash(node: Node, _request: pb::HashRequest) -> Result<pb::HashResponse, Failure> {
    let hash = node.read_whole(|reader| {
        let _seconds = METRICS.storage.hash_seconds.start_timer();
        reader.hash()
    });
    let hash = hash.await?;
    Ok(pb::HashResponse { header: Some(node.header_now()), hash })
}

/// The hash of the key space up to a revision. It is equal on all members, and equal to etcd's.
pub async fn hash_kv(node: Node, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, Failure> {
    calls::hash_kv(&node, request).await
}

/// Transfers the leadership to another voting member. Only the leader accepts this call.
pub async fn move_leader(
    node: Node,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Failure> {
    let leader = node.status().leader;
    if leader != node.member_id() {
        return Err(Unavailable::NotLeader { leader }.into());
    }
    let members = node.reader().members();
    if !members.iter().any(|member| member.id == request.target_id && !member.is_learner) {
        return Err(Reconfiguration::BadTransferee.into());
    }
    if request.target_id != leader {
        match node.raft().candidacy(request.target_id).await.map_err(transfer_failure)? {
            Candidacy::Open => {}
            Candidacy::Unfit => return Err(Reconfiguration::UnfitToLead.into()),
            Candidacy::Never => return Err(Reconfiguration::NeverLeads.into()),
        }
        info!(
            "current-leader-member-id" = format!("{leader:x}"),
            "transferee-member-id" = format!("{:x}", request.target_id),
            "leadership transfer starting"
        );
        node.raft().transfer_leader(request.target_id).await.map_err(transfer_failure)?;
        info!("leadership transfer finished");
    }
    Ok(pb::MoveLeaderResponse { header: None })
}

fn transfer_failure(cause: Unavailable) -> Failure {
    match cause {
        Unavailable::TimedOut => Reconfiguration::TransferTimedOut.into(),
        other => other.into(),
    }
}

/// Prepares the cluster for a downgrade by one minor version, cancels this, or only checks whether it is possible.
pub async fn downgrade(node: Node, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse, Failure> {
    let version = downgrade::downgrade(&node, request.action, &request.version).await?;
    Ok(pb::DowngradeResponse { header: Some(node.header_now()), version: version.short() })
}
