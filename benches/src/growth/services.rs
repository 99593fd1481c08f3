//! The operations of the services `Maintenance`, `Cluster` and `Auth`.

use anyhow::Result;
use proto::authpb::{Permission, permission::Type};
use proto::etcdserverpb as pb;
use tests::Client;

use super::{Cost, Operation, Probe, key, of_len, operation, several};
use crate::accounts::{Accounts, PASSWORD, USERS, user};

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("Status, Alarm and MemberList beside N keys", 30_000, Stays, |p, n| with_keys(
            p, n, status
        )),
        operation!("Hash and HashKV of N keys", 30_000, Grows, |p, n| with_keys(p, n, hashes)),
        operation!("Snapshot of N keys", 30_000, Grows, |p, n| with_keys(p, n, snapshot)),
        operation!("Defragment of N keys", 30_000, Grows, defragment),
        operation!("UserList and RoleList of N users and roles", 300, Grows, |p, n| with_users(p, n, lists)),
        operation!("UserAdd, UserGet and UserDelete beside N users", 300, Stays, |p, n| with_users(
            p, n, one_user
        )),
        // RoleDelete takes the role from each user.
        operation!("RoleAdd and RoleDelete beside N users", 300, Scans, |p, n| with_users(p, n, one_role)),
        operation!("Authenticate beside N users", 300, Stays, log_in),
        operation!("RoleGet of N permissions", 300, Grows, role),
        // A role is stored as one record, with all its permissions.
        operation!("RoleGrantPermission and its revocation beside N permissions", 300, Scans, permission),
        operation!("Put and Range by a user with N permissions", 300, Stays, checked),
    ]
}

async fn with_keys(
    probe: &Probe,
    keys: u64,
    call: impl AsyncFnMut(&mut Client) -> Result<()>,
) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    probe.repeated(call).await
}

async fn status(client: &mut Client) -> Result<()> {
    client.status().await?;
    client.maintenance.alarm(pb::AlarmRequest::default()).await?;
    Ok(client.members(true).await.map(drop)?)
}

async fn hashes(client: &mut Client) -> Result<()> {
    client.maintenance.hash(pb::HashRequest {}).await?;
    Ok(client.hash_kv(0).await.map(drop)?)
}

async fn snapshot(client: &mut Client) -> Result<()> {
    let mut pieces = client.maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    while pieces.message().await?.is_some() {}
    Ok(())
}

async fn defragment(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    let mut client = probe.client.maintenance.clone();
    probe.once(async { Ok(client.defragment(pb::DefragmentRequest {}).await.map(drop)?) }).await
}

fn new_user(name: &str) -> pb::AuthUserAddRequest {
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() }
}

/// Adds users, each with a role of its own.
async fn add_users(probe: &Probe, users: u64) -> Result<()> {
    let add = async |number| {
        let mut auth = probe.client.auth.clone();
        let name = format!("other-{number}");
        auth.user_add(new_user(&name)).await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;
        Ok(auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?)
    };
    several(users, add).await
}

async fn with_users(
    probe: &Probe,
    users: u64,
    call: impl AsyncFnMut(&mut Client) -> Result<()>,
) -> Result<Cost> {
    add_users(probe, users).await?;
    probe.repeated(call).await
}

async fn lists(client: &mut Client) -> Result<()> {
    client.auth.user_list(pb::AuthUserListRequest {}).await?;
    Ok(client.auth.role_list(pb::AuthRoleListRequest {}).await.map(drop)?)
}

async fn one_user(client: &mut Client) -> Result<()> {
    client.auth.user_add(new_user("one")).await?;
    client.auth.user_get(pb::AuthUserGetRequest { name: "one".into() }).await?;
    Ok(client.auth.user_delete(pb::AuthUserDeleteRequest { name: "one".into() }).await.map(drop)?)
}

async fn one_role(client: &mut Client) -> Result<()> {
    client.auth.role_add(pb::AuthRoleAddRequest { name: "one".into() }).await?;
    Ok(client.auth.role_delete(pb::AuthRoleDeleteRequest { role: "one".into() }).await.map(drop)?)
}

async fn log_in(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    Accounts::create(&probe.member).await?.enable().await?;
    probe.repeated(async |client| Ok(client.log_in(&user(0), PASSWORD).await?)).await
}

/// The role of the user that [`Accounts::enable`] logs in.
fn own_role() -> String {
    user(USERS / 2)
}

/// Lets that role read and write one key.
fn grant(number: u64) -> pb::AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: Type::Readwrite.into(), key: key(number), ..Default::default() };
    pb::AuthRoleGrantPermissionRequest { name: own_role(), perm: Some(perm) }
}

async fn with_permissions(probe: &Probe, permissions: u64) -> Result<Accounts> {
    let accounts = Accounts::create(&probe.member).await?;
    several(permissions, async |number| {
        Ok(probe.client.auth.clone().role_grant_permission(grant(number)).await?)
    })
    .await?;
    Ok(accounts)
}

async fn role(probe: &Probe, permissions: u64) -> Result<Cost> {
    with_permissions(probe, permissions).await?;
    probe
        .repeated(async |client| {
            Ok(client.auth.role_get(pb::AuthRoleGetRequest { role: own_role() }).await?)
        })
        .await
}

async fn permission(probe: &Probe, permissions: u64) -> Result<Cost> {
    with_permissions(probe, permissions).await?;
    let revoke =
        pb::AuthRoleRevokePermissionRequest { role: own_role(), key: key(permissions), ..Default::default() };
    let both = async |client: &mut Client| {
        client.auth.role_grant_permission(grant(permissions)).await?;
        Ok(client.auth.role_revoke_permission(revoke.clone()).await?)
    };
    probe.repeated(both).await
}

async fn checked(probe: &Probe, permissions: u64) -> Result<Cost> {
    let caller = with_permissions(probe, permissions).await?.enable().await?;
    let key = key(permissions / 2);
    let both = async |client: &mut Client| {
        client.kv.put(caller.request(pb::PutRequest { key: key.clone(), ..of_len(10) })).await?;
        Ok(client
            .kv
            .range(caller.request(pb::RangeRequest { key: key.clone(), ..Default::default() }))
            .await?)
    };
    probe.repeated(both).await
}
