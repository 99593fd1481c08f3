//! The content of etcd's log entries, as commands of this state machine.
//!
//! A member that follows etcd stores etcd's bytes unchanged, and the state machine reads them when it applies them
//! (`apply/etcd_entry.rs`). An entry whose result is not certain stops the member.

pub(crate) mod members;
pub(crate) mod rules;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use prost::Message;
use proto::authpb::User;
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::command::{AuthChange, Caller, ClusterVersion, Downgrade, Login, MemberAttributes};
use proto::raftpb::request::Body;
use proto::raftpb::{Header, Request, V2Request};
use sha2::{Digest, Sha256};
use snapshot::schema::{Member, member_id};

pub use rules::depends_on_sort;

/// The term of the entries that create a cluster of etcd. The terms in the state and the log are lower by this number.
pub const FOUNDING_TERM: u64 = 1;

/// The reason why an entry has no certain result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Uncertain {
    /// The bytes have no known meaning.
    #[error(
        "this member cannot decode the entry: it has an unknown request, a name that is not UTF-8, or 50 nested transactions"
    )]
    Unknown,
    /// The entry changes the v2 store.
    #[error(
        "a client writes data of the v2 API ({0:?}), which Quorate does not store; move that client to the v3 API, and delete its v2 keys"
    )]
    V2(String),
    /// The entry has a password instead of its hash.
    #[error(
        "etcd 3.4 wrote this password, and each member hashes it differently; join after etcd's next snapshot"
    )]
    PlainPassword,
    /// Later releases of etcd refuse the transaction.
    #[error(
        "only some releases of etcd refuse this transaction {0}; upgrade etcd to 3.5.33, 3.6.14, 3.7.1 or later"
    )]
    Release(&'static str),
    /// The result depends on the shape of etcd's tree of permissions.
    #[error(
        "etcd may or may not allow the user {0:?} a range that ends before its start; correct that client"
    )]
    BackwardRange(String),
    /// The result depends on an unstable sort.
    #[error(
        "etcd may or may not replace a permission of the role {0:?}; revoke a permission before you change its type"
    )]
    Regrant(String),
}

/// Decodes the data of a normal entry. `None`: it changes nothing.
///
/// # Errors
/// When the data has no known meaning, or changes the v2 store.
pub fn decode(data: Bytes) -> Result<Option<(Caller, Body)>, Uncertain> {
    if let Ok(Request { header: Some(header), body }) = Request::decode(data.clone()) {
        return Ok(Some((caller(header), body.ok_or(Uncertain::Unknown)?)));
    }
    let request = V2Request::decode(data).map_err(|_| Uncertain::Unknown)?;
    Ok(of_v2(request)?.map(|body| (Caller::default(), body)))
}

/// The client that sent a request.
pub fn caller(header: Header) -> Caller {
    Caller { name: header.user, revision: header.auth_revision, member: false }
}

/// The command for a request. `None`: it only reads, or etcd refuses it in any state. Only hashed passwords count.
pub fn op(body: Body) -> Option<Op> {
    let auth = |change| Op::Auth(AuthChange { change: Some(change) });
    Some(match body {
        Body::Put(request) => Op::Put(request),
        Body::DeleteRange(request) => Op::DeleteRange(request),
        Body::Txn(request) => Op::Txn(request),
        Body::Compaction(request) => Op::Compaction(request),
        Body::LeaseGrant(request) => Op::LeaseGrant(request),
        Body::LeaseRevoke(request) => Op::LeaseRevoke(request),
        Body::LeaseCheckpoint(request) => Op::LeaseCheckpoint(request),
        Body::Alarm(request) => Op::Alarm(request),
        Body::AuthEnable(request) => auth(Change::Enable(request)),
        Body::AuthDisable(request) => auth(Change::Disable(request)),
        Body::UserAdd(request) => {
            let has_none = request.options.is_some_and(|options| options.no_password);
            let password = if has_none { Bytes::new() } else { hash(&request.hashed_password)? };
            auth(Change::UserAdd(User {
                name: request.name.into(),
                password,
                roles: Vec::new(),
                options: request.options,
            }))
        }
        Body::UserChangePassword(request) => {
            let password = hash(&request.hashed_password)?;
            auth(Change::UserChangePassword(User { name: request.name.into(), password, ..User::default() }))
        }
        Body::UserDelete(request) => auth(Change::UserDelete(request)),
        Body::UserGrantRole(request) => auth(Change::UserGrantRole(request)),
        Body::UserRevokeRole(request) => auth(Change::UserRevokeRole(request)),
        Body::RoleAdd(request) => auth(Change::RoleAdd(request)),
        Body::RoleDelete(request) => auth(Change::RoleDelete(request)),
        Body::RoleGrantPermission(request) => auth(Change::RoleGrantPermission(request)),
        Body::RoleRevokePermission(request) => auth(Change::RoleRevokePermission(request)),
        // Anybody could guess a simple token without a secret.
        Body::Login(login) if login.secret.is_empty() => return None,
        Body::Login(login) => {
            Op::Login(Login { name: login.name, secret_sha256: Sha256::digest(login.secret).to_vec().into() })
        }
        Body::ClusterVersion(request) => Op::ClusterVersion(ClusterVersion { version: request.version }),
        Body::Publication(request) => {
            let (member_id, attributes) = (request.member_id, request.attributes?);
            Op::MemberAttributes(MemberAttributes {
                member_id,
                name: attributes.name,
                client_urls: attributes.client_urls,
            })
        }
        Body::Downgrade(request) => Op::Downgrade(Downgrade {
            target_version: if request.enabled { request.version } else { String::new() },
        }),
        Body::Range(_)
        | Body::AuthStatus(_)
        | Body::UserGet(_)
        | Body::UserList(_)
        | Body::RoleList(_)
        | Body::RoleGet(_) => return None,
    })
}

/// A password that etcd 3.4 logged as plain text, and the empty field for its hash in base64.
pub fn plain_password(body: &mut Body) -> Option<(&str, &mut String)> {
    let (password, hashed) = match body {
        Body::UserAdd(add) if add.options.is_none_or(|options| !options.no_password) => {
            (&add.password, &mut add.hashed_password)
        }
        Body::UserChangePassword(change) => (&change.password, &mut change.hashed_password),
        _ => return None,
    };
    (!password.is_empty() && hashed.is_empty()).then_some((password, hashed))
}

/// Decodes base64 as leniently as Go does.
fn hash(encoded: &str) -> Option<Bytes> {
    let lenient = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    let engine = GeneralPurpose::new(&base64::alphabet::STANDARD, lenient);
    engine.decode(encoded.replace(['\r', '\n'], "")).ok().map(Bytes::from)
}

fn of_v2(V2Request { method, path, value }: V2Request) -> Result<Option<Body>, Uncertain> {
    use proto::raftpb::{ClusterVersion, Publication, publication::Attributes};

    match (method.as_str(), &path.split('/').collect::<Vec<_>>()[..]) {
        ("PUT", ["", "0", "version"]) => {
            let version = snapshot::schema::Version::from_bytes(&value).map_err(|_| Uncertain::Unknown)?;
            Ok(Some(Body::ClusterVersion(ClusterVersion { version: version.to_string() })))
        }
        ("PUT", ["", "0", "members", id, "attributes"]) => {
            let member_id = member_id(id.as_bytes()).map_err(|_| Uncertain::Unknown)?;
            let Member { name, client_urls, .. } =
                Member::from_json(&value).map_err(|_| Uncertain::Unknown)?;
            Ok(Some(Body::Publication(Publication {
                member_id,
                attributes: Some(Attributes { name, client_urls }),
            })))
        }
        ("PUT" | "POST", _) => Err(Uncertain::V2(path)),
        ("DELETE" | "QGET" | "SYNC", _) => Ok(None),
        _ => Err(Uncertain::Unknown),
    }
}
