//! Examines the cluster over the peer connections, for the page and for the metrics.
//!
//! All viewers share one examination. So many requests cost little, and cause no load on the other members.

mod gauges;

use std::sync::Arc;
use std::time::Duration;

use base::clock::unix_time;
use base::shutdown::stopped;
use bytes::Bytes;
use diagnosis::{Cluster, Fact, Member, Observer, Program, State};
use futures::future::{BoxFuture, join_all};
use node::Node;
use node::insight::Latest;
use node::reads::long_read::blocking;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::insight::{Health, HealthRequest};
use proto::peer::Method;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Code;

pub use self::gauges::update_certificates;

/// How long an examination is used again.
const AGE_MAX: Duration = Duration::from_secs(1);
/// The pause before each examination for the metrics. An alert then sees a fault at its next scrape, or the one after it.
const PAUSE: Duration = Duration::from_secs(10);

/// The answer of a member, or the state that the failure shows, and its reason.
type Answer<T> = Result<T, (State, String)>;

/// Lists the members, even before the state has them.
pub type Roster = Arc<dyn Fn() -> Vec<pb::Member> + Send + Sync>;

/// Examines the cluster of a member. Clones share the last result.
#[derive(Clone)]
pub struct Examiner {
    node: Node,
    roster: Roster,
    latest: Latest<Cluster>,
}

impl Examiner {
    /// An examiner that has not asked anybody yet.
    pub fn new(node: Node, roster: Roster) -> Self {
        Self { node, roster, latest: Latest::default() }
    }

    /// The member that examines.
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// The members of the cluster.
    pub(crate) fn members(&self) -> Vec<pb::Member> {
        (self.roster)()
    }

    /// Keeps the findings in the metrics up to date, until `stop` is true.
    pub fn export(self, mut stop: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let exporting = async {
                loop {
                    sleep(PAUSE).await;
                    if let Some(cluster) = self.latest(2 * self.time_limit()).await {
                        gauges::update_findings(&cluster);
                    }
                }
            };
            tokio::select! {
                () = stopped(&mut stop) => {}
                () = exporting => {}
            }
        })
    }

    /// A new examination, or the last one if the new one takes longer than `patience`.
    pub(crate) async fn latest(&self, patience: Duration) -> Option<Arc<Cluster>> {
        let examiner = self.clone();
        self.latest.get(AGE_MAX, patience, async move { Some(examiner.examine().await) }).await
    }

    /// The time for a member's answer: its trial read, and the way there and back.
    fn time_limit(&self) -> Duration {
        self.node.trial_read_timeout() * 3 / 2
    }

    /// Asks all members at the same time.
    async fn examine(&self) -> Cluster {
        let mut listed = self.members();
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        let began = unix_time().as_secs();
        let mut members = join_all(listed.iter().map(|member| self.ask(member))).await;
        add_lag(&mut members, began);
        let mut cluster = Cluster {
            observer: Observer::Member(self.node.member_id()),
            members,
            alarms: self.node.reader().alarms(),
            unix_seconds: unix_time().as_secs().cast_signed(),
            ..Cluster::default()
        };
        cluster.believe_witnesses();
        cluster
    }

    async fn ask(&self, listed: &pb::Member) -> Member {
        let node = &self.node;
        let asked = unix_time().as_secs_f64();
        let (status, health) = tokio::join!(self.status_of(listed.id), self.health_of(listed.id));
        let answered = unix_time().as_secs_f64();
        let mut member = Member::new(listed, Fact::default());
        member.asked_at = listed.peer_ur_ls.first().cloned().unwrap_or_default();
        match status {
            Ok(status) => member.status = Fact::known(status, answered),
            Err((state, reason)) => member.lose_status(state, reason),
        }
        if node.needs_defrag(listed.id) {
            member.program = Fact::known(Program::Etcd, answered);
        }
        match health {
            Ok(health) => {
                member.serving = Fact::unknown("it runs an earlier release");
                member.add_health(health, asked, answered);
            }
            Err((_, reason)) => {
                member.serving = Fact::unknown(&reason);
                member.health = Fact::Unknown(reason);
            }
        }
        member
    }

    async fn status_of(&self, member: u64) -> Answer<pb::StatusResponse> {
        if member != self.node.member_id() {
            return self.call(member, Method::Status, Bytes::new()).await;
        }
        // The sizes in it are read from the disk.
        let node = self.node.clone();
        let status = timeout(self.time_limit(), blocking(move || node.reported_status())).await;
        status.map_err(|_elapsed| self.silence())
    }

    async fn health_of(&self, member: u64) -> Answer<Health> {
        if member == self.node.member_id() {
            return Ok(self.node.tried_health(true).await);
        }
        self.call(member, Method::Health, HealthRequest { tries_read: true }.encode_to_vec().into()).await
    }

    async fn call<A: Message + Default>(&self, member: u64, method: Method, body: Bytes) -> Answer<A> {
        let raft = self.node.raft();
        let called = timeout(self.time_limit(), raft.call(member, method, body)).await;
        match called.map_err(|_elapsed| self.silence())? {
            Ok(answer) => A::decode(answer).map_err(|error| (State::NotReachable, error.to_string())),
            Err(status) => {
                let state = match status.code() {
                    // Its process has answered with a refusal.
                    Code::FailedPrecondition | Code::PermissionDenied => State::NotReachable,
                    _ if raft.is_refused_by(member) => State::NotRunning,
                    _ => State::Silent,
                };
                Err((state, raft.failure_of(member).unwrap_or_else(|| status.message().to_owned())))
            }
        }
    }

    fn silence(&self) -> (State, String) {
        (
            State::Silent,
            format!("no answer within {}", diagnosis::text::time(self.time_limit().as_secs_f64())),
        )
    }
}

/// Compares each member with the entries that the leader had applied at least a second before `began`. Without the leader's
/// report, nobody knows how many entries there are.
fn add_lag(members: &mut [Member], began: u64) {
    let Some(leader) =
        members.iter().filter(|member| member.leads()).find_map(|member| member.health.value())
    else {
        return;
    };
    let earlier = leader.recent.iter().filter(|interval| interval.end_unix_seconds < began);
    let applied = earlier.map(|interval| interval.applied).max().unwrap_or(0);
    for member in members {
        // A member of etcd does not report its progress on the peer port.
        if let Fact::Known { value: status, unix_seconds } = &member.status
            && status.header.is_some()
        {
            member.lag = Fact::known(applied.saturating_sub(status.raft_applied_index), *unix_seconds);
        }
    }
}
