//! The cluster under test: real processes of Quorate or etcd, each in its own
//! network namespace.
//!
//! Members have numbers. A number keeps its address, even if the member is
//! removed and added again. If namespaces are not available, members are on the
//! loopback interface behind proxies, and [`Cluster::network`] gives the
//! reason.
//!
//! A member that ended by itself is noticed when it is next killed or started,
//! and recorded in [`Cluster::deaths`].

mod access;
mod conditions;
mod members;
mod mixed;
mod shape;
mod site;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;
use proto::etcdserverpb::{CompactionRequest, StatusResponse};
use rand::rngs::StdRng;
use tests::{Caller, Client, LinkFaults, Member, Program, eventually};
use tokio::time::{timeout, timeout_at};

use crate::client::{Address, ask, outcome_of};
use crate::clock::Clock;
use crate::disk::{Disk, Loss, Lost};
use crate::history::{Action, Conditions, End, Outcome};
use crate::monitor::leads;
use crate::net::{CLIENTS, Counts, Link, Namespaces};

pub use shape::Shape;
use site::Site;

/// The longest time a healthy member takes to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The longest time a cluster with a quorum may be without a leader, even on a busy machine.
const ELECTION_MAX: Duration = Duration::from_secs(20);

/// A write by the nemesis.
#[derive(Debug)]
pub struct NemesisWrite {
    /// The member that got the request.
    pub member: usize,
    /// When the request was sent.
    pub began: Instant,
    /// When the response or the error arrived.
    pub ended: Instant,
    /// The request.
    pub action: Action,
    /// The outcome.
    pub outcome: Outcome,
}

/// Wrong behaviour of a member that the nemesis saw, and that no history shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the anomaly.
    pub name: &'static str,
    /// A description for people.
    pub what: String,
}

/// The members of a cluster, running or not.
pub struct Cluster {
    inner: tests::Cluster,
    site: Arc<Site>,
    network: String,
    program: Program,
    /// The member that stays a learner.
    learner: Option<usize>,
    /// The server that replaces some members of etcd.
    mixed: Option<Program>,
    /// Whether each member should be running.
    wanted: Vec<bool>,
    /// Whether each member is part of the cluster.
    belongs: Vec<bool>,
    deaths: Vec<String>,
    /// The number of damaged members that have repaired themselves.
    pub repairs: usize,
    violations: Vec<Violation>,
    nemesis_writes: Vec<NemesisWrite>,
    compactions: Vec<(Instant, i64)>,
    leaps: Vec<(Instant, Instant, Duration)>,
    election_timeout: Duration,
    /// The links that have faults.
    links: Mutex<HashMap<(usize, usize), Link>>,
    conditions: Vec<(Instant, Conditions)>,
}

impl Cluster {
    /// Starts all members, and waits until they serve requests and follow the same leader.
    pub async fn start(shape: Shape) -> Result<Cluster> {
        let (namespaces, network) = match shape.loopback {
            true => (None, "loopback with proxies, as requested".to_owned()),
            false => match Namespaces::new(shape.seed) {
                Ok(namespaces) => (Some(namespaces), "a network namespace for each member".to_owned()),
                Err(why) => {
                    (None, format!("loopback with proxies, because namespaces are not available: {why:#}"))
                }
            },
        };
        if namespaces.is_none() && !shape.loopback {
            tests::skipped("network namespaces", &network);
        }
        let mut site = Site::new(namespaces, shape.disks, shape.clocks, shape.env, shape.open_files);
        if shape.certificates {
            site.require_certificates()?;
        }
        let site = Arc::new(site);
        let mut inner = tests::Shape::new(shape.program.clone(), shape.members).without_turn();
        inner.args = shape.args;
        // Nemeses add a learner too.
        inner.args.extend(shape.learner.as_ref().map(|_| "--max-learners=2".to_owned()));
        inner.heartbeat_ms = shape.heartbeat_ms;
        inner.election_ms = shape.election_ms;
        inner.network = site.namespaces.is_none();
        inner.environments = Some(Arc::clone(&site) as Arc<dyn tests::Environments>);
        let mut inner = tests::Cluster::prepare(inner).await?;
        inner.hide_logs();
        let wanted = vec![true; inner.len()];
        let belongs = vec![true; inner.len()];
        let mut cluster = Cluster {
            inner,
            site,
            network,
            program: shape.program,
            learner: None,
            mixed: shape.mixed,
            wanted,
            belongs,
            deaths: Vec::new(),
            repairs: 0,
            violations: Vec::new(),
            nemesis_writes: Vec::new(),
            compactions: Vec::new(),
            leaps: Vec::new(),
            election_timeout: Duration::from_millis(shape.election_ms),
            links: Mutex::default(),
            conditions: Vec::new(),
        };
        for at in cluster.all() {
            cluster.inner[at].spawn()?;
        }
        for at in cluster.all() {
            // A member that has already ended gives its reason here.
            cluster.inner[at].ready().await?;
        }
        cluster.inner.ready().await?;
        if cluster.is_mixed() {
            cluster.mix(shape.seed).await?;
        }
        if let Some(program) = shape.learner {
            cluster.start_learner(program).await?;
        }
        Ok(cluster)
    }

    /// The kind of network, for the report.
    pub fn network(&self) -> &str {
        &self.network
    }

    /// The server under test.
    pub fn program(&self) -> &Program {
        &self.program
    }

    /// The number of members, running or not.
    #[expect(clippy::len_without_is_empty, reason = "a cluster always has members")]
    pub fn len(&self) -> usize {
        self.all().len()
    }

    /// The numbers of all members, except removed ones.
    pub fn all(&self) -> Vec<usize> {
        (0..self.inner.len()).filter(|&at| self.belongs[at]).collect()
    }

    /// The numbers of the members that run and are not paused.
    pub fn awake(&mut self) -> Vec<usize> {
        let all = self.all();
        all.into_iter().filter(|&at| self.inner[at].runs() && !self.inner[at].is_paused()).collect()
    }

    /// The numbers of the members that are down or paused.
    pub fn asleep(&mut self) -> Vec<usize> {
        let awake = self.awake();
        self.all().into_iter().filter(|at| !awake.contains(at)).collect()
    }

    /// The most members that may fail while the others still form a quorum.
    pub fn minority(&self) -> usize {
        (self.voters().len() - 1) / 2
    }

    /// The address of a member.
    pub fn address(&self, at: usize) -> Address {
        Address { url: self.inner[at].client_url(), certificate: self.inner[at].options().tls.clone() }
    }

    /// The addresses of all members.
    pub fn endpoints(&self) -> Vec<Address> {
        (0..self.inner.len()).map(|at| self.address(at)).collect()
    }

    /// A client of one member that connects when needed; all clients of a member share the connection.
    pub fn client(&self, at: usize) -> Client {
        self.inner.client(at)
    }

    /// A member: its process, directory and flags.
    pub fn member(&self, at: usize) -> &Member {
        &self.inner[at]
    }

    /// A member, whose flags can be changed before the next start.
    pub fn member_mut(&mut self, at: usize) -> &mut Member {
        &mut self.inner[at]
    }

    /// The data directory of a member.
    pub fn data_dir(&self, at: usize) -> PathBuf {
        self.inner[at].data_dir()
    }

    /// The last lines a member printed.
    pub fn log_tail(&self, at: usize) -> String {
        self.inner[at].log_tail()
    }

    /// Copies the logs of all members to `dir`: from every start, and also of removed members.
    pub fn keep_logs(&self, dir: &Path) -> Result<()> {
        for at in 0..self.inner.len() {
            self.inner[at].copy_logs(&dir.join(format!("m{at}")))?;
        }
        Ok(())
    }

    /// Describes the members that ended by themselves, each with its last log lines.
    pub fn deaths(&self) -> &[String] {
        &self.deaths
    }

    /// Records wrong behaviour of a member that the nemesis saw.
    pub fn report_violation(&mut self, name: &'static str, what: String) {
        self.violations.push(Violation { name, what });
    }

    /// All violations from [`Cluster::report_violation`].
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Sends writes of the nemesis to one member, all at once. They go into the history, whatever their outcome.
    ///
    /// # Errors
    /// If one of them failed.
    pub async fn write(&mut self, via: usize, actions: Vec<Action>) -> Result<()> {
        let channel = self.client(via).channel;
        let written = actions.into_iter().map(|action| async {
            let began = Instant::now();
            let outcome = match ask(channel.clone(), &Caller::nobody(), &action).await {
                Ok(answer) => Outcome::Done(answer),
                Err(status) => outcome_of(&action, &status),
            };
            NemesisWrite { member: via, began, ended: Instant::now(), action, outcome }
        });
        let written = join_all(written).await;
        let failed = written.iter().find(|written| !matches!(written.outcome, Outcome::Done(_)));
        let failed = failed.map(|written| format!("{:?}", written.outcome));
        self.nemesis_writes.extend(written);
        failed.map_or(Ok(()), |why| bail!("a write of the nemesis: {why}"))
    }

    /// All writes from [`Cluster::write`].
    pub fn nemesis_writes(&self) -> &[NemesisWrite] {
        &self.nemesis_writes
    }

    /// Records that from now on revisions up to this one may be compacted.
    pub fn note_compaction(&mut self, revision: i64) {
        self.compactions.push((Instant::now(), revision));
    }

    /// Sends a compaction to one member. It may be executed even if this fails.
    pub async fn compact(&mut self, via: usize, revision: i64, physical: bool) -> Result<()> {
        self.note_compaction(revision);
        self.client(via).kv.compact(CompactionRequest { revision, physical }).await?;
        Ok(())
    }

    /// Records that monotonic clocks jumped forward between `began` and now, by at most `most`.
    pub fn note_leap(&mut self, began: Instant, most: Duration) {
        self.leaps.push((began, Instant::now(), most));
    }

    /// All clock jumps: begin, end, and the largest possible jump.
    pub fn leaps(&self) -> &[(Instant, Instant, Duration)] {
        &self.leaps
    }

    /// All recorded compactions: when they were requested, and up to which revision.
    pub fn compactions(&self) -> &[(Instant, i64)] {
        &self.compactions
    }

    /// The statuses of all members that answer, with their numbers.
    pub async fn statuses(&self) -> Vec<(usize, StatusResponse)> {
        let asked = self.all().into_iter().map(|at| async move {
            let status = timeout(ANSWER_MAX, self.client(at).status()).await.ok()?.ok()?;
            Some((at, status))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// The member that reports itself as the leader, in the latest term; `None` if no member does.
    pub async fn leader(&self) -> Option<usize> {
        let statuses = self.statuses().await;
        let leaders = statuses.iter().filter(|(_, status)| leads(status));
        leaders.max_by_key(|(_, status)| status.raft_term).map(|(at, _)| *at)
    }

    /// The leader, as in [`Cluster::leader`]; waits for an election if necessary.
    pub async fn some_leader(&self) -> Result<usize> {
        let elected = timeout(ELECTION_MAX, async {
            loop {
                if let Some(leader) = self.leader().await {
                    return leader;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        elected.await.map_err(|_| anyhow!("no leader within {ELECTION_MAX:?}"))
    }

    /// Kills the process of a member. Does nothing if the member is down.
    pub async fn kill(&mut self, at: usize) -> Result<()> {
        self.notice_death(at);
        self.wanted[at] = false;
        match self.inner[at].runs() {
            true => self.inner[at].kill().await,
            false => Ok(()),
        }
    }

    /// Stops a running member with SIGTERM.
    pub async fn terminate(&mut self, at: usize) -> Result<()> {
        self.may_die(at);
        self.inner[at].terminate().await.map(drop)
    }

    /// Starts a member that is down, and waits until it is ready, as far as that is possible without its peers.
    pub async fn start_again(&mut self, at: usize) -> Result<()> {
        self.spawn(at)?;
        self.inner[at].ready().await
    }

    /// Starts several members at once, as [`Cluster::start_again`] does: they may need each other.
    pub async fn start_all_again(&mut self, some: &[usize]) -> Result<()> {
        for &at in some {
            self.spawn(at)?;
        }
        for &at in some {
            self.inner[at].ready().await?;
        }
        Ok(())
    }

    fn spawn(&mut self, at: usize) -> Result<()> {
        self.notice_death(at);
        self.wanted[at] = true;
        if self.inner[at].runs() {
            return Ok(());
        }
        if let Some(clock) = &mut self.site.members()[at].clock {
            clock.reset()?;
        }
        self.inner[at].spawn()
    }

    /// Starts a member that may refuse to start; if it does, gives its last log line.
    pub async fn try_start(&mut self, at: usize, limit: Duration) -> Result<Option<String>> {
        Ok(self.try_start_all(&[at], limit).await?.pop().flatten())
    }

    /// Starts several members at once, as [`Cluster::try_start`] does: they may need each other.
    pub async fn try_start_all(&mut self, some: &[usize], limit: Duration) -> Result<Vec<Option<String>>> {
        for &at in some {
            self.spawn(at)?;
            self.wanted[at] = false;
        }
        let deadline = tokio::time::Instant::now() + limit;
        let mut refused = Vec::new();
        for &at in some {
            refused.push(match timeout_at(deadline, self.inner[at].ready()).await {
                Ok(Ok(())) => None,
                Ok(Err(_)) => Some(self.log_tail(at).lines().last().unwrap_or_default().to_owned()),
                Err(_) => Some(format!("not ready in {limit:?}")),
            });
        }
        Ok(refused)
    }

    /// From now on it is no anomaly if the member ends by itself.
    pub fn may_die(&mut self, at: usize) {
        self.notice_death(at);
        self.wanted[at] = false;
    }

    fn notice_death(&mut self, at: usize) {
        if self.wanted[at] && !self.inner[at].runs() {
            self.deaths.push(format!("member {at} ended by itself:\n{}", self.inner[at].log_tail()));
            self.wanted[at] = false;
        }
    }

    /// Simulates a crash of the machines of some members: kills the processes and drops unsynced data from the disks.
    pub async fn crash(&mut self, some: &[usize], loss: Loss, rng: &mut StdRng) -> Result<Vec<Lost>> {
        for &at in some {
            self.kill(at).await?;
        }
        let crash = |&at: &usize| self.with_disk(at, |disk| disk.crash(loss, rng))?;
        some.iter().map(crash).collect()
    }

    /// Whether members have simulated disks, which can lose data, fill up and hang.
    pub fn has_disks(&self) -> bool {
        self.site.members().iter().all(|member| member.disk.is_some())
    }

    /// Why members have no simulated disks.
    pub fn why_no_disks(&self) -> &str {
        self.site.why_no_disks()
    }

    /// Calls a function with the disk of a member.
    pub fn with_disk<T>(&self, at: usize, with: impl FnOnce(&mut Disk) -> T) -> Result<T> {
        let mut members = self.site.members();
        Ok(with(members[at].disk.as_mut().context("the cluster has no simulated disks")?))
    }

    /// Whether members have their own clocks.
    pub fn has_clocks(&self) -> bool {
        self.site.members().iter().all(|member| member.clock.is_some())
    }

    /// Why members have no clocks of their own.
    pub fn why_no_clocks(&self) -> &str {
        self.site.why_no_clocks()
    }

    pub(crate) fn site(&self) -> Arc<Site> {
        Arc::clone(&self.site)
    }

    /// Calls a function with the clock of a member.
    pub fn with_clock<T>(&self, at: usize, with: impl FnOnce(&mut Clock) -> T) -> Result<T> {
        let mut members = self.site.members();
        Ok(with(members[at].clock.as_mut().context("the cluster has no clocks of its own")?))
    }

    /// Pauses the process of a member, and waits until all its threads have stopped.
    pub async fn pause(&mut self, at: usize) -> Result<()> {
        if !self.inner[at].runs() {
            return Ok(());
        }
        self.inner[at].pause()?;
        eventually("a process stops", || async {
            ensure!(self.inner[at].is_paused());
            Ok(())
        })
        .await
    }

    /// Resumes a paused member.
    pub fn resume(&mut self, at: usize) -> Result<()> {
        match self.inner[at].runs() {
            true => self.inner[at].resume(),
            false => Ok(()),
        }
    }

    /// Whether the network can lose single packets; proxies can only cut or delay a whole link.
    pub fn has_packets(&self) -> bool {
        self.site.namespaces.is_some()
    }

    /// Sets the link from one member to another, in this direction.
    pub fn set_link(&self, from: usize, to: usize, link: Link) -> Result<()> {
        match &self.site.namespaces {
            Some(namespaces) => namespaces.switch().set(from, to, link),
            None if from == CLIENTS || to == CLIENTS => bail!("no proxy is between clients and members"),
            None => {
                ensure!(link.works_on_streams(), "a proxy does not do {link:?}");
                self.inner.network().set(
                    from,
                    to,
                    LinkFaults { cut: link.cut, delay: link.delay, ..LinkFaults::default() },
                );
            }
        }
        self.links().insert((from, to), link);
        Ok(())
    }

    fn links(&self) -> MutexGuard<'_, HashMap<(usize, usize), Link>> {
        self.links.lock().expect("the lock is not poisoned")
    }

    /// Counts of the packets from one member to another; `None` if the network consists of proxies.
    pub fn link_counts(&self, from: usize, to: usize) -> Option<Counts> {
        Some(self.site.namespaces.as_ref()?.switch().counts(from, to))
    }

    /// Removes all network faults.
    pub fn heal_network(&self) {
        self.links().clear();
        match &self.site.namespaces {
            Some(namespaces) => namespaces.switch().heal(),
            None => self.inner.network().heal(),
        }
    }

    /// Removes all faults, starts all members that are down, and waits until all follow one leader.
    pub async fn heal_all(&mut self) -> Result<()> {
        self.heal_network();
        self.heal_environments()?;
        for at in self.all() {
            self.resume(at)?;
        }
        let all = self.all();
        self.start_all_again(&all).await?;
        self.inner.leader_among(&all).await.context("after everything was healed")?;
        Ok(())
    }

    /// Removes all disk faults, and sets the wall clocks of all members to the machine's.
    pub fn heal_environments(&self) -> Result<()> {
        for member in self.site.members().iter_mut() {
            if let Some(disk) = &member.disk {
                disk.heal();
            }
            if let Some(clock) = &mut member.clock {
                clock.set_wall(0)?;
            }
        }
        Ok(())
    }

    /// Heals everything, and gets the hash of the same revision from each member.
    ///
    /// A checker compares the hashes.
    pub async fn finish(&mut self) -> Result<Vec<End>> {
        self.heal_all().await?;
        let mut revision = 0;
        for at in self.all() {
            // After a linearizable read, a member has applied all acknowledged writes.
            let client = self.client(at);
            let read = || async { Ok(client.count("\u{1}").await?) };
            eventually("a linearizable read of each member", read).await?;
            let now = client.hash_kv(0).await?.header.unwrap_or_default().revision;
            revision = revision.max(now);
        }
        let mut ends = Vec::new();
        for at in self.all() {
            let client = self.client(at);
            let hash = eventually("each member has the last revision", || async {
                Ok(client.hash_kv(revision).await?)
            });
            let hash = hash.await?;
            let access =
                eventually("the users and roles of each member", || access::of_member(&client)).await?;
            let compacted = hash.compact_revision;
            let hash = hash.hash;
            ends.push(End { member: at, revision, hash, compacted, access: Some(access) });
        }
        Ok(ends)
    }
}
