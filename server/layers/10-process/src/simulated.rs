//! A member inside a simulation of its cluster.
//!
//! It has the parts that a real member has, without the ports for clients: log,
//! consensus, state, watches, leases, and the service for peers. The disk of the
//! log, the network and the clock are simulated. All work is done by tasks of the
//! current runtime, so that dropping that runtime is a crash.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use base::simulation::end_member;
use bytes::Bytes;
use datadir::{DataDir, Disk, Founding};
use net::dial::Wire;
use net::timed::Limits;
use node::auth::Auth;
use node::lessor::Lessor;
use node::peers::service::PeerService;
use node::{Node, Settings, Sink};
use numbering::LogIndex;
use proto::command::EtcdEntry;
use raft::transport::http::PeerHttp;
use raft::{ApplySink, Checkpointer, Fence, Machine, Opened, Persistent, Raft, RaftConfig, Verifier, etcd};
use recovery::Usable;
use start::{Census, Facts, Heard, Intent, List, Memory, Step, Survey};
use state::auth::TokenChange;
use state::mvcc::View;
use state::{Applied, Awaited, Block, Fault, LeaseChange, LogId, Reader, Reply};
use watch::Hub;

use super::parts::StateObserver;
use super::peer_view::PeerView;
use super::starting::facts::{self, Surveyed};
use crate::census;

/// The longest real time that a compaction may take.
const COMPACTION_MAX: Duration = Duration::from_secs(60);

/// Observes the entries that a member applies.
pub trait ApplyObserver: Send + 'static {
    /// The state was opened. `applied` is its last entry.
    fn opened(&mut self, applied: LogId);
    /// These entries were applied, and readers see them.
    fn applied(
        &mut self,
        entries: &[state::Entry],
        replies: &[Reply],
        fingerprints: &[(LogIndex, state::Fingerprint)],
    );
    /// The state was replaced by the state of another member.
    fn installed(&mut self, applied: LogId);
    /// These entries are about to be applied.
    fn applying(&mut self, _entries: &mut [state::Entry]) {}
    /// Watchers are about to be notified of these changes.
    fn notifying(&mut self, _blocks: &mut [Block]) {}
}

/// The parts of a member.
pub struct Parts<W> {
    /// The settings of its consensus. The start sets the first members and the fence.
    pub raft: RaftConfig,
    /// Its flags.
    pub intent: Intent,
    /// Returns the present value of `--initial-cluster`.
    pub list: Box<dyn Fn() -> List + Send + Sync>,
    /// If it begins with etcd's protocol: the adapter's directory, and the rules for etcd's entries.
    pub mixed: Option<(PathBuf, EtcdEntry)>,
    /// The settings of its services.
    pub settings: Settings,
    /// The settings of its state, with the directory.
    pub state: state::Options,
    /// The log's disk.
    pub disk: Arc<dyn raftlog::Disk>,
    /// The log's options.
    pub log: raftlog::Options,
    /// The settings of its watches.
    pub watches: watch::Options,
    /// Observes the entries that the member applies.
    pub observer: W,
}

/// A running member.
#[derive(Clone)]
pub struct Member {
    /// The member, for its services.
    pub node: Node,
    /// The log, for the checks of the simulation.
    pub log: raftlog::Log,
    _dir: DataDir,
}

/// Starts a member on the current runtime.
///
/// # Errors
/// When the data on its disks does not fit together.
pub async fn start<W: ApplyObserver>(mut parts: Parts<W>) -> anyhow::Result<Member> {
    let dir = DataDir::lock(parts.intent.places.clone())?;
    let observer = Arc::new(StateObserver::default());
    parts.state.observer = observer.clone();
    let (founding, usable) = until_ready(&dir, &mut parts).await?;
    dir.prepare()?;
    dir.set_marker(datadir::Marker::Text);
    parts.raft.initial_members = raftformat::founders(&founding);
    parts.raft.lineage = founding.lineage;
    parts.raft.known_peers = founding.peers.into_iter().map(|peer| (peer.id, peer.peer_urls)).collect();
    parts.raft.fence = Fence::open(dir.format(), usable.fence)?;
    observer.fence.get_or_init(|| parts.raft.fence.clone());
    let (state, reader) = usable.state.open()?;
    let settings =
        |(dir, rules)| etcd::Settings { dir, reader: reader.clone(), rules, serves: true, waiting: None };
    let etcd = parts.mixed.map(settings).map_or(Ok(None), |settings| settings.prepare(false))?;
    let lessor = Lessor::new(reader.leases());
    let auth = Auth::new("simple", Duration::from_mins(5), 4, None).map_err(anyhow::Error::msg)?;
    let views = reader.clone();
    let hub = Hub::start(Arc::new(move || views.view()), parts.watches)?;
    let observer = Arc::new(parking_lot::Mutex::new(parts.observer));
    observer.lock().opened(state.applied());
    let sink = ObservedSink {
        sink: Sink::new(
            hub.clone(),
            lessor.clone(),
            auth.clone(),
            reader.clone(),
            parts.settings.prefixes.clone(),
        ),
        observer: observer.clone(),
    };
    let machine = ObservedMachine {
        machine: Persistent::new(
            Opened { state, reader: reader.clone(), stands_in: usable.stands_in },
            etcd.as_ref().is_some_and(|etcd| etcd.waiting.is_some()),
        ),
        reader: reader.clone(),
        observer,
    };
    machine.await_compaction();
    let started =
        Raft::start_simulated(parts.raft, etcd, (usable.log, parts.disk, parts.log), machine, sink).await?;
    let (raft, log) = started;
    let node = Node::new(raft, reader, hub, lessor, auth, parts.settings);
    node.raft().offer_tunnels(PeerService::new(node.clone()));
    Ok(Member { node, log, _dir: dir })
}

/// Takes the steps of [`start::decide`] that the simulated flags and faults can lead to.
async fn until_ready<W>(dir: &DataDir, parts: &mut Parts<W>) -> anyhow::Result<(Founding, Usable)> {
    let mut memory = Memory::default();
    let mut census = Census::default();
    loop {
        let Surveyed { survey, stored, .. } =
            facts::survey(dir, &parts.intent, usize::MAX, |member_id, accepts| {
                recovery::inspect_on(
                    parts.disk.clone(),
                    dir.places(),
                    member_id,
                    parts.state.clone(),
                    accepts,
                )
            })?;
        let step =
            start::decide(Facts { intent: &parts.intent, survey: &survey, census: &census, memory: &memory });
        match (step, survey, stored) {
            (Step::Run(run), Survey { disk: Disk::Own(founding), .. }, Some(Ok(usable))) => {
                parts.raft.force_new_cluster = run.is_alone;
                return Ok((founding, usable));
            }
            // No simulated cluster has grown from a member that is later emptied.
            (Step::Listen(..), ..) => memory.heard = Heard::Nobody,
            (Step::Discover, ..) => memory.list = Some((parts.list)()),
            (Step::Ask(question), ..) => {
                census.0.append(&mut census::take(&question, &parts.raft.dialer).await.0)
            }
            (Step::Found(mut next) | Step::Join(mut next), ..) => {
                next.begin_if_alone();
                dir.save_founding(next)?;
                memory.is_new = true;
            }
            // The operator starts a member again that could not join.
            (Step::Refuse(_), Survey { disk: Disk::Blank, .. }, _) => {
                tokio::time::sleep(parts.raft.timeouts.heartbeat).await;
                memory = Memory::default();
                census = Census::default();
            }
            (Step::Refuse(refusal), ..) => bail!(refusal.explain(dir.places(), &parts.intent.name)),
            (step, ..) => bail!("the simulation cannot take the step {step:?}"),
        }
    }
}

/// Forgets the peers of the first start once the member has caught up. A real member does so when it has published its name.
pub async fn catch_up(node: Node) {
    node.raft().ancestry().until_stored().await;
    while node.linearizable_view().await.is_err() {
        tokio::time::sleep(node.raft().timeouts().election).await;
    }
    node.raft().forget_first_peers();
}

/// Answers the calls of a peer on one connection.
pub async fn serve(node: &Node, stream: Box<dyn Wire>) {
    let http = PeerHttp::default();
    http.set(PeerView::of(node));
    raft::transport::listen::serve_connection(
        stream,
        PeerService::new(node.clone()),
        http,
        Limits::defaults(),
    )
    .await;
}

type Shared<W> = Arc<parking_lot::Mutex<W>>;

/// The real state machine, with an observer.
struct ObservedMachine<W> {
    machine: Persistent,
    reader: Reader,
    observer: Shared<W>,
}

impl<W> ObservedMachine<W> {
    /// A real thread deletes compacted revisions. The simulation waits for it, so that its speed changes nothing.
    fn await_compaction(&self) {
        let compacted = self.reader.view().compacted();
        if !self.reader.wait_compacted(compacted, COMPACTION_MAX) {
            end_member(&"a compaction does not end");
        }
    }
}

impl<W: ApplyObserver> Machine for ObservedMachine<W> {
    fn apply(
        &mut self,
        entries: &mut std::vec::IntoIter<state::Entry>,
        _: Awaited<'_>,
    ) -> Result<Applied, Fault> {
        let seen = entries.as_slice().to_vec();
        self.observer.lock().applying(entries.as_mut_slice());
        // The observer compares the replies of all members.
        let applied = self.machine.apply(entries, &|_| true)?;
        self.await_compaction();
        let seen = &seen[..applied.replies.len()];
        self.observer.lock().applied(seen, &applied.replies, &applied.fingerprints);
        Ok(applied)
    }

    fn applied(&self) -> LogId {
        self.machine.applied()
    }

    fn membership(&self) -> Option<(LogId, Bytes)> {
        self.machine.membership()
    }

    fn is_native(&self) -> bool {
        self.machine.is_native()
    }

    fn awaits_import(&self) -> bool {
        self.machine.awaits_import()
    }

    fn reader(&self) -> Option<Reader> {
        self.machine.reader()
    }

    fn persisted(&self) -> Result<LogId, Fault> {
        self.machine.persisted()
    }

    fn flush(&mut self) -> Result<LogId, Fault> {
        self.machine.flush()
    }

    fn flusher(&self) -> Box<dyn FnOnce() -> Result<LogId, Fault> + Send> {
        self.machine.flusher()
    }

    fn checkpointer(&self) -> Checkpointer {
        self.machine.checkpointer()
    }

    fn verifier(&self) -> Verifier {
        self.machine.verifier()
    }

    fn install(&mut self, files: &Path, later: state::Later<'_>) -> Result<(), Fault> {
        self.machine.install(files, later)?;
        self.await_compaction();
        self.observer.lock().installed(self.machine.applied());
        Ok(())
    }
}

/// The real sink, with the same observer.
struct ObservedSink<W> {
    sink: Sink,
    observer: Shared<W>,
}

impl<W: ApplyObserver> ApplySink for ObservedSink<W> {
    fn applied(&mut self, mut blocks: Vec<Block>, lease_changes: Vec<LeaseChange>, applied: LogId) {
        self.observer.lock().notifying(&mut blocks);
        self.sink.applied(blocks, lease_changes, applied);
    }

    fn tokens_changed(&mut self, changes: Vec<TokenChange>) {
        self.sink.tokens_changed(changes);
    }

    fn compacted(&mut self, uncompacted: View) {
        self.sink.compacted(uncompacted);
    }

    fn replaced(&mut self, applied: LogId) {
        self.sink.replaced(applied);
    }
}
