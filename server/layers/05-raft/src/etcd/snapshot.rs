//! Receives etcd's database file, and imports it in the background.
//!
//! ```text
//!   snapshot.part ─► synced, checked ─► snapshot.db ─► import/ ─► the state
//!                                       acknowledged: the log grows from here on
//! ```
//!
//! etcd keeps only 5,000 entries, which are gone before an import ends. So the file counts as the state at once. After a
//! crash, the next start imports it.

pub(super) mod send;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use base::threads;
use bytes::BytesMut;
use datadir::mixed::{DATABASE, MESSAGE, Waiting};
use hyper::body::Incoming;
use numbering::LogIndex;
use prost::Message as _;
use proto::raftpb::{Kind, Message};
use snapshot::bbolt::Database;
use snapshot::directory::V2Store;
use snapshot::schema::{Bucket, CONSISTENT_INDEX};
use state::etcd_log::Foreign;
use state::snapshot::Sent;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tracing::{info, warn};

use super::follower::plan::EtcdLogId;
use super::follower::plan::end_of;
use super::follower::{in_openraft, in_state};
use super::transport::client::next_bytes;
use super::transport::frames::Frames;
use super::{Etcd, Release, stop};
use crate::storage::apply::Applier;
use crate::storage::state_machine::stored;
use crate::types::SnapshotMeta;

const PART: &str = "snapshot.part";
const IMPORT: &str = "import";
/// The file is written and synced in pieces of this size. One large sync would delay other writes to the disk.
const PIECE_BYTES: usize = 8 << 20;
/// The memory of an import, beside that of the current state.
const IMPORT_MEMORY: usize = 64 << 20;

/// A snapshot that is being received, or is complete. Dropping it removes a file that openraft has not accepted.
pub(super) struct Received {
    dir: PathBuf,
    _turn: OwnedMutexGuard<()>,
}

/// A complete snapshot.
pub(super) struct Checked {
    pub database: Waiting,
    pub file: Received,
}

impl Etcd {
    /// Makes the received file count as the state, also after a crash.
    pub(crate) async fn keep_snapshot(&self, database: Waiting) -> io::Result<()> {
        let dir = self.dir();
        let keeping = threads::blocking(move || {
            // The name of the message must be on disk first.
            durable::sync_folder(&dir)?;
            fs::rename(dir.join(PART), dir.join(DATABASE))?;
            durable::sync_folder(&dir)
        });
        keeping.await.map_err(io::Error::other)??;
        self.backlog.send_modify(|backlog| backlog.database = Some(database));
        Ok(())
    }

    /// Stores a snapshot, and queues its message. After an error, the leader sends another one.
    pub(super) async fn receive_snapshot(&self, mut body: Incoming, release: Release) -> anyhow::Result<()> {
        // The wait is short, because etcd cannot reuse the pages of its file meanwhile. But it slows the repetitions down.
        let turn = tokio::time::timeout(self.peers.timeouts().election, async {
            let turn = self.snapshot_turn.clone().lock_owned().await;
            self.imported().await;
            turn
        });
        let Ok(_turn) = turn.await else { bail!("this member still imports an earlier snapshot") };
        let received = Received { dir: self.settings.dir.clone(), _turn };
        let mut frames = Frames::default();
        let mut message = loop {
            frames.push(&next_bytes(&mut body).await?.context("the snapshot is cut off")?);
            if let Some(message) = frames.pop()? {
                break message;
            }
        };
        ensure!(
            message.kind() == Kind::Snapshot && message.to == self.peers.member_id(),
            "not a snapshot for this member"
        );
        let store = v2_store(&message);
        if let Some(key) = store.as_ref().and_then(|store| store.keys.first()) {
            warn!("{}", Foreign::V2(key.clone()));
        }
        // In etcd 3.5, the members in the file can be out of date.
        match release.minor {
            5 => ensure!(store.is_some(), "the snapshot lacks its members"),
            _ => message.snapshot.iter_mut().for_each(|snapshot| snapshot.data.clear()),
        }
        let index = end_of(&message).index;
        info!(index, "receiving database snapshot");
        let received = received.write(MESSAGE, true, message.encode_to_vec()[..].into()).await?.0;
        let (mut received, mut piece) = received.write(PART, true, frames.into_rest()).await?;
        while let Some(bytes) = next_bytes(&mut body).await.context("the snapshot is cut off")? {
            piece.extend_from_slice(&bytes);
            if piece.len() >= PIECE_BYTES {
                (received, piece) = received.write(PART, false, piece).await?;
            }
        }
        let received = received.write(PART, false, piece).await?.0;
        let sent = message.clone();
        let checked = threads::blocking(move || {
            check(&received.dir.join(PART), &sent).map(|database| Checked { database, file: received })
        });
        self.inbox.push_snapshot(message, release, checked.await??).await;
        Ok(())
    }
}

impl Received {
    /// Appends to a file on another thread, and returns the empty buffer. The turn lasts until that thread is done.
    async fn write(
        self,
        name: &'static str,
        is_new: bool,
        mut bytes: BytesMut,
    ) -> anyhow::Result<(Self, BytesMut)> {
        let writing = threads::blocking(move || {
            let path = self.dir.join(name);
            let file = if is_new { File::create(&path) } else { File::options().append(true).open(&path) };
            if let Err(error) =
                file.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_data()))
            {
                // Each further attempt would only cost etcd's leader.
                drop(self);
                stop(&format!(
                    "write {}: {error}; the disk needs twice the size of etcd's database",
                    path.display()
                ));
            }
            bytes.clear();
            (self, bytes)
        });
        Ok(writing.await?)
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Err(error) = unless_missing(fs::remove_file(self.dir.join(PART))) {
            warn!(%error, "cannot remove a snapshot that is not needed");
        }
    }
}

/// The position and the members of a database, for openraft.
pub(super) fn meta(database: &Waiting) -> io::Result<SnapshotMeta> {
    let nodes = database.roster.members.iter().cloned().map(Into::into);
    let members = (in_state(last_of(database)), raftformat::encode_roles(nodes.collect()));
    Ok(SnapshotMeta { last_log_id: in_openraft(last_of(database)), last_membership: stored(Some(members))? })
}

/// Replaces the state by the database.
pub(super) async fn import(dir: PathBuf, database: Waiting, applier: &Applier) -> io::Result<()> {
    let (sender, built) = oneshot::channel();
    let source = dir.clone();
    // Not a thread of the runtime, for which a member that stops would wait.
    threads::spawn_or_run("import", move || {
        sender.send(build(&source, database).unwrap_or_else(|error| stop(&error))).ok();
    });
    applier.install(built.await.map_err(io::Error::other)?).await?;
    // The next snapshot replaces the message, which must then have no file.
    threads::blocking(move || remove_database(&dir)).await.map_err(io::Error::other)?
}

/// The database that the last process has left, unless the state with the entry `applied` has it.
pub(super) fn resume(dir: &Path, applied: LogIndex) -> anyhow::Result<Option<Waiting>> {
    unless_missing(fs::remove_file(dir.join(PART)))?;
    let waiting = Waiting::find(dir, applied.get())?;
    if waiting.is_none() {
        unless_missing(remove_database(dir))?;
    }
    Ok(waiting)
}

/// Checks that the file is complete, and has no entry after that of the message.
fn check(path: &Path, message: &Message) -> anyhow::Result<Waiting> {
    let index = end_of(message).index;
    let image = Database::open(path).context("the snapshot is cut off or damaged")?;
    let meta = image.bucket(Bucket::Meta.name().as_bytes())?.context("the snapshot has no bucket `meta`")?;
    let found = meta.get(CONSISTENT_INDEX.as_bytes())?.context("the snapshot has no index")?;
    let found = u64::from_be_bytes(found[..].try_into()?);
    ensure!(found <= index, "the snapshot for entry {index} ends at entry {found}");
    Waiting::of(&image, message)
}

/// Builds a state from the file, and returns its directory.
fn build(dir: &Path, database: Waiting) -> anyhow::Result<PathBuf> {
    let began = Instant::now();
    let files = dir.join(IMPORT);
    unless_missing(fs::remove_dir_all(&files))?;
    let image = Database::open(&dir.join(DATABASE))?;
    info!(bytes = image.image_len(), "importing etcd's snapshot");
    let mut options = state::Options::new(&files);
    options.memory_budget = IMPORT_MEMORY;
    options.open_files_max = datadir::storage_files_max();
    let sent = Sent { applied: in_state(last_of(&database)), roster: database.roster };
    let built = state::snapshot::follow(options, &image, sent).context("import etcd's snapshot")?;
    info!(
        revision = built.revision,
        took_ms = began.elapsed().as_millis() as u64,
        "imported etcd's snapshot"
    );
    Ok(files)
}

fn last_of(database: &Waiting) -> EtcdLogId {
    EtcdLogId { term: database.applied.term, index: database.applied.index }
}

fn v2_store(message: &Message) -> Option<V2Store> {
    V2Store::of_snapshot(&message.snapshot.as_ref()?.encode_to_vec())
}

fn remove_database(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(DATABASE))?;
    durable::sync_folder(dir)
}

fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
