//! Decides whether a client may do what it asks for.
//!
//! While authentication is enabled, each request has a caller: the user of its token, or else the common name of its
//! certificate. Writes carry the caller in the log entry, and each member decides when it applies the entry. Reads are
//! decided here, for the same users and roles that belong to the view.
//!
//! A [`Node`] has the credentials of one client. A node without credentials may do nothing that needs a right. The
//! member's own commands say so explicitly ([`Encoded::of_member`](crate::Encoded::of_member)).

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderValue;
use numbering::LeaseId;
use proto::authpb::Permission;
use proto::command::Caller;
use proto::command::command::Op;
use state::KeyRange;
use state::auth::{Access, AuthError, Users};
use state::mvcc::View;

use crate::auth::User;
use crate::reads::long_read::blocking;
use crate::{Applied, Encoded, Failure, Invalid, Node, read_failure};

/// How the client of a request identifies itself.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The metadata `token` or `authorization`.
    pub token: Option<HeaderValue>,
    /// The common name of the client's verified certificate.
    pub common_name: Option<Arc<str>>,
    /// The client's address, for the audit log.
    pub address: Option<SocketAddr>,
}

/// The right that a method needs before its handler runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Nothing. Even an invalid token is accepted.
    Nothing,
    /// No right, but a token must be valid.
    ValidToken,
    /// An identified user.
    User,
    /// The role `root`.
    Root,
    /// The rights depend on the keys of the request. The handler or the state machine checks them.
    Keys,
}

fn token_text(token: &HeaderValue) -> Result<&str, Invalid> {
    let token = std::str::from_utf8(token.as_bytes()).map_err(|_| Invalid::Token)?;
    Ok(token.strip_prefix("Bearer ").unwrap_or(token))
}

impl Node {
    /// The same member, for a client with these credentials.
    pub fn for_client(&self, credentials: Credentials) -> Self {
        Self { credentials, ..self.clone() }
    }

    /// The address of the client, if there is an audit log.
    pub fn client_address(&self) -> Option<SocketAddr> {
        self.credentials.address
    }

    /// Whether authentication is enabled.
    pub fn auth_enabled(&self) -> bool {
        self.reader().auth_enabled()
    }

    /// The client of this request. Its name is empty if authentication is disabled, or if the client has no credentials.
    ///
    /// # Errors
    /// When the client's token is not valid.
    pub async fn caller(&self) -> Result<Caller, Failure> {
        self.caller_among(&self.reader().users()).await
    }

    async fn caller_among(&self, users: &Users) -> Result<Caller, Failure> {
        if !users.is_enabled() {
            return Ok(Caller::default());
        }
        let identified = |name, revision| Caller { name, revision, member: false };
        if let Some(token) = &self.credentials.token {
            // A change of users is visible before its revoked tokens are removed. Wait for the removal, or a revoked
            // token would be accepted.
            self.raft().wait_applied(users.changed_at()).await?;
            let (name, revision) = self.user_of(token).await?;
            return Ok(identified(name, revision.unwrap_or(users.revision())));
        }
        // etcd treats an empty common name as a user with this name. Here it identifies nobody.
        let name = self.credentials.common_name.as_deref().filter(|name| !name.is_empty());
        Ok(name.map(|name| identified(name.to_owned(), users.revision())).unwrap_or_default())
    }

    /// The name of the client, for statistics: the user of its token, or else the name in its certificate. It does not wait, so it
    /// may miss a new token, and must decide no access.
    pub fn apparent_user(&self, credentials: &Credentials) -> Option<String> {
        let token = credentials.token.as_ref().filter(|_| self.auth_enabled());
        let Some(token) = token else { return credentials.common_name.as_deref().map(str::to_owned) };
        match self.auth().tokens.user(token_text(token).ok()?, self.newest_token_index()) {
            User::Known(name, _) => Some(name),
            User::NotYet | User::Unknown => None,
        }
    }

    /// Proposes a command for the client of this request.
    ///
    /// Users and roles may change before the entry is applied. Then all members refuse it, and it changes nothing. So it
    /// is proposed again with the new revision, unless the client's token names the old one.
    pub(crate) async fn propose_by_caller(&self, mut command: Encoded) -> Result<Applied, Failure> {
        loop {
            let caller = match command.caller.take() {
                Some(caller) => *caller,
                None => self.caller().await?,
            };
            let applied = self.submit(command.clone().by(&caller)).await;
            let is_old = applied.as_ref().err() == Some(&AuthError::OldRevision.into());
            if !is_old || self.caller().await?.revision == caller.revision {
                return applied;
            }
        }
    }

    /// Refuses a write for which the client lacks the rights, before it costs a log entry. `op` is the decoded command.
    /// The state machine still checks each write that passes.
    ///
    /// # Errors
    /// The error that the proposal would have.
    pub async fn authorize(&self, command: &mut Encoded, op: &Op) -> Result<(), Failure> {
        if self.auth_enabled() {
            command.caller = Some(Box::pin(self.authorized(command.size(), op)).await?.into());
        }
        Ok(())
    }

    async fn authorized(&self, size: usize, op: &Op) -> Result<Caller, Failure> {
        let users = self.reader().users();
        let caller = self.caller_among(&users).await?;
        if size > self.settings().request_bytes_max {
            return Err(Invalid::TooLarge.into());
        }
        if users.check_command(&caller, op).is_ok() {
            return Ok(caller);
        }
        // This member may not have applied a new right yet.
        let (users, caller) = self.latest_users().await?;
        // The state machine reports an alarm before missing rights.
        self.reader().check_alarms(op)?;
        users.check_command(&caller, op)?;
        Ok(caller)
    }

    /// Proposes a command of the member itself, which needs no rights.
    ///
    /// # Errors
    /// The same errors as [`Node::propose`].
    pub async fn propose_as_member(&self, command: Encoded) -> Result<Applied, Failure> {
        self.submit(command.of_member()).await
    }

    /// The user of a token, and the auth revision in the token, if it has one.
    async fn user_of(&self, token: &HeaderValue) -> Result<(String, Option<u64>), Failure> {
        let token = token_text(token)?;
        let tokens = &self.auth().tokens;
        let mut user = tokens.user(token, self.newest_token_index());
        if user == User::NotYet {
            // Another member may have issued the token, and this member has not applied its entry yet.
            self.linearizable_view().await?;
            user = tokens.user(token, self.newest_token_index());
        }
        match user {
            User::Known(name, revision) => Ok((name, revision)),
            User::NotYet | User::Unknown => Err(Invalid::Token.into()),
        }
    }

    /// Checks the right that a method needs before its handler runs.
    ///
    /// # Errors
    /// When the client does not have the right, or its token is not valid.
    pub async fn check(&self, needs: Needs) -> Result<(), Failure> {
        if matches!(needs, Needs::Nothing | Needs::Keys) || !self.auth_enabled() {
            return Ok(());
        }
        let users = self.reader().users();
        let caller = self.caller_among(&users).await?;
        let checked = match needs {
            Needs::Nothing | Needs::Keys | Needs::ValidToken => Ok(()),
            Needs::User => users.check_identified(&caller),
            Needs::Root => users.check_root(&caller),
        };
        Ok(checked?)
    }

    /// Checks whether the client may read a range.
    ///
    /// # Errors
    /// When it may not, or its token is not valid.
    pub async fn check_read(&self, keys: &KeyRange) -> Result<(), Failure> {
        if !self.auth_enabled() {
            return Ok(());
        }
        let users = self.reader().users();
        let caller = self.caller_among(&users).await?;
        Ok(users.check_keys(&caller, Access::Read, keys)?)
    }

    /// Checks whether the client may read each of these keys.
    ///
    /// # Errors
    /// When it may not, or its token is not valid.
    pub async fn check_read_each(&self, keys: &[Bytes]) -> Result<(), Failure> {
        let users = self.reader().users();
        let caller = self.caller_among(&users).await?;
        // As in etcd, an old token is enough for the role `root`.
        if users.check_root(&caller).is_ok() {
            return Ok(());
        }
        let read = |key: &Bytes| users.check_keys(&caller, Access::Read, &KeyRange::Single(key.clone()));
        Ok(keys.iter().try_for_each(read)?)
    }

    /// Checks whether the client may access all keys that are attached to a lease. An unknown lease has no keys.
    ///
    /// # Errors
    /// When it may not, or its token is not valid.
    pub async fn check_lease(&self, lease: i64, access: Access) -> Result<(), Failure> {
        if !self.auth_enabled() {
            return Ok(());
        }
        let users = self.reader().users();
        let caller = self.caller_among(&users).await?;
        users.check_identified(&caller)?;
        let reader = self.reader().clone();
        let check = move || {
            users.check_lease(&caller, access, |keys| reader.seek_lease_key(LeaseId::new(lease), keys))
        };
        Ok(blocking(check).await.map_err(read_failure)??)
    }

    /// A view for a read. `check` decides whether the client may read.
    ///
    /// # Errors
    /// If the client lacks the permission, its token is invalid, or the member gets no read index.
    pub async fn view(
        &self,
        serializable: bool,
        check: impl Fn(&Users, &Caller) -> Result<(), AuthError>,
    ) -> Result<View, Failure> {
        let view = match serializable {
            true => self.serializable_view(),
            false => self.linearizable_view().await?,
        };
        match self.auth_enabled() {
            false => Ok(view),
            // Boxed, so that the future of a read stays small while authentication is disabled.
            true => Box::pin(self.allowed_view(check)).await,
        }
    }

    /// Returns a new view, after checking the permission against the users and roles of that view. Nobody may read data
    /// with a permission that was revoked before the data was written.
    async fn allowed_view(
        &self,
        check: impl Fn(&Users, &Caller) -> Result<(), AuthError>,
    ) -> Result<View, Failure> {
        loop {
            let users = self.reader().users();
            let caller = self.caller_among(&users).await?;
            if caller.revision != 0 && caller.revision != users.revision() && users.is_enabled() {
                return Err(AuthError::OldRevision.into());
            }
            check(&users, &caller)?;
            let view = self.serializable_view();
            if Arc::ptr_eq(&users, &self.reader().users()) {
                return Ok(view);
            }
        }
    }

    /// The users and roles that contain all changes acknowledged before this call, and the caller.
    async fn latest_users(&self) -> Result<(Arc<Users>, Caller), Failure> {
        self.linearizable_view().await?;
        let users = self.reader().users();
        let caller = self.caller_among(&users).await?;
        Ok((users, caller))
    }

    /// Whether authentication is enabled, and the auth revision.
    ///
    /// # Errors
    /// When the leader cannot be asked, or the client's token is not valid.
    pub async fn auth_status(&self) -> Result<(bool, u64), Failure> {
        let (users, _caller) = self.latest_users().await?;
        Ok((users.is_enabled(), users.revision()))
    }

    /// The names of all users. Only for clients with the role `root`.
    ///
    /// # Errors
    /// When the client does not have this role, or the leader cannot be asked.
    pub async fn user_names(&self) -> Result<Vec<String>, Failure> {
        let (users, caller) = self.latest_users().await?;
        users.check_root(&caller)?;
        Ok(users.names())
    }

    /// The names of all roles. Only for clients with the role `root`.
    ///
    /// # Errors
    /// As [`Self::user_names`].
    pub async fn role_names(&self) -> Result<Vec<String>, Failure> {
        let (users, caller) = self.latest_users().await?;
        users.check_root(&caller)?;
        Ok(users.role_names())
    }

    /// The roles of a user. Only for this user, and for clients with the role `root`.
    ///
    /// # Errors
    /// As [`Self::user_names`], and when there is no such user.
    pub async fn roles_of(&self, user: &str) -> Result<Vec<String>, Failure> {
        let (users, caller) = self.latest_users().await?;
        if caller.name != user {
            users.check_root(&caller)?;
        }
        Ok(users.roles_of(user).ok_or(AuthError::UserNotFound)?)
    }

    /// The permissions of a role. Only for users with this role, and for clients with the role `root`.
    ///
    /// # Errors
    /// As [`Self::user_names`], and when there is no such role.
    pub async fn permissions_of(&self, role: &str) -> Result<Vec<Permission>, Failure> {
        let (users, caller) = self.latest_users().await?;
        let own = users.roles_of(&caller.name).is_some_and(|roles| roles.iter().any(|one| one == role));
        if !own {
            users.check_root(&caller)?;
        }
        Ok(users.permissions_of(role).ok_or(AuthError::RoleNotFound)?)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use proto::command::auth_change::Change;
    use proto::command::{AuthChange, command::Op};
    use proto::etcdserverpb as pb;

    use super::*;
    use crate::test_member::TestMember;

    fn role(name: String) -> Encoded {
        let change = Some(Change::RoleAdd(pb::AuthRoleAddRequest { name }));
        Encoded::new(Op::Auth(AuthChange { change }))
    }

    /// Each change of roles makes the callers in the entries after it old.
    #[tokio::test]
    async fn writes_succeed_while_roles_change() {
        let member = TestMember::leading(|_| {}).await;
        let root = member.enable_auth().await;
        let writes = (0..200).map(|number| {
            let name = format!("{number}");
            root.propose(match number % 2 {
                0 => role(name),
                _ => Encoded::new(Op::Put(pb::PutRequest { key: name.into(), ..Default::default() })),
            })
        });
        for written in join_all(writes).await {
            written.expect("the user root may do everything");
        }
        member.end().await;
    }

    #[tokio::test]
    async fn a_client_without_credentials_reads_and_writes_nothing() {
        let member = TestMember::leading(|_| {}).await;
        let root = member.enable_auth().await;
        let no_user = || Failure::from(AuthError::NoUser);
        let put = || Encoded::new(Op::Put(pb::PutRequest { key: "k".into(), ..Default::default() }));
        assert_eq!(member.node.propose(put()).await.err(), Some(no_user()));
        root.propose(put()).await.expect("written");
        let keys = KeyRange::Single("k".into());
        let read = |users: &Users, caller: &Caller| users.check_keys(caller, Access::Read, &keys);
        assert_eq!(member.node.view(true, read).await.err(), Some(no_user()));
        assert!(root.view(false, read).await.is_ok());
        for needs in [Needs::User, Needs::Root] {
            assert_eq!(member.node.check(needs).await, Err(no_user()));
            root.check(needs).await.expect("allowed");
        }
        member.end().await;
    }
}
