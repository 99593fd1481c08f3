//! Kills the leader while clients use the other members.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use tests::{Client, Cluster};
use tokio::time::{sleep, timeout};

/// After this time without a response, the probe uses another member. etcd loses a write that it has sent to a dead leader.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The clients run for this time before the kill. The member that was killed before catches up meanwhile.
const WARM_UP: Duration = Duration::from_secs(2);
/// The pause between two calls of a client.
const PAUSE: Duration = Duration::from_millis(1);

/// The cost of one kill.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    /// The time from the signal until a new write is acknowledged.
    pub pause: Duration,
    /// The calls that have failed although their clients waited.
    pub failed_calls: usize,
}

#[derive(Debug, Clone, Copy)]
enum Call {
    Put,
    Read,
    KeepAlive(i64),
}

/// Kills the leader. Each other member has clients that put, read and keep a lease alive. Starts the killed member again.
///
/// # Errors
/// When the cluster does not recover.
pub async fn failover(cluster: &mut Cluster) -> Result<Failover> {
    let leader = cluster.leader().await?;
    let survivors: Vec<Client> = cluster.others(&[leader]).into_iter().map(|at| cluster.client(at)).collect();
    let lease = cluster.client(leader).lease.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 }).await?;
    let calls = [Call::Put, Call::Read, Call::KeepAlive(lease.get_ref().id)];
    let stop = AtomicBool::new(false);
    let clients = survivors.iter().flat_map(|client| calls.map(|call| count_failures(client, call, &stop)));
    let killing = async {
        sleep(WARM_UP).await;
        let killed = Instant::now();
        let resumed = async {
            cluster[leader].kill().await?;
            until_a_write_succeeds(&survivors).await
        };
        let pause = resumed.await.map(|()| killed.elapsed());
        stop.store(true, Ordering::Relaxed);
        pause
    };
    let (failures, pause) = tokio::join!(join_all(clients), killing);
    cluster[leader].start_again().await?;
    Ok(Failover { pause: pause?, failed_calls: failures.into_iter().sum() })
}

async fn until_a_write_succeeds(survivors: &[Client]) -> Result<()> {
    let began = Instant::now();
    for client in survivors.iter().cycle() {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, client.put("probe", "")).await {
            break;
        }
        ensure!(began.elapsed() < Duration::from_secs(60), "no write for a minute");
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Repeats a call until `stop` is true.
async fn count_failures(client: &Client, call: Call, stop: &AtomicBool) -> usize {
    let mut failures = 0;
    while !stop.load(Ordering::Relaxed) {
        if let Err(error) = call.make(client).await {
            eprintln!("{call:?}: {error:#}");
            failures += 1;
        }
        sleep(PAUSE).await;
    }
    failures
}

impl Call {
    async fn make(self, client: &Client) -> Result<()> {
        match self {
            Self::Put => drop(client.put("k", "v").await?),
            Self::Read => drop(client.get("k").await?),
            Self::KeepAlive(id) => {
                let requests = futures::stream::iter([LeaseKeepAliveRequest { id }]);
                let mut answers = client.lease.clone().lease_keep_alive(requests).await?.into_inner();
                ensure!(answers.message().await?.context("no answer")?.ttl > 0, "the lease has expired");
            }
        }
        Ok(())
    }
}
