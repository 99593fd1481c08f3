//! Users, rights and tokens in a cluster of three members.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::HashKvRequest;
use tests::{Caller, Client, Cluster, eventually};

use super::words::Words;
use super::{accounts, keys};
use crate::cluster::catch_up::{ENTRIES, await_purge, fill, snapshots_sent, with_short_logs};
use crate::script::three_members;

/// Everything that a member knows about users, roles and rights, and the hash of its keys.
async fn state_of(client: &Client) -> Result<Vec<String>> {
    // A login also waits until the member has applied all earlier changes.
    let root = client.log_in("root", "pw").await?;
    let mut all = Vec::new();
    for user in ["alice", "bob", "root"] {
        all.push(accounts::user(client, &root, &mut Words::new(&format!("get {user}"))?).await?);
    }
    all.push(accounts::user(client, &root, &mut Words::new("list")?).await?);
    all.push(accounts::role(client, &root, &mut Words::new("get a")?).await?);
    all.push(accounts::role(client, &root, &mut Words::new("list")?).await?);
    all.push(accounts::auth(client, &root, &mut Words::new("status")?).await?);
    let hash = client.maintenance.clone().hash_kv(root.request(HashKvRequest::default())).await?.into_inner();
    all.push(format!("hash {} of revision {}", hash.hash, hash.hash_revision));
    Ok(all)
}

/// Checks that all members have the same users, roles and keys.
async fn ensure_same(cluster: &Cluster) -> Result<()> {
    let mut expected = None;
    for (at, client) in cluster.clients().iter().enumerate() {
        let found = eventually("a member answers", || state_of(client)).await?;
        let expected = expected.get_or_insert_with(|| found.clone());
        ensure!(found == *expected, "member {at}: {found:?}, member 0: {expected:?}");
    }
    Ok(())
}

/// Runs commands for users and roles, such as `user add alice pw`.
async fn change(client: &Client, caller: &Caller, commands: &[&str]) -> Result<()> {
    for command in commands {
        let (subject, rest) = command.split_once(' ').context("a subject and a command")?;
        let words = &mut Words::new(rest)?;
        match subject {
            "user" => accounts::user(client, caller, words).await?,
            "role" => accounts::role(client, caller, words).await?,
            _ => accounts::auth(client, caller, words).await?,
        };
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_know_the_same_users_and_tokens() -> Result<()> {
    let mut cluster = Cluster::start(with_short_logs(three_members()).arg("--bcrypt-cost=4")).await?;
    let leader = cluster.leader().await?;
    let others = cluster.others(&[leader]);
    let client = cluster.client(others[0]);

    // A member misses so many entries that it gets a snapshot.
    cluster[others[1]].kill().await?;
    let users = ["user add alice pw", "user add bob pw", "user add root pw", "user grant root root"];
    change(&client, &Caller::nobody(), &users).await?;
    let rights = ["role add a", "role grant a readwrite a/ a0", "user grant alice a"];
    change(&client, &Caller::nobody(), &rights).await?;
    fill(&[cluster.client(leader), client.clone()], 0, ENTRIES, 10).await?;
    change(&client, &Caller::nobody(), &["auth enable"]).await?;
    await_purge(&cluster, &[leader, others[0]]).await?;
    cluster[others[1]].start_again().await?;
    ensure_same(&cluster).await?;
    let sent = snapshots_sent(&cluster, &[leader, others[0]])?;
    ensure!(sent >= 1.0, "{sent} snapshots were sent");

    // Each member accepts the token at once, even if it is behind.
    for at in 0..cluster.len() {
        let alice = cluster.client(at).log_in("alice", "pw").await?;
        for client in cluster.clients() {
            keys::run(&client, &alice, &mut Words::new("put a/1 one")?).await?;
        }
    }

    // The leader misses changes while it is down.
    cluster[leader].kill().await?;
    let root = eventually("another leader", || async { Ok(client.log_in("root", "pw").await?) }).await?;
    let changes = ["user revoke alice a", "user grant bob a", "user passwd bob new", "role grant a read b"];
    change(&client, &root, &changes).await?;
    cluster[leader].start_again().await?;
    ensure_same(&cluster).await?;

    // Each member restarts, so the leader changes again.
    for at in 0..cluster.len() {
        cluster[at].terminate().await?;
        cluster[at].start_again().await?;
    }
    ensure_same(&cluster).await?;

    let bob = cluster.client(leader).log_in("bob", "new").await?;
    for client in cluster.clients() {
        keys::run(&client, &bob, &mut Words::new("put a/1 two")?).await?;
        let refused = keys::run(&client, &bob, &mut Words::new("put b two")?).await;
        let refused = refused.err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refused.contains("permission denied"), "bob may only read b: {refused}");
    }
    let root = client.log_in("root", "pw").await?;
    change(&client, &root, &["auth disable"]).await?;
    cluster.finish().await
}
