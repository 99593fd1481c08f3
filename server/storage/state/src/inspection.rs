//! Reads the stored state, and changes nothing. When RocksDB opens a database for writing, it deletes each table file that
//! the manifest does not name. With a truncated manifest, those files may be the only copy of some writes. So the caller
//! first checks that the Raft log continues the state, and only then calls `Inspection::open`.

use std::path::{Path, PathBuf};

use mutants::Rule;
use numbering::LogIndex;
use proto::etcdserverpb::Member;

use crate::directories::{self, Directories};
use crate::manifest::{self, Manifest};
use crate::storage::{Column, Filters, Storage};
use crate::{Fault, LogId, Options, Reader, State, alarm, auth, lease, members, mvcc, prefix_quota};

/// A state that was read, but not opened.
pub struct Inspection {
    directories: Directories,
    dir: PathBuf,
    /// False: `db.current` does not name `dir`.
    is_named: bool,
    repair: Repair,
    content: Content,
}

/// The change that the directory needs before RocksDB opens it.
enum Repair {
    None,
    /// The database does not open and has no table files. Its remains are discarded.
    Discard,
    /// The database is unusable. Its files stay unchanged, and an empty stand-in state is opened instead.
    StandIn,
    /// The database fails with this fault, but a trial copy opens with the valid part of this manifest. So the manifest or
    /// the file `CURRENT` needs a repair.
    Manifest(Manifest, Fault),
}

#[derive(Default)]
struct Content {
    applied: LogId,
    members: Vec<Member>,
    cluster_version: Option<String>,
    damage: Option<Fault>,
}

impl Inspection {
    /// Reads the parts of the state in `options.dir` that a start needs. With `verifies`, also verifies the checksums of
    /// all other blocks.
    ///
    /// # Errors
    /// If the state would not open.
    pub fn read(options: Options, verifies: bool) -> Result<Self, Fault> {
        let open_files_max = options.open_files_max;
        let read = |dir: &Path| Content::read(dir, open_files_max, verifies);
        let directories = Directories::new(options);
        let (dir, is_named) = directories.current()?;
        let (content, repair) = match read(&dir) {
            Ok(content) => (content, Repair::None),
            Err(_) if dir == directories.options().dir && manifest::tables(&dir)?.is_empty() => {
                (Content::default(), Repair::Discard)
            }
            Err(fault) if fault.to_string().contains("Permission denied") => return Err(fault),
            // An outage of the storage is no damage. If it ended during the trial below, the trial would succeed, and a
            // healthy manifest would be repaired.
            Err(fault) if fault.is_outage() => return Err(fault),
            Err(fault) => {
                // The manifest or `CURRENT` may be damaged. Tries each manifest in a temporary directory, so that the
                // original files stay unchanged.
                let trial = directories.trial();
                let opens = |manifest: Manifest| {
                    Some((manifest.copy_to(&trial).and_then(|()| read(&trial)).ok()?, manifest))
                };
                let found = Manifest::all(&dir).into_iter().flatten().find_map(opens);
                directories::remove(&trial);
                let Some((content, manifest)) = found else { return Err(fault) };
                (content, Repair::Manifest(manifest, fault))
            }
        };
        Ok(Self { directories, dir, is_named, repair, content })
    }

    /// An empty state that stands in for the unusable one in `options.dir`, until it [installs](State::install) another one.
    pub fn stand_in(options: Options) -> Self {
        let directories = Directories::new(options);
        let dir = directories.stand_in();
        Self { directories, dir, is_named: true, repair: Repair::StandIn, content: Content::default() }
    }

    /// The last entry that the state contains.
    pub fn applied(&self) -> LogId {
        self.content.applied
    }

    /// The members of the cluster at that entry.
    pub fn members(&self) -> &[Member] {
        &self.content.members
    }

    /// The version of the cluster at that entry.
    pub fn cluster_version(&self) -> Option<&str> {
        self.content.cluster_version.as_deref()
    }

    /// The first damaged block that was found.
    pub fn damage(&self) -> Option<&Fault> {
        self.content.damage.as_ref()
    }

    /// Repairs the directory if needed, and opens the state or creates an empty one. This cannot be undone: RocksDB deletes
    /// the table files that the manifest does not name, which may contain entries after `applied`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(self) -> Result<(State, Reader), Fault> {
        let Self { directories, dir, is_named, repair, content } = self;
        let stands_in = matches!(repair, Repair::StandIn);
        match repair {
            Repair::None | Repair::StandIn => {}
            Repair::Discard => manifest::discard(&dir)?,
            Repair::Manifest(manifest, fault) => {
                let path = manifest.path.display();
                let applied_index = content.applied.index;
                tracing::warn!(%path, %fault, applied_index = applied_index.get(), "the state goes on from the valid part of its manifest");
                manifest.repair()?;
            }
        }
        if !is_named {
            tracing::warn!(dir = %dir.display(), "db.current is lost or damaged: the newest state is the current one");
            directories.make_current(&dir)?;
        }
        let storage = match stands_in {
            true => directories.open_stand_in()?,
            false => directories.open(&dir, content.damage.is_some())?,
        };
        if content.damage.is_some() {
            storage.give_up();
        }
        let state = State::load(directories, storage)?;
        let reader = state.reader.clone();
        Ok((state, reader))
    }
}

impl Content {
    fn read(dir: &Path, open_files_max: i32, verifies: bool) -> Result<Self, Fault> {
        // A bad block may be only a Bloom filter. If the reads succeed without filters, the state is damaged but can be
        // opened.
        let mut content = match Self::read_position(dir, open_files_max, Filters::Used) {
            Err(fault) if fault.is_bad_block() => {
                match Self::read_position(dir, open_files_max, Filters::Ignored) {
                    Ok(content) => Self { damage: Some(fault), ..content },
                    Err(_) => return Err(fault),
                }
            }
            read => read?,
        };
        if verifies && content.damage.is_none() {
            content.damage = match Self::verify(dir, open_files_max) {
                Err(fault) if !fault.is_bad_block() => return Err(fault),
                verified => verified.err(),
            };
        }
        Ok(content)
    }

    fn verify(dir: &Path, open_files_max: i32) -> Result<(), Fault> {
        if mutants::breaks(Rule::VerifyFilters) {
            return Storage::open_read_only(dir, open_files_max, Filters::Ignored)?
                .verify_column(Column::Idx);
        }
        Storage::verify_files(dir, open_files_max)
    }

    /// Makes the same reads as `State::load`.
    fn read_position(dir: &Path, open_files_max: i32, filters: Filters) -> Result<Self, Fault> {
        let storage = Storage::open_read_only(dir, open_files_max, filters)?;
        storage.check_files()?;
        let applied = mvcc::Progress::read(&storage)?.applied;
        if applied.index == LogIndex::NONE && storage.scan(Column::Rev, b"", None).next().is_some() {
            return Err(Fault::Corrupt {
                what: "state",
                detail: "it has records, but no position in the log".to_owned(),
            });
        }
        storage.verify_column(Column::Pages)?;
        storage.verify_column(Column::Meta)?;
        lease::Table::load(&storage)?;
        alarm::Table::load(&storage)?;
        auth::Store::load(&storage, applied.index)?;
        prefix_quota::Table::load(&storage)?;
        let cluster = members::Table::load(&storage)?.published().load_full();
        let members = cluster.members.values().cloned().collect();
        Ok(Self { applied, members, cluster_version: cluster.version.clone(), damage: None })
    }
}
