use numbering::LeaseId;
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

    fn apply(&mut self, user: &str, body: Body) -> Result<Result<Response, Refusal>, Foreign> {
        let header = Header {
            request_id: 1,
            user: user.to_owned().into(),
            auth_revision: self.reader.users().revision(),
        };
        self.apply_data(Request { header: Some(header), body: Some(body) }.encode_to_vec().into())
    }

    fn apply_data(&mut self, data: Bytes) -> Result<Result<Response, Refusal>, Foreign> {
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

fn alarm(action: i32, alarm: pb::AlarmType) -> Body {
    Body::Alarm(pb::AlarmRequest { action, member_id: 1, alarm: alarm.into() })
}

fn delete(key: &'static str) -> Body {
    Body::DeleteRange(pb::DeleteRangeRequest { key: key.into(), ..Default::default() })
}

#[test]
fn each_release_has_its_own_result() {
    let nested = |key| Body::Txn(txn([Operation::RequestTxn(txn([put(key)]))]));
    for (minor, patch, rights, space, rights_in_alarm) in [
        (5, 27, false, false, false),
        (5, 33, true, true, false),
        (5, 36, true, true, true),
        (6, 9, true, false, true),
    ] {
        let mut follower = Follower::of(minor, patch);
        assert_eq!(follower.apply("alice", nested("x")).unwrap().is_err(), rights);
        follower.root(alarm(1, pb::AlarmType::Nospace));
        assert_eq!(follower.apply("alice", nested("b")).unwrap().is_err(), space);
        assert_eq!(follower.apply("", delete("x")).unwrap().is_err(), rights_in_alarm);
    }
}

#[test]
fn etcd_3_5_enforces_no_alarm_after_the_end_of_another() {
    for minor in [5, 6] {
        let mut follower = Follower::of(minor, 36);
        for (action, kind) in
            [(1, pb::AlarmType::Nospace), (1, pb::AlarmType::Corrupt), (2, pb::AlarmType::Nospace)]
        {
            follower.root(alarm(action, kind));
        }
        assert_eq!(follower.apply("root", delete("x")).unwrap().is_ok(), minor == 5);
    }
}

#[test]
fn a_backward_range_is_refused_across_a_permission() {
    let apply = |user, end| Follower::of(7, 3).apply(user, Body::Txn(txn([range("n", end, 0), put("b")])));
    assert_eq!(apply("alice", "a"), Ok(Err(AuthError::Denied.into())));
    assert!(matches!((apply("alice", "c"), apply("root", "a")), (Ok(Ok(_)), Ok(Ok(_)))));
}

fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &bytes.to_vec(), &mut encoded);
    encoded
}

#[test]
fn requests_that_only_go_decodes_are_applied() {
    let mut follower = Follower::of(6, 20);
    let header =
        field(100, &Header { request_id: 1, user: "root".into(), auth_revision: 99 }.encode_to_vec());
    let mut apply =
        |number, body: &[u8]| follower.apply_data([&header[..], &field(number, body)].concat().into());
    let deep =
        |levels| (0..levels).fold(txn([put("deep")]).encode_to_vec(), |inner, _| field(2, &field(4, &inner)));
    let odd_put =
        [field(1, b"odd"), field(3, b"a lease as text"), [0x7b; 200].into(), [0x7c; 200].into()].concat();
    for (number, body) in [
        (6, deep(132)),
        (6, deep(4990)),
        (4, odd_put),
        // A field with the number 2^30.
        (4, [&field(1, b"odd")[..], b"\x80\x80\x80\x80\x20\x01"].concat()),
        (1200, field(1, b"\xff")),
        (1104, [field(1, b"alice"), field(2, b"\xff")].concat()),
    ] {
        assert!(apply(number, &body).unwrap().is_ok());
    }
    assert_eq!(apply(9999, b""), Err(Foreign::Unknown));
    assert_eq!(follower.reader.view().revision(), 5);
    assert_eq!(follower.reader.users().roles_of("alice").unwrap(), ["alice", "\u{10ffff}"]);
}

#[test]
fn a_write_of_the_v2_api_is_skipped() {
    let write = V2Request { method: "PUT".into(), path: "/1/old".into(), value: "v".into() };
    assert_eq!(Follower::of(5, 36).apply_data(write.encode_to_vec().into()), Ok(Ok(Response::Done)));
}

#[test]
fn an_alignment_removes_all_differences_that_the_digest_leaves_out() {
    let mut followers = [1, 2].map(|number| {
        let mut follower = Follower::of(5, 36);
        for _ in 0..number {
            let name = "alice".into();
            let hashed_password = format!("{number}AAA");
            follower.root(Body::UserChangePassword(pb::AuthUserChangePasswordRequest {
                name,
                hashed_password,
                ..Default::default()
            }));
        }
        for end in if number == 1 { ["y", "z"] } else { ["z", "y"] } {
            follower.root(grant("x", end, 0));
        }
        follower.root(Body::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 60 + number }));
        let checkpoints = vec![pb::LeaseCheckpoint { id: 1, remaining_ttl: number }];
        follower.root(Body::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints }));
        follower
    });
    let digest = |follower: &Follower| follower.reader.pin_rows().unwrap().digest().unwrap();
    let pieces = |follower: &Follower| {
        [2, 3].map(|table| {
            let span = proto::data_check::Span { table, from: Bytes::new(), exact: true, cost_max: 1 << 20 };
            follower.reader.pin_rows().unwrap().piece(&span, || true).unwrap().parts
        })
    };
    assert_eq!(digest(&followers[0]), digest(&followers[1]));
    assert!(pieces(&followers[0]).iter().zip(pieces(&followers[1])).all(|(one, other)| *one != other));
    let request = alignment(&followers[0].reader, &Corrections::default(), None);
    followers.iter_mut().for_each(|follower| drop(follower.root(request.clone())));
    assert_eq!(pieces(&followers[0]), pieces(&followers[1]));
    assert_eq!(alignment(&followers[1].reader, &Corrections::default(), None), request);
    for (table, change) in [
        (3, grant("y", "", 0)),
        (2, Body::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 })),
        (0, Body::Txn(txn([put("k")]))),
    ] {
        followers[1].root(change);
        assert_ne!(digest(&followers[0])[table], digest(&followers[1])[table]);
    }
}

/// Logs and archives of log version 9 have these bytes.
#[test]
fn a_stored_alignment_is_applied() {
    let mut follower = Follower::of(7, 3);
    follower.root(Body::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 9 }));
    let alignment =
        b"\x08\x01\x10\x07\x1a\x06\x0a\x01u\x1a\x01r\x22\x03\x0a\x01r\x2a\x06\x08\x01\x10\x3c\x18\x05";
    follower.apply_data([field(100, b""), field(100_000, alignment)].concat().into()).unwrap().unwrap();
    let users = follower.reader.users();
    let lease = follower.reader.lease(LeaseId::new(1)).unwrap();
    assert!(users.is_enabled() && users.names() == ["u"] && users.role_names() == ["r"]);
    assert_eq!((users.revision(), lease.ttl, lease.remaining), (7, 60, 5));
}

#[test]
fn a_grant_replaces_only_the_first_permission_with_its_key() {
    let mut follower = Follower::of(7, 3);
    for body in [grant("b", "c", 2), grant("b", "c", 0), grant("b", "", 1)] {
        follower.root(body);
    }
    let permissions = follower.reader.users().permissions_of("alice").unwrap();
    assert!(permissions.iter().map(|one| one.perm_type).eq([1, 2, 0, 2]));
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
