//! Members once disagreed about users and roles. Some of them then refused writes that the others applied.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use jepsen::client::ask;
use jepsen::cluster::{Cluster, Shape};
use jepsen::history::{AccessChange, Action, Keys, Permission, Put};
use jepsen::nemesis::fill_until_snapshot;
use tests::{Caller, Client, Program, eventually};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Code;

use super::long_lived::start_beside_writes;
use super::{
    follower, has_all, leader, run_scenario, snapshots_sent, three, wait_for_snapshot, with_short_logs,
};

/// The password of all users.
const PASSWORD: &str = "secret";

/// The clients of the cluster keep all rights when authentication is enabled.
fn for_users(shape: Shape) -> Shape {
    let mut shape = Shape { certificates: true, ..shape };
    shape.args.push("--bcrypt-cost=4".to_owned());
    shape
}

/// Makes these changes through one member, one after the other.
async fn make(client: &Client, changes: impl IntoIterator<Item = AccessChange>) -> Result<()> {
    for change in changes {
        ask(client.channel.clone(), &Caller::nobody(), &Action::Access(change)).await?;
    }
    Ok(())
}

fn enabling() -> [AccessChange; 3] {
    let root = || "root".to_owned();
    [
        AccessChange::AddUser { user: root(), password: PASSWORD.to_owned() },
        AccessChange::GrantRole { user: root(), role: root() },
        AccessChange::Enable,
    ]
}

/// Adds a user, and a role with the same name that may write all keys below `k/`.
fn adding(name: &str) -> [AccessChange; 4] {
    let name = || name.to_owned();
    let keys = Keys { key: "k/".to_owned(), end: "k0".to_owned() };
    let permission = Permission { keys, read: true, write: true };
    [
        AccessChange::AddUser { user: name(), password: PASSWORD.to_owned() },
        AccessChange::AddRole { role: name() },
        AccessChange::GrantPermission { role: name(), permission },
        AccessChange::GrantRole { user: name(), role: name() },
    ]
}

/// Logs in at a member, and writes a key there.
async fn put_as(user: &str, cluster: &Cluster, at: usize, key: &str) -> Result<()> {
    let channel = cluster.client(at).channel;
    let put = Action::Put(Put { key: key.to_owned(), value: "1".to_owned(), ..Put::default() });
    eventually("a write of a user", || async {
        let caller = cluster.client(at).log_in(user, PASSWORD).await?;
        Ok(ask(channel.clone(), &caller, &put).await?)
    })
    .await?;
    Ok(())
}

/// etcd #11651, #14355: after a restart, a member of etcd 3.4.3 could have a lower auth revision than the others. It
/// refused writes that they applied. Later versions once forgot all permissions in a restart.
///
/// The last entries before each kill are changes of users.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_differ_after_changes_of_users_and_a_restart() -> Result<()> {
    run_scenario(
        |program: Program| for_users(three(program)),
        async |cluster| {
            make(&cluster.client(leader(cluster).await?), enabling()).await?;
            let all = cluster.all();
            for &at in &all {
                let user = format!("user{at}");
                make(&cluster.client(leader(cluster).await?), adding(&user)).await?;
                cluster.kill(at).await?;
                cluster.start_again(at).await?;
                for &via in &all {
                    put_as(&user, cluster, via, &format!("k/{at}/{via}")).await?;
                }
            }
            has_all(cluster, "k", all.len() * all.len()).await
        },
    )
    .await
}

/// etcd #13883, #14571: a member of etcd 3.5.5 that got its users with a snapshot did not know their permissions, and
/// refused their writes. Older members kept the permissions from before the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_differ_after_a_snapshot_with_new_users() -> Result<()> {
    run_scenario(
        |program| for_users(with_short_logs(program)),
        async |cluster| {
            let away = follower(cluster).await?;
            let via = cluster.client(leader(cluster).await?);
            make(&via, enabling().into_iter().chain(adding("old"))).await?;
            put_as("old", cluster, away, "k/old").await?;
            cluster.kill(away).await?;
            make(&via, adding("new")).await?;
            make(&via, [AccessChange::RevokeRole { user: "old".to_owned(), role: "old".to_owned() }]).await?;
            fill_until_snapshot(cluster).await?;
            let sent = snapshots_sent(cluster);
            let via = leader(cluster).await?;
            start_beside_writes(cluster, away, via).await?;
            wait_for_snapshot(cluster, sent + 1).await?;
            for at in cluster.all() {
                put_as("new", cluster, at, &format!("k/{at}")).await?;
                let caller = cluster.client(at).log_in("old", PASSWORD).await?;
                let put =
                    Action::Put(Put { key: "k/old".to_owned(), value: "2".to_owned(), ..Put::default() });
                let refused =
                    ask(cluster.client(at).channel, &caller, &put).await.err().map(|error| error.code());
                ensure!(
                    refused == Some(Code::PermissionDenied),
                    "member {at} accepts the write: {refused:?}"
                );
            }
            has_all(cluster, "k", 1 + cluster.len()).await
        },
    )
    .await
}

/// A member that applied many entries at once knew the new auth revision before it knew which tokens had ended. So it
/// accepted writes with the token of an old password.
///
/// The member is paused while the password changes. Then it has to apply the change and many other entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ended_token_works_on_a_member_that_catches_up() -> Result<()> {
    run_scenario(
        |program| for_users(three(program)),
        async |cluster| {
            let via = cluster.client(leader(cluster).await?);
            make(&via, enabling().into_iter().chain(adding("user"))).await?;
            let at = follower(cluster).await?;
            for round in 0..3 {
                let behind = cluster.client(at);
                let caller = behind.log_in("user", PASSWORD).await?;
                cluster.pause(at).await?;
                let user = "user".to_owned();
                let password = PASSWORD.to_owned();
                make(&via, [AccessChange::ChangePassword { user, password }]).await?;
                try_join_all((0..1_000).map(|n| via.put(format!("later/{n}"), "x".repeat(2_000)))).await?;
                cluster.resume(at)?;
                let mut writes = JoinSet::new();
                for n in 0..300 {
                    let channel = behind.channel.clone();
                    let caller = caller.clone();
                    writes.spawn(async move {
                        let put = Put { key: format!("k/{n}"), value: "1".to_owned(), ..Put::default() };
                        ask(channel, &caller, &Action::Put(put)).await.is_ok()
                    });
                    sleep(Duration::from_millis(1)).await;
                }
                let accepted = writes.join_all().await.into_iter().filter(|accepted| *accepted).count();
                ensure!(accepted == 0, "round {round}: {accepted} writes with an ended token were accepted");
            }
            Ok(())
        },
    )
    .await
}
