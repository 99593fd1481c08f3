//! Users, roles and logins.
//!
//! Changes go through the log. The password of a request is hashed first, so that the log never contains it.

use std::sync::atomic::Ordering;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use node::auth::{Password, Secret, Tokens};
use node::{Credentials, Encoded, Failure, Invalid, Node};
use observe::audit::shortened;
use proto::authpb;
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::command::{AuthChange, Login};
use proto::etcdserverpb as pb;
use state::Response;
use state::auth::AuthError;
use tracing::warn;

/// Reports whether authentication is enabled.
pub async fn status(node: Node, _request: pb::AuthStatusRequest) -> Result<pb::AuthStatusResponse, Failure> {
    let (enabled, auth_revision) = node.auth_status().await?;
    Ok(pb::AuthStatusResponse { header: Some(node.header_now()), enabled, auth_revision })
}

/// Checks a password, and returns a token for the user.
pub async fn authenticate(
    node: Node,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Failure> {
    // An old token of the client does not matter here.
    let node = node.for_client(Credentials::default());
    node.linearizable_view().await?;
    let pb::AuthenticateRequest { name, password } = request;
    let password = Password::new(password);
    loop {
        let users = node.reader().users();
        if !users.is_enabled() {
            return Err(AuthError::Disabled.into());
        }
        let refused = |error| {
            warn!(user = shortened(&name), %error, "invalid authentication was requested");
            Failure::from(error)
        };
        let hash = String::from_utf8_lossy(&users.password_hash(&name).map_err(refused)?).into_owned();
        if !node.connection().in_password_turn(node.auth().passwords.verify(password.clone(), hash)).await? {
            if name == "root" && node.auth().root_password_has_line_end.load(Ordering::Relaxed) {
                warn!(
                    "a login of root has failed, and --root-password-file ends with a line break, which is part of the \
                     password: log in with it, in bash with --user $'root:PASSWORD\\n', and run `etcdctl user passwd root`"
                );
            }
            return Err(refused(AuthError::LoginFailed));
        }
        let token = match &node.auth().tokens {
            Tokens::Simple(_) => login(&node, &name).await?,
            Tokens::Jwt(jwt) => {
                let token = jwt.sign(&name, users.revision(), std::time::SystemTime::now());
                token.ok_or(Invalid::CannotSignToken)?
            }
            Tokens::None => return Err(refused(AuthError::LoginFailed)),
        };
        // The password may have changed while it was checked.
        if node.reader().users().revision() == users.revision() {
            return Ok(pb::AuthenticateResponse { header: Some(node.header_now()), token });
        }
    }
}

/// Issues a simple token through the log, so that all members know it.
async fn login(node: &Node, name: &str) -> Result<String, Failure> {
    let secret = Secret::random();
    let login = Login { name: name.to_owned(), secret_sha256: secret.sha256().to_vec().into() };
    let applied = match node.raft().is_mixed() {
        false => node.propose(Encoded::new(Op::Login(login))).await?,
        true => node.submit_converted_login(login.name, secret.reveal()).await?,
    };
    match applied.response {
        Response::Login { index } => Ok(secret.token(index)),
        other => unreachable!("the state machine answered another command: {other:?}"),
    }
}

/// Makes a change through the log, and returns the header of the response.
async fn change(node: &Node, change: Change) -> Result<Option<pb::ResponseHeader>, Failure> {
    let command = Encoded::new(Op::Auth(AuthChange { change: Some(change) }));
    let applied = node.propose(command).await?;
    Ok(Some(node.header(applied.revision)))
}

/// Enables authentication.
pub async fn enable(node: Node, request: pb::AuthEnableRequest) -> Result<pb::AuthEnableResponse, Failure> {
    Ok(pb::AuthEnableResponse { header: change(&node, Change::Enable(request)).await? })
}

/// Disables authentication.
pub async fn disable(
    node: Node,
    request: pb::AuthDisableRequest,
) -> Result<pb::AuthDisableResponse, Failure> {
    Ok(pb::AuthDisableResponse { header: change(&node, Change::Disable(request)).await? })
}

/// Adds a user.
pub async fn user_add(
    node: Node,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Failure> {
    let pb::AuthUserAddRequest { name, password, options, .. } = request;
    let password = match options {
        Some(authpb::UserAddOptions { no_password: true }) => String::new(),
        _ => node.connection().in_password_turn(node.auth().passwords.hash(password)).await?,
    };
    let user = authpb::User { name: name.into(), password: password.into(), roles: Vec::new(), options };
    Ok(pb::AuthUserAddResponse { header: change(&node, Change::UserAdd(user)).await? })
}

/// Deletes a user.
pub async fn user_delete(
    node: Node,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Failure> {
    Ok(pb::AuthUserDeleteResponse { header: change(&node, Change::UserDelete(request)).await? })
}

/// Changes the password of a user. The client may send a hash instead.
pub async fn user_change_password(
    node: Node,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Failure> {
    let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request;
    let hash = match password.is_empty() {
        false => node.connection().in_password_turn(node.auth().passwords.hash(password)).await?.into(),
        true => {
            let hash = BASE64_STANDARD.decode(hashed_password);
            hash.map_err(|_| AuthError::NoPassword)?
        }
    };
    let user = authpb::User { name: name.into(), password: hash.into(), ..Default::default() };
    let header = change(&node, Change::UserChangePassword(user)).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

/// Gives a role to a user.
pub async fn user_grant_role(
    node: Node,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Failure> {
    Ok(pb::AuthUserGrantRoleResponse { header: change(&node, Change::UserGrantRole(request)).await? })
}

/// Takes a role from a user.
pub async fn user_revoke_role(
    node: Node,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Failure> {
    Ok(pb::AuthUserRevokeRoleResponse { header: change(&node, Change::UserRevokeRole(request)).await? })
}

/// Returns the roles of a user.
pub async fn user_get(
    node: Node,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Failure> {
    let roles = node.roles_of(&request.name).await?;
    Ok(pb::AuthUserGetResponse { header: Some(node.header_now()), roles })
}

/// Lists the names of all users.
pub async fn user_list(
    node: Node,
    _request: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Failure> {
    let users = node.user_names().await?;
    Ok(pb::AuthUserListResponse { header: Some(node.header_now()), users })
}

/// Adds a role without permissions.
pub async fn role_add(
    node: Node,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Failure> {
    Ok(pb::AuthRoleAddResponse { header: change(&node, Change::RoleAdd(request)).await? })
}

/// Deletes a role, also from all users.
pub async fn role_delete(
    node: Node,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Failure> {
    Ok(pb::AuthRoleDeleteResponse { header: change(&node, Change::RoleDelete(request)).await? })
}

/// Gives a permission to a role.
pub async fn role_grant_permission(
    node: Node,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Failure> {
    let header = change(&node, Change::RoleGrantPermission(request)).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

/// Takes a permission from a role.
pub async fn role_revoke_permission(
    node: Node,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Failure> {
    let header = change(&node, Change::RoleRevokePermission(request)).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}

/// Returns the permissions of a role.
pub async fn role_get(
    node: Node,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Failure> {
    let perm = node.permissions_of(&request.role).await?;
    Ok(pb::AuthRoleGetResponse { header: Some(node.header_now()), perm })
}

/// Lists the names of all roles.
pub async fn role_list(
    node: Node,
    _request: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Failure> {
    let roles = node.role_names().await?;
    Ok(pb::AuthRoleListResponse { header: Some(node.header_now()), roles })
}
