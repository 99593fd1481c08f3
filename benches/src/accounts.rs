//! Users and roles on a member, as a shared cluster has them.

use anyhow::{Context, Result};
use proto::authpb::{Permission, permission::Type};
use proto::etcdserverpb as pb;
use tests::{Caller, Client, Member};

/// The number of users. Each has a role of its own.
pub(crate) const USERS: usize = 24;
/// The password of all users.
pub(crate) const PASSWORD: &str = "secret";
/// The user with all permissions, and its role.
pub(crate) const ROOT: &str = "root";

/// The users of a member.
pub(crate) struct Accounts {
    client: Client,
}

impl Accounts {
    /// Creates the user `root`, and [`USERS`] others. They may read and write some keys of their
    /// own. Authentication stays disabled.
    pub(crate) async fn create(member: &Member) -> Result<Self> {
        let client = member.connect().await?;
        let mut auth = client.auth.clone();
        for name in (0..USERS).map(user).chain([ROOT.to_owned()]) {
            let add = pb::AuthUserAddRequest {
                name: name.clone(),
                password: PASSWORD.to_owned(),
                ..Default::default()
            };
            auth.user_add(add).await.context("a new user")?;
            auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;
            let perm = Some(all_below(&format!("home/{name}/")));
            auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm })
                .await?;
            auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
        }
        Ok(Self { client })
    }

    /// Enables authentication, and logs in as a user without the role `root`.
    pub(crate) async fn enable(&self) -> Result<Caller> {
        self.client.auth.clone().auth_enable(pb::AuthEnableRequest {}).await?;
        Ok(self.client.log_in(&user(USERS / 2), PASSWORD).await?)
    }
}

/// The name of a user.
pub(crate) fn user(number: usize) -> String {
    format!("user-{number:02}")
}

/// The right to read and write all keys with a prefix, which ends with a slash.
fn all_below(prefix: &str) -> Permission {
    Permission {
        perm_type: Type::Readwrite.into(),
        key: prefix.to_owned().into(),
        // The next character after the slash is the digit 0.
        range_end: format!("{}0", prefix.trim_end_matches('/')).into(),
    }
}
