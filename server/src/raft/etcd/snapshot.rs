//! Receives etcd's database file, and imports it in the background.
//!
//! ```text
//!   snapshot.part ─► synced, checked ─► snapshot.db ─► import/ ─► the state
//!                                       acknowledged: the log grows from here on
//! ```
//!
//! etcd keeps only 5,000 entries, which are gone before an import ends. So the file counts as the state at once. After a
//! crash, the next start imports it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use bytes::BytesMut;
use hyper::body::Incoming;
use prost::Message as _;
use proto::raftpb::{Kind, Message};
use snapshot::bbolt::Database;
use snapshot::directory::V2Store;
use snapshot::schema::{Bucket, CONSISTENT_INDEX};
use state::etcd_log::Uncertain;
use state::snapshot::Sent;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tracing::{info, warn};

use super::client::next_bytes;
use super::follower::in_state;
use super::frames::Frames;
use super::plan::end_of;
use super::{Etcd, Release, stop};
use crate::base::threads;
use crate::raft::apply::Applier;

const PART: &str = "snapshot.part";
const DATABASE: &str = "snapshot.db";
/// The leader's message. It has the v2 store only if the members in it count.
const MESSAGE: &str = "snapshot.message";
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

impl Etcd {
    /// Stores a snapshot, and queues its message. After an error, the leader sends another one.
    pub(super) async fn receive_snapshot(&self, mut body: Incoming, release: Release) -> anyhow::Result<()> {
        // The wait is short, because etcd cannot reuse the pages of its file meanwhile. But it slows the repetitions down.
        let turn =
            tokio::time::timeout(self.peers.timeouts().election, self.snapshot_turn.clone().lock_owned());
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
            stop(&Uncertain::V2(key.clone()));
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
        let received =
            threads::blocking(move || check(&received.dir.join(PART), index).map(|()| received)).await??;
        self.inbox.push_snapshot(message, release, received).await;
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

    /// Replaces the state by the file that openraft has accepted.
    pub async fn import(self, applier: Applier) {
        let ((sender, built), dir) = (oneshot::channel(), self.dir.clone());
        // Not a thread of the runtime, for which a member that stops would wait.
        threads::spawn_or_run("import", move || {
            sender
                .send(
                    read_message(&dir)
                        .and_then(|message| build(&dir, &message))
                        .unwrap_or_else(|error| stop(&error)),
                )
                .ok();
        });
        if let Ok(files) = built.await
            && applier.install(files).await.is_ok()
        {
            threads::spawn_or_run("import", move || {
                // The next snapshot replaces the message, which must then have no file.
                remove_database(&self.dir).unwrap_or_else(|error| stop(&error));
                drop(self);
            });
        }
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if let Err(error) = unless_missing(fs::remove_file(self.dir.join(PART))) {
            warn!(%error, "cannot remove a snapshot that is not needed");
        }
    }
}

/// Makes the received file count as the state, also after a crash.
pub(in crate::raft) fn keep_snapshot(dir: &Path) -> io::Result<()> {
    // The name of the message must be on disk first.
    File::open(dir)?.sync_all()?;
    fs::rename(dir.join(PART), dir.join(DATABASE))?;
    File::open(dir)?.sync_all()
}

/// Imports the file that the last process has left.
pub(super) fn resume(dir: &Path, state: &mut state::State) -> anyhow::Result<()> {
    unless_missing(fs::remove_file(dir.join(PART)))?;
    if dir.join(DATABASE).try_exists()? {
        let message = read_message(dir)?;
        if end_of(&message).index > state.applied().index {
            state.install(&build(dir, &message)?)?;
        }
        remove_database(dir)?;
    }
    Ok(())
}

/// Checks that the file is complete, and has no entry after `index`.
fn check(path: &Path, index: u64) -> anyhow::Result<()> {
    let image = Database::open(path).context("the snapshot is cut off or damaged")?;
    let meta = image.bucket(Bucket::Meta.name().as_bytes())?.context("the snapshot has no bucket `meta`")?;
    let found = meta.get(CONSISTENT_INDEX.as_bytes())?.context("the snapshot has no index")?;
    let found = u64::from_be_bytes(found[..].try_into()?);
    ensure!(found <= index, "the snapshot for entry {index} ends at entry {found}");
    Ok(())
}

/// Builds a state from the file, and returns its directory.
fn build(dir: &Path, message: &Message) -> anyhow::Result<PathBuf> {
    let (began, files) = (Instant::now(), dir.join(IMPORT));
    unless_missing(fs::remove_dir_all(&files))?;
    let image = Database::open(&dir.join(DATABASE))?;
    info!(bytes = image.image_len(), "importing etcd's snapshot");
    let members = v2_store(message).map(|store| (store.members, store.removed_ids.into_iter().collect()));
    let mut options = state::Options::new(&files);
    (options.memory_budget, options.open_files_max) = (IMPORT_MEMORY, datadir::storage_files_max());
    let sent = Sent { applied: in_state(end_of(message)), members };
    let built = state::snapshot::follow(options, &image, sent).context("import etcd's snapshot")?;
    info!(
        revision = built.revision,
        took_ms = began.elapsed().as_millis() as u64,
        "imported etcd's snapshot"
    );
    Ok(files)
}

fn read_message(dir: &Path) -> anyhow::Result<Message> {
    Ok(Message::decode(&fs::read(dir.join(MESSAGE))?[..])?)
}

fn v2_store(message: &Message) -> Option<V2Store> {
    V2Store::of_snapshot(&message.snapshot.as_ref()?.encode_to_vec())
}

fn remove_database(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(DATABASE))?;
    File::open(dir)?.sync_all()
}

fn unless_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
