//! Implements openraft's state machine traits. The apply thread does the work.
//!
//! A "snapshot" is the part of the state that is already on disk. So building one copies nothing, and the log is purged
//! only of entries whose effects survive a crash.
//!
//! `apply` returns once the batch is queued, so openraft's own applied index is too high. Nothing outside uses it:
//! reads wait for `Raft::wait_applied`.

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use base::threads;
use datadir::mixed::Waiting;
use futures::{Stream, StreamExt, TryStreamExt};
use numbering::LogIndex;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;

use crate::storage::Feed;
use crate::storage::apply::{Applier, Position, Waiter};
use crate::storage::codec;
use crate::storage::log_store::LogStore;
use crate::storage::retention::Retention;
use crate::types::{
    Indexed, Membership, OpenraftLogId, SnapshotMeta, StoredMembership, Term, TypeConfig, openraft_log_id,
};

/// A batch goes to the apply thread once its commands have this many bytes.
const BATCH_BYTES: usize = 4 << 20;

type Built = Snapshot<Term, Membership, StateFiles>;

/// The files of a state.
#[derive(Debug, Clone)]
pub(crate) enum StateFiles {
    /// This member's own state. Its files are collected only when a follower needs them, and show the state at that
    /// time.
    Own,
    /// The state that a leader has sent, in this directory.
    Received(PathBuf),
    /// A database file that a [`Feed`] imports afterwards.
    Database(Waiting),
}

#[derive(Clone)]
pub(crate) struct StateMachine {
    member_id: u64,
    applier: Applier,
    log: LogStore,
    /// A snapshot flushes the state if more than this many entries are not on disk.
    behind_max: u64,
    retention: Arc<Retention>,
    current: Arc<Mutex<Option<SnapshotMeta>>>,
    /// The feed, if one applies the entries, and the position at which openraft then starts.
    feed: Option<(Arc<dyn Feed>, SnapshotMeta)>,
}

impl StateMachine {
    pub fn new(
        member_id: u64,
        applier: Applier,
        log: LogStore,
        behind_max: u64,
        retention: Arc<Retention>,
    ) -> Self {
        Self { member_id, applier, log, behind_max, retention, current: Arc::default(), feed: None }
    }

    pub fn applier(&self) -> &Applier {
        &self.applier
    }

    /// The last applied entry, and the members after it.
    pub async fn position(&self) -> io::Result<SnapshotMeta> {
        meta(self.applier.position().await?)
    }

    /// Lets the running openraft apply all later entries itself.
    pub fn end_feed(&mut self) {
        self.feed = None;
    }

    /// The log for a new openraft.
    pub fn log_store(&self) -> LogStore {
        let mut store = self.log.clone();
        store.feed = self.feed.as_ref().map(|(feed, _)| Arc::clone(feed));
        store
    }

    /// Prepares for a new openraft with a feed. Returns its position: that of the waiting `database`, or of the state.
    pub async fn restart_with(
        &mut self,
        feed: Arc<dyn Feed>,
        database: Option<SnapshotMeta>,
    ) -> io::Result<SnapshotMeta> {
        self.restart();
        let position = match database {
            Some(database) => self.current.lock().insert(database).clone(),
            None => self.position().await?,
        };
        self.feed = Some((feed, position.clone()));
        Ok(position)
    }

    /// Prepares for a new openraft without a feed. The old instance may still be building a snapshot. `current` gets a
    /// new `Arc`, so that this late snapshot cannot become the current one of the new instance.
    pub fn restart(&mut self) {
        let current = self.current.lock().clone();
        self.current = Arc::new(Mutex::new(current));
        self.feed = None;
    }
}

/// Queues committed entries for the apply thread of the member `member_id`.
pub(crate) async fn queue(
    applier: &Applier,
    member_id: u64,
    mut entries: impl Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin,
) -> io::Result<()> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some((entry, responder)) = entries.try_next().await? {
        let mut origin = None;
        if let EntryPayload::Normal(command) = &entry.payload {
            bytes += command.payload.len();
            origin = command.origin();
        }
        let waiter = match origin {
            Some(origin) if origin.member_id == member_id => Some(Waiter::Forwarded(origin.number)),
            Some(_) => responder.map(Waiter::ForMember),
            None => responder.map(Waiter::Local),
        };
        batch.push((codec::state_entry(entry), waiter));
        if bytes >= BATCH_BYTES {
            applier.apply(std::mem::take(&mut batch), std::mem::take(&mut bytes)).await?;
        }
    }
    if batch.is_empty() { Ok(()) } else { applier.apply(batch, bytes).await }
}

fn meta(position: Position) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: openraft_log_id(position.applied),
        last_membership: stored(position.membership)?,
    })
}

/// Converts a membership for openraft.
pub(crate) fn stored(membership: Option<(state::LogId, bytes::Bytes)>) -> io::Result<StoredMembership> {
    match membership {
        None => Ok(StoredMembership::default()),
        Some((at, opaque)) => {
            Ok(StoredMembership::new(openraft_log_id(at), codec::decode_membership(&opaque)?))
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = StateFiles;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<OpenraftLogId>, StoredMembership)> {
        let position = match &self.feed {
            Some((_, position)) => position.clone(),
            None => self.position().await?,
        };
        Ok((position.last_log_id, position.last_membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let Some((feed, _)) = &self.feed else {
            return queue(&self.applier, self.member_id, pin!(self.log.with_commands(entries))).await;
        };
        let mut last = LogIndex::NONE;
        while let Some(next) = entries.next().await {
            last = next?.0.log_id.log_index();
        }
        feed.committed(last);
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        let covered = self.current.lock().as_ref().and_then(|meta| meta.last_log_id).log_index();
        // The log is purged at most up to the last snapshot. So without a new snapshot, the needed entries stay.
        if !force
            && (self.retention.is_needed(covered)
                || self.feed.as_ref().is_some_and(|(feed, _)| feed.is_importing()))
        {
            return None;
        }
        let behind_max = if force || self.retention.is_too_long(covered) { 0 } else { self.behind_max };
        Some(SnapshotBuilder { machine: self.clone(), behind_max })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { machine: self.clone(), behind_max: 0 }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, files: StateFiles) -> io::Result<()> {
        if let (StateFiles::Database(database), Some((feed, _))) = (&files, &self.feed) {
            feed.install(database.clone()).await?;
            *self.current.lock() = Some(meta.clone());
            return Ok(());
        }
        let StateFiles::Received(files) = files else {
            return Err(io::Error::other("a member's own state is not installed"));
        };
        let position = self.applier.install(files).await?;
        if openraft_log_id(position.applied) != meta.last_log_id {
            return Err(io::Error::other(format!(
                "the state that was received ends at {:?}, not at {:?}",
                position.applied, meta.last_log_id
            )));
        }
        *self.current.lock() = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Built>> {
        Ok(self.current.lock().clone().map(|meta| Snapshot { meta, snapshot: StateFiles::Own }))
    }
}

pub(crate) struct SnapshotBuilder {
    machine: StateMachine,
    behind_max: u64,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = StateFiles;

    async fn build_snapshot(&mut self) -> io::Result<Built> {
        let position = self.machine.applier.persist(self.behind_max).await?;
        let meta = meta(position.clone())?;
        let record = self.machine.applier.record().clone();
        threads::blocking(move || record.store(position)).await.map_err(io::Error::other)?;
        let mut current = self.machine.current.lock();
        // A state that was installed meanwhile is newer. Its snapshot stays.
        if current.as_ref().is_none_or(|known| known.last_log_id < meta.last_log_id) {
            *current = Some(meta.clone());
            let index = meta.last_log_id.log_index();
            tracing::info!(snapshot_index = index.get(), "saved snapshot to disk");
        }
        Ok(Snapshot { meta, snapshot: StateFiles::Own })
    }
}
