//! Converts commands to etcd's entries, and refuses those that would harm etcd.
//!
//! Each request is encoded again. In a client's own bytes, a field can be present but empty, and etcd 3.6 takes such a
//! `range_end` for "all following keys".

pub(super) mod writes;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use datadir::url::Url;
use prost::Message;
use proto::command::command::Op;
use proto::command::{AuthChange, Caller, Command, MemberAttributes, auth_change};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{self as pb, AlarmType};
use proto::raftpb::member_change::Action;
use proto::raftpb::publication::Attributes;
use proto::raftpb::request::Body;
use proto::raftpb::{
    ClusterVersion, Entry, EntryKind, Envelope, Header, Login, MemberChange, Publication, Request,
};
use snapshot::schema::Member;
use state::{EntryBody, KeyRange};

use crate::types::Change;

/// The reason why a member that follows etcd does not propose a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// etcd has no such entry.
    #[error("this member follows etcd, which lacks this feature: it needs `etcdctl finish-adoption`")]
    Feature,
    /// Only etcd's members change the version of the cluster.
    #[error("this member follows etcd: send the request to a member that runs etcd")]
    Version,
    /// etcd would panic when it applies the entry.
    #[error("this member follows etcd, whose members would crash at {0}")]
    Crash(&'static str),
}

/// An entry that etcd can apply, still without the id of its request.
#[derive(Debug, Clone, PartialEq)]
pub struct Proposal(Content);

#[derive(Debug, Clone, PartialEq)]
enum Content {
    Request(Caller, Body),
    Members(MemberChange),
}

impl Proposal {
    /// The entry for a command.
    ///
    /// # Errors
    /// When etcd must not get it.
    pub fn of_command(command: Command) -> Result<Self, Unsupported> {
        let body = match command.op.ok_or(Unsupported::Feature)? {
            Op::Put(request) => Body::Put(request),
            Op::DeleteRange(request) => Body::DeleteRange(request),
            Op::Txn(mut request) => {
                prepare(&mut request, &mut Vec::new())?;
                Body::Txn(request)
            }
            Op::Compaction(request) => Body::Compaction(request),
            Op::LeaseGrant(request) => Body::LeaseGrant(request),
            Op::LeaseRevoke(request) => Body::LeaseRevoke(request),
            Op::Alarm(request) => {
                match (AlarmAction::try_from(request.action), AlarmType::try_from(request.alarm)) {
                    (Ok(_), Ok(_)) => Body::Alarm(request),
                    _ => return Err(Unsupported::Crash("an unknown alarm")),
                }
            }
            Op::Auth(AuthChange { change }) => of_auth(change.ok_or(Unsupported::Feature)?),
            Op::MemberAttributes(MemberAttributes { member_id, name, client_urls }) => {
                Body::Publication(Publication {
                    member_id,
                    attributes: Some(Attributes { name, client_urls }),
                })
            }
            Op::LeaseCheckpoint(request) => Body::LeaseCheckpoint(request),
            Op::ClusterVersion(request) => Body::ClusterVersion(ClusterVersion { version: request.version }),
            Op::Downgrade(_) => return Err(Unsupported::Version),
            Op::Login(_)
            | Op::Begin(_)
            | Op::Archived(_)
            | Op::Quota(_)
            | Op::PrefixQuotas(_)
            | Op::Limited(_)
            | Op::EtcdEntry(_) => return Err(Unsupported::Feature),
        };
        Ok(Self(Content::Request(command.caller.unwrap_or_default(), body)))
    }

    /// The entry for a login. etcd needs the secret of the token itself.
    pub fn of_login(name: String, secret: String) -> Self {
        Self(Content::Request(Caller::default(), Body::Login(Login { name: stored(&name), secret })))
    }

    /// The entry for a change of these members.
    ///
    /// # Errors
    /// When etcd must not get it.
    pub fn of_change(change: Change, members: &[pb::Member]) -> Result<Self, Unsupported> {
        let (action, id, peer_urls, is_learner) = match change {
            Change::Add(node) => (
                if node.learner { Action::AddLearner } else { Action::Add },
                node.id,
                node.peer_urls,
                node.learner,
            ),
            // Some releases take the role from this entry too.
            Change::Update { id, peer_urls } => (
                Action::Update,
                id,
                peer_urls,
                members.iter().any(|member| member.id == id && member.is_learner),
            ),
            Change::Remove(id) if members.iter().all(|member| member.id == id || member.is_learner) => {
                return Err(Unsupported::Crash("the removal of the last voter"));
            }
            Change::Remove(id) => (Action::Remove, id, Vec::new(), false),
            Change::Promote(member_id) => {
                let context = serde_json::json!({ "id": member_id, "isPromote": true }).to_string().into();
                return Ok(Self(Content::Members(MemberChange {
                    member_id,
                    context,
                    ..MemberChange::default()
                })));
            }
        };
        if action != Action::Remove
            && (peer_urls.is_empty() || peer_urls.iter().any(|url| Url::parse(url).is_err()))
        {
            return Err(Unsupported::Crash("an invalid peer URL"));
        }
        let context = Member { id, peer_urls, is_learner, ..Member::default() }.to_json().into();
        Ok(Self(Content::Members(MemberChange {
            request_id: 0,
            action: action.into(),
            member_id: id,
            context,
        })))
    }

    /// The entry that gives all members this one's users, roles and times of leases.
    pub(super) fn of_alignment(alignment: Body) -> Self {
        Self(Content::Request(Caller::default(), alignment))
    }

    pub(super) fn entry(self, request_id: u64) -> Entry {
        let (kind, data) = match self.0 {
            Content::Request(caller, body) => {
                let header =
                    Header { request_id, user: stored(&caller.name), auth_revision: caller.revision };
                (EntryKind::Normal, Request { header: Some(header), body: Some(body) }.encode_to_vec())
            }
            Content::Members(change) => {
                (EntryKind::MemberChange, MemberChange { request_id, ..change }.encode_to_vec())
            }
        };
        Entry { kind: kind.into(), data: data.into(), ..Entry::default() }
    }
}

/// Makes a blank entry of a login. A login changes no stored data, and a reader of etcd's entry could use its token.
pub(crate) fn without_login(entry: state::Entry) -> state::Entry {
    if let EntryBody::Command(command) = &entry.body
        && let Ok(Command { op: Some(Op::EtcdEntry(inner)), .. }) = Command::decode(command.clone())
        && Envelope::decode(inner.data).is_ok_and(|envelope| envelope.login.is_some())
    {
        return state::Entry { body: EntryBody::Blank, ..entry };
    }
    entry
}

/// Checks a transaction, and gives its empty ranges a form for which etcd's check of the rights agrees with ours. `deleted` has
/// the ranges that may have been deleted before.
fn prepare(txn: &mut pb::TxnRequest, deleted: &mut Vec<KeyRange>) -> Result<(), Unsupported> {
    let straighten = |key: &Bytes, end: &mut Bytes| {
        if matches!(KeyRange::parse(key.clone(), end.clone()), KeyRange::Span { .. }) {
            *end = key.max(end).clone();
        }
    };
    txn.compare.iter_mut().for_each(|compare| straighten(&compare.key, &mut compare.range_end));
    let before = deleted.len();
    let mut by_either = Vec::new();
    for branch in [&mut txn.success, &mut txn.failure] {
        for operation in branch.iter_mut().filter_map(|operation| operation.request.as_mut()) {
            match operation {
                Operation::RequestRange(range) => straighten(&range.key, &mut range.range_end),
                Operation::RequestDeleteRange(delete) => {
                    straighten(&delete.key, &mut delete.range_end);
                    deleted.push(KeyRange::parse(delete.key.clone(), delete.range_end.clone()));
                }
                Operation::RequestPut(put) => {
                    if (put.ignore_value || put.ignore_lease)
                        && deleted.iter().any(|range| range.contains(&put.key))
                    {
                        return Err(Unsupported::Crash(
                            "a put that keeps a part of a key which its transaction deletes",
                        ));
                    }
                }
                Operation::RequestTxn(nested) => prepare(nested, deleted)?,
            }
        }
        by_either.extend(deleted.drain(before..));
    }
    deleted.append(&mut by_either);
    Ok(())
}

fn stored(name: &str) -> Bytes {
    state::auth::names::stored(name).into_owned().into()
}

fn of_auth(change: auth_change::Change) -> Body {
    use auth_change::Change;

    let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
    match change {
        Change::Enable(request) => Body::AuthEnable(request),
        Change::Disable(request) => Body::AuthDisable(request),
        Change::UserAdd(user) => Body::UserAdd(pb::AuthUserAddRequest {
            name: text(&user.name),
            password: String::new(),
            options: user.options,
            hashed_password: BASE64_STANDARD.encode(user.password),
        }),
        Change::UserChangePassword(user) => Body::UserChangePassword(pb::AuthUserChangePasswordRequest {
            name: text(&user.name),
            password: String::new(),
            hashed_password: BASE64_STANDARD.encode(user.password),
        }),
        Change::UserDelete(request) => Body::UserDelete(request),
        Change::UserGrantRole(request) => Body::UserGrantRole(request),
        Change::UserRevokeRole(request) => Body::UserRevokeRole(request),
        Change::RoleAdd(request) => Body::RoleAdd(request),
        Change::RoleDelete(request) => Body::RoleDelete(request),
        Change::RoleGrantPermission(request) => Body::RoleGrantPermission(request),
        Change::RoleRevokePermission(request) => Body::RoleRevokePermission(request),
    }
}
