//! The comparisons of data between members.
//!
//! | module | compares | when | a member outside the majority |
//! |---|---|---|---|
//! | [`dispute`] | fingerprints of applied entries and written rows | after a heartbeat has shown a difference | is fenced |
//! | [`data_check`] | stored rows, piece by piece | in the background | is fenced |
//! | [`corruption`] | one hash of all keys | if etcd's flags ask for it | gets the alarm CORRUPT, as in etcd |
//! | [`etcd_check`] | that hash, with etcd's or else with the voters' | in a mixed cluster | stops, or reports it |
//!
//! [`file_check`] compares nothing: it reads checksums that these do not.
//!
//! The first two raise the alarm CORRUPT only if all voters have answered, and no majority agrees. The alarm goes through the
//! log: from then on no member accepts writes.

pub mod corruption;
pub mod data_check;
pub mod dispute;
pub mod etcd_check;
pub mod file_check;
mod majority;

use datadir::ids::hex;
use futures::future::join_all;
use node::peers::calls;
use node::{Encoded, Failure, Node};
use prost::Message;
use proto::command::command::Op;
use proto::data_check::{Request, Verdict, request::Task};
use proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use proto::peer::Method;
use tokio::time::timeout;
use tracing::{debug, error, warn};

use self::majority::Ruling;

/// The voters, and those of them that are fenced.
fn voters(node: &Node) -> (Vec<u64>, Vec<u64>) {
    let voters = node.raft().voters();
    let fenced = voters.iter().copied().filter(|id| node.raft().is_fenced(*id)).collect();
    (voters, fenced)
}

/// Calls a method on these members, except for this one. Returns the answers.
async fn ask<A: Message + Default>(
    node: &Node,
    members: &[u64],
    method: Method,
    request: &impl Message,
) -> Vec<(u64, A)> {
    let body = &bytes::Bytes::from(request.encode_to_vec());
    let calls = members.iter().filter(|id| **id != node.member_id()).map(|id| async move {
        let call = node.raft().call(*id, method, body.clone());
        let answer =
            async { anyhow::Ok(A::decode(timeout(node.settings().request_timeout(), call).await??)?) };
        let log = |error: &_| debug!(member_id = hex(*id), %error, "a member is left out of a comparison");
        Some((*id, answer.await.inspect_err(log).ok()?))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Logs a difference between these groups of members.
fn log(ruling: &Ruling, groups: &[Vec<u64>], Verdict { index, place }: &Verdict) {
    let names = |ids: &Vec<u64>| ids.iter().map(|id| hex(*id)).collect::<Vec<_>>().join(",");
    let groups: Vec<_> = groups.iter().map(names).collect();
    match ruling {
        Ruling::Outvoted(wrong) if wrong.is_empty() => {}
        Ruling::Outvoted(wrong) => {
            error!(
                place,
                index,
                member_id = names(wrong),
                "a member's stored data differs from the majority's"
            );
        }
        _ => error!(place, index, ?groups, "members have different stored data, and there is no majority"),
    }
}

/// Fences the members that were outvoted, or raises the alarm.
async fn enforce(node: &Node, ruling: &Ruling, verdict: Verdict) {
    let blamed = match ruling {
        Ruling::Outvoted(wrong) if mutants::breaks(mutants::Rule::FenceAlone) => wrong.first().copied(),
        Ruling::Outvoted(wrong) => {
            let request = Request { progress: None, task: Some(Task::Verdict(verdict.clone())) };
            ask::<()>(node, wrong, Method::DataCheck, &request).await;
            if wrong.contains(&node.member_id()) {
                calls::accept_verdict(node, verdict).await;
            }
            None
        }
        Ruling::Split => (!node.status().is_learner).then_some(0),
        Ruling::Open => None,
    };
    if let Some(member_id) = blamed
        && !node
            .reader()
            .alarms()
            .contains(&pb::AlarmMember { member_id, alarm: pb::AlarmType::Corrupt as i32 })
        && let Err(failure) = raise_alarm(node, member_id).await
    {
        warn!(%failure, "failed to raise an alarm");
    }
}

/// Raises the alarm CORRUPT for a member. 0: it is unknown which member has the wrong data.
async fn raise_alarm(node: &Node, member_id: u64) -> Result<(), Failure> {
    let request = pb::AlarmRequest {
        action: AlarmAction::Activate as i32,
        member_id,
        alarm: pb::AlarmType::Corrupt as i32,
    };
    node.propose(Encoded::new(Op::Alarm(request))).await.map(drop)
}
