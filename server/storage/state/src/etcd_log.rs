//! The content of etcd's log entries, as commands of this state machine.
//!
//! A member that follows etcd stores etcd's bytes unchanged, and the state machine reads them when it applies them
//! (`apply/etcd_entry.rs`). Each entry that etcd can apply has the same result here, by the rules of its release.

mod corrections;
pub(crate) mod members;
pub(crate) mod permissions;
pub(crate) mod rules;
#[cfg(test)]
mod tests;
mod wire;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use prost::Message;
use proto::authpb::User;
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::command::{Archived, AuthChange, Caller, ClusterVersion, Downgrade, Login, MemberAttributes};
use proto::raftpb::request::Body;
use proto::raftpb::{Alignment, Header, Request, V2Request, alignment};
use proto::schema::LOGGED_V2_REQUEST;
use sha2::{Digest, Sha256};
use snapshot::schema::{Member, member_id};

pub use corrections::Corrections;
pub use permissions::depends_on_release;

use crate::Reader;
use crate::auth::names;

/// The cost for the hash of a password that etcd 3.4 has logged as plain text: etcd's default.
const BCRYPT_COST: u32 = 10;
/// The most messages inside each other that any thread can decode: enough for the default of `--max-txn-ops`. A level of
/// transactions takes two.
const USUAL_DEPTH: usize = 270;
/// The limit of etcd 3.7, and the stack for such an entry.
const DEPTH_MAX: usize = 10_000;
const DEEP_STACK_BYTES: usize = 128 << 20;

/// The reason why an entry has no command here.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Foreign {
    /// The bytes have no known meaning.
    #[error("the entry has a request that etcd 3.7 does not know: upgrade Quorate")]
    Unknown,
    /// The entry changes the v2 store.
    #[error(
        "a client writes data of the v2 API ({0:?}), which Quorate does not store; move that client to the v3 API, and delete its v2 keys"
    )]
    V2(String),
}

/// The content of a normal entry. `None`: it changes nothing.
pub type Decoded = Result<Option<(Caller, Body)>, Foreign>;

/// Decodes the data of a normal entry for `work`. An entry with hundreds of nested transactions gets a thread with a large stack.
pub fn with_decoded<T: Send>(data: Bytes, work: impl FnOnce(Decoded) -> T + Send) -> T {
    if let Ok(Request {
        header: Some(header),
        body: Some(body @ (Body::Put(_) | Body::DeleteRange(_) | Body::Txn(_))),
    }) = Request::decode(data.clone())
    {
        return work(Ok(Some((caller(header), body))));
    }
    match decode(data.clone(), USUAL_DEPTH) {
        Err(Foreign::Unknown) => std::thread::scope(|scope| {
            let thread = std::thread::Builder::new()
                .stack_size(DEEP_STACK_BYTES)
                .spawn_scoped(scope, || work(decode(data, DEPTH_MAX)));
            thread
                .expect("the system can start a thread")
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }),
        decoded => work(decoded),
    }
}

fn decode(data: Bytes, depth: usize) -> Decoded {
    if let Some(Request { header: Some(header), body }) = wire::request(data.clone(), depth) {
        return Ok(Some((caller(header), body.ok_or(Foreign::Unknown)?)));
    }
    let request = wire::cleaned(data, LOGGED_V2_REQUEST, 0).and_then(|data| V2Request::decode(data).ok());
    Ok(of_v2(request.ok_or(Foreign::Unknown)?)?.map(|body| (Caller::default(), body)))
}

fn caller(header: Header) -> Caller {
    Caller { name: names::text(&header.user), revision: header.auth_revision, member: false }
}

/// The request that gives all members this one's users, roles, times of leases and progress of the archive. No entry may come between the applied ones
/// and it.
pub fn alignment(reader: &Reader, corrections: &Corrections, archived: Option<Archived>) -> Body {
    let leases = reader
        .leases()
        .into_iter()
        .map(|crate::Lease { id, ttl, remaining, .. }| alignment::Lease { id: id.get(), ttl, remaining });
    let archived = archived.map(|progress| progress.encode_to_vec().into()).unwrap_or_default();
    let mut alignment = Alignment { leases: leases.collect(), archived, ..reader.users().alignment() };
    corrections.apply(&mut alignment);
    Body::Alignment(alignment)
}

/// The command for a request. `None`: it only reads, is an alignment, or etcd refuses it in any state.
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
            let password = if has_none {
                Bytes::new()
            } else {
                hash(&request.name, &request.password, &request.hashed_password)?
            };
            auth(Change::UserAdd(User {
                name: names::stored(&request.name).into_owned().into(),
                password,
                roles: Vec::new(),
                options: request.options,
            }))
        }
        Body::UserChangePassword(request) => {
            let password = hash(&request.name, &request.password, &request.hashed_password)?;
            auth(Change::UserChangePassword(User {
                name: names::stored(&request.name).into_owned().into(),
                password,
                ..User::default()
            }))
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
        Body::Login(login) => Op::Login(Login {
            name: names::text(&login.name),
            secret_sha256: Sha256::digest(login.secret).to_vec().into(),
        }),
        Body::ClusterVersion(request) => Op::ClusterVersion(ClusterVersion { version: request.version }),
        Body::Publication(request) => {
            let member_id = request.member_id;
            let attributes = request.attributes?;
            Op::MemberAttributes(MemberAttributes {
                member_id,
                name: attributes.name,
                client_urls: attributes.client_urls,
            })
        }
        Body::Downgrade(request) => Op::Downgrade(Downgrade {
            target_version: if request.enabled { request.version } else { String::new() },
        }),
        Body::Alignment(_)
        | Body::Range(_)
        | Body::AuthStatus(_)
        | Body::UserGet(_)
        | Body::UserList(_)
        | Body::RoleList(_)
        | Body::RoleGet(_) => return None,
    })
}

/// The hash of a password. Later releases log it in base64, which Go decodes leniently.
///
/// etcd 3.4 logs the password itself. Its salt comes from the user's name here, so that a replay gives the same row.
fn hash(user: &str, password: &str, encoded: &str) -> Option<Bytes> {
    if encoded.is_empty() && !password.is_empty() {
        let salt = *Sha256::digest(user).first_chunk().expect("a hash is longer than a salt");
        let parts =
            bcrypt::hash_with_salt(names::stored(password), BCRYPT_COST, salt).expect("the cost is valid");
        return Some(parts.format_for_version(bcrypt::Version::TwoA).into());
    }
    let lenient = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    let engine = GeneralPurpose::new(&base64::alphabet::STANDARD, lenient);
    engine.decode(encoded.replace(['\r', '\n'], "")).ok().map(Bytes::from)
}

fn of_v2(V2Request { method, path, value }: V2Request) -> Result<Option<Body>, Foreign> {
    use proto::raftpb::{ClusterVersion, Publication, publication::Attributes};

    match (method.as_str(), &path.split('/').collect::<Vec<_>>()[..]) {
        ("PUT", ["", "0", "version"]) => {
            let version = snapshot::schema::Version::from_bytes(&value).map_err(|_| Foreign::Unknown)?;
            Ok(Some(Body::ClusterVersion(ClusterVersion { version: version.to_string() })))
        }
        ("PUT", ["", "0", "members", id, "attributes"]) => {
            let member_id = member_id(id.as_bytes()).map_err(|_| Foreign::Unknown)?;
            let Member { name, client_urls, .. } = Member::from_json(&value).map_err(|_| Foreign::Unknown)?;
            Ok(Some(Body::Publication(Publication {
                member_id,
                attributes: Some(Attributes { name, client_urls }),
            })))
        }
        ("PUT" | "POST", _) => Err(Foreign::V2(path)),
        ("DELETE" | "QGET" | "SYNC", _) => Ok(None),
        _ => Err(Foreign::Unknown),
    }
}
