//! Reads the remains of a damaged state, and finds out what is lost. All work happens on copies.
//!
//! | damaged column | the image has |
//! |---|---|
//! | index, history, pages | everything: an import builds them again |
//! | records | each readable record that is not hidden behind a lost one. A stand-in takes the place of a key's lost value, so later log entries get their revisions |
//! | leases | the readable ones, and a new lease for each other one that keys name |
//! | users | no users and roles. [`Salvaged`] then gets a new user `root`, with authentication on |
//! | metadata | no alarms. Without its position, no log entry can follow |

mod records;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mutants::Rule;
use numbering::{LeaseId, LogIndex};
use prost::Message;
use proto::etcdserverpb::AlarmType;
use proto::mvccpb::KeyValue;
use snapshot::bbolt::{Source, Visitor};
use snapshot::schema::{AUTH_ENABLED, AUTH_REVISION, Alarm, Bucket, Lease, Role, User, UserOptions};

use super::export::Emit;
use super::{ExportError, Image};
use crate::directories::Directories;
use crate::manifest::{self, Manifest};
use crate::members::Cluster;
use crate::mvcc::{FIRST_REVISION, Progress};
use crate::storage::{Column, Read, Storage};
use crate::{Checkpoint, Fault, LogId, Options, Revision, lease};

/// The value of a record whose own value is lost.
const STAND_IN: &[u8] = b"quorate: this value was lost in a damaged file";
/// The time to live of a lease whose own is lost, in seconds.
const LEASE_TTL: i64 = 3600;
/// No database has written so many files.
const UNUSED_FILE_NUMBER: u64 = 1 << 40;

/// A part of the state that is lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Loss {
    /// A key that existed at the end.
    #[error("key \"{}\"", .0.escape_ascii())]
    Key(Bytes),
    /// Both the index and the records are damaged. This key is the last one that the index still has.
    #[error("all keys after \"{}\"", .0.escape_ascii())]
    KeysAfter(Bytes),
    /// The old values and the events up to this revision.
    #[error("the history up to revision {0}: the snapshot is compacted there")]
    History(i64),
    /// The first and the last of some revisions that no table file has.
    #[error("the changes of the revisions {0} to {1}")]
    Revisions(i64, i64),
    /// The rows of some leases.
    #[error(
        "some leases: one without keys may be missing or back, and one with keys may now have {LEASE_TTL} seconds to live"
    )]
    Leases,
    /// The rows of the alarms.
    #[error("the alarms and the quota of `etcdctl quota set`, if there were any")]
    Alarms,
    /// The list of the table files.
    #[error("perhaps a table file: the manifest is damaged, so its loss would go unnoticed")]
    Manifest,
    /// Rows of users or roles.
    #[error("all users and roles: the snapshot has only the user root, with a new password")]
    Users,
    /// A damaged table file that no manifest describes.
    #[error("the unknown content of {}", .0.display())]
    File(PathBuf),
}

/// A copy of a stored state.
pub struct Remains {
    dir: PathBuf,
    storage: Storage,
    /// A second source of records.
    spare: Option<Storage>,
    /// False: the manifest was rebuilt from the table files.
    has_manifest: bool,
    lists_all_tables: bool,
    losses: RefCell<Vec<Loss>>,
}

impl Remains {
    /// Copies the state in `options.dir` to a new folder in `scratch`. If it has several directories or manifests, the newest
    /// state counts. `None`: no manifest is of use.
    ///
    /// # Errors
    /// If the directories cannot be listed, or the copy cannot be written.
    pub fn by_manifest(options: &Options, scratch: &Path) -> Result<Option<Self>, Fault> {
        let directories = Directories::new(options.clone());
        let mut found = Vec::new();
        for (at, dir) in directories.all()?.iter().enumerate() {
            for (number, manifest) in Manifest::all(dir)?.iter().enumerate() {
                let dir = scratch.join(format!("copy-{at}-{number}"));
                manifest.copy_to(&dir)?;
                let present = manifest::tables(&dir)?;
                let Ok(storage) = directories.open_damaged(&dir) else { continue };
                let listed = storage.table_names()?;
                found.push(Self {
                    lists_all_tables: present
                        .iter()
                        .all(|table| listed.iter().any(|name| table.ends_with(name))),
                    dir,
                    storage,
                    spare: None,
                    has_manifest: true,
                    losses: RefCell::default(),
                });
            }
        }
        Ok(found.into_iter().max_by_key(Self::applied))
    }

    /// Like [`Remains::by_manifest`], but takes all table files, whatever the manifests say.
    ///
    /// # Errors
    /// The same.
    pub fn by_tables(options: &Options, scratch: &Path) -> Result<Option<Self>, Fault> {
        let directories = Directories::new(options.clone());
        let mut found = Vec::new();
        for (at, original) in directories.all()?.iter().enumerate() {
            let dir = scratch.join(format!("tables-{at}"));
            let Some(lost) = rebuild(original, &dir)? else { continue };
            let Ok(storage) = directories.open_damaged(&dir) else { continue };
            let lost =
                lost.iter().map(|path| Loss::File(original.join(path.file_name().unwrap_or_default())));
            let lost = lost.chain((!mutants::breaks(Rule::OnePosition)).then_some(Loss::Manifest));
            found.push(Self {
                dir,
                storage,
                spare: None,
                has_manifest: false,
                lists_all_tables: true,
                losses: RefCell::new(lost.collect()),
            });
        }
        Ok(found.into_iter().max_by_key(Self::applied))
    }

    /// Takes unreadable records from another copy. A file that does not open can fail the reads of all older files too, and a
    /// copy [by tables](Remains::by_tables) lacks such files.
    pub fn add_records_of(&mut self, other: Self) {
        self.spare = Some(other.storage);
    }

    /// The last log entry in the state. `None`: it is unknown.
    pub fn applied(&self) -> Option<LogId> {
        self.progress().map(|progress| progress.applied)
    }

    /// Returns true if the manifest lists each table file that exists. Then the files alone can give no newer state.
    pub fn lists_all_tables(&self) -> bool {
        self.lists_all_tables && !mutants::breaks(Rule::OnePosition)
    }

    /// Returns true if the copy opens as a state, and has no damage.
    pub fn is_whole(&self) -> bool {
        self.has_manifest && self.applied().is_some() && Checkpoint::verify(&self.dir).is_ok()
    }

    /// Closes the copy. Returns its directory, and the losses that reading it as a [`Source`] has found.
    pub fn close(self) -> (PathBuf, Vec<Loss>) {
        (self.dir, self.losses.into_inner())
    }

    /// `None` also if the records are newer than the stored position. Its own row is then lost, and an older one has taken its place.
    fn progress(&self) -> Option<Progress> {
        let progress = Progress::read_lenient(&self.storage).ok()?;
        let mut records = self.storage.cursor_up_to(Column::Rev, None);
        let fits = match records.last() {
            Ok(None) => true,
            _ if progress.applied.index == LogIndex::NONE => false,
            Ok(Some((key, _))) => {
                Revision::from_key(key).is_ok_and(|(last, _)| last.main <= progress.revision)
            }
            Err(_) => true,
        };
        (fits || progress.applied.index > LogIndex::NONE && mutants::breaks(Rule::OnePosition))
            .then_some(progress)
    }

    fn lose(&self, loss: Loss) {
        let mut losses = self.losses.borrow_mut();
        if !losses.contains(&loss) {
            losses.push(loss);
        }
    }

    /// `named`: the leases that the records name.
    fn leases(&self, named: &BTreeSet<i64>, emit: Emit<'_>) -> Result<(), ExportError> {
        let readable = |storage| lease::records(storage, true).map_while(Result::ok);
        let mut rows: BTreeMap<Bytes, Vec<u8>> = readable(&self.storage).collect();
        if lease::records(&self.storage, true).any(|row| row.is_err()) {
            if !mutants::breaks(Rule::NameEachLoss) {
                self.lose(Loss::Leases);
            }
            let key = |id: i64| Bytes::copy_from_slice(&id.to_be_bytes());
            rows.extend(
                named
                    .iter()
                    .filter_map(|&id| Some((key(id), lease::record(&self.storage, LeaseId::new(id)).ok()??))),
            );
            for (id, row) in self.spare.iter().flat_map(readable) {
                rows.entry(id).or_insert(row);
            }
            for &id in named {
                rows.entry(key(id))
                    .or_insert_with(|| Lease { id, ttl: LEASE_TTL, ..Lease::default() }.to_bytes());
            }
        }
        rows.iter().try_for_each(|(id, row)| emit(id, row))
    }
}

/// Makes `dir` a database of the table files in `original`. Returns the files that it lacks. `None`: RocksDB cannot do that.
fn rebuild(original: &Path, dir: &Path) -> Result<Option<Vec<PathBuf>>, Fault> {
    manifest::link_tables(original, dir)?;
    if Storage::rebuild_manifest(dir).is_err() {
        return Ok(None);
    }
    let mut lost = Vec::new();
    let mut rewritten = Vec::new();
    for (at, file) in manifest::tables(&dir.join("lost"))?.into_iter().enumerate() {
        let copy = dir.with_extension(format!("imported-{at}"));
        match Storage::rewrite_imported(&file, &copy) {
            Ok(()) => rewritten.extend(manifest::tables(&copy)?),
            Err(_) => lost.push(file),
        }
    }
    if rewritten.is_empty() {
        return Ok(Some(lost));
    }
    manifest::link_tables(original, dir)?;
    for (number, file) in (UNUSED_FILE_NUMBER..).zip(rewritten) {
        let path = dir.join(format!("{number}.sst"));
        std::fs::rename(file, &path).map_err(|source| Fault::Io { path, source })?;
    }
    Ok(Storage::rebuild_manifest(dir).is_ok().then_some(lost))
}

/// The rows for [`continue_from`](super::continue_from).
impl Source for Remains {
    type Error = ExportError;

    fn visit(&self, visitor: &mut dyn Visitor<ExportError>) -> Result<(), ExportError> {
        // An import needs a position.
        let unknown = Progress {
            revision: FIRST_REVISION,
            applied: LogId { term: 1, index: LogIndex::new(1) },
            compacted: -1,
            finished: -1,
        };
        let mut image = Image {
            snapshot: self.storage.snapshot(),
            progress: self.progress().filter(|it| it.applied.index > LogIndex::NONE).unwrap_or(unknown),
            cluster: Cluster::read(&self.storage).unwrap_or_default(),
            quota: crate::quota::read(&self.storage).unwrap_or_default(),
            wanted: &|| true,
        };
        let has_users = self.storage.verify_column(Column::Auth).is_ok();
        let mut leases = BTreeSet::new();
        if !has_users {
            self.lose(Loss::Users);
        }
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            let emit = &mut |key: &[u8], value: &[u8]| visitor.row(key, value);
            match bucket {
                Bucket::Alarm if self.storage.verify_column(Column::Meta).is_err() => self.lose(Loss::Alarms),
                Bucket::Auth | Bucket::AuthRoles | Bucket::AuthUsers if !has_users => {}
                Bucket::Key => leases = self.records(&mut image, emit)?,
                Bucket::Lease => self.leases(&leases, emit)?,
                _ => image.rows(bucket, true, emit)?,
            }
        }
        Ok(())
    }
}

/// An image without the stand-ins for lost records, and without the alarm CORRUPT, which would stop the restored cluster.
pub struct Salvaged<'a> {
    image: &'a Image<'a>,
    lost: RefCell<BTreeSet<Bytes>>,
    root_password_hash: Option<&'a str>,
}

impl<'a> Salvaged<'a> {
    /// Wraps the image of a state that began with [`Remains`].
    ///
    /// With the hash of a password, the user `root` replaces all users and roles, and authentication is on.
    pub fn new(image: &'a Image<'a>, root_password_hash: Option<&'a str>) -> Self {
        Self { image, lost: RefCell::default(), root_password_hash }
    }

    /// After a visit: the keys whose newest value is lost.
    pub fn losses(self) -> impl Iterator<Item = Loss> {
        self.lost.into_inner().into_iter().map(Loss::Key)
    }

    fn keeps_record(&self, row: &[u8]) -> bool {
        let (Ok(record), mut lost) = (KeyValue::decode(row), self.lost.borrow_mut()) else { return true };
        if record.value != STAND_IN {
            lost.remove(&record.key);
            return true;
        }
        lost.insert(record.key);
        // A later put has kept the lost value. The history needs its revision.
        record.mod_revision > self.image.progress.compacted
    }
}

impl Source for Salvaged<'_> {
    type Error = ExportError;

    fn visit(&self, visitor: &mut dyn Visitor<ExportError>) -> Result<(), ExportError> {
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            if let Some(rows) = self.root_password_hash.and_then(|hash| only_root(bucket, hash)) {
                rows.iter().try_for_each(|(key, row)| visitor.row(key.as_bytes(), row))?;
                continue;
            }
            self.image.rows(bucket, false, &mut |key, row| {
                let stays = match bucket {
                    Bucket::Alarm => Alarm::parse(key).is_ok_and(|it| it.alarm != AlarmType::Corrupt as i32),
                    Bucket::Key => self.keeps_record(row),
                    _ => true,
                };
                if stays { visitor.row(key, row) } else { Ok(()) }
            })?;
        }
        Ok(())
    }
}

/// The rows of a bucket in a cluster whose only user is `root`. `None`: the bucket is not about authentication.
fn only_root(bucket: Bucket, password_hash: &str) -> Option<Vec<(&'static str, Vec<u8>)>> {
    const ROOT: &str = "root";
    let user = User {
        name: ROOT.into(),
        password: password_hash.into(),
        roles: vec![ROOT.into()],
        options: Some(UserOptions::default()),
    };
    match bucket {
        Bucket::Auth => Some(vec![(AUTH_ENABLED, vec![1]), (AUTH_REVISION, 1_u64.to_be_bytes().into())]),
        Bucket::AuthRoles => Some(vec![(ROOT, Role { name: ROOT.into(), ..Role::default() }.to_bytes())]),
        Bucket::AuthUsers => Some(vec![(ROOT, user.to_bytes())]),
        _ => None,
    }
}
