use proto::authpb::{Permission, UserAddOptions};
use proto::command::{Command, EtcdEntry};
use proto::etcdserverpb::{self as pb, request_op::Request as Operation};

use super::*;
use crate::auth::AuthError;
use crate::{Entry, EntryBody, Fault, LogId, Options, Reader, Refusal, Response, State};

/// A state with authentication, in which `alice` may use the keys `b` and `m`…`p`.
struct Follower {
    state: State,
    reader: Reader,
    entry: EtcdEntry,
    _dir: tempfile::TempDir,
}

impl Follower {
    fn of(minor: u32, patch: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (state, reader) = State::open(Options::new(dir.path().join("db"))).unwrap();
        let mut this = Self {
            state,
            reader,
            entry: EtcdEntry { minor, patch, lease_ttl_min: 2, ..Default::default() },
            _dir: dir,
        };
        for name in ["root", "alice"] {
            let options = Some(UserAddOptions::default());
            this.root(Body::UserAdd(pb::AuthUserAddRequest {
                name: name.into(),
                options,
                ..Default::default()
            }));
            this.root(Body::RoleAdd(pb::AuthRoleAddRequest { name: name.into() }));
            this.root(Body::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: name.into(),
                role: name.into(),
            }));
        }
        for body in [grant("b", "", 2), grant("m", "p", 2), Body::AuthEnable(Default::default())] {
            this.root(body);
        }
        this
    }

    fn apply(&mut self, user: &str, body: Body) -> Result<Result<Response, Refusal>, Uncertain> {
        let header =
            Header { request_id: 1, user: user.into(), auth_revision: self.reader.users().revision() };
        let data = Request { header: Some(header), body: Some(body) }.encode_to_vec().into();
        let command = Command::from(Op::EtcdEntry(EtcdEntry { data, ..self.entry.clone() })).encode_to_vec();
        let log_id = LogId { term: 1, index: self.state.applied().index + 1 };
        match self.state.apply(vec![Entry { log_id, body: EntryBody::Command(command.into()) }]) {
            Err(Fault::EtcdEntry { reason, .. }) => Err(reason),
            applied => Ok(applied.unwrap().replies.remove(0).result),
        }
    }

    fn root(&mut self, body: Body) -> Response {
        self.apply("root", body).unwrap().unwrap()
    }
}

fn grant(key: &str, end: &'static str, perm_type: i32) -> Body {
    let perm = Some(Permission { perm_type, key: key.to_owned().into(), range_end: end.into() });
    Body::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: "alice".into(), perm })
}

fn txn<const N: usize>(operations: [Operation; N]) -> pb::TxnRequest {
    pb::TxnRequest {
        success: operations.map(|one| pb::RequestOp { request: Some(one) }).into(),
        ..Default::default()
    }
}

fn put(key: &'static str) -> Operation {
    Operation::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() })
}

fn range(key: &'static str, end: &'static str, revision: i64) -> Operation {
    Operation::RequestRange(pb::RangeRequest {
        key: key.into(),
        range_end: end.into(),
        revision,
        ..Default::default()
    })
}

#[test]
fn before_3_7_a_failed_range_does_not_stop_the_writes() {
    for read in [range("b", "", 99), range("forbidden", "", 0)] {
        for (minor, is_own, revision) in [(6, false, 2), (6, true, 2), (7, false, 1), (7, true, 1)] {
            let mut follower = Follower::of(minor, 20);
            follower.entry.is_own = is_own;
            let result = follower.apply("alice", Body::Txn(txn([read.clone(), put("b")]))).unwrap();
            assert_eq!(follower.reader.view().revision(), revision);
            assert_eq!(result == Err(Refusal::ResponseLost), minor == 6 && is_own);
        }
    }
}

#[test]
fn a_result_that_differs_between_releases_stops_the_member() {
    let nested = |key| Body::Txn(txn([Operation::RequestTxn(txn([put(key)]))]));
    assert!(matches!(Follower::of(6, 10).apply("alice", nested("x")), Err(Uncertain::Release(_))));
    assert_eq!(Follower::of(6, 11).apply("alice", nested("x")), Ok(Err(AuthError::Denied.into())));
    assert_eq!(
        Follower::of(6, 10).apply("alice", Body::Txn(txn([put("x")]))),
        Ok(Err(AuthError::Denied.into()))
    );
    for (patch, is_certain) in [(32, false), (33, true)] {
        let mut follower = Follower::of(5, patch);
        follower.root(Body::Alarm(pb::AlarmRequest { action: 1, member_id: 1, alarm: 1 }));
        assert_eq!(follower.apply("alice", nested("b")).ok(), is_certain.then_some(Err(Refusal::NoSpace)));
    }
}

#[test]
fn a_backward_range_is_uncertain_only_across_a_permission() {
    let apply = |user, end| Follower::of(7, 3).apply(user, Body::Txn(txn([range("n", end, 0), put("b")])));
    assert_eq!(apply("alice", "a"), Err(Uncertain::BackwardRange("alice".into())));
    assert!(matches!((apply("alice", "c"), apply("root", "a")), (Ok(Ok(_)), Ok(Ok(_)))));
}

#[test]
fn a_grant_replaces_only_the_first_permission_with_its_key() {
    let mut follower = Follower::of(7, 3);
    for body in [grant("b", "c", 2), grant("b", "c", 0), grant("b", "", 1)] {
        follower.root(body);
    }
    let permissions = follower.reader.users().permissions_of("alice").unwrap();
    assert!(permissions.iter().map(|one| one.perm_type).eq([1, 2, 0, 2]));
    for number in 0..9 {
        follower.root(grant(&format!("z{number}"), "", 0));
    }
    assert_eq!(follower.apply("root", grant("b", "", 0)), Err(Uncertain::Regrant("alice".into())));
}

#[test]
fn short_leases_and_logins_follow_etcd() {
    let mut follower = Follower::of(7, 3);
    let granted = follower.root(Body::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 1 }));
    assert!(matches!(granted, Response::LeaseGrant(lease) if lease.ttl == 2));
    let login =
        |secret: &str| Body::Login(proto::raftpb::Login { name: "alice".into(), secret: secret.into() });
    let index = follower.state.applied().index;
    assert_eq!(follower.root(login("secret")), Response::Login { index });
    assert_eq!(follower.root(login("")), Response::Done);
}
