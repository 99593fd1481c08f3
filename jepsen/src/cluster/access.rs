//! Reads the users and roles of a member.

use std::collections::BTreeMap;

use anyhow::Result;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest, AuthUserListRequest,
};
use tests::Client;

use crate::history::AccessEnd;

/// The users and roles that a member reports.
pub async fn of_member(client: &Client) -> Result<AccessEnd> {
    let mut auth = client.auth.clone();
    let status = auth.auth_status(AuthStatusRequest {}).await?.into_inner();
    let mut users = BTreeMap::new();
    let mut roles = BTreeMap::new();
    for name in auth.user_list(AuthUserListRequest {}).await?.into_inner().users {
        let user = auth.user_get(AuthUserGetRequest { name: name.clone() }).await?.into_inner();
        users.insert(name, user.roles);
    }
    for name in auth.role_list(AuthRoleListRequest {}).await?.into_inner().roles {
        let role = auth.role_get(AuthRoleGetRequest { role: name.clone() }).await?.into_inner();
        roles.insert(name, role.perm.into_iter().map(Into::into).collect());
    }
    Ok(AccessEnd { enabled: status.enabled, revision: status.auth_revision, users, roles })
}
