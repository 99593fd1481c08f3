use numbering::LogIndex;
use proto::command::{AuthChange, Command};

use super::*;
use crate::{Applied, Entry, EntryBody, LogId, Options, Reader, Refusal, Response, State};

/// A state, and the index of its last entry.
struct Log {
    state: State,
    reader: Reader,
    index: u64,
    _dir: tempfile::TempDir,
}

impl Log {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (state, reader) = State::open(Options::new(dir.path().join("state"))).expect("a state");
        Self { state, reader, index: 0, _dir: dir }
    }

    fn apply(&mut self, caller: Caller, op: Op) -> Applied {
        self.index += 1;
        let command = Command { op: Some(op), caller: Some(caller), ..Default::default() };
        let body = EntryBody::Command(command.encode_to_vec().into());
        let entry = Entry { log_id: LogId { term: 1, index: LogIndex::new(self.index) }, body };
        self.state.apply(vec![entry]).expect("no fault")
    }

    fn result(&mut self, caller: Caller, op: Op) -> Result<Response, Refusal> {
        self.apply(caller, op).replies.remove(0).result
    }

    /// Makes a change as the user `root`. Returns the auth revision after it.
    fn change(&mut self, change: Change) -> Result<u64, Refusal> {
        let root = self.caller("root");
        self.result(root, Op::Auth(AuthChange { change: Some(change) }))?;
        Ok(self.reader.users().revision())
    }

    fn caller(&self, name: &str) -> Caller {
        Caller { name: name.into(), revision: self.reader.users().revision(), member: false }
    }

    /// A user `root`, a user `alice` who may read and write the keys from `a` to `c`, and authentication.
    fn with_alice() -> Self {
        let mut log = Self::new();
        let changes = [
            add("root"),
            grant("root", "root"),
            add("alice"),
            Change::RoleAdd(pb::AuthRoleAddRequest { name: "r".into() }),
            permit("r", "a", "c", 2),
            grant("alice", "r"),
            Change::Enable(pb::AuthEnableRequest {}),
        ];
        for change in changes {
            log.change(change).expect("changed");
        }
        log
    }
}

fn add(name: &str) -> Change {
    Change::UserAdd(authpb::User {
        name: name.to_owned().into(),
        password: "hash".into(),
        ..Default::default()
    })
}

fn grant(user: &str, role: &str) -> Change {
    Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn permit(role: &str, key: &str, end: &str, access: i32) -> Change {
    let key = key.to_owned().into();
    let range_end = end.to_owned().into();
    let perm = Some(authpb::Permission { perm_type: access, key, range_end });
    Change::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm })
}

fn put(key: &str, lease: i64) -> Op {
    Op::Put(pb::PutRequest { key: key.to_owned().into(), lease, ..Default::default() })
}

/// etcd 3.7: enabling keeps the revision, and so does a grant of a role that the user has.
#[test]
fn each_change_increases_the_revision() {
    let mut log = Log::new();
    assert_eq!(log.reader.users().revision(), 1);
    assert_eq!(log.change(Change::Enable(pb::AuthEnableRequest {})), Err(AuthError::NoRootUser.into()));
    assert_eq!(log.change(add("root")), Ok(2));
    assert_eq!(log.change(add("root")), Err(AuthError::UserExists.into()));
    assert_eq!(log.change(Change::Enable(pb::AuthEnableRequest {})), Err(AuthError::NoRootRole.into()));
    assert_eq!(log.change(grant("root", "root")), Ok(3));
    assert_eq!(log.change(grant("root", "root")), Ok(3));
    assert_eq!(log.change(Change::Enable(pb::AuthEnableRequest {})), Ok(3));
    assert_eq!(log.change(Change::Disable(pb::AuthDisableRequest {})), Ok(4));
    assert_eq!(log.change(Change::Disable(pb::AuthDisableRequest {})), Ok(4));
}

#[test]
fn the_user_root_cannot_be_locked_out() {
    let mut log = Log::with_alice();
    let revoke = pb::AuthUserRevokeRoleRequest { name: "root".into(), role: "root".into() };
    for change in [
        Change::UserDelete(pb::AuthUserDeleteRequest { name: "root".into() }),
        Change::RoleDelete(pb::AuthRoleDeleteRequest { role: "root".into() }),
        Change::UserRevokeRole(revoke),
    ] {
        assert_eq!(log.change(change), Err(AuthError::InvalidChange.into()));
    }
}

#[test]
fn a_user_writes_only_where_a_role_allows_it() {
    let mut log = Log::with_alice();
    let alice = log.caller("alice");
    let root = log.caller("root");
    assert!(log.result(alice.clone(), put("b", 0)).is_ok());
    assert_eq!(log.result(alice.clone(), put("c", 0)), Err(AuthError::Denied.into()));
    assert_eq!(log.result(Caller::default(), put("b", 0)), Err(AuthError::NoUser.into()));
    assert!(log.result(root, put("c", 0)).is_ok());
    log.change(permit("r", "a", "c", 0)).expect("changed");
    assert_eq!(log.result(alice, put("b", 0)), Err(AuthError::OldRevision.into()));
    let alice = log.caller("alice");
    assert_eq!(
        log.result(alice, put("b", 0)),
        Err(AuthError::Denied.into()),
        "a read permission replaced it"
    );
}

/// The end of a lease deletes its keys. So a user who may not write them may not use the lease either.
#[test]
fn a_lease_with_keys_of_others_is_protected() {
    let mut log = Log::with_alice();
    let alice = log.caller("alice");
    let root = log.caller("root");
    let revoke = || Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 });
    let lease = Op::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 });
    log.result(alice.clone(), lease).expect("granted");
    log.result(alice.clone(), put("b", 7)).expect("allowed");
    log.result(root, put("z", 7)).expect("allowed");
    assert_eq!(log.result(alice.clone(), put("b", 7)), Err(AuthError::Denied.into()));
    assert_eq!(log.result(alice, revoke()), Err(AuthError::Denied.into()));
    let member = Caller { member: true, ..Default::default() };
    assert!(log.result(member, revoke()).is_ok(), "the lease expired");
}

/// Regression test: each put looked at all keys of its lease, on the thread that applies entries.
#[test]
fn the_keys_of_a_lease_may_be_in_several_ranges() {
    let mut log = Log::with_alice();
    log.change(permit("r", "m", "", 1)).expect("changed");
    log.change(permit("r", "x", "\0", 1)).expect("changed");
    let alice = log.caller("alice");
    let root = log.caller("root");
    log.result(alice.clone(), Op::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 })).expect("granted");
    for key in ["a", "a1", "b", "m", "x", "z"] {
        assert!(log.result(alice.clone(), put(key, 7)).is_ok(), "{key}");
    }
    log.result(root, put("m1", 7)).expect("allowed");
    assert_eq!(log.result(alice, put("a", 7)), Err(AuthError::Denied.into()));
}

#[test]
fn users_survive_a_restart_and_tokens_do_not_depend_on_the_log() {
    let mut log = Log::with_alice();
    let login = || Op::Login(Login { name: "alice".into(), secret_sha256: vec![1; SHA256_LEN].into() });
    let mut applied = log.apply(Caller::default(), login());
    assert_eq!(applied.replies.remove(0).result, Ok(Response::Login { index: LogIndex::new(log.index) }));
    let issued = TokenChange::Issued {
        user: "alice".into(),
        secret_sha256: [1; SHA256_LEN],
        index: LogIndex::new(log.index),
    };
    assert_eq!(applied.token_changes, [issued]);
    let Log { state, reader, index, _dir } = log;
    let revision = reader.users().revision();
    state.flush().expect("on disk");
    drop((state, reader));
    let (state, reader) = State::open(Options::new(_dir.path().join("state"))).expect("opens");
    assert_eq!((reader.users().revision(), reader.auth_enabled()), (revision, true));
    assert_eq!(reader.users().roles_of("alice"), Some(vec!["r".to_owned()]));
    let mut log = Log { state, reader, index, _dir };
    let delete = Change::UserDelete(pb::AuthUserDeleteRequest { name: "alice".into() });
    let root = log.caller("root");
    let applied = log.apply(root, Op::Auth(AuthChange { change: Some(delete) }));
    assert_eq!(applied.token_changes, [TokenChange::Ended { user: "alice".into() }]);
    assert_eq!(log.result(Caller::default(), login()), Err(AuthError::LoginFailed.into()));
}
