//! The commands for users, roles and authentication itself: `user`, `role` and `auth`.
//!
//! After a change the text contains the new auth revision.

use anyhow::{Result, bail};
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use tests::{Caller, Client};

use super::keys::bytes_text;
use super::words::Words;

/// Runs a command that begins with `auth`, and returns the response as text.
pub async fn auth(client: &Client, caller: &Caller, words: &mut Words) -> Result<String> {
    let mut auth = client.auth.clone();
    match words.next()?.as_str() {
        "enable" => auth.auth_enable(caller.request(pb::AuthEnableRequest {})).await.map(drop)?,
        "disable" => auth.auth_disable(caller.request(pb::AuthDisableRequest {})).await.map(drop)?,
        "status" => {
            let status = auth.auth_status(caller.request(pb::AuthStatusRequest {})).await?.into_inner();
            let enabled = if status.enabled { "on" } else { "off" };
            return Ok(format!("{enabled}, auth revision {}", status.auth_revision));
        }
        other => bail!("unknown command auth {other:?}"),
    }
    changed(client).await
}

/// Runs a command that begins with `user`, and returns the response as text.
pub async fn user(client: &Client, caller: &Caller, words: &mut Words) -> Result<String> {
    let mut auth = client.auth.clone();
    let command = words.next()?;
    let arguments = words.arguments(2, &["no-password", "hashed"])?;
    let name = arguments.text(0);
    let second = arguments.text(1);
    // With `--hashed`, the second word is a hash that the client made.
    let (password, hashed_password) = if arguments.has("hashed") {
        (String::new(), second.clone())
    } else {
        (second.clone(), String::new())
    };
    match command.as_str() {
        "add" => {
            let options = Some(UserAddOptions { no_password: arguments.has("no-password") });
            let request = pb::AuthUserAddRequest { name, password, hashed_password, options };
            auth.user_add(caller.request(request)).await.map(drop)?;
        }
        "passwd" => {
            let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password };
            auth.user_change_password(caller.request(request)).await.map(drop)?;
        }
        "delete" => auth.user_delete(caller.request(pb::AuthUserDeleteRequest { name })).await.map(drop)?,
        "grant" => {
            let request = pb::AuthUserGrantRoleRequest { user: name, role: second };
            auth.user_grant_role(caller.request(request)).await.map(drop)?;
        }
        "revoke" => {
            let request = pb::AuthUserRevokeRoleRequest { name, role: second };
            auth.user_revoke_role(caller.request(request)).await.map(drop)?;
        }
        "get" => {
            let request = caller.request(pb::AuthUserGetRequest { name });
            return Ok(names(&auth.user_get(request).await?.into_inner().roles));
        }
        "list" => {
            let request = caller.request(pb::AuthUserListRequest {});
            return Ok(names(&auth.user_list(request).await?.into_inner().users));
        }
        other => bail!("unknown command user {other:?}"),
    }
    changed(client).await
}

/// Runs a command that begins with `role`, and returns the response as text.
pub async fn role(client: &Client, caller: &Caller, words: &mut Words) -> Result<String> {
    let mut auth = client.auth.clone();
    let command = words.next()?;
    let arguments = words.arguments(4, &[])?;
    let role = arguments.text(0);
    match command.as_str() {
        "add" => auth.role_add(caller.request(pb::AuthRoleAddRequest { name: role })).await.map(drop)?,
        "delete" => auth.role_delete(caller.request(pb::AuthRoleDeleteRequest { role })).await.map(drop)?,
        "grant" => {
            let perm = match arguments.text(1).as_str() {
                "nothing" => None,
                kind => Some(Permission {
                    perm_type: permission_type(kind)?.into(),
                    key: arguments.text(2).into(),
                    range_end: arguments.text(3).into(),
                }),
            };
            let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
            auth.role_grant_permission(caller.request(request)).await.map(drop)?;
        }
        "revoke" => {
            let key = arguments.text(1).into();
            let range_end = arguments.text(2).into();
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            auth.role_revoke_permission(caller.request(request)).await.map(drop)?;
        }
        "get" => {
            let request = caller.request(pb::AuthRoleGetRequest { role });
            let permissions = auth.role_get(request).await?.into_inner().perm;
            return Ok(names(&permissions.iter().map(permission_text).collect::<Vec<_>>()));
        }
        "list" => {
            let request = caller.request(pb::AuthRoleListRequest {});
            return Ok(names(&auth.role_list(request).await?.into_inner().roles));
        }
        other => bail!("unknown command role {other:?}"),
    }
    changed(client).await
}

/// The text of a successful change.
async fn changed(client: &Client) -> Result<String> {
    let status = client.auth.clone().auth_status(pb::AuthStatusRequest {}).await?.into_inner();
    Ok(format!("ok, auth revision {}", status.auth_revision))
}

fn permission_type(text: &str) -> Result<Type> {
    Ok(match text {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        other => bail!("unknown permission {other:?}"),
    })
}

fn permission_text(permission: &Permission) -> String {
    let kind = permission.perm_type().as_str_name().to_lowercase();
    match permission.range_end.as_ref() {
        [] => format!("{kind} {}", bytes_text(&permission.key)),
        end => format!("{kind} [{}, {})", bytes_text(&permission.key), bytes_text(end)),
    }
}

fn names(all: &[String]) -> String {
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}
