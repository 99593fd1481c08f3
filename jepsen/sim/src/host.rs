//! The simulated machine of one member: a runtime with its own clock, a disk
//! for the log, and a directory for the state.
//!
//! To kill the process, the runtime is dropped: no task continues, and nothing
//! is flushed. The next process finds the data that the disk of the log kept,
//! and the files that RocksDB had written until then.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use datadir::url::Url;
use datadir::{DataDir, Founding, Identity, Places};
use histories::{Lineage, Origin, Pedigree};
use parking_lot::Mutex;
use raftlog::fake::{End, FakeDisk, Fault};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use server::base::simulation::{self, Work};
use server::net::dial::Dialer;
use server::node::{Node, Prefixes, Settings};
use server::process::simulated::{self, Member, Parts};
use server::raft::{Fence, RaftConfig, Timeouts, etcd};
use server::watch;
use start::{Intent, List};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::damage::Damage;
use crate::disk::Unsynced;
use crate::interpose;
use crate::mixed;
use crate::mutant::Mutant;
use crate::net::{Id, Net};
use crate::oracle::Oracle;
use crate::plan::Plan;
use crate::time::Nanos;
use crate::witness::OracleWitness;

/// The cluster ID.
const CLUSTER: u64 = 0xc1;

/// The delays of a host's work, in nanoseconds.
#[derive(Debug, Clone, Copy, Default)]
pub struct Slowness {
    /// The shortest time of a group commit.
    pub disk_min: Nanos,
    /// The longest time of a group commit.
    pub disk_max: Nanos,
    /// The longest time before a thread gets to run.
    pub turn_max: Nanos,
}

thread_local! {
    static SLOWNESS: Cell<Slowness> = const { Cell::new(Slowness { disk_min: 0, disk_max: 0, turn_max: 0 }) };
    /// The longest operation of the disk that began in the current step.
    static LONGEST: Cell<Nanos> = const { Cell::new(0) };
}

/// Delays the work of all hosts at random.
pub fn install_delays(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    simulation::set_delays(Box::new(move |work| {
        let Slowness { disk_min, disk_max, turn_max } = SLOWNESS.get();
        let nanos = match work {
            Work::Disk => {
                let nanos = random.random_range(disk_min..=disk_max);
                LONGEST.set(nanos.max(LONGEST.get()));
                nanos
            }
            // Usually a thread runs immediately.
            Work::Thread if random.random_bool(0.8) => 0,
            Work::Thread => random.random_range(0..=turn_max),
        };
        Duration::from_nanos(nanos)
    }));
}

/// The parts that all hosts share.
#[derive(Clone)]
pub struct Common {
    /// The network.
    pub net: Net,
    /// The oracle, which sees everything that members do.
    pub oracle: Arc<Mutex<Oracle>>,
    /// The settings of the run.
    pub plan: Plan,
}

/// How the process of a host ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Death {
    /// The process was killed.
    Kill,
    /// The machine loses power.
    PowerCut,
}

/// The machine of one member.
pub struct Host {
    /// Its number, which is also the member ID.
    pub id: Id,
    /// Its first peer URL.
    pub url: String,
    /// The speed of its clock; 1 is correct.
    pub rate: f64,
    /// The delays of its work.
    pub slowness: Slowness,
    /// When the operations of the disk that have begun end. One of them may outlast its fault.
    disk_busy_until: Nanos,
    /// The process is paused until this time.
    pub paused_until: Nanos,
    /// When the process starts again; `None` if it is not scheduled to start.
    pub boots_at: Option<Nanos>,
    /// Whether the disk of the log is set to fail during one of its next operations, or has failed.
    pub armed: bool,
    /// True: the member begins with etcd's protocol.
    pub mixed: bool,
    /// True from the damage of its state until it serves again.
    pub has_damaged_state: bool,
    /// True: the next start has `--force-new-cluster`.
    pub forces: bool,
    dir: PathBuf,
    run: u32,
    disk: FakeDisk,
    /// The damage of the log, until a start has accepted or refused it.
    damage: Option<Damage>,
    local: Nanos,
    stepped: Nanos,
    process: Option<Process>,
}

/// A running process.
struct Process {
    runtime: Runtime,
    origin: tokio::time::Instant,
    began: Nanos,
    member: Arc<Mutex<Option<Member>>>,
    failed: Arc<Mutex<Option<String>>>,
    stopped: Option<oneshot::Receiver<()>>,
}

impl Host {
    /// Creates a machine with empty disks.
    pub fn new(id: Id, dir: &Path, seed: u64, now: Nanos) -> std::io::Result<Self> {
        let dir = dir.join(format!("m{id}"));
        fs::create_dir_all(dir.join("0"))?;
        Ok(Self {
            id,
            url: url(id),
            rate: 1.0,
            slowness: Slowness::default(),
            disk_busy_until: 0,
            paused_until: 0,
            boots_at: Some(now),
            armed: false,
            mixed: false,
            has_damaged_state: false,
            forces: false,
            dir,
            run: 0,
            disk: FakeDisk::new(seed),
            damage: None,
            local: now,
            stepped: now,
            process: None,
        })
    }

    /// Whether the process runs, possibly paused.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the member runs without a fault, and no sync takes longer than `sync_max`.
    pub fn is_healthy(&self, now: Nanos, sync_max: Nanos) -> bool {
        let runs = |process: &Process| process.stopped.is_none() && process.member.lock().is_some();
        let steady = self.paused_until <= now && !self.armed && self.rate == 1.0 && !self.has_damaged_state;
        self.process.as_ref().is_some_and(runs)
            && steady
            && self.slowness.disk_max.max(self.disk_busy_until.saturating_sub(now)) <= sync_max
    }

    /// The member, if it has started, is not paused, and serves clients.
    pub fn member(&self, now: Nanos) -> Option<Member> {
        let process =
            self.process.as_ref().filter(|_| self.paused_until <= now && !self.has_damaged_state)?;
        process.member.lock().clone()
    }

    /// The member, if it has started, even if it is paused.
    pub fn member_even_if_paused(&self) -> Option<Member> {
        self.process.as_ref()?.member.lock().clone()
    }

    /// Runs a task in the process.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(process) = &self.process {
            process.runtime.spawn(work);
        }
    }

    /// Starts the process. Its flags name the `founders` if it is one of them, and otherwise the present members.
    pub fn boot(&mut self, common: &Common, founders: &[Id]) -> anyhow::Result<()> {
        self.boots_at = None;
        self.armed = false;
        common.net.power(self.id);
        interpose::set_now(self.local);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        let origin = runtime.block_on(async { tokio::time::Instant::now() });
        let mut parts = self.parts(common, founders);
        self.forces = false;
        if self.run == 0 && founders.contains(&self.id) && self.mixed {
            self.replace_etcd(&parts, founders)?;
        }
        let member = Arc::new(Mutex::new(None));
        parts.observer.member = Arc::downgrade(&member);
        let failed = Arc::new(Mutex::new(None));
        let id = self.id;
        let net = common.net.clone();
        let slot = member.clone();
        let fault = failed.clone();
        runtime.spawn(async move {
            let member = match simulated::start(parts).await {
                Ok(member) => member,
                Err(error) => return *fault.lock() = Some(format!("{error:#}")),
            };
            tokio::spawn(simulated::catch_up(member.node.clone()));
            let (stop, stopping) = tokio::sync::watch::channel(false);
            server::jobs::start_essential(&member.node, &stopping);
            *slot.lock() = Some(member.clone());
            net.listen(id);
            loop {
                let stream = net.accept(id).await;
                let node = member.node.clone();
                tokio::spawn(async move { simulated::serve(&node, stream).await });
                // Keeps the sender alive for as long as the member runs.
                let _ = &stop;
            }
        });
        self.process = Some(Process { runtime, origin, began: self.local, member, failed, stopped: None });
        Ok(())
    }

    /// Makes the files of a member that has taken the place of an etcd in a new cluster.
    fn replace_etcd(&self, parts: &Parts<OracleWitness>, founders: &[Id]) -> anyhow::Result<()> {
        let Some((mixed_dir, rules)) = &parts.mixed else { return Ok(()) };
        let founding = new_cluster(self.id, founders);
        let nodes = raftformat::founders(&founding);
        let known = Founding::of_joiner(founding.identity, founding.founders, Pedigree::ZERO);
        let dir = DataDir::lock(self.places())?;
        dir.save_founding(Founding { follows_etcd: true, ..known })?;
        dir.set_marker(datadir::Marker::Text);
        let disk = Arc::new(self.disk.clone());
        let log = raftlog::Log::open_manual(disk, parts.log.clone(), Arc::new(raftlog::NoObserver))?;
        etcd::simulated::found(&log, mixed_dir, &nodes, rules)
    }

    fn intent(&self, founders: &[Id]) -> Intent {
        Intent {
            name: name(self.id),
            places: self.places(),
            peer_urls: vec![self.url.clone()],
            client_urls: vec![self.url.clone()],
            configured_urls: Vec::new(),
            expects_cluster: !founders.contains(&self.id),
            is_automatic: false,
            restores_backup: false,
            adopts: false,
            forces: self.forces,
            survivor: None,
            learners_max: usize::MAX,
            election_timeout: Duration::from_secs(1),
        }
    }

    fn parts(&self, common: &Common, founders: &[Id]) -> Parts<OracleWitness> {
        let places = self.places();
        let mut state = state::Options::new(&places.state);
        // RocksDB only writes to disk on request, because its own threads are not simulated.
        state.memory_budget = 1 << 30;
        state.rocksdb_compaction = false;
        state.compaction_sleep = Duration::ZERO;
        // The simulation waits for each compaction, so no member could release a view meanwhile.
        state.compaction_view_timeout = Duration::ZERO;
        let timeouts = Timeouts {
            heartbeat: Duration::from_nanos(common.plan.heartbeat),
            election: Duration::from_nanos(common.plan.election),
        };
        let raft = RaftConfig {
            member_id: self.id,
            name: name(self.id),
            peer_urls: vec![self.url.clone()],
            cluster_id: CLUSTER,
            initial_members: Vec::new(),
            client_urls: vec![self.url.clone()],
            force_new_cluster: false,
            has_force_flag: false,
            lineage: Default::default(),
            first_term: None,
            pre_vote: common.plan.pre_vote,
            dialer: Dialer::over(common.net.of(self.id)),
            known_peers: Vec::new(),
            receive_dir: places.states().join("receive"),
            timeouts,
            wal_dir: places.wal.clone(),
            log_end_dir: Some(places.member.clone()),
            fence: Fence::default(),
            repairs: Some(datadir::Repairs::open(places.clone(), usize::MAX)),
            fsync: true,
            preference: common.plan.preference(self.id),
            replication_threads: 0,
            group_interval: common.plan.group_interval(self.id),
            advance_first_election: true,
            slow_apply: Duration::ZERO,
            snapshot_count: common.plan.snapshot_count,
            catchup_entries: 0,
            archived: None,
        };
        let settings = Settings {
            cluster_id: CLUSTER,
            member_id: self.id,
            request_bytes_max: 1 << 20,
            txn_ops_max: 128,
            timeouts,
            quota_bytes: -1,
            prefixes: Prefixes::default(),
            request_memory: usize::MAX,
            long_write_rate: 0,
            compresses_writes: false,
            lease_checkpoint: common.plan.lease_checkpoint,
            slow_request: Duration::ZERO,
            strict_reconfig: false,
            learners_max: 1,
            serves_as_learner: false,
        };
        // Small files, so that they are changed and read back often.
        let log = raftlog::Options {
            owner: self.id,
            segment_bytes: 64 << 10,
            first_segment_bytes: 16 << 10,
            ring_bytes: 16 << 10,
            ..raftlog::Options::default()
        };
        let disk: Arc<dyn raftlog::Disk> = match common.plan.wanted.mutant {
            Some(Mutant::FsyncSkipped) => Arc::new(Unsynced(self.disk.clone())),
            _ => Arc::new(self.disk.clone()),
        };
        let observer = OracleWitness {
            id: self.id,
            oracle: Some(common.oracle.clone()).filter(|_| !common.plan.wanted.resets),
            member: Weak::new(),
            mutant: common.plan.wanted.mutant,
            sent: 0,
            restarted: false,
        };
        let watches =
            watch::Options { queue_bytes_max: 4 << 10, inbox_bytes_max: 8 << 10, ..Default::default() };
        let mixed = self.mixed.then(|| (places.mixed_dir(), mixed::rules(timeouts)));
        let intent = self.intent(founders);
        let id = self.id;
        let founders = founders.to_vec();
        let oracle = common.oracle.clone();
        let list = Box::new(move || first_members(id, &founders, &oracle.lock()));
        Parts { raft, intent, list, mixed, settings, state, disk, log, watches, observer }
    }

    /// Runs the process until the simulated time `now`. If the process has ended, gives the reason.
    pub fn step(&mut self, now: Nanos) -> Option<String> {
        if now < self.paused_until {
            return None;
        }
        let passed = ((now - self.stepped) as f64 * self.rate) as Nanos;
        let paused = self.paused_until > self.stepped;
        self.stepped = now;
        interpose::set_now(self.local);
        self.local += passed;
        let process = self.process.as_mut()?;
        SLOWNESS.set(self.slowness);
        let until = process.origin + Duration::from_nanos(self.local - process.began);
        process.runtime.block_on(async {
            if paused {
                // After a pause, the clock jumps, as for a process that was stopped.
                let gap = until.saturating_duration_since(tokio::time::Instant::now());
                interpose::set_now(self.local);
                tokio::time::advance(gap.saturating_sub(Duration::from_millis(1))).await;
            }
            tokio::time::sleep_until(until).await;
        });
        self.disk_busy_until = self.disk_busy_until.max(now + LONGEST.take());
        self.damage.take_if(|_| process.member.lock().is_some());
        let serves = |node: &Node| node.raft().fence().finding().is_none() && !node.status().is_fenced;
        self.has_damaged_state &= !process.member.lock().as_ref().is_some_and(|member| serves(&member.node));
        simulation::ended().or_else(|| process.failed.lock().take())
    }

    /// The places of the member's files. Its log is on the simulated disk instead.
    pub fn places(&self) -> Places {
        Places::in_data_dir(&self.dir.join(self.run.to_string()))
    }

    /// The number of its repairs.
    pub fn repairs(&self) -> u64 {
        datadir::Repairs::open(self.places(), 0).done().last().map_or(0, |repair| repair.number)
    }

    /// Returns true if the file `log-end` covers every synced entry and vote. Otherwise a loss may go unnoticed.
    pub fn has_recorded_its_log(&self) -> bool {
        let recorded = recovery::LogEnd::read(&self.places().member, self.id);
        let synced = self.member_even_if_paused().and_then(|member| member.log.synced());
        !self.armed && recorded.is_some_and(|end| Some(end.synced) == synced)
    }

    /// Damages a file in the log of the stopped member.
    pub fn damage_log(&mut self, random: &mut StdRng) -> std::io::Result<()> {
        self.damage = Some(Damage::inject(&self.disk, random)?);
        Ok(())
    }

    /// After a failed start: brings a damaged file back. Gives false if there is none.
    pub fn undo_damage(&mut self) -> anyhow::Result<bool> {
        Ok(self.damage.take().map(|damage| damage.undo(&self.disk)).transpose()?.is_some())
    }

    /// Ends the process immediately. It starts again at `boots_at`.
    pub fn crash(&mut self, common: &Common, death: Death) -> anyhow::Result<()> {
        let Some(process) = self.process.take() else { return Ok(()) };
        match death {
            Death::Kill => common.net.close(self.id),
            Death::PowerCut => common.net.silence(self.id),
        }
        let old = self.dir.join(self.run.to_string());
        let new = self.dir.join((self.run + 1).to_string());
        copy_state(&old, &new).context("copy the state of a crashed member")?;
        self.run += 1;
        interpose::set_now(self.local);
        drop(process.runtime);
        drop(process.member);
        // Errors from the dropped tasks do not matter.
        simulation::ended();
        self.disk = self.disk.restart(match death {
            Death::Kill => End::Kill,
            Death::PowerCut => End::PowerCut,
        });
        self.paused_until = 0;
        self.disk_busy_until = 0;
        fs::remove_dir_all(old).context("remove the state of a crashed member")
    }

    /// Gives the stopped machine empty disks.
    pub fn wipe(&mut self, seed: u64) -> std::io::Result<()> {
        self.run += 1;
        self.disk = FakeDisk::new(seed);
        fs::create_dir_all(self.dir.join(self.run.to_string()))
    }

    /// Puts a restore on the empty disks. The snapshot has no keys, and this checksum.
    pub fn restore(&self, founders: &[Id], checksum: u64) -> anyhow::Result<()> {
        let lineage = Lineage::of(Pedigree::newcomer(Origin::Restore(checksum)));
        let dir = DataDir::lock(self.places())?;
        dir.save_founding(Founding { lineage, ..new_cluster(self.id, founders) })?;
        dir.set_marker(datadir::Marker::Text);
        Ok(())
    }

    /// Makes the disk of the log fail during one of the next operations, after `after` others.
    pub fn arm(&mut self, after: u64) {
        if self.is_up() {
            self.disk.arm(after, Fault::Death);
            self.armed = true;
        }
    }

    /// Asks the process to stop gracefully.
    pub fn stop(&mut self) {
        let Some(member) = self.member_even_if_paused() else { return };
        let Some(process) = &mut self.process else { return };
        let (done, stopped) = oneshot::channel();
        process.stopped = Some(stopped);
        process.runtime.spawn(async move {
            member.node.raft().clone().shutdown().await;
            done.send(()).ok();
        });
    }

    /// Whether the process has stopped gracefully.
    pub fn has_stopped(&mut self) -> bool {
        let stopped = self.process.as_mut().and_then(|process| process.stopped.as_mut());
        stopped.is_some_and(|stopped| stopped.try_recv().is_ok())
    }
}

/// The peer URL of a member.
pub fn url(id: Id) -> String {
    format!("http://m{id}:2380")
}

fn name(id: Id) -> String {
    format!("m{id}")
}

/// The record of a founder. Its ids are small numbers, and no hashes.
fn new_cluster(member_id: Id, founders: &[Id]) -> Founding {
    let members = founders.iter().map(|id| datadir::Member {
        id: *id,
        name: name(*id),
        peer_urls: vec![url(*id)],
        ..datadir::Member::default()
    });
    let identity = Identity { cluster_id: CLUSTER, member_id };
    Founding {
        founders: members.collect(),
        ..Founding::of_joiner(identity, Vec::new(), Pedigree::newcomer(Origin::Empty))
    }
}

/// The value of `--initial-cluster` for the member with this id.
fn first_members(id: Id, founders: &[Id], oracle: &Oracle) -> List {
    let members: Vec<(Id, String)> = match founders.contains(&id) {
        true => founders.iter().map(|id| (*id, url(*id))).collect(),
        false => oracle.membership.iter().map(|(id, member)| (*id, member.url.clone())).collect(),
    };
    let named = members.iter().map(|(id, url)| (name(*id), vec![Url::parse(url).expect("a simulated URL")]));
    List { named: named.collect(), new_cluster: Ok(new_cluster(id, founders)), have_one_address: Url::eq }
}

/// Copies the files of an open database. Files that never change are hard links.
fn copy_state(from: &Path, to: &Path) -> std::io::Result<()> {
    loop {
        let before = listing(from)?;
        let copied = before.iter().try_for_each(|(file, _)| {
            let target = to.join(file);
            fs::create_dir_all(target.parent().expect("it is below `to`"))?;
            match file.extension().is_some_and(|extension| extension == "sst") {
                true => fs::hard_link(from.join(file), target),
                false => fs::copy(from.join(file), target).map(drop),
            }
        });
        // RocksDB's own threads may have changed a file during the copy. Then the copy starts again.
        if copied.is_ok() && listing(from)? == before {
            fs::create_dir_all(to)?;
            return Ok(());
        }
        fs::remove_dir_all(to)?;
    }
}

fn listing(dir: &Path) -> std::io::Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let entries = match fs::read_dir(dir.join(&folder)) {
            // A real thread may be deleting this folder.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && dir.exists() => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            let path = folder.join(&name);
            match entry.metadata() {
                // Snapshots for other members, lock files and RocksDB's log files are not needed after a restart.
                Ok(data) if data.is_dir() && name != "send" && name != "lend" => folders.push(path),
                Ok(data)
                    if data.is_file() && name != "LOCK" && !name.to_string_lossy().starts_with("LOG") =>
                {
                    found.push((path, data.len()));
                }
                _ => {}
            }
        }
    }
    found.sort();
    Ok(found)
}
