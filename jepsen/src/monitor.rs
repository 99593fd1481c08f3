//! Records the terms and roles of the members, and the stalls of this process.

use std::time::Duration;

use proto::etcdserverpb::StatusResponse;
use tests::Client;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::history::{Nanos, Role};
use crate::stopwatch::{Stopwatch, nanos};

/// The tasks that watch the members and the machine.
pub struct Monitor {
    stop: watch::Sender<bool>,
    roles: JoinSet<Vec<Role>>,
    stalls: JoinHandle<Vec<(Nanos, Nanos)>>,
}

impl Monitor {
    /// Asks each member for its status, five times in an election timeout.
    pub fn start(cluster: &Cluster, clock: Stopwatch) -> Monitor {
        let (stop, stopped) = watch::channel(false);
        let election_timeout = cluster.election_timeout();
        let poll = |at| poll_roles(cluster.client(at), at, election_timeout, clock, stopped.clone());
        let roles = cluster.all().into_iter().map(poll).collect();
        let stalls = tokio::spawn(measure_stalls(election_timeout, clock, stopped));
        Monitor { stop, roles, stalls }
    }

    /// Stops the tasks. Gives the changes of roles and the stalls, both in order of time.
    pub async fn finish(self) -> (Vec<Role>, Vec<(Nanos, Nanos)>) {
        self.stop.send_replace(true);
        let mut roles = self.roles.join_all().await.concat();
        roles.sort_by_key(|role| role.at);
        (roles, self.stalls.await.expect("the task does not panic"))
    }
}

/// Whether a member names itself as the leader.
pub fn leads(status: &StatusResponse) -> bool {
    status.leader != 0 && status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
}

async fn poll_roles(
    client: Client,
    member: usize,
    election_timeout: Duration,
    clock: Stopwatch,
    stopped: watch::Receiver<bool>,
) -> Vec<Role> {
    let mut roles: Vec<Role> = Vec::new();
    while stopped.has_changed().is_ok_and(|changed| !changed) {
        if let Ok(Ok(status)) = timeout(election_timeout * 2, client.status()).await {
            let role = Role { at: clock.now(), member, term: status.raft_term, leads: leads(&status) };
            if roles.last().is_none_or(|last| (last.term, last.leads) != (role.term, role.leads)) {
                roles.push(role);
            }
        }
        sleep(election_timeout / 5).await;
    }
    roles
}

/// A stall is a short sleep that takes more than a quarter of the election timeout.
async fn measure_stalls(
    election_timeout: Duration,
    clock: Stopwatch,
    stopped: watch::Receiver<bool>,
) -> Vec<(Nanos, Nanos)> {
    let mut stalls = Vec::new();
    let mut before = clock.now();
    while stopped.has_changed().is_ok_and(|changed| !changed) {
        sleep(election_timeout / 25).await;
        let now = clock.now();
        if now - before > nanos(election_timeout / 4) {
            stalls.push((before, now));
        }
        before = now;
    }
    stalls
}
