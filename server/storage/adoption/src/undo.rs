//! Converts the directory of a stopped member to etcd's format, with its id, term, vote and entries.
//!
//! etcd itself applies the entries that the state lacks. So this also works after an entry at which the member stops.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use datadir::mixed::{DATABASE, GIVEN_UP, SEALED, Waiting, link};
use datadir::{DataDir, Disk, Identity, Interrupted, NewDirs, Places};
use numbering::{EtcdTerm, LogIndex, LogPosition};
use prost::Message;
use raftformat::{VoteRecord, log_options};
use raftlog::{Log, NoObserver, RealDisk};
use recovery::Usable;
use snapshot::directory::{HardState, Position, Syncing, write_database};
use state::LogId;

use crate::entries;

const BY_SNAPSHOT: &str = "to go back, save a snapshot, and restore it for etcd";

/// Converts the directory, unless it has etcd's format already.
///
/// # Errors
/// When the member runs, the way back is closed, or the disk fails. No data is lost.
pub fn undo(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<()> {
    let places = Places::of(data_dir, wal_dir);
    if places.is_going_back() {
        return DataDir::lock(places)?.finish(&Interrupted::ToEtcd);
    }
    if places.has_foreign_database()? {
        return Ok(());
    }
    let owner = fs::metadata(places.record())
        .context("name the directory that contains member/quorate-format")?
        .uid();
    ensure!(
        owner == 0 || !rustix::process::geteuid().is_root(),
        "etcd could not open files of root: run this command as the owner, with `sudo -u '#{owner}'`"
    );
    ensure!(wal_dir.is_dir(), "{} does not exist: use the member's --wal-dir", wal_dir.display());
    let (dir, disk) = DataDir::open(places.clone())?;
    let identity = match disk {
        Disk::Own(founding) if founding.follows_etcd => founding.identity,
        _ => bail!(
            "this member has not replaced etcd in a running cluster, or with --adopt-reversibly; {BY_SNAPSHOT}"
        ),
    };
    ensure!(
        !places.mixed_dir().join(SEALED).exists(),
        "`etcdctl finish-adoption` has closed this way; {BY_SNAPSHOT}"
    );
    if let Ok(reason) = fs::read_to_string(places.mixed_dir().join(GIVEN_UP)) {
        bail!("{reason}; remove the member, and add a new one");
    }
    ensure!(places.has_segments(), "{} has no log: use the member's --wal-dir", wal_dir.display());
    let options =
        state::Options { open_files_max: datadir::storage_files_max(), ..state::Options::new(&places.state) };
    let usable = recovery::inspect(&places, identity.member_id, options, recovery::Accepts::Nothing)
        .map_err(|error| anyhow!("{error:#}; {}", places.if_damaged()))?;
    if let Some(fence) = &usable.fence {
        bail!("this member is fenced: {}; remove it, and add a new one", fence.reason);
    }
    dir.prepare()?;
    dir.give_back(|new| create(&places, usable, identity, new))
}

fn create(places: &Places, usable: Usable, identity: Identity, new: &NewDirs) -> anyhow::Result<()> {
    let disk = Arc::new(RealDisk::open(&places.wal)?);
    let options = log_options(identity.member_id);
    let log = Log::open_inspected(usable.log, disk, options, Arc::new(NoObserver))?;
    let hard_state = database(places, usable.state, &log, &new.state.join("db"))
        .and_then(|database| hard_state(&log, database));
    log.close()?;
    Ok(hard_state?.write(identity.cluster_id, identity.member_id, &new.state, &new.wal)?)
}

/// Writes etcd's database.
fn database(places: &Places, state: state::Inspection, log: &Log, path: &Path) -> anyhow::Result<Waiting> {
    let (mut state, reader) = state.open()?;
    if let Some(waiting) = Waiting::find(&places.mixed_dir(), state.applied().index.get())? {
        return link(&places.mixed_dir().join(DATABASE), path).map(|()| waiting);
    }
    // etcd needs a database with members. A new member may have been killed before its first flush.
    if state.applied().index == LogIndex::NONE && log.state().purged.is_none() {
        let entries = log
            .read(LogPosition::FIRST..committed(log).next_position(), usize::MAX)?
            .into_iter()
            .map(raftformat::to_state);
        state.apply(entries.collect::<Option<_>>().context("the log has an entry of an unknown kind")?)?;
    }
    ensure!(
        state.applied().index > LogIndex::NONE,
        "the member has no data yet: start it, and stop it when it is ready"
    );
    reader.image_for_etcd(&|| true, |image| {
        write_database(image, path, Syncing::InSteps, &mut |_| {})
            .with_context(|| format!("write {}", path.display()))??;
        let LogId { term, index } = image.applied();
        Ok(Waiting { applied: Position { term, index: index.get() }, roster: image.roster() })
    })?
}

fn hard_state(log: &Log, Waiting { applied, roster }: Waiting) -> anyhow::Result<HardState> {
    let vote = VoteRecord::decode(log.vote().context("the log has no vote: use the member's --wal-dir")?)?;
    let applied_index = LogIndex::new(applied.index);
    let later = log.read(applied_index.next_position()..LogPosition::MAX, usize::MAX)?;
    // A second change proves that the first one is committed. etcd's elections rely on knowing this.
    let proven = later.iter().filter(|entry| entries::is_change(entry)).nth_back(1);
    let commit =
        proven.map_or(applied_index, |entry| entry.log_id.position.log_index()).max(committed(log)).get();
    let entries: Option<Vec<_>> =
        later.iter().map(|entry| Some(entries::to_etcd(entry)?.encode_to_vec())).collect();
    let entries = entries.with_context(|| format!("the log has commands that etcd lacks; {BY_SNAPSHOT}"))?;
    let term = EtcdTerm::from_consensus(vote.term).get();
    Ok(HardState { applied, roster, entries, term, vote: vote.voted_for, commit })
}

fn committed(log: &Log) -> LogIndex {
    raftlog::LogId::index_of(log.committed())
}
