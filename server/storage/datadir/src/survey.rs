//! Reads a locked data directory, and changes nothing.

use std::fs;

use anyhow::Context;
use rustix::io::Errno;
use snapshot::marker::{is_copy, is_marker_file};

use crate::access::is_denied;
use crate::etcd_files::{self, EtcdFiles, has_database};
use crate::files::holds_files;
use crate::founding::Founding;
use crate::layout::{ASIDE_REMOVED, COVERED_FILE, Places, RECORD, RECORD_COPY, REJOIN, REMOVED};
use crate::moves::replacement::{self, Replaced};
use crate::moves::{aside, in_place};
use crate::record::{Record, STATE_IN_SNAP};
use crate::{disks, record_copy, upgrade};

/// The content of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disk {
    /// An earlier process has begun a move. The other facts count only after its end.
    Interrupted(Interrupted),
    /// No member can start on these files.
    Unusable(Flaw),
    /// A snapshot file lies at the path of etcd's database, without a log. The flaw holds unless it is restored.
    Snapshot(Flaw),
    /// A restore lies beside the member's own files. With a flaw, it is damaged or older than these.
    RestoreBesideData(Option<Flaw>),
    /// The files of `etcdutl snapshot restore`, on which no member has run.
    Restored,
    /// Other files of etcd. The flaw holds unless they are adopted.
    OfEtcd(Flaw),
    /// The member's own files, in format 1.
    Format1,
    /// The member's own files.
    Own(Founding),
    /// `snap` and `wal` are both empty, and the member's other files are still there.
    Emptied(Emptied),
    /// No identity and no state.
    Blank,
}

/// The moves that a process can leave unfinished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Interrupted {
    /// The old files go to the folder with this name.
    Aside(String),
    /// The cluster has removed the member for its damaged log, and its files go aside next.
    Replacement,
    /// etcd's files replace those of this server.
    ToEtcd,
    /// The files of this server replace etcd's.
    FromEtcd,
    /// The same in a running cluster, before etcd was blocked. It may have run since, so the conversion is void.
    FromRunningEtcd,
    /// A restore replaces the snapshot from which it was made.
    Installation,
    /// An earlier release converted a restored directory.
    OldConversion,
    /// That release moved the restored log away.
    OldLog,
}

/// A member whose data is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Emptied {
    /// The record of its first start.
    pub former: Founding,
    /// True unless it is known that both folders shared the disk of `member`.
    pub may_be_unmounted: bool,
}

/// A log beside a blank directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoneLog {
    /// The id of its member.
    pub owner: u64,
    /// False if it lacks its first entries, and so needs a state.
    pub is_whole: bool,
}

/// A fault of the files, with the next step for the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Flaw(pub String);

/// The small files and folders that record an event or a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// The member was removed from its cluster.
    pub is_removed: bool,
    /// The folder `member.removed` has the files of a removed member.
    pub has_set_aside: bool,
    /// The directory is meant for `--initial-restore`.
    pub awaits_backup: bool,
    /// `--survivor` has removed the other members.
    pub has_survived: bool,
    /// The operator has run `etcdutl repair`.
    pub wants_repair: bool,
    /// The member has given up its id, and its replacement is unfinished.
    pub replaced: Option<Replaced>,
}

pub(crate) fn marks(places: &Places) -> anyhow::Result<Marks> {
    Ok(Marks {
        // The format may have changed since the mark was written.
        is_removed: places.in_any_format(REMOVED).iter().any(|mark| mark.exists()),
        has_set_aside: aside::folder(places, ASIDE_REMOVED).exists(),
        awaits_backup: places.initial_restore().exists(),
        has_survived: places.survived().exists(),
        wants_repair: places.repair_request().exists(),
        replaced: replacement::unfinished(places)?,
    })
}

pub(crate) fn disk(places: &Places) -> anyhow::Result<Disk> {
    if places.unfinished_reset().exists() {
        return Ok(unusable(format!(
            "`etcdutl restore` or `etcdctl member join` was interrupted in {}: repeat that command",
            places.data_dir().display()
        )));
    }
    if let Some(interrupted) = interrupted(places) {
        return Ok(Disk::Interrupted(interrupted));
    }
    if in_place::has_snapshot(places) && !places.has_log_of_etcd() {
        return Ok(Disk::Snapshot(without_log(places)));
    }
    if has_restore_beside_data(places) {
        return Ok(Disk::RestoreBesideData(in_place::check_restore(places).err().map(|cause| {
            Flaw(format!(
                "{} has files of etcd beside those of this server, and the member has changed nothing; to keep its own data, \
                 remove snap/db and the files *.wal; to use other data, rename the data directory, and restore into a new one: {cause:#}",
                places.member.display()
            ))
        })));
    }
    if places.member.join(REJOIN).exists() {
        return Ok(Disk::Interrupted(Interrupted::Replacement));
    }
    match record_copy::valid_record(places) {
        Ok(Some(record)) => with_record(places, record),
        Ok(None) => without_record(places),
        Err(error) if is_denied(&error) => Err(error),
        Err(error) => Ok(unusable(format!("{error:#}; {}", places.if_damaged()))),
    }
}

fn interrupted(places: &Places) -> Option<Interrupted> {
    if upgrade::has_interrupted_conversion(places) {
        Some(Interrupted::OldConversion)
    } else if let Some(name) = aside::interrupted(places) {
        Some(Interrupted::Aside(name))
    } else if places.is_going_back() {
        Some(Interrupted::ToEtcd)
    } else if in_place::has_snapshot(places) && in_place::awaits_installation(places) {
        Some(Interrupted::Installation)
    } else {
        None
    }
}

fn without_log(places: &Places) -> Flaw {
    let db = places.database();
    Flaw(match is_copy(&db) {
        true => format!(
            "{} is a copy of a member's data, and there is no log beside it: restore it with `etcdutl snapshot restore --skip-hash-check`, \
             or start once with --force-new-cluster to make it a cluster of one",
            db.display()
        ),
        false => etcd_files::without_log(places, false),
    })
}

fn has_restore_beside_data(places: &Places) -> bool {
    let has_member = places.record().exists() || places.snap().join(RECORD_COPY).exists();
    has_member && has_database(places).unwrap_or(false) && places.has_log_of_etcd() && !places.awaits_start()
}

fn with_record(places: &Places, record: Record) -> anyhow::Result<Disk> {
    let db = places.database();
    if record.files == STATE_IN_SNAP {
        if upgrade::is_format_1_movable(places).with_context(|| format!("stat {}", db.display()))? {
            return Ok(Disk::Format1);
        }
        return Ok(unusable(format!(
            "{} is a link or a mount point, but this release must move that directory: replace the link or mount by the directory itself; to keep the data on another disk, link or mount {} instead",
            db.display(),
            places.snap().display()
        )));
    }
    if record.is_taking_over {
        let is_void = record.founding.follows_etcd && has_database(places)?;
        return Ok(Disk::Interrupted(if is_void {
            Interrupted::FromRunningEtcd
        } else {
            Interrupted::FromEtcd
        }));
    }
    let is_foreign = match places.has_foreign_database() {
        // A bad sector in the member's copy must not stop it.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) && places.has_own_data() => false,
        found => found.with_context(|| format!("read {}", db.display()))?,
    };
    if is_foreign {
        return Ok(unusable(format!(
            "{} is a database of etcd, but the directory belongs to this server: rename the data directory, and restore the database into a new one with `etcdutl snapshot restore`",
            db.display()
        )));
    }
    if has_database(places).unwrap_or(true) || !is_emptied(places, &record) {
        return Ok(Disk::Own(record.founding));
    }
    let emptied = Emptied { former: record.founding, may_be_unmounted: !disks::were_together(places) };
    Ok(lone_marker(places).unwrap_or(Disk::Emptied(emptied)))
}

fn is_emptied(places: &Places, record: &Record) -> bool {
    // Only in format 6 does `snap` have a file from the first start on.
    let lacks_copy = record.is_newest && !places.snap().join(RECORD_COPY).exists();
    // A repair gives the member a new id. It needs the record of the members, which also shows that a log is lost.
    let is_repaired = places.repair_request().exists() && places.member.join(COVERED_FILE).exists();
    lacks_copy && !places.has_own_data() && !is_repaired
}

fn without_record(places: &Places) -> anyhow::Result<Disk> {
    if upgrade::has_moved_log(places) {
        return Ok(Disk::Interrupted(Interrupted::OldLog));
    }
    let snap = places.snap();
    let has_state = has_state(places).with_context(|| format!("read {}", snap.display()))?;
    if !has_state && let Some(disk) = lone_marker(places) {
        return Ok(disk);
    }
    let is_of_etcd = EtcdFiles::exist(places)?;
    let has_other_file =
        !is_of_etcd && fs::metadata(places.database()).is_ok_and(|db| db.is_file() && db.len() > 0);
    if has_state || has_other_file {
        return Ok(unusable(format!(
            "{} contains data, but no file {RECORD}: it is damaged, or not a data directory of this server; {}",
            places.member.display(),
            places.if_damaged()
        )));
    }
    if !is_of_etcd {
        return Ok(Disk::Blank);
    }
    match EtcdFiles::read(places, false) {
        Ok(_) => Ok(Disk::Restored),
        Err(error) if is_denied(&error) => Err(error),
        Err(error) => Ok(Disk::OfEtcd(Flaw(format!("{error:#}")))),
    }
}

fn has_state(places: &Places) -> std::io::Result<bool> {
    Ok(holds_files(&places.states())? || !upgrade::format_1_files(places)?.is_empty())
}

/// A backup script has copied the marker, and a restore script has put it back.
fn lone_marker(places: &Places) -> Option<Disk> {
    let db = places.database();
    is_marker_file(&db).then(|| {
        unusable(format!(
            "{} is only a marker and no backup, and there is no data beside it: restore a file from `etcdctl snapshot save`, \
             or delete the marker to start without data",
            db.display()
        ))
    })
}

fn unusable(text: String) -> Disk {
    Disk::Unusable(Flaw(text))
}
