//! Converts requests in etcd's log into commands of this server.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use bytes::Bytes;
use prost::Message;
use proto::command::command::Op;
use proto::command::{Caller, Command};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::raftpb::request::Body;
use snapshot::bbolt::Database;
use snapshot::schema::{Alarm, Bucket, CLUSTER_VERSION, Version};
use state::etcd_log::{self, Foreign};

use super::permissions::Permissions;
use super::rows::{find, for_each};

/// From this version of the cluster on, all releases of etcd check the same rights as this server.
const SAME_RIGHTS_SINCE: (u64, u64) = (3, 7);
const BY_ETCD: &str = "So etcd must apply the transaction itself: start etcd again on all members, stop the clients of this user, write any key, stop etcd with SIGTERM, and repeat the move";

/// Converts the requests that the database `image` lacks into encoded commands. Omits requests without effect.
///
/// # Errors
/// If a request cannot be decoded, or its result depends on the release of etcd.
pub(super) fn commands(image: &Database, requests: &[Vec<u8>]) -> anyhow::Result<Vec<Bytes>> {
    let version =
        find(image, Bucket::Cluster, CLUSTER_VERSION)?.map(|row| Version::from_bytes(&row)).transpose()?;
    let has_same_rights = version.is_some_and(|version| (version.major, version.minor) >= SAME_RIGHTS_SINCE);
    let mut commands = Vec::new();
    let mut rights = Permissions::new(image)?;
    for_each_request(requests, |caller, body| {
        let is_needless = match &body {
            // Tools for configuration repeat this request at each run, and etcd 3.4 leaves all repetitions after the end of
            // its database. They fail, so their passwords need no hash.
            Body::UserAdd(add) => rights.users.roles_of(&add.name).is_some(),
            // This server decides on the version of the cluster itself, and members publish their names and URLs after
            // each start.
            Body::Login(_) | Body::ClusterVersion(_) | Body::Downgrade(_) | Body::Publication(_) => true,
            _ => false,
        };
        let Some(op) = (!is_needless).then(|| etcd_log::op(body)).flatten() else { return Ok(()) };
        let user = caller.name.clone();
        ensure!(
            has_same_rights || !rights.depend_on_release(&caller, &op)?,
            "the user {user:?} may lack a right for a transaction, and only some releases of etcd check this right. {BY_ETCD}"
        );
        rights.follow(&caller, &op);
        let command = encode(op, caller);
        ensure!(
            Command::decode(command.clone()).is_ok(),
            "a transaction of the user {user:?} has 50 levels or more. {BY_ETCD}"
        );
        commands.push(command);
        Ok(())
    })?;
    Ok(commands)
}

/// The members that an alarm CORRUPT names at the end of the log. 0 stands for a member that etcd could not identify.
///
/// # Errors
/// If the database or a request cannot be read.
pub fn accused(image: &Database, requests: &[Vec<u8>]) -> anyhow::Result<BTreeSet<u64>> {
    let mut accused = BTreeSet::new();
    let corrupt = i32::from(pb::AlarmType::Corrupt);
    for_each(image, Bucket::Alarm, |key, _| {
        accused.extend(
            Some(Alarm::parse(&key)?).filter(|alarm| alarm.alarm == corrupt).map(|alarm| alarm.member_id),
        );
        Ok(())
    })?;
    for_each_request(requests, |_, body| {
        let Body::Alarm(alarm) = body else { return Ok(()) };
        match alarm.action() {
            AlarmAction::Activate if alarm.alarm == corrupt => drop(accused.insert(alarm.member_id)),
            AlarmAction::Deactivate if alarm.alarm == corrupt => drop(accused.remove(&alarm.member_id)),
            _ => {}
        }
        Ok(())
    })?;
    Ok(accused)
}

/// The encoded command that disarms the alarm CORRUPT of a member.
pub(super) fn disarm(member_id: u64) -> Bytes {
    let request = pb::AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    encode(Op::Alarm(request), Caller { member: true, ..Caller::default() })
}

/// Leaves out the requests of the v2 API.
fn for_each_request(
    requests: &[Vec<u8>],
    mut take: impl FnMut(Caller, Body) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    requests.iter().try_for_each(|request| {
        etcd_log::with_decoded(Bytes::copy_from_slice(request), |decoded| match decoded {
            Ok(Some((caller, body))) => take(caller, body),
            Ok(None) | Err(Foreign::V2(_)) => Ok(()),
            Err(unknown) => Err(unknown).context("a request in etcd's log is invalid"),
        })
    })
}

fn encode(op: Op, caller: Caller) -> Bytes {
    Command { op: Some(op), caller: Some(caller), ..Command::default() }.encode_to_vec().into()
}

#[cfg(test)]
mod tests;
