use proto::command::{AuthChange, auth_change::Change};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::raftpb::{Header, Request};
use snapshot::bbolt::{Plan, Source, Unwritable, Visitor};
use snapshot::schema::{KeyValue, Permission, RevisionKey, Role, User};

use super::*;

const OWN_LEASE: i64 = 7;
const FOREIGN_LEASE: i64 = 8;

/// A database of this version of etcd. `admin` has the role root, and `alice` may use the keys below `a/`. Another key
/// has [`FOREIGN_LEASE`]. An alarm names the member 1.
struct Rows(&'static str);

impl Source for Rows {
    type Error = Unwritable;

    fn visit(&self, visitor: &mut dyn Visitor<Unwritable>) -> Result<(), Unwritable> {
        let user =
            |name: &str, role: &str| User { name: name.into(), roles: vec![role.into()], ..User::default() };
        let key_permission = vec![Permission { perm_type: 2, key: "a/".into(), range_end: "a0".into() }];
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            match bucket {
                Bucket::Alarm => visitor.row(&Alarm { member_id: 1, alarm: 2 }.to_bytes(), b"")?,
                Bucket::Auth => visitor.row(b"authEnabled", &[1])?,
                Bucket::AuthRoles => {
                    visitor.row(
                        b"a",
                        &Role { name: "a".into(), key_permission: key_permission.clone() }.to_bytes(),
                    )?;
                }
                Bucket::AuthUsers => {
                    visitor.row(b"admin", &user("admin", "root").to_bytes())?;
                    visitor.row(b"alice", &user("alice", "a").to_bytes())?;
                    visitor.row(b"root", &user("root", "root").to_bytes())?;
                }
                Bucket::Cluster => visitor.row(CLUSTER_VERSION.as_bytes(), self.0.as_bytes())?,
                Bucket::Key => {
                    let kv = KeyValue { key: "other".into(), lease: FOREIGN_LEASE, ..KeyValue::default() };
                    visitor.row(
                        RevisionKey { main: 2, sub: 0, tombstone: false }.to_bytes().as_ref(),
                        &kv.to_bytes(),
                    )?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn database(version: &'static str) -> (tempfile::NamedTempFile, Database) {
    let rows = Rows(version);
    let mut bytes = Vec::new();
    let written = Plan::of(&rows).unwrap().write(&rows, &mut |piece| {
        bytes.extend_from_slice(piece);
        Ok(())
    });
    written.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let database = Database::open(file.path()).unwrap();
    (file, database)
}

fn converted(version: &'static str, requests: &[Request]) -> anyhow::Result<Vec<Command>> {
    let requests: Vec<_> = requests.iter().map(Message::encode_to_vec).collect();
    Ok(commands(&database(version).1, &requests)?
        .into_iter()
        .map(|bytes| Command::decode(bytes).unwrap())
        .collect())
}

fn by(user: &str, body: Body) -> Request {
    Request {
        header: Some(Header { user: user.to_owned().into(), auth_revision: 5, request_id: 1 }),
        body: Some(body),
    }
}

fn put(key: &'static str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), lease, ..Default::default() }
}

fn txn(operation: Operation) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(operation) }], ..Default::default() }
}

fn lock(user: &str, key: &'static str, lease: i64) -> Request {
    by(user, Body::Txn(txn(Operation::RequestPut(put(key, lease)))))
}

#[test]
fn requests_keep_their_content_and_their_caller() {
    let commands = converted("3.5.0", &[by("alice", Body::Put(put("k", 7)))]).unwrap();
    assert_eq!(commands[0].op, Some(Op::Put(put("k", 7))));
    assert_eq!(commands[0].caller, Some(Caller { name: "alice".into(), revision: 5, member: false }));
}

/// Regression: each lock of a user stopped the move. Before, such a transaction was dropped although etcd had accepted it.
#[test]
fn a_transaction_is_refused_only_if_the_releases_disagree() {
    let nested =
        |key| by("alice", Body::Txn(txn(Operation::RequestTxn(txn(Operation::RequestPut(put(key, 0)))))));
    let revoke = pb::AuthUserRevokeRoleRequest { name: "alice".into(), role: "a".into() };
    let own_lock = || lock("alice", "a/lock", OWN_LEASE);
    for agreed in [
        lock("", "lock", FOREIGN_LEASE),
        lock("root", "lock", FOREIGN_LEASE),
        lock("admin", "lock", FOREIGN_LEASE),
        own_lock(),
        nested("a/key"),
        // All releases refuse this one.
        lock("alice", "lock", OWN_LEASE),
    ] {
        assert_eq!(converted("3.5.0", &[agreed]).unwrap().len(), 1);
    }
    assert!(converted("3.5.0", &[by("root", Body::UserRevokeRole(revoke)), nested("a/key")]).is_err());
    for disputed in [
        vec![lock("alice", "a/lock", FOREIGN_LEASE)],
        vec![nested("other")],
        vec![lock("root", "lock", OWN_LEASE), own_lock()],
    ] {
        let refusal = converted("3.6.0", &disputed).unwrap_err().to_string();
        assert!(refusal.contains("alice") && refusal.contains("start etcd again"), "{refusal}");
        assert_eq!(converted("3.7.0", &disputed).unwrap().len(), disputed.len());
    }
}

/// Regression: a password as plain text stopped the move.
#[test]
fn passwords_of_etcd_3_4_are_hashed() {
    let add = |name: &str, password: &str, hashed: &str| {
        let name = name.into();
        let password = password.into();
        let hashed_password = hashed.into();
        by("root", Body::UserAdd(pb::AuthUserAddRequest { name, password, hashed_password, options: None }))
    };
    let delete = by("root", Body::UserDelete(pb::AuthUserDeleteRequest { name: "alice".into() }));
    let requests = [
        add("alice", "exists", ""),
        add("bob", "", "aGFzaA=="),
        add("eve", "", "?"),
        delete,
        add("alice", "secret", ""),
    ];
    let passwords: Vec<Bytes> = (converted("3.4.0", &requests).unwrap().into_iter())
        .filter_map(|command| match command.op {
            Some(Op::Auth(AuthChange { change: Some(Change::UserAdd(user)) })) => Some(user.password),
            _ => None,
        })
        .collect();
    let [bob, alice] = &passwords[..] else { panic!("{passwords:?}") };
    assert!(bob == "hash" && bcrypt::verify("secret", std::str::from_utf8(alice).unwrap()).unwrap());
}

#[test]
fn alarms_in_the_log_count_too() {
    let alarm = |action: AlarmAction, member_id, alarm: pb::AlarmType| {
        let alarm = pb::AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
        by("", Body::Alarm(alarm)).encode_to_vec()
    };
    let requests = [
        alarm(AlarmAction::Activate, 2, pb::AlarmType::Corrupt),
        alarm(AlarmAction::Activate, 3, pb::AlarmType::Nospace),
        alarm(AlarmAction::Deactivate, 1, pb::AlarmType::Corrupt),
    ];
    let (_file, image) = database("3.5.0");
    assert_eq!(accused(&image, &requests[..2]).unwrap(), BTreeSet::from([1, 2]));
    assert_eq!(accused(&image, &requests).unwrap(), BTreeSet::from([2]));
}

/// The fields of an old request have other types than those of `InternalRaftRequest` with the same numbers.
#[test]
fn requests_of_the_old_api_are_ignored() {
    #[derive(Clone, PartialEq, Message)]
    struct OldPut {
        #[prost(uint64, tag = "1")]
        id: u64,
        #[prost(string, tag = "2")]
        method: String,
        #[prost(string, tag = "3")]
        path: String,
        #[prost(string, tag = "4")]
        value: String,
    }
    let put = OldPut { id: 1, method: "PUT".into(), path: "/0/version".into(), value: "3.4.0".into() };
    assert!(commands(&database("3.5.0").1, &[put.encode_to_vec()]).unwrap().is_empty());
}
