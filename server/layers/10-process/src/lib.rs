//! Starts a member from a checked configuration, and stops it in order.
//!
//! ```text
//!   start  lock the data dir ─► bind sockets ─► open metrics and peer ports ─► survey, decide, step (`starting`)
//!          ─► open the state ─► start Raft ─► publish name and URLs ─► open client ports
//!   stop   hand over leadership ─► close client ports ─► end watches ─► flush Raft log and state ─► close peer port
//! ```
//!
//! The sockets are bound before a new member records its id, so that a port in
//! use is noticed early. From then on the member answers peers. It answers
//! clients only once its name and URLs are in the log, which needs a quorum.

mod adoption;
mod auto_membership;
mod census;
mod discovery;
mod end;
mod ending;
mod health;
mod missing;
mod parts;
mod peer_view;
mod ports;
mod publish;
mod removal;
mod root_user;
mod signals;
#[cfg(feature = "simulation")]
pub mod simulated;
mod starting;
pub mod systemd;
pub mod tasks;
mod waiting;

use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use auto_membership::{growth, rivals, scheme, survivor};
use base::{shutdown, threads};
use client::examination::Examiner;
use client::ui::Ui;
use config::Config;
use config::gates::Gate;
use config::help::{ETCD_VERSION, QUORATE_VERSION};
use config::value::DbMarker;
use datadir::{DataDir, Founding, Places};
use datadir::{DatabaseFile, Marker};
use end::End;
use jobs::database_file;
use jobs::integrity::corruption;
use net::descriptors;
use net::dial::Dialer;
use net::timed::Limits;
use node::Node;
use node::insight::INSIGHT;
use observe::logging;
use observe::metrics::METRICS;
use observe::profile;
use observe::spans;
use peer_view::PeerView;
use ports::Sockets;
use raft::transport::http::{Cluster as _, PeerHttp};
use signals::Signals;
pub use signals::exit_on_early_signals;
use start::{Run, Survival};
use starting::Ready;
use tasks::Tasks;
use tokio::runtime::{Handle, Runtime};
use tracing::{info, warn};

/// The member does not start if the limit of file descriptors is lower.
const FDS_MIN: i64 = 150;
/// How long a stop waits for the threads of a runtime, if the member has an archive. Log and state are on disk by then.
const ARCHIVE_THREADS_MAX: std::time::Duration = std::time::Duration::from_secs(2);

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
    let limit = observe::metrics::process::fd_limit();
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
        leadership = %config.flags.leadership,
        group_commit_interval = %config.flags.group_commit_interval,
        compress_state = config.flags.compress_state,
        compress_writes = config.flags.compress_writes,
        replication_threads = config.flags.replication_threads,
        v2_deprecation = "write-only",
        "starting an etcd server"
    );
    exit_on_early_signals()?;
    datadir::make_files_private();
    let runtime = threads::runtime("main-files", threads::BLOCKING_MAX).context("main runtime")?;
    let upkeep = (!config.flags.archive.is_empty()).then(|| threads::runtime_with_thread("archive"));
    let upkeep = upkeep.transpose().context("runtime of the archive")?;
    let end = runtime.block_on(run_member(config, upkeep.as_ref().map(Runtime::handle)));
    match upkeep {
        None => drop(runtime),
        // A thread that uses the archive's directory may never return, for example on a lost NFS server.
        Some(upkeep) => [upkeep, runtime].into_iter().for_each(|it| it.shutdown_timeout(ARCHIVE_THREADS_MAX)),
    }
    let end = end?;
    spans::flush();
    info!(%end, "stopped");
    logging::flush();
    if end == End::Survives {
        return survivor::start_again();
    }
    if let End::Signal(signal) = end
        && std::process::id() != 1
    {
        signal_hook::low_level::emulate_default_handler(signal)
            .with_context(|| format!("raising signal {signal} again"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts the parts of the member from the bottom up, serves until its end, and stops them. `upkeep` exists if there
/// is an archive.
async fn run_member(config: Config, upkeep: Option<&Handle>) -> anyhow::Result<End> {
    // Wrong settings and busy ports must show before a file changes.
    let archive = upkeep.map(|upkeep| parts::archive_settings(&config, upkeep.clone())).transpose()?;
    let root_password = root_user::read_password(&config)?;
    let dir = DataDir::lock(Places::of(&config.data_dir, &config.wal_dir))?;
    shutdown::set_advice(dir.places());
    let dialer = Dialer::new(&config).context("peer certificates")?;
    let mut sockets = Sockets::bind(&config)?;
    let auth = parts::auth(&config)?;
    spans::start(&config.flags)?;
    INSIGHT.set_starting(true);
    let health = Arc::new(health::MemberHealth::default());
    let ui = config.flags.enable_ui.then(|| Arc::new(Ui::new(&config)));
    ports::serve_metrics(&config, &sockets, &health, ui.clone())?;
    let peers = ports::open_peer_port(&mut sockets, Limits::new(&config))?;

    let Ready { run: Run { is_alone, survival }, founding, stored, was_removed, is_restart } =
        starting::until_ready(&config, &dir, &dialer, &peers.http).await?;
    // `--survivor` cannot act by mistake: it has seen that the majority is lost.
    peers.http.set_forced(is_alone && survival != Some(Survival::Due));
    describe(&config, &founding);
    start_profiles(&config);
    let reserves = dir.reserves();
    dir.prepare()?;
    dialer.last_addresses().keep_in(dir.places().member.clone());
    let database_file = prepare_database_file(&config, &dir);
    dir.format().raise_to_newest().context("migrate the data directory")?;
    let node = parts::start_node(&config, &dir, stored, &founding, is_alone, &dialer, auth)?;
    record_run(&dir, was_removed, survival)?;
    let mut signals = Signals::new()?;
    health.set(node.clone());
    let moved = adoption::copies::moved_members(&founding);
    let cluster = PeerView::new(&node, founding);
    peers.answer_for(&node, config.flags.replication_threads > 0);
    peers.http.set(cluster.clone());
    let mut tasks = Tasks::start(&config, &node, &dialer, cluster.clone(), archive, reserves)?;
    if !dir.format().has_format_7() {
        tasks.raise_format(&dir);
    }
    let database_file = database_file.map(|file| database_file::Running::start(node.clone(), file));
    let database_file = database_file.transpose().context("start a thread")?;
    let roster = cluster.clone();
    let examiner = Examiner::new(node.for_thread(), Arc::new(move || roster.members()));
    tasks.export_findings(examiner.clone());
    if let Some(ui) = ui {
        ui.set(examiner.clone());
        tasks.record_events(ui);
    }
    let client_urls = ports::ClientUrls::of(&sockets);

    let is_fenced = node.raft().is_fenced(node.member_id());
    if is_restart && !is_fenced && config.feature(Gate::InitialCorruptCheck) {
        tokio::select! {
            checked = corruption::initial(&node) => checked.context("checkInitialHashKV failed")?,
            end = signals.next() => {
                node.raft().clone().shutdown().await;
                return Ok(end);
            }
        }
    }
    tasks.start_checks(&config, &dir);
    tasks.accept_clients(
        ports::client_listeners(&config, sockets, &health),
        ports::transport(&config),
        examiner,
    );

    let http = peers.http.clone();
    let promotion = tasks.promotion();
    let fence = node.raft().fence();
    let mut member =
        ending::Running { node: node.clone(), dir, peers, tasks, database_file, dialer: dialer.clone() };
    let mut ended = pin!(ending::without_signal(cluster.clone(), &dialer, survival));
    // Without its password, a lone member that is stuck must not serve even old data.
    let lacks_password = root_password.is_some() && !node.auth_enabled();
    let mut prepared = pin!(async {
        tokio::select! {
            () = publish::publish(&node, &config) => {}
            never = missing::wait(cluster, dialer.connection_errors().clone()) => match never {},
        }
        adoption::copies::until_majority_votes(&node, &moved).await;
        prepare_for_clients(&config, &node, (&dialer, &http), promotion, root_password).await?;
        fence.keep_closed(false);
        anyhow::Ok(())
    });
    let is_prepared = tokio::select! {
        biased;
        // A damaged member may never apply its own entry. Its client port gives the reason for the refusals.
        () = until_hindered(&node) => false,
        prepared = &mut prepared => prepared.map(|()| true)?,
        end = signals.next() => return member.end(end).await,
        end = &mut ended => return member.end(end).await,
    };
    if !is_prepared {
        fence.keep_closed(node.reader().members().len() != 1 || lacks_password);
    }
    health.set_serving();
    INSIGHT.set_starting(false);
    client_urls.log();
    let serving = member.tasks.serve();
    // Start scripts wait for these texts of etcd.
    info!("ready to serve client requests");
    info!(service = "", status = "SERVING", "grpc service status changed");
    systemd::notify("READY=1\nSTATUS=serving client requests");

    let end = tokio::select! {
        end = signals.next() => end,
        end = &mut ended => end,
        Err(error) = &mut prepared, if !is_prepared => return Err(error),
        served = serving => {
            served.context("the listeners' task")?.context("listeners")?;
            return Err(anyhow!("the listeners ended unexpectedly"));
        }
    };
    member.end(end).await
}

/// Puts the marker at the path of etcd's database. Returns the file, if the member keeps a copy of its state there.
fn prepare_database_file(config: &Config, dir: &DataDir) -> Option<DatabaseFile> {
    match config.flags.db_marker {
        DbMarker::File => return Some(dir.database_file()),
        DbMarker::Text => dir.set_marker(Marker::Text),
        DbMarker::Socket => dir.set_marker(Marker::Socket),
    }
    None
}

/// Updates the marks, once the log has the entry that removes the other members.
fn record_run(dir: &DataDir, was_removed: bool, survival: Option<Survival>) -> anyhow::Result<()> {
    if was_removed {
        dir.forget_removal()?;
        warn!(
            data_dir = %dir.places().data_dir().display(),
            "this member was removed from its cluster: the new cluster lacks all writes after the removal"
        );
    }
    match survival {
        Some(Survival::Due) => dir.set_survived(true),
        Some(Survival::Unused | Survival::Done) => Ok(()),
        // The flag may act again when it names this member again.
        None => dir.set_survived(false),
    }
}

/// Returns when damage may keep this member from finishing its start.
async fn until_hindered(node: &Node) {
    let fence = node.raft().fence();
    fence.until(true).await;
    if node.reader().members().len() == 1 {
        fence.until_stuck(true).await;
    }
}

/// Returns when the flags allow this member to serve clients. It has published its name.
async fn prepare_for_clients(
    config: &Config,
    node: &Node,
    (dialer, http): (&Dialer, &PeerHttp),
    start_promotion: impl FnOnce(),
    root_password: Option<String>,
) -> anyhow::Result<()> {
    if config.flags.auto_membership {
        start_promotion();
        scheme::update(config, node).await;
        rivals::until_none(config, node, dialer, http).await;
        growth::until_grown(config, node).await;
    }
    match root_password {
        Some(password) => root_user::enable_authentication(node, password).await,
        None => Ok(()),
    }
}

fn start_profiles(config: &Config) {
    if config.has_profiles() {
        match profile::start() {
            Ok(()) => info!(path = "/debug/pprof", "pprof is enabled"),
            Err(error) => warn!(error = format!("{error:#}"), "there are no profiles of the memory"),
        }
    }
}

fn describe(config: &Config, founding: &Founding) {
    let member_id = format!("{:x}", founding.identity.member_id);
    let metrics = &METRICS.server;
    metrics.version.with_label_values(&[ETCD_VERSION]).set(1);
    metrics.go_version.with_label_values(&["none (Rust)"]).set(1);
    // A repair may have changed the id.
    metrics.id.reset();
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
