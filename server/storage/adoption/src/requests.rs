//! Converts requests in etcd's log into commands of this server.

use std::collections::{BTreeSet, HashSet};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message;
use proto::command::command::Op;
use proto::command::{Caller, Command};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::raftpb::{Request, request::Body};
use snapshot::bbolt::Database;
use snapshot::schema::{Alarm, Bucket, CLUSTER_VERSION, Version};
use state::etcd_log;

use super::rights::Rights;
use super::rows::{find, for_each};

/// The cost for the hash of a password that etcd 3.4 has logged as plain text: etcd's default.
const BCRYPT_COST: u32 = 10;
/// From this version of the cluster on, all releases of etcd check the same rights as this server.
const SAME_RIGHTS_SINCE: (u64, u64) = (3, 7);

/// A request of etcd's old API (`etcdserverpb.Request`), or `InternalRaftRequest` with such a request. Both have a
/// field with this number. Other requests do not.
#[derive(Clone, PartialEq, Message)]
struct OldRequest {
    #[prost(bytes = "bytes", tag = "2")]
    content: Bytes,
}

/// Converts the requests that the database `image` lacks into encoded commands. Omits requests without effect.
///
/// # Errors
/// If a request cannot be decoded, or its result depends on the release of etcd.
pub(super) fn commands(image: &Database, requests: &[Vec<u8>]) -> anyhow::Result<Vec<Bytes>> {
    let version =
        find(image, Bucket::Cluster, CLUSTER_VERSION)?.map(|row| Version::from_bytes(&row)).transpose()?;
    let has_same_rights = version.is_some_and(|version| (version.major, version.minor) >= SAME_RIGHTS_SINCE);
    let (mut commands, mut rights, mut users) = (Vec::new(), Rights::new(image), HashSet::new());
    for_each(image, Bucket::AuthUsers, |name, _| {
        users.insert(name.to_vec());
        Ok(())
    })?;
    for request in requests {
        let Some(Request { header, body: Some(body) }) = decode(request)? else { continue };
        let caller = etcd_log::caller(header.unwrap_or_default());
        let user = &caller.name;
        match &body {
            Body::UserDelete(delete) => drop(users.remove(delete.name.as_bytes())),
            // Tools for configuration repeat this request at each run, and etcd 3.4 leaves all repetitions after the end of
            // its database. They fail, so their passwords need no hash.
            Body::UserAdd(add) if users.contains(add.name.as_bytes()) => continue,
            // This server decides on the version of the cluster itself, and members publish their names and URLs after
            // each start.
            Body::Login(_) | Body::ClusterVersion(_) | Body::Downgrade(_) | Body::Publication(_) => continue,
            _ => {}
        }
        let Some(op) = etcd_log::op(with_hash(body)) else { continue };
        if let Op::Txn(txn) = &op {
            ensure!(
                has_same_rights || !rights.depend_on_release(user, txn)?,
                "the user {user:?} may lack a right for a transaction, and only some releases of etcd check this right. So etcd must apply the transaction itself: start etcd again on all members, stop the clients of this user, write any key, stop etcd with SIGTERM, and repeat the move"
            );
        }
        rights.follow(&op);
        commands.push(encode(op, caller));
    }
    Ok(commands)
}

/// The members that an alarm CORRUPT names at the end of the log. 0 stands for a member that etcd could not identify.
///
/// # Errors
/// If the database or a request cannot be read.
pub fn accused(image: &Database, requests: &[Vec<u8>]) -> anyhow::Result<BTreeSet<u64>> {
    let (mut accused, corrupt) = (BTreeSet::new(), i32::from(pb::AlarmType::Corrupt));
    for_each(image, Bucket::Alarm, |key, _| {
        accused.extend(
            Some(Alarm::parse(&key)?).filter(|alarm| alarm.alarm == corrupt).map(|alarm| alarm.member_id),
        );
        Ok(())
    })?;
    for request in requests {
        let Some(Request { body: Some(Body::Alarm(alarm)), .. }) = decode(request)? else { continue };
        match alarm.action() {
            AlarmAction::Activate if alarm.alarm == corrupt => drop(accused.insert(alarm.member_id)),
            AlarmAction::Deactivate if alarm.alarm == corrupt => drop(accused.remove(&alarm.member_id)),
            _ => {}
        }
    }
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

/// `None`: it is a request of the old API.
fn decode(request: &[u8]) -> anyhow::Result<Option<Request>> {
    let is_old = OldRequest::decode(request).is_ok_and(|old| !old.content.is_empty());
    (!is_old).then(|| Request::decode(request)).transpose().context("a request in etcd's log is invalid")
}

fn encode(op: Op, caller: Caller) -> Bytes {
    Command { op: Some(op), caller: Some(caller), ..Command::default() }.encode_to_vec().into()
}

/// Adds the hash of a password. etcd 3.4 logs the password, and later releases log its hash.
fn with_hash(mut body: Body) -> Body {
    if let Some((password, hashed)) = etcd_log::plain_password(&mut body) {
        let parts = bcrypt::hash_with_result(password, BCRYPT_COST)
            .expect("the cost is valid, and the system has random bytes");
        *hashed = BASE64_STANDARD.encode(parts.format_for_version(bcrypt::Version::TwoA));
    }
    body
}

#[cfg(test)]
mod tests;
