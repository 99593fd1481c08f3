//! Starts and controls a cluster of members.
//!
//! Members have indexes, from 0 in the order in which they were created. A member keeps its index, name, ports and
//! directory, even when it gets a new ID. In one test process at most [`AT_ONCE`] clusters run at a time, apart from
//! those with [`Shape::without_turn`]. `tests/run` gives each test a process, and watches the load itself.

use std::fmt::Debug;
use std::future::Future;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use proto::etcdserverpb::{self as pb, MemberAddRequest};
use tempfile::TempDir;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::{Authority, Client, Member, Network, Options, Program};

/// How many clusters may run at a time. With more of them on two cores, elections are late because the CPU is busy.
pub const AT_ONCE: usize = 1;
/// How long [`eventually`] retries. A working cluster needs about a second for any step.
const PATIENCE: Duration = Duration::from_secs(60);

static TURNS: Semaphore = Semaphore::const_new(AT_ONCE);

/// The options of a cluster.
#[derive(Debug, Clone)]
pub struct Shape {
    /// The server to run.
    pub program: Program,
    /// The number of members at the start.
    pub members: usize,
    /// Additional flags of every member.
    pub args: Vec<String>,
    /// Environment variables of every member.
    pub env: Vec<(String, String)>,
    /// Whether members and clients use mutual TLS.
    pub tls: bool,
    /// Whether a [`Network`], which injects faults, connects the members.
    pub network: bool,
    /// `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// `--election-timeout`.
    pub election_ms: u64,
    /// Whether the cluster waits for its turn: only one such cluster runs at a time in this process.
    pub waits: bool,
    /// Gives each member an environment of its own, such as a network namespace. Without it, all members use the
    /// loopback interface.
    pub environments: Option<Arc<dyn Environments>>,
}

/// The environments of the members of a cluster: for example their network namespaces, disks and clocks.
pub trait Environments: Debug + Send + Sync {
    /// Prepares the environment of the member with index `at`, and sets the options that start the member in it.
    fn prepare(&self, at: usize, options: &mut Options) -> Result<()>;
}

impl Shape {
    /// A cluster of this size with short election timeouts, without TLS.
    pub fn new(program: Program, members: usize) -> Shape {
        Shape {
            program,
            members,
            args: Vec::new(),
            env: Vec::new(),
            tls: false,
            network: false,
            heartbeat_ms: 50,
            election_ms: 500,
            waits: true,
            environments: None,
        }
    }

    /// Like [`Shape::new`], with the program and the variables of these options.
    pub fn like(options: Options, members: usize) -> Shape {
        Shape { env: options.env, ..Shape::new(options.program, members) }
    }

    /// Adds a flag for every member.
    #[must_use]
    pub fn arg(mut self, flag: impl Into<String>) -> Shape {
        self.args.push(flag.into());
        self
    }

    /// Starts the cluster at once, even if other clusters run.
    #[must_use]
    pub fn without_turn(mut self) -> Shape {
        self.waits = false;
        self
    }

    /// With mutual TLS everywhere.
    #[must_use]
    pub fn with_tls(mut self) -> Shape {
        self.tls = true;
        self
    }

    /// With a [`Network`] between the members.
    #[must_use]
    pub fn with_network(mut self) -> Shape {
        self.network = true;
        self
    }
}

/// The members of a cluster, running or not.
pub struct Cluster {
    shape: Shape,
    members: Vec<Member>,
    clients: Vec<Client>,
    network: Option<Network>,
    authority: Option<Authority>,
    dir: TempDir,
    finished: bool,
    _turn: Option<SemaphorePermit<'static>>,
}

impl Cluster {
    /// Starts all members and waits until they serve and follow one leader.
    pub async fn start(shape: Shape) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(shape).await?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    /// Starts all members, which must be stopped, and waits until they serve. Returns the leader's index.
    pub async fn start_all(&mut self) -> Result<usize> {
        for member in &mut self.members {
            member.spawn()?;
        }
        self.ready().await
    }

    /// Creates the members of a cluster without starting them.
    pub async fn prepare(shape: Shape) -> Result<Cluster> {
        let turn = match shape.waits {
            true => Some(TURNS.acquire().await.expect("the semaphore is never closed")),
            false => None,
        };
        let dir = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        let authority = if shape.tls { Some(Authority::new(dir.path())?) } else { None };
        let network = shape.network.then(Network::new);
        let mut cluster = Cluster {
            members: Vec::new(),
            clients: Vec::new(),
            network,
            authority,
            dir,
            finished: false,
            _turn: turn,
            shape,
        };
        for _ in 0..cluster.shape.members {
            cluster.create_member().await?;
        }
        let all = cluster.initial_cluster(cluster.members.iter().map(Member::peer_url));
        for member in &mut cluster.members {
            member.options_mut().initial_cluster = Some(all.clone());
        }
        Ok(cluster)
    }

    /// Waits until every running member serves and all follow one leader. Returns the leader's index.
    pub async fn ready(&mut self) -> Result<usize> {
        for member in &mut self.members {
            if member.runs() {
                member.ready().await?;
            }
        }
        self.leader().await
    }

    /// How many members there are, running or not.
    #[expect(clippy::len_without_is_empty, reason = "a cluster is never empty")]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// The indexes of all members except these.
    pub fn others(&self, but: &[usize]) -> Vec<usize> {
        (0..self.len()).filter(|at| !but.contains(at)).collect()
    }

    /// A client of one member. It connects at the first request, and all its copies share the connection.
    pub fn client(&self, at: usize) -> Client {
        self.clients[at].clone()
    }

    /// The clients of all members.
    pub fn clients(&self) -> Vec<Client> {
        self.clients.clone()
    }

    /// The client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::client_url).collect()
    }

    /// The network between the members.
    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the shape asked for a network")
    }

    /// The authority that signs the members' certificates.
    pub fn authority(&self) -> &Authority {
        self.authority.as_ref().expect("the shape asked for TLS")
    }

    /// A directory that is deleted with the cluster.
    pub fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// The ID of a running member.
    pub async fn id(&self, at: usize) -> Result<u64> {
        let status = eventually("the ID of a member", || async { Ok(self.clients[at].status().await?) });
        Ok(status.await?.header.unwrap_or_default().member_id)
    }

    /// Waits until all members that run and are not paused agree on a leader. Returns the leader's index.
    pub async fn leader(&mut self) -> Result<usize> {
        let running: Vec<usize> =
            (0..self.len()).filter(|&at| self.members[at].runs() && !self.members[at].is_paused()).collect();
        self.leader_among(&running).await
    }

    /// Waits until these members agree that one of them is the leader. Returns the leader's index.
    pub async fn leader_among(&self, some: &[usize]) -> Result<usize> {
        eventually("members agree on a leader", || async move {
            let mut seen = Vec::new();
            for &at in some {
                let status = timeout(Duration::from_secs(1), self.clients[at].status())
                    .await
                    .with_context(|| format!("member {at} does not answer"))??;
                seen.push((at, status.header.unwrap_or_default().member_id, status.leader, status.raft_term));
            }
            let (_, _, leader, term) = *seen.first().context("no members were asked")?;
            ensure!(seen.iter().all(|s| s.2 == leader && s.3 == term), "no agreement: {seen:x?}");
            let found = seen.iter().find(|s| s.1 == leader);
            Ok(found.with_context(|| format!("the leader is not among them: {seen:x?}"))?.0)
        })
        .await
    }

    /// Does not print the members' logs when the cluster is dropped. For callers that read the logs themselves.
    pub fn hide_logs(&mut self) {
        self.finished = true;
    }

    /// Creates one more member with ports and a directory, without starting it. Returns its index. The cluster does not
    /// know the member until [`Cluster::add`].
    pub async fn create_member(&mut self) -> Result<usize> {
        let at = self.len();
        let mut options = Options::new(self.shape.program.clone());
        options.name = format!("m{at}");
        options.args = vec![
            format!("--heartbeat-interval={}", self.shape.heartbeat_ms),
            format!("--election-timeout={}", self.shape.election_ms),
        ];
        options.args.extend(self.shape.args.iter().cloned());
        options.env.clone_from(&self.shape.env);
        if let Some(authority) = &self.authority {
            let certificate = authority.issue(&format!("m{at}"))?;
            options.tls = Some(certificate.clone());
            options.peer_tls = Some(certificate);
        }
        if let Some(environments) = &self.shape.environments {
            environments.prepare(at, &mut options)?;
        }
        let mut member = Member::prepare(options)?;
        if let Some(network) = &self.network {
            let port = network.attach(member.process(), member.peer_port()).await?;
            let scheme = if self.shape.tls { "https" } else { "http" };
            member.options_mut().peer_url = Some(format!("{scheme}://127.0.0.1:{port}"));
        }
        self.clients.push(Client::lazy(&member.client_url(), member.options_mut().tls.as_ref())?);
        self.members.push(member);
        Ok(at)
    }

    /// Adds a member to the cluster through the member `via`, and prepares its first start. Returns the new member's
    /// ID.
    ///
    /// Retries, because a cluster refuses changes until its members have been connected for 5 s.
    pub async fn add(&mut self, at: usize, learner: bool, via: usize) -> Result<u64> {
        let request = MemberAddRequest { peer_ur_ls: vec![self.members[at].peer_url()], is_learner: learner };
        let added = eventually("a member is added", || async {
            match self.clients[via].cluster.clone().member_add(request.clone()).await {
                Ok(added) => Ok(Ok(added.into_inner())),
                Err(status) if status.code() == tonic::Code::Unavailable => Err(status.into()),
                Err(status) => Ok(Err(status)),
            }
        })
        .await??;
        let urls = added.members.iter().flat_map(|member| member.peer_ur_ls.clone());
        let cluster = self.initial_cluster(urls);
        let options = self.members[at].options_mut();
        options.initial_cluster = Some(cluster);
        options.args.retain(|flag| !flag.starts_with("--initial-cluster-state"));
        options.args.push("--initial-cluster-state=existing".to_owned());
        Ok(added.member.context("the response has no new member")?.id)
    }

    /// Adds a learner that runs this program with these further flags, without starting it. Returns its index.
    pub async fn add_learner(&mut self, program: Program, flags: &[&str]) -> Result<usize> {
        let at = self.create_member().await?;
        let options = self.members[at].options_mut();
        options.program = program;
        options.args.extend(flags.iter().map(ToString::to_string));
        self.add(at, true, 0).await?;
        Ok(at)
    }

    /// Removes a member through the member `via`. Retries, because a cluster refuses changes until its members have
    /// been connected for 5 s.
    pub async fn remove(&self, id: u64, via: usize) -> Result<pb::MemberRemoveResponse> {
        eventually("a member is removed", || async {
            let request = pb::MemberRemoveRequest { id };
            Ok(self.clients[via].cluster.clone().member_remove(request).await?.into_inner())
        })
        .await
    }

    /// Ends a successful test: checks that all running voters have the same data and the same list of members.
    pub async fn finish(mut self) -> Result<()> {
        let mut running = Vec::new();
        for at in 0..self.len() {
            if self.members[at].runs() {
                running.push(at);
            }
        }
        let mut voters = Vec::new();
        for at in running {
            let status = eventually("a member answers", || async { Ok(self.clients[at].status().await?) });
            if !status.await?.is_learner {
                voters.push(at);
            }
        }
        let mut seen = Vec::new();
        let mut revision = 0;
        for at in voters {
            // After a linearizable read the member has every acknowledged write.
            let read = || async { Ok(self.clients[at].count("\u{1}").await?) };
            eventually("a linearizable read", read).await?;
            if revision == 0 {
                revision = self.clients[at].hash_kv(0).await?.header.unwrap_or_default().revision;
            }
            let hash = self.clients[at].hash_kv(revision).await?;
            let members = eventually("members", || async { Ok(self.clients[at].members(true).await?) });
            seen.push((at, hash.hash, hash.compact_revision, hash.hash_revision, members.await?.members));
        }
        for pair in seen.windows(2) {
            let a = &pair[0];
            let b = &pair[1];
            ensure!(
                // etcd 3.5 does not report the hashed revision.
                (a.1, a.2) == (b.1, b.2) && (a.3 == b.3 || a.3.min(b.3) == 0),
                "hash, compacted and hashed revision of member {}: {:?}, of member {}: {:?}",
                a.0,
                (a.1, a.2, a.3),
                b.0,
                (b.1, b.2, b.3)
            );
            ensure!(a.4 == b.4, "members as {} knows them: {:?}; as {}: {:?}", a.0, a.4, b.0, b.4);
        }
        self.finished = true;
        Ok(())
    }

    /// The value of `--initial-cluster` for these peer URLs.
    fn initial_cluster(&self, urls: impl Iterator<Item = String>) -> String {
        let name = |url: &str| {
            let member = self.members.iter().find(|member| member.peer_url() == url);
            member.map_or("unknown", Member::name).to_owned()
        };
        urls.map(|url| format!("{}={url}", name(&url))).collect::<Vec<_>>().join(",")
    }
}

impl Index<usize> for Cluster {
    type Output = Member;

    fn index(&self, at: usize) -> &Member {
        &self.members[at]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, at: usize) -> &mut Member {
        &mut self.members[at]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // After a panic, each member prints its own log when it is dropped.
        if !self.finished && !std::thread::panicking() {
            for member in &self.members {
                eprintln!("--- last lines of {} ---\n{}", member.name(), member.log_tail());
            }
        }
    }
}

/// Retries until `attempt` succeeds, for up to a minute. After that, returns the last error.
pub async fn eventually<T, F>(what: &str, mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + PATIENCE;
    loop {
        let result = match timeout(Duration::from_secs(15), attempt()).await {
            Ok(result) => result,
            Err(_) => Err(anyhow!("no answer in 15 s")),
        };
        match result {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("not within {PATIENCE:?}: {what}")));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}
