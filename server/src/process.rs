//! Starts a member from a checked configuration, and stops it in order.
//!
//! ```text
//!   start  lock the data dir ─► bind sockets ─► open metrics and peer ports ─► find the member's id
//!          ─► open the state ─► start Raft ─► publish name and URLs ─► open client ports
//!   stop   hand over leadership ─► close client ports ─► end watches ─► flush Raft log and state ─► close peer port
//! ```
//!
//! The sockets are bound before a new member records its id, so that a port in
//! use is noticed early. From then on the member answers peers. It answers
//! clients only once its name and URLs are in the log, which needs a quorum.

mod adoption;
pub mod bootstrap;
mod discovery;
mod ending;
mod full_disk;
mod health;
mod missing;
mod publish;
#[cfg(feature = "simulation")]
pub mod simulated;
pub mod systemd;
mod version;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use datadir::url::{Url, Urls};
use datadir::{DataDir, Founding, IF_DAMAGED, Identity, Member as PeerMember};
use objects::{Keys, Store};
use proto::etcdserverpb as pb;
use snapshot::directory::Position;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{info, warn};

use crate::archiver;
use crate::audit::AuditLog;
use crate::auth::Auth;
use crate::compactor;
use crate::config::Config;
use crate::config::gates::Gate;
use crate::config::help::{ETCD_VERSION, QUORATE_VERSION};
use crate::config::value::GoDuration;
use crate::corruption::{self, Checks};
use crate::data_check;
use crate::descriptors;
use crate::expiry;
use crate::http::{HttpContext, Page, Port, listener};
use crate::insight::{self, host::Host};
use crate::lessor::Lessor;
use crate::listen::{self, Listener};
use crate::metrics::{CompactionObserver, METRICS};
use crate::node::peer_service::PeerService;
use crate::node::{Node, Prefixes, Settings, Sink};
use crate::peer;
use crate::peer::dial::Dialer;
use crate::peer::http::{Cluster, PeerHttp};
use crate::peer::listen::{DeferredService, RaftRuntime};
use crate::peer::timed::Limits;
use crate::profile;
use crate::raft::{Raft, RaftConfig, Timeouts};
use crate::serve::{self, Transport};
use crate::spans;
use crate::threads;
use crate::tls::{Acceptor, CertificateFile, PeerAccess};
use crate::ui::Ui;
use crate::watch::{self, Hub};

pub use adoption::adopt_offline;

/// The member does not start if the limit of file descriptors is lower.
const FDS_MIN: i64 = 150;

/// How long open requests may still take when the member stops.
const GRACE: Duration = Duration::from_secs(3);

/// Runs the member until a signal stops it, or until it is removed from the cluster.
///
/// After a signal the member stops in order. Then this function raises the signal again with its default action, which
/// ends the process: so the parent process sees the reason. Process 1 returns instead, because the kernel ignores
/// signals with the default action for it.
///
/// # Errors
/// When the member cannot start or continue.
pub fn run(config: Config) -> anyhow::Result<ExitCode> {
    descriptors::raise_limit();
    let limit = crate::metrics::process::fd_limit();
    METRICS.process.refresh();
    ensure!(
        limit >= FDS_MIN,
        "the limit of {limit} file descriptors is too low: at least {FDS_MIN} are needed; raise it with `ulimit -n`, or LimitNOFILE= in the systemd unit"
    );
    if config.flags.memory_mlock {
        rustix::mm::mlockall(rustix::mm::MlockAllFlags::CURRENT | rustix::mm::MlockAllFlags::FUTURE)
            .context("--memory-mlock")?;
    }
    info!(
        etcd_version = ETCD_VERSION,
        quorate_version = QUORATE_VERSION,
        name = %config.flags.name,
        data_dir = %config.data_dir.display(),
        snapshot_catchup_entries = config.flags.snapshot_catchup_entries,
        v2_deprecation = "write-only",
        "starting an etcd server"
    );
    exit_on_early_signals()?;
    let runtime = threads::runtime("main-files", threads::BLOCKING_MAX).context("main runtime")?;
    let end = runtime.block_on(Member::run(config))?;
    drop(runtime);
    spans::flush();
    info!(%end, "stopped");
    if let End::Signal(signal) = end
        && std::process::id() != 1
    {
        signal_hook::low_level::emulate_default_handler(signal)
            .with_context(|| format!("raising signal {signal} again"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The reason why a member stops without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The process received this signal.
    Signal(i32),
    /// The member was removed from the cluster.
    Removed,
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            End::Signal(signal) => write!(f, "signal {signal}"),
            End::Removed => f.write_str("removed from the cluster"),
        }
    }
}

/// While this is true, a signal ends process 1 at once: before the member runs, nothing has to stop in order.
static STARTING: AtomicBool = AtomicBool::new(true);

/// The signals that stop a member in order.
///
/// The kernel does not end process 1 by a signal without a handler. So process 1 also handles SIGHUP and SIGQUIT, with
/// which some containers are stopped. In other processes these two keep their action: for example, `nohup` makes a
/// process ignore SIGHUP.
fn stop_signals() -> &'static [SignalKind] {
    const SIGNALS: [SignalKind; 4] =
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    if std::process::id() == 1 { &SIGNALS } else { &SIGNALS[..2] }
}

/// Lets signals end process 1 until a member handles them. The kernel does so for every other process.
///
/// # Errors
/// When the system refuses a signal handler.
pub fn exit_on_early_signals() -> anyhow::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    for kind in stop_signals() {
        signal_hook::flag::register_conditional_shutdown(kind.as_raw_value(), 0, &STARTING)
            .context("signals of process 1")?;
    }
    Ok(())
}

/// The handlers of the signals that stop a member.
struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    fn new() -> anyhow::Result<Signals> {
        let listen = |kind: &SignalKind| Ok((*kind, signal(*kind)?));
        let signals = stop_signals().iter().map(listen).collect::<io::Result<_>>().context("signals")?;
        STARTING.store(false, Ordering::SeqCst);
        Ok(Signals(signals))
    }

    /// Waits for the next signal.
    async fn next(&mut self) -> End {
        std::future::poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            let received =
                signals.find_map(|(kind, signal)| signal.poll_recv(context).is_ready().then_some(*kind));
            received.map_or(Poll::Pending, |kind| Poll::Ready(End::Signal(kind.as_raw_value())))
        })
        .await
    }
}

/// A socket for clients, and the protocols that it serves.
struct Bound {
    listener: Listener,
    /// All URLs with this address. Their schemes decide whether clients must, may or cannot use TLS.
    urls: Vec<Url>,
    http: bool,
    grpc: bool,
}

/// All listening sockets, and the TLS settings for them.
struct Sockets {
    clients: Vec<Bound>,
    metrics: Vec<(Listener, Url)>,
    peers: Vec<(Listener, Url)>,
    tls: Option<Acceptor>,
    peer_tls: Option<Acceptor>,
}

impl Sockets {
    fn bind(config: &Config) -> anyhow::Result<Sockets> {
        let flags = &config.flags;
        let separate_http = !flags.listen_client_http_urls.0.is_empty();
        let mut clients: Vec<Bound> = Vec::new();
        let sets = [
            (&flags.listen_client_urls, !separate_http, true),
            (&flags.listen_client_http_urls, true, false),
        ];
        for (Urls(urls), http, grpc) in sets {
            for url in urls {
                let has_address = |bound: &&mut Bound| {
                    let first = &bound.urls[0];
                    bound.grpc == grpc && first.address() == url.address() && first.is_unix() == url.is_unix()
                };
                match clients.iter_mut().find(has_address) {
                    Some(bound) => bound.urls.push(url.clone()),
                    None => {
                        let listener = listen::bind(url, flags)?;
                        clients.push(Bound { listener, urls: vec![url.clone()], http, grpc });
                    }
                }
            }
        }
        let bind_all = |urls: &Urls| -> anyhow::Result<Vec<(Listener, Url)>> {
            urls.0.iter().map(|url| Ok((listen::bind(url, flags)?, url.clone()))).collect()
        };
        Ok(Sockets {
            clients,
            metrics: bind_all(&flags.listen_metrics_urls)?,
            peers: bind_all(&flags.listen_peer_urls)?,
            tls: Acceptor::for_clients(config)?,
            peer_tls: Acceptor::for_peers(config).context("peer port")?,
        })
    }

    fn tls_for(&self, url: &Url) -> Option<Acceptor> {
        if url.is_tls() { self.tls.clone() } else { None }
    }
}

/// Determines the id of a new member, and the members of its cluster.
async fn first_start(config: &Config, dialer: &Dialer) -> anyhow::Result<Founding> {
    let members = discovery::members(config).await?;
    bootstrap::create_or_join(config, &members, dialer).await.map_err(anyhow::Error::msg)
}

/// The open peer port.
struct PeerPort {
    grpc: DeferredService,
    http: PeerHttp,
    raft_runtime: RaftRuntime,
    stop: tokio::sync::watch::Sender<bool>,
    thread: std::thread::JoinHandle<()>,
}

impl PeerPort {
    fn open(sockets: &mut Sockets, limits: Limits) -> anyhow::Result<PeerPort> {
        let (grpc, http, raft_runtime) =
            (DeferredService::default(), PeerHttp::default(), RaftRuntime::default());
        let (stop, stopping) = tokio::sync::watch::channel(false);
        let peers = std::mem::take(&mut sockets.peers);
        let thread = peer::listen::serve(
            peers,
            sockets.peer_tls.clone(),
            grpc.clone(),
            http.clone(),
            &raft_runtime,
            limits,
            stopping,
        )?;
        Ok(PeerPort { grpc, http, raft_runtime, stop, thread })
    }

    async fn close(self) {
        self.stop.send_replace(true);
        match tokio::task::spawn_blocking(|| self.thread.join()).await {
            Ok(Ok(())) => {}
            _ => warn!("the thread of the peer port panicked"),
        }
    }
}

/// The data of the cluster for HTTP requests on the peer port.
#[derive(Clone)]
struct PeerView {
    node: Node,
    /// The members to report until the state contains some.
    initial_members: Vec<PeerMember>,
    /// The end of etcd's log, if the cluster continued one of etcd.
    adopted: Option<Position>,
}

impl Cluster for PeerView {
    fn id(&self) -> u64 {
        self.node.cluster_id()
    }

    fn members(&self) -> Vec<pb::Member> {
        let members = self.node.reader().members();
        if !members.is_empty() {
            return members;
        }
        let initial = self.initial_members.iter().cloned();
        initial
            .map(|member| pb::Member {
                id: member.id,
                name: member.name,
                peer_ur_ls: member.peer_urls,
                client_ur_ls: member.client_urls,
                is_learner: member.is_learner,
            })
            .collect()
    }

    fn version(&self) -> Option<String> {
        self.node.reader().cluster_version()
    }

    fn storage_version(&self) -> Option<String> {
        self.node.storage_version()
    }

    fn downgrade_enabled(&self) -> Pin<Box<dyn Future<Output = Result<bool, String>> + Send + '_>> {
        Box::pin(async {
            let read = self.node.linearizable_view().await;
            read.map_err(|failure| tonic::Status::from(failure).message().to_owned())?;
            Ok(self.node.reader().downgrade().enabled)
        })
    }

    fn adoption(&self) -> Option<String> {
        let identity = Identity { cluster_id: self.node.cluster_id(), member_id: self.node.member_id() };
        self.adopted.map(|end| adoption::running_report(identity, end, self.node.raft().voters()))
    }
}

struct Member;

impl Member {
    /// Runs the member until a signal stops it, or until it is removed from the cluster.
    async fn run(config: Config) -> anyhow::Result<End> {
        let archive = archive_settings(&config)?;
        let open = if config.flags.adopt { DataDir::open_or_adopt } else { DataDir::open };
        let mut dir = open(&config.data_dir, &config.wal_dir)?;
        let dialer = Dialer::new(&config).context("peer certificates")?;
        let mut sockets = Sockets::bind(&config)?;
        let health = Arc::new(health::MemberHealth::default());
        let ui = config.flags.enable_ui.then(|| Arc::new(Ui::new(&config)));
        serve_metrics(&config, &sockets, &health, ui.clone())?;
        let peers = PeerPort::open(&mut sockets, Limits::new(&config))?;
        dir = adoption::adopt(dir, &config, &dialer, &peers.http).await?;

        let initialized = dir.founding().is_some();
        let founding = match dir.founding() {
            // --initial-* and --discovery-* apply only to the first start.
            Some(founding) => {
                if !config.flags.discovery_endpoints.0.is_empty() {
                    warn!(
                        "wal-dir" = %config.wal_dir.display(),
                        "discovery token is ignored since cluster already initialized; valid logs are found"
                    );
                }
                founding.clone()
            }
            None => {
                let founding = first_start(&config, &dialer).await?;
                dir.save_founding(founding.clone())?;
                founding
            }
        };
        describe(&config, &founding);
        if config.has_profiles() {
            match profile::start() {
                Ok(()) => info!(path = "/debug/pprof", "pprof is enabled"),
                Err(error) => warn!(error = format!("{error:#}"), "there are no profiles of the memory"),
            }
        }
        spans::start(&config.flags)?;

        let reserves = dir.reserves();
        let node = start_node(&config, &dir, &founding, &dialer)?;
        let mut signals = Signals::new()?;
        health.set(node.clone());
        if let Some(ui) = ui {
            ui.set(node.for_thread());
        }
        let initial_members = if founding.founders.is_empty() { founding.peers } else { founding.founders };
        peers.grpc.set(PeerService::new(node.clone()));
        peers.raft_runtime.set(node.raft().runtime());
        let cluster = PeerView { node: node.for_thread(), initial_members, adopted: founding.adopted };
        peers.http.set(cluster.clone());
        bootstrap::check_name(&cluster.members(), node.member_id(), &config);
        let connection_errors = dialer.connection_errors().clone();
        let unless_zero = |time: GoDuration| Some(time.get()).filter(|time| !time.is_zero());
        let (stop, stopping) = tokio::sync::watch::channel(false);
        node.start_background(&stopping);
        let certificates = CertificateFile::all(&config)?;
        let host =
            Host { data_dir: config.data_dir.clone(), certificates, peer_access: PeerAccess::of(&config) };
        tokio::spawn(insight::host::run(host, node.raft().clone(), node.reader().clone(), stopping.clone()));
        tokio::spawn(expiry::run(node.clone(), stopping.clone()));
        let archiver =
            archive.map(|archive| archiver::Running::start(node.clone(), archive, stopping.clone()));
        full_disk::refuse_writes(reserves, &node, &stopping);
        if let Some(kept) = config.auto_compaction {
            tokio::spawn(compactor::run(node.clone(), kept, stopping.clone()));
        }
        tokio::spawn(health::follow(node.clone(), stopping.clone()));
        tokio::spawn(missing::follow(cluster.clone(), connection_errors.clone(), stopping.clone()));
        let downgrade_interval = unless_zero(config.flags.downgrade_check_time);
        tokio::spawn(version::run(node.clone(), dialer, downgrade_interval, stopping.clone()));

        if initialized && config.feature(Gate::InitialCorruptCheck) {
            tokio::select! {
                checked = corruption::initial(&node) => checked.context("checkInitialHashKV failed")?,
                end = signals.next() => {
                    node.raft().clone().shutdown().await;
                    return Ok(end);
                }
            }
        }
        let checks = Checks {
            data: unless_zero(config.flags.corrupt_check_time),
            compacted: config
                .feature(Gate::CompactHashCheck)
                .then_some(config.flags.compact_hash_check_time)
                .and_then(unless_zero),
        };
        tokio::spawn(corruption::run(node.clone(), checks, stopping.clone()));
        let data_check = data_check::Settings::new(&config.flags, dir.data_check());
        tokio::spawn(data_check::run(node.clone(), data_check, stopping.clone()));

        let mut member = ending::Running { node: node.clone(), dir, stop, peers, archiver, serving: None };
        let removed = ending::removed(&node);
        tokio::pin!(removed);
        tokio::select! {
            () = publish::publish(&node, &config) => {}
            never = missing::wait(cluster, connection_errors) => match never {},
            end = signals.next() => return member.end(end).await,
            () = &mut removed => return member.end(End::Removed).await,
        }
        let listeners = client_listeners(&config, sockets, &health);
        let serving = tokio::spawn(serve::run(listeners, transport(&config), node.clone(), stopping.clone()));
        let serving = member.serving.insert(serving);
        info!("ready to serve client requests");
        systemd::notify("READY=1\nSTATUS=serving client requests");

        let end = tokio::select! {
            end = signals.next() => end,
            () = &mut removed => End::Removed,
            served = serving => {
                served.context("the listeners' task")?.context("listeners")?;
                return Err(anyhow!("the listeners ended unexpectedly"));
            }
        };
        member.end(end).await
    }
}

fn describe(config: &Config, founding: &Founding) {
    let member_id = format!("{:x}", founding.identity.member_id);
    let metrics = &METRICS.server;
    metrics.version.with_label_values(&[ETCD_VERSION]).set(1);
    metrics.go_version.with_label_values(&["none (Rust)"]).set(1);
    metrics.id.with_label_values(&[member_id.as_str()]).set(1);
    metrics.quota_backend_bytes.set(config.quota_bytes);
    for gate in Gate::ALL {
        let on = i64::from(config.feature(*gate));
        metrics.feature_enabled.with_label_values(&[gate.name(), gate.stage().as_str()]).set(on);
    }
    if config.flags.metrics == "extensive" {
        METRICS.extend();
    }
    info!(
        local_member_id = member_id,
        cluster_id = format!("{:x}", founding.identity.cluster_id),
        advertise_client_urls = %config.flags.advertise_client_urls,
        listen_client_urls = %config.flags.listen_client_urls,
        listen_metrics_urls = %config.flags.listen_metrics_urls,
        initial_cluster = %config.flags.initial_cluster,
        "this member"
    );
}

/// The settings of the archive. `None`: there is none.
fn archive_settings(config: &Config) -> anyhow::Result<Option<archiver::Settings>> {
    let flags = &config.flags;
    if flags.archive.is_empty() {
        return Ok(None);
    }
    let keys = match flags.archive_key_file.as_str() {
        "" => None,
        path => Some(Keys::read(path.as_ref()).context("--archive-key-file")?),
    };
    if let Some(keys) = keys.as_ref().filter(|keys| keys.others_can_read()) {
        let file = keys.file().display();
        warn!(%file, "check file permission: every user of this host can read the keys of the archive");
    }
    Ok(Some(archiver::Settings {
        store: Store::open(&flags.archive).context("--archive")?.with_keys(keys),
        interval: flags.archive_interval.get(),
        base_interval: flags.archive_base_interval.get(),
        keep: flags.archive_keep.0,
    }))
}

/// Opens the state, starts Raft and the watches, and creates the node from them.
fn start_node(config: &Config, dir: &DataDir, founding: &Founding, dialer: &Dialer) -> anyhow::Result<Node> {
    let flags = &config.flags;
    let mut founders = bootstrap::nodes(founding);
    if founders.is_empty() && founding.peers.is_empty() {
        // The first release did not record the members. Its clusters had only one.
        founders.push(state::Node {
            id: founding.identity.member_id,
            name: flags.name.clone(),
            peer_urls: config.peer_urls(),
            learner: false,
        });
    }
    let started = Instant::now();
    let mut options = state::Options::new(dir.state());
    options.memory_budget = usize::try_from(flags.memory_budget).unwrap_or(usize::MAX);
    options.compaction_batch_limit = config.compaction_batch_limit;
    options.compaction_sleep = config.compaction_pause;
    options.open_files_max = descriptors::storage_files_max();
    options.observer = Arc::new(CompactionObserver);
    let (state, reader) = state::State::open(options)
        .map_err(|fault| anyhow!("state in {}: {fault}; {IF_DAMAGED}", dir.state().display()))?;
    let revision = reader.view().revision();
    info!(revision, took_ms = started.elapsed().as_millis() as u64, "opened the state");
    version::check(&reader)?;
    let archived = match flags.archive.is_empty() {
        true => None,
        false => Some(reader.archived()?.map_or(0, |progress| progress.index)),
    };

    let lessor = Lessor::new(reader.leases());
    // etcd 3.7: a time to live of 0 means the default.
    let token_ttl = Duration::from_secs(if flags.auth_token_ttl == 0 { 300 } else { flags.auth_token_ttl });
    let bcrypt_cost = u32::try_from(flags.bcrypt_cost).unwrap_or(u32::MAX);
    let audit = match flags.audit_log.as_str() {
        "" => None,
        path => Some(AuditLog::open(path, &flags.log_rotation_config_json)?),
    };
    let auth = Auth::new(&flags.auth_token, token_ttl, bcrypt_cost, audit).map_err(anyhow::Error::msg)?;
    let watches = watch::Options { progress_interval: config.watch_progress_interval, ..Default::default() };
    let views = reader.clone();
    let hub = Hub::start(Arc::new(move || views.view()), watches).context("watch threads")?;
    let prefixes = Prefixes::new(&config.prefix_quotas);
    let timeouts = Timeouts {
        heartbeat: Duration::from_millis(flags.heartbeat_interval),
        election: Duration::from_millis(flags.election_timeout),
    };
    let raft = Raft::start(
        RaftConfig {
            member_id: founding.identity.member_id,
            name: flags.name.clone(),
            peer_urls: config.peer_urls(),
            cluster_id: founding.identity.cluster_id,
            force_new_cluster: flags.force_new_cluster,
            pre_vote: flags.pre_vote,
            advance_first_election: flags.initial_election_tick_advance,
            dialer: dialer.clone(),
            known_peers: founding.peers.iter().map(|peer| (peer.id, peer.peer_urls.clone())).collect(),
            receive_dir: dir.state().with_file_name("receive"),
            initial_members: founders,
            timeouts,
            wal_dir: dir.wal().to_owned(),
            fsync: !flags.unsafe_no_fsync,
            slow_apply: flags.warning_apply_duration.get(),
            snapshot_count: flags.snapshot_count,
            catchup_entries: flags.snapshot_catchup_entries,
            archived,
        },
        state,
        reader.clone(),
        Sink::new(hub.clone(), lessor.clone(), auth.clone(), reader.clone(), prefixes.clone()),
    )
    .map_err(|error| anyhow!("Raft log in {}: {error:#}; {IF_DAMAGED}", dir.wal().display()))?;
    let settings = Settings {
        cluster_id: founding.identity.cluster_id,
        member_id: founding.identity.member_id,
        request_bytes_max: usize::try_from(flags.max_request_bytes).unwrap_or(usize::MAX),
        txn_ops_max: usize::try_from(flags.max_txn_ops).unwrap_or(usize::MAX),
        timeouts,
        quota_bytes: config.quota_bytes,
        prefixes,
        request_memory: config.request_memory,
        lease_checkpoint: config.feature(Gate::LeaseCheckpoint),
        slow_request: flags.warning_unary_request_duration.get(),
        strict_reconfig: flags.strict_reconfig_check,
        learners_max: usize::try_from(flags.max_learners).unwrap_or(0),
    };
    Ok(Node::new(raft, reader, hub, lessor, auth, settings))
}

fn serve_metrics(
    config: &Config,
    sockets: &Sockets,
    health: &Arc<health::MemberHealth>,
    ui: Option<Arc<Ui>>,
) -> anyhow::Result<()> {
    if sockets.metrics.is_empty() {
        return Ok(());
    }
    let mut listeners = Vec::new();
    for (socket, url) in &sockets.metrics {
        let mut context = HttpContext::new(config, Port::Metrics, health.clone());
        context.page = ui.clone().map(|ui| ui as Arc<dyn Page>);
        let acceptor = sockets.tls_for(url).map(|acceptor| acceptor.matching_address());
        listeners.push((socket.try_clone().context("metrics socket")?, context, acceptor));
        info!(address = %url, "serving metrics");
    }
    listener::serve(listeners)
}

fn client_listeners(
    config: &Config,
    sockets: Sockets,
    health: &Arc<health::MemberHealth>,
) -> Vec<serve::Listener> {
    let tls = sockets.tls.clone();
    let mut listeners = Vec::new();
    for Bound { listener, urls, http, grpc } in sockets.clients {
        let traffic = match (grpc, http) {
            (true, true) => "grpc+http",
            (true, false) => "grpc",
            _ => "http",
        };
        for url in &urls {
            match url.is_tls() {
                true => info!(traffic, address = %url, "serving client traffic securely"),
                false => {
                    info!(traffic, address = %url, "serving client traffic insecurely; this is strongly discouraged!");
                }
            }
        }
        let tls = match &tls {
            Some(tls) if urls.iter().all(Url::is_tls) => Some(tls.clone()),
            Some(tls) if urls.iter().any(Url::is_tls) => Some(tls.optional()),
            _ => None,
        };
        listeners.push(serve::Listener {
            socket: listener,
            tls,
            http: http.then(|| HttpContext::new(config, Port::Client, health.clone())),
            grpc,
        });
    }
    listeners
}

/// The limits for client connections. As in etcd, `--max-concurrent-streams=0` means no limit, and a ping interval or
/// timeout of 0 selects gRPC's defaults.
pub fn transport(config: &Config) -> Transport {
    let flags = &config.flags;
    let own = Transport::default();
    let (ping_interval, ping_timeout) =
        match (flags.grpc_keepalive_interval.get(), flags.grpc_keepalive_timeout.get()) {
            (Duration::ZERO, _) | (_, Duration::ZERO) => (own.ping_interval, own.ping_timeout),
            pings => pings,
        };
    Transport {
        streams_max: if flags.max_concurrent_streams == 0 { u32::MAX } else { flags.max_concurrent_streams },
        ping_min_time: Some(flags.grpc_keepalive_min_time.get()),
        ping_interval,
        ping_timeout,
        grace: GRACE,
        ..own
    }
}
