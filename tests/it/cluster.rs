//! Tests of clusters, with and without failures.

pub mod auto_membership;
mod basics;
mod bootstrap;
pub mod catch_up;
mod changes;
mod crashed_leader;
mod data_check;
mod dialling;
mod disaster;
mod discovery;
mod disk_hang;
pub mod divergence;
mod failover;
mod group_commit;
mod histories;
mod leadership;
mod leases;
mod links;
mod load;
mod membership;
mod metrics;
mod partition;
mod peers;
mod preference;
mod removal;
mod replicas;
mod rolling;
mod slow_links;
mod twin;
mod votes;
pub mod watcher;

use std::future::Future;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use proto::etcdserverpb::MoveLeaderRequest;
use tests::{Cluster, Program, Shape, eventually};
use tonic::{Code, Request, Status};

use crate::program;

/// The timeout of a proposal or a read index in etcd: 5 s and two election timeouts, here 6 s.
const REQUEST_MAX: Duration = Duration::from_secs(6);

/// The options for a cluster of the server under test.
fn shape(members: usize) -> Shape {
    Shape::new(program(), members)
}

/// The server of the last release.
pub fn released() -> Result<Program> {
    let path = std::env::var_os("RELEASED_ETCD_BIN").context("RELEASED_ETCD_BIN is not set")?;
    Ok(Program::at(path.into(), true))
}

/// A request that fails if the member has no leader, as with `clientv3.WithRequireLeader`.
fn with_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("plain ASCII"));
    request
}

/// Waits for a response, and returns an error if it takes longer than `limit`.
async fn within<T>(limit: Duration, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(limit, answer).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("the test waits no longer")))
}

/// Checks that the response is an error with this code and text.
#[track_caller]
fn refused<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, text: &str) -> Result<()> {
    let place = std::panic::Location::caller();
    match answer {
        Err(status) if status.code() == code && status.message() == text => Ok(()),
        Err(status) => {
            Err(anyhow!("{place}: {:?} {:?}, not {code:?} {text:?}", status.code(), status.message()))
        }
        Ok(answer) => Err(anyhow!("{place}: {answer:?}, not {code:?} {text:?}")),
    }
}

/// Makes a member the leader, and waits until all members know.
pub async fn move_leader(cluster: &mut Cluster, to: usize) -> Result<()> {
    let target_id = cluster.id(to).await?;
    for _ in 0..50 {
        let leader = cluster.leader().await?;
        if leader == to {
            return Ok(());
        }
        let request = MoveLeaderRequest { target_id };
        // The leader refuses if the other member has not caught up, and it may change in the meantime.
        if let Err(status) = cluster.client(leader).maintenance.move_leader(request).await {
            eprintln!("moving the leader from {leader} to {to}: {status}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    Err(anyhow!("member {to} does not become the leader"))
}

/// Copies the directories of these members, one after the other. [`put_copies_back`] uses the copies.
async fn copy_directories(cluster: &mut Cluster, members: &[usize]) -> Result<()> {
    for &at in members {
        cluster[at].terminate().await?;
        tests::files::copy(&cluster[at].data_dir(), &cluster[at].dir().join("copy"))?;
        cluster[at].start_again().await?;
    }
    Ok(())
}

/// Starts these members on their old copies. They keep the ID of their history, and have forgotten its later entries.
async fn put_copies_back(cluster: &mut Cluster, members: &[usize]) -> Result<()> {
    for &at in members {
        cluster[at].kill().await?;
        tests::files::copy(&cluster[at].dir().join("copy"), &cluster[at].data_dir())?;
    }
    members.iter().try_for_each(|&at| cluster[at].spawn())
}

/// Retries a put until it succeeds, and returns the revision.
async fn put_eventually(cluster: &Cluster, at: usize, key: &str, value: &str) -> Result<i64> {
    let client = cluster.client(at);
    let put = || async { Ok(within(Duration::from_secs(2), client.put(key, value)).await?.revision) };
    eventually("a put", put).await
}
