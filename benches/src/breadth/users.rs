//! The operations of the service `Auth`, and requests whose permissions are checked.

use anyhow::{Result, ensure};
use proto::authpb::{Permission, permission::Type};
use proto::etcdserverpb as pb;
use tests::{Caller, Client};

use super::check::expect;
use super::operation::Interface::GrpcProxy;
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe, several};
use crate::accounts::{Accounts, PASSWORD, ROOT, USERS, user};
use crate::cases::put_all;

/// The permissions of each role, where a user has many roles.
const PERMISSIONS_PER_ROLE: u64 = 10;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("UserList and RoleList of N users and roles", 30, Grows, lists),
        operation!("UserAdd, UserGet and UserDelete beside N users", 30, Stays, one_user),
        // RoleDelete takes the role from each user.
        operation!("RoleAdd and RoleDelete beside N users", 30, Scans, one_role),
        operation!("Authenticate beside N users", 30, Stays, log_in),
        operation!("RoleGet of N permissions", 30, Grows, role),
        // A role is stored as one record, with all its permissions.
        operation!("RoleGrantPermission and its revocation beside N permissions", 30, Scans, permission),
        operation!("Put and Range by a user with N permissions", 30, Stays, many_permissions)
            .also_through(GrpcProxy),
        operation!("UserGrantRole of N roles to one user", 10, Accumulates, new_roles),
        operation!("Put and Range by a user with N roles", 10, Stays, many_roles),
        operation!(
            "UserRevokeRole, UserGrantRole, Put and Range for a user with N roles",
            10,
            Scans,
            changed_roles
        ),
        operation!(
            "200 puts, deletes and keep-alives by a user whose lease has had N keys",
            5_000,
            Stays,
            worker
        ),
    ]
}

fn new_user(name: &str) -> pb::AuthUserAddRequest {
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() }
}

fn other(number: u64) -> String {
    format!("other-{number}")
}

/// Adds users, each with a role of its own.
pub(super) async fn add_users(probe: &Probe, users: u64) -> Result<()> {
    let add = async |number| {
        let mut auth = probe.client.auth.clone();
        let name = other(number);
        auth.user_add(new_user(&name)).await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;
        Ok(auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?)
    };
    several(users, add).await
}

async fn lists(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    let list = async |client: &mut Client| {
        expect(
            "users",
            client.auth.user_list(pb::AuthUserListRequest {}).await?.get_ref().users.len(),
            users,
        )?;
        expect("roles", client.auth.role_list(pb::AuthRoleListRequest {}).await?.get_ref().roles.len(), users)
    };
    probe.repeated(list).await
}

/// Each call fails unless the call before it has had its effect.
async fn one_user(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    let all = async |client: &mut Client| {
        client.auth.user_add(new_user("one")).await?;
        client.auth.user_get(pb::AuthUserGetRequest { name: "one".into() }).await?;
        client.auth.user_delete(pb::AuthUserDeleteRequest { name: "one".into() }).await?;
        Ok(())
    };
    probe.repeated(all).await
}

/// Each call fails unless the call before it has had its effect.
async fn one_role(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    let both = async |client: &mut Client| {
        client.auth.role_add(pb::AuthRoleAddRequest { name: "one".into() }).await?;
        client.auth.role_delete(pb::AuthRoleDeleteRequest { role: "one".into() }).await?;
        Ok(())
    };
    probe.repeated(both).await
}

async fn log_in(probe: &Probe, users: u64) -> Result<Cost> {
    add_users(probe, users).await?;
    Accounts::create(&probe.member).await?.enable().await?;
    let log_in = async |client: &mut Client| {
        let caller = client.log_in(&user(0), PASSWORD).await?;
        ensure!(caller.credentials() != Some(""), "there is no token");
        Ok(())
    };
    probe.repeated(log_in).await
}

/// The user that [`Accounts::enable`] logs in, and its role.
fn own_name() -> String {
    user(USERS / 2)
}

/// Lets a role read and write one key.
fn grant(probe: &Probe, role: String, number: u64) -> pb::AuthRoleGrantPermissionRequest {
    let perm = Permission { perm_type: Type::Readwrite.into(), key: probe.key(number), ..Default::default() };
    pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) }
}

async fn with_permissions(probe: &Probe, permissions: u64) -> Result<Accounts> {
    let accounts = Accounts::create(&probe.member).await?;
    let add = async |number| {
        Ok(probe.client.auth.clone().role_grant_permission(grant(probe, own_name(), number)).await?)
    };
    several(permissions, add).await?;
    Ok(accounts)
}

async fn role(probe: &Probe, permissions: u64) -> Result<Cost> {
    with_permissions(probe, permissions).await?;
    let get = async |client: &mut Client| {
        let role = client.auth.role_get(pb::AuthRoleGetRequest { role: own_name() }).await?.into_inner();
        // Each role of the accounts begins with one permission.
        expect("permissions", role.perm.len(), permissions + 1)
    };
    probe.repeated(get).await
}

/// The revocation fails unless the permission was granted.
async fn permission(probe: &Probe, permissions: u64) -> Result<Cost> {
    with_permissions(probe, permissions).await?;
    let revoke = pb::AuthRoleRevokePermissionRequest {
        role: own_name(),
        key: probe.key(permissions),
        ..Default::default()
    };
    let both = async |client: &mut Client| {
        client.auth.role_grant_permission(grant(probe, own_name(), permissions)).await?;
        client.auth.role_revoke_permission(revoke.clone()).await?;
        Ok(())
    };
    probe.repeated(both).await
}

async fn put_and_range(probe: &Probe, caller: &Caller, number: u64) -> Result<()> {
    let mut kv = probe.client.kv.clone();
    kv.put(caller.request(probe.put(number))).await?;
    let get = pb::RangeRequest { key: probe.key(number), ..Default::default() };
    expect("keys", kv.range(caller.request(get)).await?.get_ref().kvs.len(), 1)
}

async fn many_permissions(probe: &Probe, permissions: u64) -> Result<Cost> {
    let caller = with_permissions(probe, permissions).await?.enable().await?;
    probe.repeated(async |_| put_and_range(probe, &caller, permissions / 2).await).await
}

fn grant_role(number: u64) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest { user: own_name(), role: other(number) }
}

/// Adds roles that no user has.
async fn add_roles(probe: &Probe, roles: u64) -> Result<()> {
    let add = async |role| {
        let mut auth = probe.client.auth.clone();
        auth.role_add(pb::AuthRoleAddRequest { name: other(role) }).await?;
        for number in role * PERMISSIONS_PER_ROLE..(role + 1) * PERMISSIONS_PER_ROLE {
            auth.role_grant_permission(grant(probe, other(role), number)).await?;
        }
        Ok(())
    };
    several(roles, add).await
}

async fn grant_roles(probe: &Probe, roles: u64) -> Result<()> {
    let mut auth = probe.client.auth.clone();
    for role in 0..roles {
        auth.user_grant_role(grant_role(role)).await?;
    }
    let user = auth.user_get(pb::AuthUserGetRequest { name: own_name() }).await?.into_inner();
    // Each user of the accounts begins with one role.
    expect("roles", user.roles.len(), roles + 1)
}

async fn new_roles(probe: &Probe, roles: u64) -> Result<Cost> {
    Accounts::create(&probe.member).await?;
    add_roles(probe, roles).await?;
    probe.once(grant_roles(probe, roles)).await
}

/// Enables authentication, and logs in as a user with this many further roles.
async fn with_roles(probe: &Probe, roles: u64) -> Result<Caller> {
    let accounts = Accounts::create(&probe.member).await?;
    add_roles(probe, roles).await?;
    grant_roles(probe, roles).await?;
    accounts.enable().await
}

async fn many_roles(probe: &Probe, roles: u64) -> Result<Cost> {
    let caller = with_roles(probe, roles).await?;
    let last = roles * PERMISSIONS_PER_ROLE - 1;
    probe.repeated(async |_| put_and_range(probe, &caller, last).await).await
}

/// After each change, the member must collect the permissions of the user again.
async fn changed_roles(probe: &Probe, roles: u64) -> Result<Cost> {
    let caller = with_roles(probe, roles).await?;
    let root = probe.client.log_in(ROOT, PASSWORD).await?;
    let revoke = pb::AuthUserRevokeRoleRequest { name: own_name(), role: other(0) };
    let change = async |client: &mut Client| {
        client.auth.user_revoke_role(root.request(revoke.clone())).await?;
        client.auth.user_grant_role(root.request(grant_role(0))).await?;
        put_and_range(probe, &caller, 0).await
    };
    probe.repeated(change).await
}

/// A worker puts and deletes short-lived keys with one lease, beside 100 MB of other data. A call with a lease needs the
/// permissions for the keys of that lease.
async fn worker(probe: &Probe, keys: u64) -> Result<Cost> {
    /// The cost depends on the time since the last flush. So the calls are spread over this many moments.
    const SAMPLES: u64 = 5;
    let other_data =
        |number| pb::PutRequest { value: probe.draw.value_of_len(number, 100_000), ..probe.put(number) };
    probe.fill_with(0..1000, other_data).await?;
    let lease = probe.client.lease.clone().lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 3600 }).await?;
    let caller = Accounts::create(&probe.member).await?.enable().await?;
    let mut worker = Worker { client: probe.client.clone(), caller, lease: lease.get_ref().id, jobs: 0 };

    let mut sum = Cost { calls: 1, ..Cost::default() };
    for sample in 1..=SAMPLES {
        while worker.jobs < keys * sample / SAMPLES {
            worker.put_and_delete(125).await?;
        }
        let calls = async {
            for _ in 0..200 / SAMPLES {
                worker.put_and_delete(1).await?;
                worker.keep_alive().await?;
            }
            Ok(())
        };
        let cost = probe.once(calls).await?;
        sum.cpu_s += cost.cpu_s;
        sum.memory = sum.memory.max(cost.memory);
    }
    Ok(sum)
}

/// A user with one lease.
struct Worker {
    client: Client,
    caller: Caller,
    lease: i64,
    /// The number of keys that the lease has had.
    jobs: u64,
}

impl Worker {
    async fn put_and_delete(&mut self, keys: u64) -> Result<()> {
        let key = |job| format!("home/{}/{job:09}", own_name()).into();
        let jobs = self.jobs..self.jobs + keys;
        let puts =
            jobs.clone().map(|job| pb::PutRequest { key: key(job), lease: self.lease, ..Default::default() });
        self.client.kv.txn(self.caller.request(put_all(puts))).await?;
        self.jobs = jobs.end;
        let delete =
            pb::DeleteRangeRequest { key: key(jobs.start), range_end: key(jobs.end), prev_kv: false };
        let response = self.client.kv.delete_range(self.caller.request(delete)).await?;
        expect("deleted keys", response.get_ref().deleted, keys)
    }

    async fn keep_alive(&mut self) -> Result<()> {
        super::leases::renew(&mut self.client, &self.caller, self.lease).await
    }
}
