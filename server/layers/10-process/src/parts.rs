//! Builds the parts of a member from its configuration.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use base::shutdown::if_damaged;
use config::Config;
use config::gates::Gate;
use datadir::mixed::{FINISHED, SEALED};
use datadir::{Cause, DataDir, Founding, Places, Repairs};
use jobs::archiver;
use jobs::cluster_version;
use net::descriptors;
use net::dial::Dialer;
use node::auth::Auth;
use node::lessor::Lessor;
use node::{Node, Prefixes, Settings, Sink};
use numbering::LogIndex;
use objects::{Keys, Store};
use observe::audit::AuditLog;
use observe::metrics::{CompactionObserver, METRICS};
use proto::command::EtcdEntry;
use raft::{Fence, Opened, Raft, RaftConfig, Timeouts, etcd};
use recovery::Covered;
use tokio::runtime::Handle;
use tracing::{info, warn};
use watch::Hub;

/// The settings of the archive.
pub(super) fn archive_settings(config: &Config, upkeep: Handle) -> anyhow::Result<archiver::Settings> {
    let flags = &config.flags;
    let keys = match flags.archive_key_file.as_str() {
        "" => None,
        path => Some(Keys::read(path.as_ref()).context("--archive-key-file")?),
    };
    if let Some(keys) = keys.as_ref().filter(|keys| keys.others_can_read()) {
        let file = keys.file().display();
        warn!(%file, "check file permission: every user of this host can read the keys of the archive");
    }
    Ok(archiver::Settings {
        store: Store::open(&flags.archive).context("--archive")?.with_keys(keys),
        interval: flags.archive_interval.get(),
        base_interval: flags.archive_base_interval.get(),
        keep: flags.archive_keep.0,
        peer_urls: config.peer_urls(),
        upkeep,
    })
}

/// The stored data of a member that may start.
pub(super) struct Stored {
    pub usable: recovery::Usable,
    pub observer: Arc<StateObserver>,
    pub inspected_in: Duration,
    pub repairs: Repairs,
}

/// The settings of the state.
pub(super) fn state_options(
    config: &Config,
    places: &Places,
    observer: Arc<StateObserver>,
) -> state::Options {
    let mut options = state::Options::new(&places.state);
    options.memory_budget = usize::try_from(config.flags.memory_budget.0).unwrap_or(usize::MAX);
    options.compaction_batch_limit = config.compaction_batch_limit;
    options.compaction_sleep = config.compaction_pause;
    options.open_files_max = descriptors::storage_files_max();
    options.zstd = config.flags.compress_state;
    options.observer = observer;
    options
}

fn with_advice(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}; {}", if_damaged())
}

/// Opens the state, starts Raft and the watches, and creates the node from them. `is_alone`: it removes the other members.
pub(super) fn start_node(
    config: &Config,
    dir: &DataDir,
    Stored { usable, observer, inspected_in, repairs }: Stored,
    founding: &Founding,
    is_alone: bool,
    dialer: &Dialer,
    auth: Auth,
) -> anyhow::Result<Node> {
    let flags = &config.flags;
    let places = dir.places();
    let mut founders = raftformat::founders(founding);
    if founders.is_empty() && founding.peers.is_empty() {
        // The first release did not record the members. Its clusters had only one.
        founders.push(state::Node {
            id: founding.identity.member_id,
            name: flags.name.clone(),
            peer_urls: config.peer_urls(),
            learner: false,
        });
    }
    let timeouts = timeouts(config);
    let fence = Fence::open(dir.format(), usable.fence)?;
    observer.fence.get_or_init(|| fence.clone());
    let (state, reader) = open_state(dir, usable.state, inspected_in)?;
    if founding.follows_etcd {
        restore_end_of_move(dir, founding)?;
    }
    let etcd = founding.follows_etcd.then(|| etcd::Settings {
        dir: places.mixed_dir(),
        reader: reader.clone(),
        rules: etcd_rules(config),
        serves: flags.serve_as_learner,
        waiting: None,
    });
    let etcd = etcd.map_or(Ok(None), |etcd| etcd.prepare(is_alone))?;
    if etcd.is_some() {
        ensure!(
            usable.stands_in.is_none(),
            "a state in a mixed cluster cannot be repaired: replace this member"
        );
        info!("this member speaks etcd's peer protocol");
    }
    let archived = match flags.archive.is_empty() {
        true => None,
        false => Some(reader.archived()?.map_or(0, |progress| progress.index)),
    };

    let lessor = Lessor::new(reader.leases());
    let watches = watch::Options { progress_interval: config.watch_progress_interval, ..Default::default() };
    let views = reader.clone();
    let hub = Hub::start(Arc::new(move || views.view()), watches).context("watch threads")?;
    let prefixes = Prefixes::new(&config.prefix_quotas);
    let raft = Raft::start(
        RaftConfig {
            member_id: founding.identity.member_id,
            name: flags.name.clone(),
            peer_urls: config.peer_urls(),
            client_urls: config.client_urls(),
            cluster_id: founding.identity.cluster_id,
            force_new_cluster: is_alone,
            has_force_flag: flags.force_new_cluster,
            lineage: founding.lineage.clone(),
            first_term: first_term(config, founding, &reader)?,
            pre_vote: flags.pre_vote,
            preference: flags.leadership.into(),
            replication_threads: flags.replication_threads as usize,
            group_interval: flags.group_commit_interval.get(),
            advance_first_election: flags.initial_election_tick_advance,
            dialer: dialer.clone(),
            known_peers: first_peers(founding, &reader),
            receive_dir: places.state.with_file_name("receive"),
            initial_members: founders,
            timeouts,
            wal_dir: places.wal.clone(),
            log_end_dir: Some(places.member.clone()),
            fence,
            repairs: Some(repairs),
            fsync: !flags.unsafe_no_fsync,
            slow_apply: flags.warning_apply_duration.get(),
            snapshot_count: flags.snapshot_count,
            catchup_entries: flags.snapshot_catchup_entries,
            archived: archived.map(LogIndex::new),
        },
        etcd,
        usable.log,
        Opened { state, reader: reader.clone(), stands_in: usable.stands_in },
        Box::new(Sink::new(hub.clone(), lessor.clone(), auth.clone(), reader.clone(), prefixes.clone())),
    )
    .map_err(|error| with_advice(error.context(format!("Raft log in {}", places.wal.display()))))?;
    let settings = Settings {
        cluster_id: founding.identity.cluster_id,
        member_id: founding.identity.member_id,
        request_bytes_max: usize::try_from(flags.max_request_bytes).unwrap_or(usize::MAX),
        txn_ops_max: usize::try_from(flags.max_txn_ops).unwrap_or(usize::MAX),
        timeouts,
        quota_bytes: config.quota_bytes,
        prefixes,
        request_memory: config.request_memory,
        long_write_rate: flags.long_write_rate.0,
        compresses_writes: flags.compress_writes,
        lease_checkpoint: config.feature(Gate::LeaseCheckpoint),
        slow_request: flags.warning_unary_request_duration.get(),
        strict_reconfig: flags.strict_reconfig_check,
        learners_max: usize::try_from(flags.max_learners).unwrap_or(0),
        serves_as_learner: flags.serve_as_learner,
    };
    Ok(Node::new(raft, reader, hub, lessor, auth, settings))
}

/// The term of the first election of a restored cluster that keeps its ID for the archive. `None`: the usual one.
///
/// Patroni refuses a member whose term is below the highest one that it has seen with this cluster ID. Neither a snapshot nor
/// the archive is sure to know the old cluster's last term. But no cluster has an election in each millisecond, so the time
/// since 1970 is above that term, also if the old cluster was restored in this way itself.
fn first_term(config: &Config, founding: &Founding, reader: &state::Reader) -> anyhow::Result<Option<u64>> {
    if founding.founders.is_empty() || founding.adopted.is_some() || !reader.is_restored()? {
        return Ok(None);
    }
    let ids: Vec<u64> = founding.founders.iter().map(|member| member.id).collect();
    let has_taken_the_id = founding.identity.cluster_id != datadir::ids::cluster_id(&ids);
    Ok((has_taken_the_id || !config.flags.archive.is_empty()).then(archive::time::now))
}

/// The record of a covered entry exists only after the last step of a move from etcd. So it tells that the move is finished if
/// the marks of that step were lost with the state.
fn restore_end_of_move(dir: &DataDir, founding: &Founding) -> anyhow::Result<()> {
    let folder = dir.places().mixed_dir();
    let is_finished = || Covered::read(&dir.places().member, founding.identity.member_id).is_some();
    if folder.join(SEALED).exists() || !is_finished() {
        return Ok(());
    }
    datadir::make_dir(&folder)?;
    [FINISHED, SEALED].into_iter().try_for_each(|mark| datadir::write(&folder, mark, ""))
}

/// The members at this one's first start, until it has caught up. Its own client URLs are later in the log.
fn first_peers(founding: &Founding, reader: &state::Reader) -> Vec<(u64, Vec<String>)> {
    if reader.has_published(founding.identity.member_id) {
        return Vec::new();
    }
    founding.peers.iter().map(|peer| (peer.id, peer.peer_urls.clone())).collect()
}

/// The settings by which this member applies etcd's entries.
pub(super) fn etcd_rules(config: &Config) -> EtcdEntry {
    let learners_max = u64::try_from(config.flags.max_learners).unwrap_or(0);
    EtcdEntry { lease_ttl_min: timeouts(config).lease_ttl_min(), learners_max, ..EtcdEntry::default() }
}

fn timeouts(Config { flags, .. }: &Config) -> Timeouts {
    Timeouts {
        heartbeat: Duration::from_millis(flags.heartbeat_interval),
        election: Duration::from_millis(flags.election_timeout),
    }
}

fn open_state(
    dir: &DataDir,
    state: state::Inspection,
    inspected_in: Duration,
) -> anyhow::Result<(state::State, state::Reader)> {
    let started = Instant::now();
    let (state, reader) = state
        .open()
        .with_context(|| format!("state in {}", dir.places().state.display()))
        .map_err(with_advice)?;
    let revision = reader.view().revision();
    info!(revision, took_ms = (inspected_in + started.elapsed()).as_millis() as u64, "opened the state");
    cluster_version::log_downgrade(&reader);
    Ok((state, reader))
}

/// Measures the compactions of the state, and raises the fence at a damaged block.
#[derive(Debug, Default)]
pub(super) struct StateObserver {
    /// Set before the state opens.
    pub(super) fence: OnceLock<Fence>,
}

impl state::Observer for StateObserver {
    fn delete_executed(&self) {
        METRICS.storage.deletes.inc();
    }

    fn damaged(&self, fault: &state::Fault) {
        if let Some(fence) = self.fence.get() {
            fence.raise(Cause::Damage, fault);
        }
    }

    fn compaction_step(&self, records: usize, took: Duration) {
        CompactionObserver.compaction_step(records, took);
    }

    fn compaction_finished(&self, took: Duration) {
        CompactionObserver.compaction_finished(took);
    }

    fn compaction_failed(&self, fault: &state::Fault) -> ! {
        CompactionObserver.compaction_failed(fault)
    }
}

/// The settings of authentication, with the audit log.
pub(super) fn auth(config: &Config) -> anyhow::Result<Auth> {
    let flags = &config.flags;
    // etcd 3.7: a time to live of 0 means the default.
    let token_ttl = Duration::from_secs(if flags.auth_token_ttl == 0 { 300 } else { flags.auth_token_ttl });
    let bcrypt_cost = u32::try_from(flags.bcrypt_cost).unwrap_or(u32::MAX);
    let audit = match flags.audit_log.as_str() {
        "" => None,
        path => Some(AuditLog::open(path, &flags.log_rotation_config_json)?),
    };
    Auth::new(&flags.auth_token, token_ttl, bcrypt_cost, audit).map_err(anyhow::Error::msg)
}
