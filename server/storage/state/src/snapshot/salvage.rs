//! Reads the remains of a damaged state, and finds out what is lost. All work happens on copies.
//!
//! | damaged column | the image has |
//! |---|---|
//! | index, history, pages | everything: an import builds them again |
//! | records | the newest record of each key, without history. A stand-in takes the place of a lost record, so later log entries get their revisions |
//! | leases | a new lease for each one that keys name |
//! | users | no users and roles |
//! | metadata | no position, so no log entry can follow |

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::AlarmType;
use proto::mvccpb::KeyValue;
use snapshot::bbolt::{Source, Visitor};
use snapshot::schema::{Alarm, Bucket, Lease};

use super::export::Emit;
use super::{ExportError, Image};
use crate::directories::Directories;
use crate::manifest::{self, Manifest};
use crate::members::Cluster;
use crate::mvcc::{FIRST_REVISION, Progress, Record};
use crate::storage::{Column, Storage};
use crate::{Checkpoint, Fault, LogId, Options, Revision};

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
    /// A revision that no table file has.
    #[error("the changes of revision {0}")]
    Revision(i64),
    /// The rows of some leases.
    #[error("the times to live of leases: each such lease now has {LEASE_TTL} seconds")]
    LeaseTimes,
    /// Rows of users or roles.
    #[error("all users and roles: authentication is off in the snapshot")]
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
    losses: RefCell<Vec<Loss>>,
}

impl Remains {
    /// Copies the state in `options.dir` to a new folder in `scratch`. If it has several directories or manifests, the newest
    /// state counts. `None`: no manifest is of use.
    ///
    /// # Errors
    /// If the directories cannot be listed, or the copy cannot be written.
    pub fn by_manifest(options: &Options, scratch: &Path) -> Result<Option<Self>, Fault> {
        let (directories, mut found) = (Directories::new(options.clone()), Vec::new());
        for (at, dir) in directories.all()?.iter().enumerate() {
            for (number, manifest) in Manifest::all(dir)?.iter().enumerate() {
                let dir = scratch.join(format!("copy-{at}-{number}"));
                manifest.copy_to(&dir)?;
                let Ok(storage) = directories.open_damaged(&dir) else { continue };
                found.push(Self {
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
        let (directories, mut found) = (Directories::new(options.clone()), Vec::new());
        for (at, original) in directories.all()?.iter().enumerate() {
            let dir = scratch.join(format!("tables-{at}"));
            let Some(lost) = rebuild(original, &dir)? else { continue };
            let Ok(storage) = directories.open_damaged(&dir) else { continue };
            let lost =
                lost.iter().map(|path| Loss::File(original.join(path.file_name().unwrap_or_default())));
            found.push(Self {
                dir,
                storage,
                spare: None,
                has_manifest: false,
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

    /// Returns true if the copy opens as a state, and has no damage.
    pub fn is_whole(&self) -> bool {
        self.has_manifest && self.applied().is_some() && Checkpoint::verify(&self.dir).is_ok()
    }

    /// Closes the copy. Returns its directory, and the losses that reading it as a [`Source`] has found.
    pub fn close(self) -> (PathBuf, Vec<Loss>) {
        (self.dir, self.losses.into_inner())
    }

    fn progress(&self) -> Option<Progress> {
        let is_empty = || self.storage.scan(Column::Rev, b"", None).next().is_none();
        Progress::read(&self.storage).ok().filter(|progress| progress.applied.index > 0 || is_empty())
    }

    fn lose(&self, loss: Loss) {
        self.losses.borrow_mut().push(loss);
    }

    /// Emits all records up to the revision of `progress`. Later ones are from a flush that did not end. Returns the last
    /// revision.
    fn history(&self, progress: Option<Progress>, emit: Emit<'_>) -> Result<i64, ExportError> {
        let (compacted, end) = progress.map_or((i64::MAX, i64::MAX), |it| (it.compacted, it.revision));
        let mut last = FIRST_REVISION;
        let missing = |last: i64, next: i64| {
            (last.max(compacted).saturating_add(1)..next).for_each(|main| self.lose(Loss::Revision(main)));
        };
        self.storage.snapshot().for_each_row(Column::Rev, |key, row| {
            let main = Revision::from_key(key)?.0.main;
            if main > end {
                return Ok(());
            }
            missing(std::mem::replace(&mut last, main), main);
            emit(key, row)
        })?;
        missing(last, end.saturating_add(1));
        Ok(last)
    }

    /// Emits the newest record of each live key in the index. Returns the last revision that the index knows.
    fn newest(&self, emit: Emit<'_>) -> Result<i64, ExportError> {
        let (mut live, mut last, mut last_key) = (Vec::new(), FIRST_REVISION, Bytes::new());
        for row in self.storage.scan(Column::Idx, b"", None) {
            let Ok((key, (modified, record))) =
                row.and_then(|(key, row)| Ok((key, Record::of_index_row(&row)?)))
            else {
                self.lose(Loss::KeysAfter(last_key));
                break;
            };
            (last, last_key) = (last.max(modified.main), key.clone());
            live.extend(record.filter(|_| !key.is_empty()).map(|record| (record, key)));
        }
        live.sort_by_key(|(record, _)| record.modified);
        for (Record { modified, created, version, lease, .. }, key) in live {
            let read = |storage: &Storage| storage.get(Column::Rev, modified.to_key(false).as_ref()).ok()?;
            let row = read(&self.storage).or_else(|| read(self.spare.as_ref()?));
            let (create_revision, mod_revision, value) = (created, modified.main, STAND_IN.into());
            let stand_in = KeyValue { key, create_revision, mod_revision, version, value, lease };
            emit(modified.to_key(false).as_ref(), &row.unwrap_or_else(|| stand_in.encode_to_vec().into()))?;
        }
        Ok(last)
    }

    /// Emits the records, and fits the image's metadata to them. Returns the leases that they name.
    fn records(&self, image: &mut Image<'_>, emit: Emit<'_>) -> Result<BTreeSet<i64>, ExportError> {
        let (progress, mut leases) = (self.progress(), BTreeSet::new());
        let mut emit = |key: &[u8], row: &[u8]| {
            leases.extend(KeyValue::decode(row).ok().map(|record| record.lease).filter(|id| *id != 0));
            emit(key, row)
        };
        let has_history = self.storage.verify_column(Column::Rev).is_ok();
        let last = if has_history { self.history(progress, &mut emit)? } else { self.newest(&mut emit)? };
        if !has_history || progress.is_none() {
            let revision = last.max(image.progress.revision);
            image.progress = Progress { revision, compacted: revision, finished: -1, ..image.progress };
            self.lose(Loss::History(revision));
        }
        Ok(leases)
    }

    fn leases(&self, image: &Image<'_>, named: &BTreeSet<i64>, emit: Emit<'_>) -> Result<(), ExportError> {
        let mut rows = BTreeMap::new();
        let read = image.rows(Bucket::Lease, true, &mut |id, row| {
            rows.insert(id.to_vec(), row.to_vec());
            Ok(())
        });
        if read.is_err() {
            self.lose(Loss::LeaseTimes);
            for &id in named {
                let lease = || Lease { id, ttl: LEASE_TTL, ..Lease::default() }.to_bytes();
                rows.entry(id.to_be_bytes().to_vec()).or_insert_with(lease);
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
    let (mut lost, mut rewritten) = (Vec::new(), Vec::new());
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
            applied: LogId { term: 1, index: 1 },
            compacted: -1,
            finished: -1,
        };
        let mut image = Image {
            snapshot: self.storage.snapshot(),
            progress: self.progress().filter(|it| it.applied.index > 0).unwrap_or(unknown),
            cluster: Cluster::read(&self.storage).unwrap_or_default(),
            wanted: &|| true,
        };
        let (has_users, mut leases) = (self.storage.verify_column(Column::Auth).is_ok(), BTreeSet::new());
        if !has_users {
            self.lose(Loss::Users);
        }
        for bucket in Bucket::ALL {
            visitor.bucket(bucket.name().as_bytes())?;
            let emit = &mut |key: &[u8], value: &[u8]| visitor.row(key, value);
            match bucket {
                Bucket::Alarm if self.storage.verify_column(Column::Meta).is_err() => {}
                Bucket::Auth | Bucket::AuthRoles | Bucket::AuthUsers if !has_users => {}
                Bucket::Key => leases = self.records(&mut image, emit)?,
                Bucket::Lease => self.leases(&image, &leases, emit)?,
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
}

impl<'a> Salvaged<'a> {
    /// Wraps the image of a state that began with [`Remains`].
    pub fn new(image: &'a Image<'a>) -> Self {
        Self { image, lost: RefCell::default() }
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
