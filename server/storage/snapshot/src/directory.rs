//! Writes and reads restored data directories, in the format of `etcdutl snapshot restore`: a database, and a log that
//! contains only the members of the new cluster.
//!
//! ```text
//!   member/
//!     snap/db                     the image without its digest; members and log position are those of the new cluster
//!     snap/<term>-<index>.snap    Raft's snapshot: the members
//!     wal/0000…-0000….wal         the ids of member and cluster, and one entry for each member, committed in term 1
//! ```
//!
//! etcd starts on a directory that [`Restored::write`] made, and [`Restored::read`] reads a directory that etcd's tools
//! made. Once a member has run on a directory, its log has more entries, and the database may lack some of them: such a
//! directory is refused. [`Restored::read_stopped`] reads it, with the entries that the database lacks.

mod database;
mod digest;
mod hard_state;
mod members;
mod raft;
mod rewritten;
mod roster;
mod stopped;
#[cfg(test)]
mod tests;
mod v2;
mod wal;

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use prost::Message;

use crate::bbolt::{self, Database};
use crate::schema::{Malformed, Member, Meta};
use crate::{Buckets, Error};
use rewritten::Rewritten;
use wal::Kind;

pub use database::{Syncing, write_database};
pub use digest::Digest;
pub use hard_state::HardState;
pub use roster::Roster;
pub use stopped::{LogEnd, Position};
pub use v2::Store as V2Store;
pub use wal::{FIRST, PREALLOCATED};

/// The term of the entries.
pub const TERM: u64 = 1;

/// The most bytes that are read of a log. The records of a restored log are shorter; the rest of its file is zeros.
const LOG_MAX: u64 = 8 << 20;

/// The owner of a restored directory, and the members of its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The id of the member that owns the directory.
    pub member_id: u64,
    /// All members, ascending by id. After a restore, all are voters.
    pub members: Vec<Member>,
}

/// The newest revision before and after a revision bump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bumped {
    /// The newest revision in the image.
    pub latest: i64,
    /// The newest revision after the restore. All revisions before it count as compacted.
    pub raised: i64,
}

/// A directory cannot be read as a restored one.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// A member has run on it.
    #[error("a member has run on it: {0}")]
    Used(String),
    /// It cannot be read.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The log is damaged.
    #[error("{path}, at byte {offset}: {problem}", path = path.display())]
    Log {
        /// The file.
        path: PathBuf,
        /// The offset of the damaged record in bytes.
        offset: usize,
        /// The reason.
        problem: Malformed,
    },
    /// The database cannot be read.
    #[error(transparent)]
    Database(#[from] Error),
}

impl Restored {
    /// The index of the last log entry: there is one entry for each member.
    pub fn last_index(&self) -> u64 {
        self.members.len() as u64
    }

    /// Writes the files into the directories `snap` and `wal`, which must exist and be empty. Syncs the files, but not
    /// the directories.
    ///
    /// `bump` is added to the newest revision, and all older revisions are marked as compacted. Calls
    /// `progress(done, total)` with numbers of bytes. Memory: about 10 MiB.
    ///
    /// # Errors
    /// [`Error::Image`], [`Error::BucketMissing`] and [`Error::Row`] when the image cannot be read; [`Error::Bump`]
    /// when `bump` is too large; [`Error::Unwritable`] and [`Error::Io`] when a row or a file cannot be written.
    pub fn write(
        &self,
        image: &dyn Buckets,
        bump: Option<u64>,
        snap: &Path,
        wal: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Option<Bumped>, Error> {
        let rows = Rewritten::new(image, self, bump);
        let path = snap.join("db");
        let of = image.bytes();
        write_database(&rows, &path, Syncing::AtTheEnd, &mut |done| progress(done.min(of), of))
            .map_err(|error| Error::io(&path, error))??;
        progress(of, of);
        self.roster().save(self.last(), snap)?;
        write(&wal.join(FIRST), &self.log(), PREALLOCATED, 0o600)?;
        Ok(rows.bumped())
    }

    fn roster(&self) -> Roster {
        Roster { members: self.members.clone(), ..Roster::default() }
    }

    fn last(&self) -> Position {
        Position { term: TERM, index: self.last_index() }
    }

    fn log(&self) -> Vec<u8> {
        let mut log = wal::Writer::new(self.cluster_id, self.member_id);
        for (index, member) in (1..).zip(&self.members) {
            let change = raft::ConfChange {
                kind: Some(raft::CHANGE_ADD_NODE),
                node_id: Some(member.id),
                context: Some(member.to_json().into_bytes()),
            };
            let entry = raft::Entry {
                kind: Some(raft::ENTRY_CONF_CHANGE),
                term: Some(TERM),
                index: Some(index),
                data: Some(change.encode_to_vec()),
            };
            log.put(Kind::Entry, Some(entry.encode_to_vec()));
        }
        let vote = self.members.first().map_or(0, |member| member.id);
        let state = raft::HardState { term: Some(TERM), vote: Some(vote), commit: Some(self.last_index()) };
        log.put(Kind::State, Some(state.encode_to_vec()));
        log.put(Kind::Snapshot, Some(self.roster().record(self.last())));
        log.finish()
    }

    /// Reads a restored directory: the log in the directory `wal`, and the log position in the database `db`.
    ///
    /// # Errors
    /// [`Refusal`]
    pub fn read(db: &Path, wal: &Path) -> Result<Self, Refusal> {
        let path = only_file(wal)?;
        let io = |source| Refusal::Io { path: path.clone(), source };
        let file = BufReader::new(File::open(&path).map_err(io)?);
        let bytes = wal::read_frames(file.take(LOG_MAX)).map_err(io)?;
        let mut content = LogContent::default();
        read_log(&path, &bytes, |kind, data| content.add(kind, data))?;
        let restored = content.restored().ok_or_else(|| {
            Refusal::Used(format!("the log {} does not end with a snapshot of its members", path.display()))
        })?;
        let meta = Meta::read(&Database::open(db).map_err(Error::from)?)?;
        match meta.consistent_index {
            Some(applied) if applied > restored.last_index() => Err(Refusal::Used(format!(
                "its database contains entries up to {applied}, its log only up to {}",
                restored.last_index()
            ))),
            _ => Ok(restored),
        }
    }
}

/// Passes the records of a log file to `add`, in order. `bytes` is the content of the file.
fn read_log(
    path: &Path,
    bytes: &[u8],
    mut add: impl FnMut(Kind, &[u8]) -> Result<(), RecordError>,
) -> Result<(), Refusal> {
    let mut log = wal::Reader::new(bytes);
    loop {
        let offset = log.at();
        let damaged = |problem| Refusal::Log { path: path.to_owned(), offset, problem };
        let Some((kind, data)) = log.next().map_err(damaged)? else { return Ok(()) };
        add(kind, &data).map_err(|error| match error {
            RecordError::Used(why) => Refusal::Used(why),
            RecordError::Malformed(problem) => damaged(problem),
        })?;
    }
}

/// Finds the file of the log: a restored log has only the first one.
fn only_file(wal: &Path) -> Result<PathBuf, Refusal> {
    let io = |source| Refusal::Io { path: wal.to_owned(), source };
    let mut files = Vec::new();
    for entry in fs::read_dir(wal).map_err(io)? {
        let path = entry.map_err(io)?.path();
        if path.extension().is_some_and(|extension| extension == "wal")
            && !path.ends_with(crate::marker::GUARD)
        {
            files.push(path);
        }
    }
    match &files[..] {
        [only] if only.ends_with(FIRST) => Ok(only.clone()),
        [] => Err(Refusal::Used(format!("there is no log in {}", wal.display()))),
        _ => Err(Refusal::Used(format!("its log has other files than {FIRST}"))),
    }
}

fn create(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)
}

/// Writes and syncs a small file, with zeros up to `len`.
fn write(path: &Path, bytes: &[u8], len: u64, mode: u32) -> Result<(), Error> {
    let written = || -> io::Result<()> {
        let mut file = create(path, mode)?;
        file.write_all(bytes)?;
        file.set_len(len.max(bytes.len() as u64))?;
        file.sync_all()
    };
    written().map_err(|error| Error::io(path, error))
}

/// A restore does not write such a record.
enum RecordError {
    Used(String),
    Malformed(Malformed),
}

/// The content of the log records read so far.
#[derive(Debug, Default)]
struct LogContent {
    owner: Option<raft::Metadata>,
    members: Vec<Member>,
    ids: HashSet<u64>,
    committed: u64,
    snapshot: u64,
}

impl LogContent {
    fn add(&mut self, kind: Kind, data: &[u8]) -> Result<(), RecordError> {
        match kind {
            Kind::Crc => {}
            Kind::Metadata => self.owner = Some(decode("etcdserverpb.Metadata", data)?),
            Kind::Entry => self.entry(&decode("raftpb.Entry", data)?)?,
            Kind::State => {
                self.committed =
                    decode::<raft::HardState>("raftpb.HardState", data)?.commit.unwrap_or_default();
            }
            Kind::Snapshot => {
                self.snapshot =
                    decode::<raft::WalSnapshot>("walpb.Snapshot", data)?.index.unwrap_or_default();
            }
        }
        Ok(())
    }

    fn entry(&mut self, entry: &raft::Entry) -> Result<(), RecordError> {
        let index = entry.index.unwrap_or_default();
        let expected = self.members.len() as u64 + 1;
        if entry.kind != Some(raft::ENTRY_CONF_CHANGE) || entry.term != Some(TERM) || index != expected {
            let term = entry.term.unwrap_or_default();
            return Err(RecordError::Used(format!(
                "its log has entry {index} of term {term}, which a restore does not write"
            )));
        }
        let change: raft::ConfChange =
            decode("raftpb.ConfChange", entry.data.as_deref().unwrap_or_default())?;
        let member = Member::from_json(change.context.as_deref().unwrap_or_default())
            .map_err(RecordError::Malformed)?;
        let adds = change.kind.unwrap_or_default() == raft::CHANGE_ADD_NODE;
        if !adds || change.node_id != Some(member.id) || member.is_learner || !self.ids.insert(member.id) {
            return Err(RecordError::Used(format!("a restore does not write entry {index} of its log")));
        }
        self.members.push(member);
        Ok(())
    }

    /// Returns the owner and the members, if the log is complete.
    fn restored(self) -> Option<Restored> {
        let owner = self.owner?;
        let member_id = owner.node_id?;
        let cluster_id = owner.cluster_id?;
        let all = self.members.len() as u64;
        if !self.ids.contains(&member_id) || self.committed != all || self.snapshot != all {
            return None;
        }
        let mut members = self.members;
        members.sort_by_key(|member| member.id);
        Some(Restored { cluster_id, member_id, members })
    }
}

fn decode<M: Message + Default>(message: &'static str, data: &[u8]) -> Result<M, RecordError> {
    M::decode(data)
        .map_err(|error| RecordError::Malformed(Malformed::Protobuf { message, detail: error.to_string() }))
}

/// Whether a file is an etcd database: its first page begins with bbolt's magic number. A shorter file counts as one,
/// unless it is the beginning of our marker. A member's [copy of its state](crate::marker::is_copy) does not.
///
/// # Errors
/// When the file cannot be read.
pub fn is_database(path: &Path) -> io::Result<bool> {
    if crate::marker::is_unreadable_link(path) || crate::marker::is_copy(path) {
        return Ok(false);
    }
    match fs::metadata(path) {
        // No database is as short as the marker. So a bad sector in the marker does no harm.
        Ok(metadata) if metadata.len() == crate::marker::TEXT.len() as u64 => Ok(false),
        Ok(metadata) if metadata.is_file() => {
            let mut head = Vec::new();
            File::open(path)?.take(20).read_to_end(&mut head)?;
            Ok(match head.get(16..20) {
                Some(magic) => magic == bbolt::MAGIC.to_le_bytes(),
                None => head.is_empty() || !crate::marker::TEXT.as_bytes().starts_with(&head),
            })
        }
        Ok(_) => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
