//! openraft's own tests of a log store and a state machine.

use std::io;
use std::path::PathBuf;

use futures::Stream;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, StorageError};
use tempfile::TempDir;

use super::*;
use crate::storage::log_store::LogStore;
use crate::storage::retention::Retention;
use crate::storage::send_snapshot::SendState;
use crate::storage::state_machine::{SnapshotBuilder, StateFiles, StateMachine};
use crate::types::TypeConfig;

struct Builder;

/// openraft's tests install the snapshot of one machine in another. This wrapper makes the files that a leader would
/// send.
struct Suited {
    machine: StateMachine,
    received: PathBuf,
}

impl RaftStateMachine<TypeConfig> for Suited {
    type SnapshotData = StateFiles;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<types::OpenraftLogId>, types::StoredMembership)> {
        self.machine.applied_state().await
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        self.machine.apply(entries).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        self.machine.try_create_snapshot_builder(force).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.machine.try_create_snapshot_builder(true).await.expect("always")
    }

    async fn install_snapshot(&mut self, meta: &types::SnapshotMeta, _: StateFiles) -> io::Result<()> {
        let at = |log_id: &Option<types::OpenraftLogId>| {
            log_id.as_ref().map(types::state_log_id).unwrap_or_default()
        };
        let membership = &meta.last_membership;
        let content = Content {
            applied: at(&meta.last_log_id),
            membership: membership
                .log_id()
                .is_some()
                .then(|| (at(membership.log_id()), codec::encode_membership(membership.membership()))),
            commands: Vec::new(),
        };
        let memory = Memory::default();
        memory.disk.lock().written = content;
        memory.checkpointer()(&self.received).map_err(io::Error::other)?;
        self.machine.install_snapshot(meta, StateFiles::Received(self.received.clone())).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<Snapshot<types::Term, types::Membership, StateFiles>>> {
        self.machine.get_current_snapshot().await
    }
}

impl StoreBuilder<TypeConfig, LogStore, Suited, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Suited), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
        let options = Options { ring_bytes: 256, fsync: false, ..Options::default() };
        let log = Log::open(disk, options, Arc::new(NoObserver)).expect("a log");
        let status = Arc::new(Shared::new(0, Default::default()));
        let memory = Memory::default();
        let send_state = SendState::new(memory.checkpointer(), dir.path().join("send")).expect("a folder");
        let (applier, _thread) =
            Applier::start(memory, Quiet, surroundings(status.clone(), &log)).expect("an apply thread");
        let retention = Retention::new(log.clone(), Arc::new(send_state), u64::MAX, u64::MAX);
        let machine =
            StateMachine::new(7, applier, LogStore::new(log.clone(), status.clone()), 0, Arc::new(retention));
        let received = dir.path().join("received");
        Ok((dir, LogStore::new(log, status), Suited { machine, received }))
    }
}

#[test]
fn openrafts_storage_suite_passes() {
    // openraft's tests sleep for a second after each case. Nothing in them depends on the clock.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
    runtime.expect("a runtime").block_on(Suite::test_all(Builder)).expect("the suite passes");
}
