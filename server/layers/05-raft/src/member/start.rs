//! Starts and stops the parts of consensus.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base::shutdown::fatal;
use base::threads;
use datadir::Format;
use histories::LoneMember;
use numbering::ClusterId;
use parking_lot::Mutex;
use raftformat::log_options;
use raftlog::{Inspection, Log};
use tokio::sync::oneshot;

use super::repair::Repair;
use super::supervise::supervise;
use super::{Parts, Raft};
use crate::consensus::config::RaftConfig;
use crate::consensus::{Consensus, Current};
use crate::election::Elections;
use crate::etcd::{self, Etcd};
use crate::grpc::service::Service;
use crate::grpc::{Grpc, check_after_each_stream, probe_all};
use crate::lineage::Ancestry;
use crate::replication::heartbeats::Heartbeats;
use crate::requests::{self, Requests, begin, reads};
use crate::status::{Leader, Shared};
use crate::storage::apply::{Applier, ApplySink, Record, Surroundings, Thread};
use crate::storage::apply_timing::Timing;
use crate::storage::force_new_cluster::force_new_cluster;
use crate::storage::log_end::Recorder;
use crate::storage::log_store::LogStore;
use crate::storage::machine::{Machine, Opened, Persistent};
use crate::storage::receive_snapshot::ReceiveState;
use crate::storage::send_snapshot::SendState;
use crate::storage::state_machine::StateMachine;
use crate::storage::{codec, open_log};
use crate::transport::Transports;
use crate::transport::peers::Peers;
use crate::transport::roster::Fact;
use crate::transport::senders::Senders;

/// A stop reports its end here.
type Done = oneshot::Sender<()>;

impl Raft {
    /// Opens a log that was [found to fit](recovery::inspect) the state, applies the committed entries that the state lacks,
    /// and starts the threads. With `etcd`, the member begins in etcd's peer protocol. If it is the only voter, it becomes the
    /// leader within milliseconds.
    ///
    /// # Errors
    /// When the log cannot be opened, or an entry cannot be applied.
    pub fn start(
        config: RaftConfig,
        etcd: Option<etcd::Settings>,
        log: Inspection,
        state: Opened,
        sink: Box<dyn ApplySink>,
    ) -> anyhow::Result<Self> {
        let machine = Persistent::new(state, etcd.as_ref().is_some_and(|etcd| etcd.waiting.is_some()));
        Self::start_machine(config, etcd, log, machine, sink)
    }

    pub(crate) fn start_machine(
        config: RaftConfig,
        etcd: Option<etcd::Settings>,
        log: Inspection,
        machine: impl Machine,
        sink: impl ApplySink,
    ) -> anyhow::Result<Self> {
        let status = new_status(&config);
        let options = raftlog::Options { fsync: config.fsync, ..log_options(config.member_id) };
        let log = open_log::open(log, &config.wal_dir, options, &status)?;
        let senders = Senders::start(config.replication_threads)?;
        let (ready, started) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("raft".into()).spawn(move || {
            let report = |result| ready.send(result).expect("the start waits for the first report");
            let runtime = match threads::runtime("raft-files", threads::BLOCKING_MAX) {
                Ok(runtime) => runtime,
                Err(error) => return report(Err(error.into())),
            };
            let assembled = {
                let _runtime = runtime.enter();
                assemble(config, log, status, senders, machine, sink)
            };
            let (member, thread, ending) = match assembled {
                Ok(assembled) => assembled,
                Err(error) => return report(Err(error)),
            };
            let done = runtime.block_on(async {
                let (raft, running) = member.start(etcd).await.map_err(|error| report(Err(error))).ok()?;
                report(Ok(raft));
                running.await
            });
            // This ends openraft's tasks, which hold the last senders to the apply thread. That thread then ends after its
            // last queued job.
            drop(runtime);
            thread.join().unwrap_or_else(|fault| fatal_unless_full(&fault));
            ending.finish(done);
        })?;
        started.recv()?
    }

    /// Like [`Raft::start`], but on the current runtime. Also returns the log, for the checks of the simulation.
    #[cfg(feature = "simulation")]
    pub async fn start_simulated(
        config: RaftConfig,
        etcd: Option<etcd::Settings>,
        disk: (Inspection, Arc<dyn raftlog::Disk>, raftlog::Options),
        machine: impl Machine,
        sink: impl ApplySink,
    ) -> anyhow::Result<(Self, Log)> {
        let status = new_status(&config);
        let log = open_log::open_simulated(disk, &status)?;
        let (member, thread, ending) =
            assemble(config, log.clone(), status, Senders::default(), machine, sink)?;
        let (raft, running) = member.start(etcd).await?;
        tokio::spawn(async move {
            let done = running.await;
            thread.ended().await.unwrap_or_else(|error| fatal(&error));
            ending.finish(done);
        });
        Ok((raft, log))
    }
}

fn new_status(config: &RaftConfig) -> Arc<Shared> {
    let status = Shared::with_fence(config.member_id, config.timeouts, config.fence.clone());
    config.archived.into_iter().for_each(|archived| status.set_archived(archived));
    Arc::new(status)
}

/// A member before openraft starts.
struct Member {
    consensus: Arc<Consensus>,
    machine: StateMachine,
    receive: Arc<ReceiveState>,
    lent: Arc<SendState>,
    repair: Repair,
    recorder: Recorder,
}

/// The last steps of a member, after its apply thread has ended.
struct Ending(Log, Recorder);

/// Replays the log, and starts the apply thread. Connections will use the current runtime.
fn assemble(
    config: RaftConfig,
    log: Log,
    status: Arc<Shared>,
    senders: Senders,
    machine: impl Machine,
    sink: impl ApplySink,
) -> anyhow::Result<(Member, Thread, Ending)> {
    let forced_entry = if config.force_new_cluster { force(&config, &log, &machine)? } else { None };
    let reader = machine.reader();
    let sources = reader.clone().map(|reader| (reader, log.clone()));
    let place = LoneMember {
        cluster_id: config.cluster_id,
        peer_urls: config.peer_urls.clone(),
        client_urls: config.client_urls.clone(),
        lineage: config.lineage.clone(),
    };
    let ancestry = Arc::new(Ancestry::new(place, Arc::clone(&status), sources));
    let recorder = Recorder::start(log.clone(), config.log_end_dir.clone(), config.member_id);
    let snapshots = SendState::new(machine.checkpointer(), config.receive_dir.with_file_name("send"))?;
    snapshots.set_bytes(machine.bytes());
    let snapshots = Arc::new(snapshots.verifying(machine.verifier(), config.fence.clone()));
    let receive = Arc::new(ReceiveState::new(config.receive_dir.clone(), machine.verifier()));
    let lent = SendState::new(machine.checkpointer(), config.receive_dir.with_file_name("lend"))?;
    let lent = Arc::new(lent.verifying(machine.verifier(), config.fence.clone()));
    let fetched = Arc::new(ReceiveState::new(config.receive_dir.with_file_name("fetch"), machine.verifier()));
    let peers = Peers::with_senders(
        ClusterId::new(config.cluster_id),
        config.member_id,
        Arc::clone(&ancestry),
        config.dialer.clone(),
        config.timeouts,
        senders,
    );
    peers.learn(Fact::Joined(config.known_peers.iter().cloned().collect()));
    if let Some(vote) = log.vote() {
        let vote = codec::decode_vote(&vote)?;
        status.set_vote(vote, false);
        status.start_term.store(vote.leader_id.term, Ordering::Relaxed);
        // Otherwise the status would have term 0 until the first regular check.
        status.set_leader(Leader { id: 0, term: vote.leader_id.term });
    }
    let surroundings = Surroundings {
        status: Arc::clone(&status),
        peers: peers.clone(),
        log: log.clone(),
        timing: Timing::new(config.slow_apply),
        record: Record::new(config.log_end_dir.clone(), config.member_id),
        repairs: config.repairs.clone(),
    };
    let (applier, thread) = Applier::start(machine, sink, surroundings)?;
    let has_removed = reader.zip(forced_entry).is_some_and(|(reader, entry)| reader.has_removed_at(entry));
    ancestry.start(config.has_force_flag, has_removed, identity_file(&config).as_ref())?;
    let retention = Consensus::retention(&config, &log, &snapshots);
    let mut store = LogStore::new(log.clone(), Arc::clone(&status));
    store.peers = Some(peers.clone());
    let behind_max = config.snapshot_count.saturating_mul(5);
    let machine = StateMachine::new(config.member_id, applier, store, behind_max, Arc::clone(&retention));
    let heartbeats = Arc::new(Heartbeats::new(peers.clone(), Arc::clone(&status)));
    let grpc = Grpc::new(peers.clone(), &status, Arc::clone(&heartbeats), Arc::clone(&snapshots));
    let transports = Arc::new(Transports::new(Arc::new(grpc)));
    let openraft = Current::default();
    let ending = Ending(log.clone(), recorder.clone());
    let consensus = Consensus {
        config,
        log,
        status,
        peers,
        heartbeats,
        snapshots,
        retention,
        ancestry,
        transports,
        openraft,
    };
    let consensus = Arc::new(consensus);
    let repair =
        Repair { consensus: Arc::clone(&consensus), applier: machine.applier().clone(), receive: fetched };
    Ok((Member { consensus, machine, receive, lent, repair, recorder }, thread, ending))
}

fn force(config: &RaftConfig, log: &Log, machine: &impl Machine) -> anyhow::Result<Option<state::LogId>> {
    let name = config.name.clone();
    let peer_urls = config.peer_urls.clone();
    let own = state::Node { id: config.member_id, name, peer_urls, learner: false };
    force_new_cluster(config.cluster_id, own, log, machine.applied())
}

fn identity_file(config: &RaftConfig) -> Option<Format> {
    config.log_end_dir.as_deref().map(Format::of)
}

impl Member {
    /// Starts openraft. The future runs until a stop is requested, or until all handles are dropped.
    async fn start(
        self,
        etcd: Option<etcd::Settings>,
    ) -> anyhow::Result<(Raft, impl Future<Output = Option<Done>>)> {
        let Self { consensus, mut machine, receive, lent, repair, recorder } = self;
        let requests = Arc::new(Requests::default());
        let adapter = etcd.map(|settings| Etcd::new(settings, &consensus, &requests)).transpose()?;
        match &adapter {
            Some(etcd) => {
                consensus.transports.begin_with(etcd.clone());
                etcd.start_openraft(&consensus, &mut machine).await?;
            }
            None => consensus.start_openraft(machine.clone()).await?,
        }
        let elections = Arc::new(Elections::new(Arc::clone(&consensus)));
        let service = Service { consensus, elections, requests, receive, lent, borrower: Arc::default() };
        let (stop, stopped) = oneshot::channel();
        let running = run(service.clone(), adapter.clone(), machine, repair, recorder, stopped);
        Ok((Raft { parts: Arc::new(Parts { service, adapter, stop: Mutex::new(Some(stop)) }) }, running))
    }
}

async fn run(
    service: Service,
    adapter: Option<Arc<Etcd>>,
    machine: StateMachine,
    repair: Repair,
    recorder: Recorder,
    stopped: oneshot::Receiver<Done>,
) -> Option<Done> {
    let Service { consensus, elections, requests, .. } = &service;
    let proposer = tokio::spawn(requests::propose_all(Arc::clone(requests), Arc::clone(consensus)));
    let reader = tokio::spawn(reads::read_all(Arc::clone(requests), Arc::clone(consensus)));
    let taking_part = async {
        match adapter {
            Some(etcd) => {
                let mixed = etcd.run(consensus, elections, machine, || supervise(&service));
                mixed.await.unwrap_or_else(|error| fatal(&format!("{error:#}")));
            }
            None => drop(machine),
        }
        tokio::spawn(probe_all(consensus.peers.clone()));
        // Without pre-votes, a firewall at one voter would depose the leader.
        if consensus.config.pre_vote {
            tokio::spawn(check_after_each_stream(Arc::clone(&consensus.status), consensus.peers.clone()));
        }
        supervise(&service).await
    };
    let config = &consensus.config;
    let storing = consensus.ancestry.keep_stored(
        identity_file(config),
        config.lineage.clone(),
        config.timeouts.request(),
    );
    let done = tokio::select! {
        never = storing => match never {},
        never = begin::propose_history(requests, consensus) => match never {},
        done = stopped => done.ok(),
        fault = taking_part => fatal(&fault),
        never = repair.run() => match never {},
        never = recorder.run(&consensus.status.log_synced) => match never {},
    };
    requests.close();
    for task in [proposer, reader] {
        task.await.unwrap_or_else(|error| fatal(&error));
    }
    consensus.core().shutdown().await.unwrap_or_else(|error| fatal(&error));
    done
}

/// Handles a failure of the last flush of the state. That flush only shortens the next start, so a full disk is no reason to abort.
fn fatal_unless_full(error: &dyn Display) {
    if !state::error::is_full_disk(error) {
        fatal(error);
    }
    tracing::warn!(%error, "the disk is full: the next start replays the log; free disk space before it");
}

impl Ending {
    fn finish(self, done: Option<Done>) {
        self.0.close().unwrap_or_else(|error| fatal(&error));
        self.1.finish();
        if let Some(done) = done {
            done.send(()).ok();
        }
    }
}
