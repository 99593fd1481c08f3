//! Gives committed entries and etcd's databases to the apply thread.
//!
//! openraft only reports how far the log is committed. So it never waits for an import: the member stores entries, votes and
//! even leads meanwhile. A restart of openraft does not disturb this task either.

use std::io;
use std::sync::Arc;

use datadir::mixed::Waiting;
use numbering::LogIndex;
use openraft::EntryPayload;

use super::{Etcd, Stage, snapshot};
use crate::storage::Feed;
use crate::storage::apply::Applier;
use crate::storage::log_store::LogStore;
use crate::storage::state_machine::{StateMachine, queue};

/// The work of the feed.
pub(super) struct Backlog {
    /// The database that replaces the state before any further entry.
    pub database: Option<Waiting>,
    /// The last committed entry.
    pub committed: LogIndex,
}

#[tonic::async_trait]
impl Feed for Etcd {
    fn conceals_membership(&self) -> bool {
        self.changes.conceal()
    }

    fn appended(&self, entries: &[raftlog::Entry]) {
        self.changes.appended(entries);
    }

    fn truncated(&self, kept: LogIndex) {
        self.changes.truncated(kept);
    }

    fn committed(&self, index: LogIndex) {
        self.backlog.send_modify(|backlog| backlog.committed = backlog.committed.max(index));
    }

    async fn install(&self, database: Waiting) -> io::Result<()> {
        self.keep_snapshot(database).await
    }

    fn is_importing(&self) -> bool {
        Etcd::is_importing(self)
    }
}

impl Etcd {
    /// True if the state still lacks a database of etcd.
    pub fn is_importing(&self) -> bool {
        self.backlog.borrow().database.is_some()
    }

    /// Returns when no database waits for its import.
    pub async fn imported(&self) {
        self.backlog.subscribe().wait_for(|backlog| backlog.database.is_none()).await.ok();
    }

    /// Returns the last entry that the state has got, when the adoption ends. The entry that ends it stays unapplied, so no snapshot in etcd's format covers it.
    pub(super) async fn feed(self: Arc<Self>, applier: Applier) -> io::Result<LogIndex> {
        let mut log = LogStore::new(self.log.clone(), Arc::clone(&self.status));
        let mut backlog = self.backlog.subscribe();
        let mut fed = self.status.status().applied;
        loop {
            let (database, committed) = {
                let backlog = backlog.borrow_and_update();
                (backlog.database.clone(), backlog.committed)
            };
            if let Some(database) = database {
                fed = LogIndex::new(database.applied.index);
                snapshot::import(self.dir(), database, &applier).await?;
                self.backlog.send_modify(|backlog| backlog.database = None);
                continue;
            }
            let mut entries =
                if fed < committed { log.entries_after(fed, committed).await? } else { Vec::new() };
            if let Some(end) =
                entries.iter().position(|entry| matches!(entry.payload, EntryPayload::Membership(_)))
            {
                entries.truncate(end);
                self.advance(Stage::Finishing);
            }
            if entries.is_empty() {
                tokio::select! {
                    biased;
                    _ = backlog.changed() => continue,
                    () = self.reached(Stage::Switching) => return Ok(fed),
                }
            }
            fed += entries.len() as u64;
            let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
            queue(&applier, self.peers.member_id(), entries).await?;
        }
    }

    /// Gives the state of the running openraft the committed entries after `fed`. openraft applies all later ones.
    pub(super) async fn end_feed(&self, machine: &mut StateMachine, mut fed: LogIndex) -> io::Result<()> {
        let mut log = machine.log_store();
        let committed = self.backlog.borrow().committed;
        while fed < committed {
            let entries = log.entries_after(fed, committed).await?;
            if entries.is_empty() {
                return Err(io::Error::other(format!("the log has lost the committed entry {}", fed + 1)));
            }
            fed += entries.len() as u64;
            let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
            queue(machine.applier(), self.peers.member_id(), entries).await?;
        }
        machine.end_feed();
        Ok(())
    }
}
