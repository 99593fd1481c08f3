//! The lock service, called by gRPC and compared with etcd's.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tests::{Client, Cluster, Member, eventually};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::script::{Session, grant, run_script, start_waiting_call, three_members};
use crate::{program, raw};

fn request(name: &str, lease: i64) -> LockRequest {
    LockRequest { name: name.to_owned().into(), lease }
}

fn key(key: &str) -> UnlockRequest {
    UnlockRequest { key: key.to_owned().into() }
}

/// Requests a lock in the background, because the call waits until the lock is free.
fn start_lock(
    locks: &LockClient<Channel>,
    name: &str,
    lease: i64,
) -> JoinHandle<Result<Response<LockResponse>, Status>> {
    let mut locks = locks.clone();
    let request = request(name, lease);
    tokio::spawn(async move { locks.lock(request).await })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_of_the_lock_service_are_etcds() -> Result<()> {
    run_script("locks", include_str!("testdata/lock.txt"), &[], async |session: &mut Session| {
        let mut locks = session.locks();
        for id in [0x10, 0x20, 0x30, -0x1f] {
            session.grant(id).await?;
        }
        for (name, lease) in [("a", 0x10), ("a", 0x10), ("a", 0x99), ("", 0x10), ("b", -0x1f), ("b/c", 0x10)]
        {
            let answer = locks.lock(request(name, lease)).await;
            session.write_response(&format!("lock {name:?} with lease {lease:x}"), answer);
        }

        session.write("-- two leases wait for the holder, one of them with two calls");
        let second = start_lock(&locks, "a", 0x20);
        session.wait_for_key("a/20").await?;
        let third = start_lock(&locks, "a", 0x30);
        session.wait_for_key("a/30").await?;
        let again = start_lock(&locks, "a", 0x20);
        ensure!(!second.is_finished() && !third.is_finished(), "a lock is held twice");
        let answer = locks.unlock(key("a/10")).await;
        session.write_response("unlock a/10", answer);
        let answer = second.await?;
        session.write_response("the second has it", answer);
        let answer = again.await?;
        session.write_response("and has it again", answer);

        session.write("-- the key of a client that disconnects while it waits is deleted");
        ensure!(!third.is_finished(), "a lock is held twice");
        third.abort();
        session.wait_until_deleted("a/30").await?;

        session.write("-- the key of a waiting call is deleted");
        let third = start_lock(&locks, "a", 0x30);
        session.wait_for_key("a/30").await?;
        session.delete("a/30").await?;
        let answer = locks.unlock(key("a/20")).await;
        session.write_response("unlock a/20", answer);
        let answer = third.await?;
        session.write_response("the third", answer);

        session.write("-- the lease of the holder is revoked");
        session.write_response("lock a", locks.lock(request("a", 0x10)).await);
        let second = start_lock(&locks, "a", 0x20);
        session.wait_for_key("a/20").await?;
        session.client.lease.clone().lease_revoke(pb::LeaseRevokeRequest { id: 0x10 }).await?;
        let answer = second.await?;
        session.write_response("the second has it", answer);

        session.write("-- unlocking without a lock");
        for none in ["a/10", ""] {
            let answer = locks.unlock(key(none)).await;
            session.write_response(&format!("unlock {none:?}"), answer);
        }

        session.write("-- without a lease, the server grants one");
        let made = locks.lock(request("made", 0)).await?.into_inner();
        let held = session.wait_for_key(std::str::from_utf8(&made.key)?).await?;
        ensure!(made.key == format!("made/{:x}", held.lease), "{made:?} of lease {:x}", held.lease);
        let granted = session.granted_ttl(held.lease).await?;
        session.write(format!("revision {}, lease of {granted} s", made.header.unwrap_or_default().revision));

        session.write("-- no space");
        session.set_nospace_alarm(AlarmAction::Activate).await?;
        for (name, lease) in [("full", 0x30), ("full", 0), ("a", 0x20)] {
            let answer = locks.lock(request(name, lease)).await;
            session.write_response(&format!("lock {name:?} with lease {lease:x}"), answer);
        }
        let answer = locks.unlock(key("a/20")).await;
        session.write_response("unlock a/20", answer);
        session.set_nospace_alarm(AlarmAction::Deactivate).await?;

        session.write_metrics(&["v3lockpb.Lock"]).await
    })
    .await
}

/// A lock is a transaction of two operations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limits_for_transactions_hold_for_locks_too() -> Result<()> {
    let expected = include_str!("testdata/lock_limits.txt");
    run_script(
        "limits of locks",
        expected,
        &["--max-txn-ops=1", "--max-request-bytes=1000"],
        async |session: &mut Session| {
            let mut locks = session.locks();
            session.grant(0x10).await?;
            let answer = locks.lock(request("a", 0x10)).await;
            session.write_response("lock", answer);
            let answer = locks.unlock(key(&"k".repeat(1000))).await;
            session.write_response("unlock", answer);
            Ok(())
        },
    )
    .await
}

/// Only one client at a time has a lock, whichever member it asks, even if the leader is killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_and_the_waiting_calls_survive_the_leader() -> Result<()> {
    let mut cluster = Cluster::start(three_members()).await?;
    let leader = cluster.leader().await?;
    let others = cluster.others(&[leader]);
    let one = cluster.client(others[0]);
    let other = cluster.client(others[1]);
    let locks = |client: &Client| LockClient::new(client.channel.clone());
    grant(&one, &[0x10, 0x20, 0x30]).await?;
    eventually("the first", || async { Ok(locks(&one).lock(request("a", 0x10)).await?) }).await?;
    let second = start_waiting_call(&other, "a/20", || start_lock(&locks(&other), "a", 0x20)).await?;
    let third = start_waiting_call(&one, "a/30", || start_lock(&locks(&one), "a", 0x30)).await?;

    cluster[leader].kill().await?;
    cluster.leader_among(&others).await?;
    let held = eventually("a read", || async { Ok(one.get("a/10").await?) }).await?;
    ensure!(held.is_some(), "the lock was lost with the leader");
    ensure!(!second.is_finished() && !third.is_finished(), "a waiting call ended when the leader was killed");
    let unlock = || async { Ok(locks(&one).unlock(key("a/10")).await?) };
    eventually("unlocked", unlock).await?;
    let second = second.await??.into_inner();
    ensure!(second.key == "a/20" && !third.is_finished(), "{second:?}");

    // Every member, not only the leader, deletes the key of a client that disconnects.
    third.abort();
    let gone = || async { one.get("a/30").await?.is_none().then_some(()).context("still there") };
    eventually("the third has gone", gone).await?;
    cluster[leader].start_again().await?;
    cluster.ready().await?;
    cluster.finish().await
}

/// A call with a deadline ends at the deadline, and its key is deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_call_ends_at_its_deadline() -> Result<()> {
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    let mut locks = LockClient::new(client.channel.clone());
    grant(&client, &[0x10, 0x20]).await?;
    locks.lock(request("a", 0x10)).await?;
    let limited = [("grpc-timeout", "300m")];
    match raw::call(&member.client_url(), "/v3lockpb.Lock/Lock", &request("a", 0x20), &limited).await {
        Ok(status) => ensure!(
            (status.code(), status.message()) == (Code::DeadlineExceeded, "context deadline exceeded"),
            "{status:?}"
        ),
        // etcd resets the stream, which means the same to a client.
        Err(reset) => ensure!(!member.options().program.is_ours(), "{reset:?}"),
    }
    eventually("the key has gone", || async {
        client.get("a/20").await?.is_none().then_some(()).context("still there")
    })
    .await
}

/// A member that gets SIGTERM does not wait for locks. It deletes the keys of the calls that wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_calls_do_not_delay_the_stop_of_a_member() -> Result<()> {
    let mut member = Member::start(program()).await?;
    let client = member.connect().await?;
    let locks = LockClient::new(client.channel.clone());
    grant(&client, &[0x10, 0x20]).await?;
    locks.clone().lock(request("a", 0x10)).await?;
    let waiting = start_waiting_call(&client, "a/20", || start_lock(&locks, "a", 0x20)).await?;
    member.terminate().await?;
    let status = waiting.await?.err().context("a lock that another one holds")?;
    ensure!(status.code() == Code::Unavailable || !member.options().program.is_ours(), "{status:?}");
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(client.get("a/10").await?.is_some() && client.get("a/20").await?.is_none(), "the keys left");
    Ok(())
}
