//! Checks and takes the last step of a move from etcd. `raft/etcd/finish.rs` changes the protocol.
//!
//! The leader asks all members twice. So none closes its way back unless all were ready a moment before, and had the same data.

use futures::future::BoxFuture;
use futures::future::try_join_all;
use numbering::LogIndex;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::insight::{FinishAdoptionRequest, FinishAdoptionResponse, STILL_COMPARING};
use proto::peer::{Method, SealRequest};
use tokio::time::timeout;
use tonic::{Code, Status};
use tracing::info;

use super::comparison::{self, Compared};
use crate::peers::calls::at_leader;
use crate::{Failure, Node};

const REFUSAL: &str = "etcdserver: cannot finish the adoption: ";
const IS_CLOSED: &str = "the way back to etcd is closed, but the step is not finished: repeat the command";

/// Ends the move, or only checks whether it can end.
///
/// # Errors
/// Names a member that is not ready, and the next step.
pub fn finish(
    node: Node,
    request: FinishAdoptionRequest,
) -> BoxFuture<'static, Result<FinishAdoptionResponse, Failure>> {
    Box::pin(async move {
        let Some(etcd) = node.etcd() else { return Ok(FinishAdoptionResponse { was_finished: true }) };
        let finished = finish_at_leader(&node, request).await;
        finished.map_err(|failure| if etcd.is_sealed() { after_closing(failure) } else { failure })
    })
}

async fn finish_at_leader(
    node: &Node,
    request: FinishAdoptionRequest,
) -> Result<FinishAdoptionResponse, Failure> {
    let Some(etcd) = node.etcd() else { return Ok(FinishAdoptionResponse { was_finished: true }) };
    let silent = node.raft().silent_peers();
    for member in node.reader().members() {
        if silent.iter().any(|(id, _)| *id == member.id) {
            return Err(refusal(format!("{} does not answer: start it, or remove it", name(&member))));
        }
        if etcd.runs_etcd(member.id) == Some(true) {
            return Err(refusal(format!("{} runs etcd: replace it first", name(&member))));
        }
    }
    let response =
        at_leader(node, Method::FinishAdoption, &request, true, || finish_here(node, request)).await?;
    if !request.dry_run {
        // The client may use a new feature next. The step is committed even if this member is late.
        timeout(node.settings().request_timeout(), etcd.finished()).await.ok();
    }
    Ok(response)
}

pub(crate) async fn finish_here(
    node: &Node,
    request: FinishAdoptionRequest,
) -> Result<FinishAdoptionResponse, Failure> {
    let Some(etcd) = node.etcd() else { return Ok(FinishAdoptionResponse { was_finished: true }) };
    let finishing = etcd.begin_finish();
    let index = node.linearizable_view().await?.applied().index;
    if node.reader().alarms().iter().any(|alarm| alarm.alarm() == pb::AlarmType::Corrupt) {
        return Err(refusal("the alarm CORRUPT is active: run `etcdctl doctor`".to_owned()));
    }
    let members = node.reader().members();
    let ask_all = |dry_run| {
        try_join_all(
            members.iter().map(move |member| ask(node, member, SealRequest { index: index.get(), dry_run })),
        )
    };
    ask_all(true).await?;
    let Compared { corrections, archiving } = comparison::compare(node, &members).await?;
    let heir = archiving.first().filter(|_| !node.raft().has_archive());
    if let Some(heir) = heir {
        check_heir(node, heir)?;
    }
    if request.dry_run {
        return Ok(FinishAdoptionResponse::default());
    }
    if let Some(heir) = heir {
        info!(to = name(heir), "the member with --archive takes the last step, so that the archive goes on");
        node.raft().transfer_leader(heir.id).await?;
        return Err(refusal(STILL_COMPARING.to_owned()));
    }
    let archived = node.local_progress().await.map_err(|error| refusal(format!("{error:#}")))?;
    let archived = archived.filter(|_| node.raft().has_archive());
    ask_all(false).await.map_err(after_closing)?;
    finishing.run(corrections, archived).await.map_err(|failure| after_closing(failure.into()))?;
    Ok(FinishAdoptionResponse::default())
}

/// After the last step, only the leader uploads. So the member that has uploaded so far must be able to lead.
fn check_heir(node: &Node, heir: &pb::Member) -> Result<(), Failure> {
    if heir.is_learner || node.raft().never_leads(heir.id) {
        let reason = "it has --archive and cannot lead, but only the leader uploads after this step; let it lead, or remove that flag";
        return Err(not_ready(heir, reason));
    }
    Ok(())
}

/// Adds that members have closed their way back. A client repeats the call by itself while the members compare their data.
fn after_closing(failure: Failure) -> Failure {
    let status = Status::from(failure);
    let text = status.message();
    let needs_note = !text.ends_with(STILL_COMPARING) && !text.ends_with(IS_CLOSED);
    let text = if needs_note { format!("{text}; {IS_CLOSED}") } else { text.to_owned() };
    Failure::Relayed { code: status.code(), text }
}

/// Closes this member's way back, or only checks whether it is ready.
pub(crate) async fn seal(node: &Node, SealRequest { index, dry_run }: SealRequest) -> Result<(), Failure> {
    let Some(etcd) = node.etcd() else { return Ok(()) };
    wait_applied(node, LogIndex::new(index)).await?;
    if !dry_run && !comparison::has_taken_part(node) {
        return Err(refusal("the leader has not compared its data".to_owned()));
    }
    if dry_run { Ok(()) } else { etcd.seal().await.map_err(|error| refusal(format!("{error:#}"))) }
}

async fn ask(node: &Node, member: &pb::Member, request: SealRequest) -> Result<(), Failure> {
    let answer = match member.id == node.member_id() {
        true => seal(node, request).await.map_err(Status::from),
        false => node.raft().call(member.id, Method::Seal, request.encode_to_vec().into()).await.map(drop),
    };
    answer.map_err(|status| not_ready(member, status.message()))
}

pub(super) async fn wait_applied(node: &Node, index: LogIndex) -> Result<(), Failure> {
    let applied = timeout(2 * node.settings().timeouts.election, node.raft().wait_applied(index)).await;
    applied.map_err(|_elapsed| {
        refusal("it lags behind; wait until `etcdctl endpoint health --cluster` passes".to_owned())
    })??;
    Ok(())
}

pub(super) fn not_ready(member: &pb::Member, reason: &str) -> Failure {
    refusal(format!("{} is not ready: {}", name(member), reason.trim_start_matches(REFUSAL)))
}

pub(super) fn name(member: &pb::Member) -> String {
    format!("member {:x} {:?}", member.id, member.name)
}

pub(super) fn refusal(reason: String) -> Failure {
    Failure::Relayed { code: Code::FailedPrecondition, text: REFUSAL.to_owned() + &reason }
}
