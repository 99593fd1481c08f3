//! The files of a member that speaks etcd's protocol, in `member/snap/state/etcd`.

use std::fs;
use std::path::Path;

use anyhow::Context;
use prost::Message as _;
use proto::raftpb::Message;
use snapshot::bbolt::Database;
use snapshot::directory::{Position, Roster, V2Store};

/// etcd's database, until it is imported.
pub const DATABASE: &str = "snapshot.db";
/// A Raft message with the snapshot for that database. It has the v2 store only if the members in it count.
pub const MESSAGE: &str = "snapshot.message";
/// The last known release of etcd in this cluster.
pub const RELEASE: &str = "release";
/// The progress of the archive, as a JSON array of the fields of [`proto::command::Archived`].
pub const ARCHIVED: &str = "archived";
/// The reason why the member must not start again.
pub const GIVEN_UP: &str = "given-up";
/// Exists once the way back is closed.
pub const SEALED: &str = "sealed";
/// Exists once the member speaks Quorate's protocol.
pub const FINISHED: &str = "finished";

/// A database that counts as the state, but is not imported yet.
#[derive(Debug, Clone)]
pub struct Waiting {
    /// Its last entry, with etcd's term.
    pub applied: Position,
    /// The members at that entry.
    pub roster: Roster,
}

impl Waiting {
    /// The database in `dir`, if it ends after the entry `applied`.
    ///
    /// # Errors
    /// When its files cannot be read.
    pub fn find(dir: &Path, applied: u64) -> anyhow::Result<Option<Self>> {
        if !dir.join(DATABASE).try_exists()? {
            return Ok(None);
        }
        let message = Message::decode(&fs::read(dir.join(MESSAGE))?[..])?;
        let waiting = Self::of(&Database::open(&dir.join(DATABASE))?, &message)?;
        Ok(Some(waiting).filter(|waiting| waiting.applied.index > applied))
    }

    /// Describes a database that came with this message.
    ///
    /// # Errors
    /// When the message has no snapshot, or the members cannot be read.
    pub fn of(image: &Database, message: &Message) -> anyhow::Result<Self> {
        let snapshot = message.snapshot.as_ref().context("the message has no snapshot")?;
        let position = snapshot.position.as_ref().context("the snapshot has no position")?;
        let mut roster = Roster::read(image)?;
        if let Some(store) = V2Store::of_snapshot(&snapshot.encode_to_vec()) {
            roster.members = store.members;
            roster.removed_ids = store.removed_ids.into_iter().collect();
        }
        roster.take_roles(&position.roles);
        Ok(Self { applied: Position { term: position.term, index: position.index }, roster })
    }
}

/// Gives a file a second name, or copies it if the file system has no links. Its content is then on disk.
///
/// # Errors
/// When the disk fails.
pub fn link(from: &Path, to: &Path) -> anyhow::Result<()> {
    durable::link_or_copy(from, to).with_context(|| format!("write {}", to.display()))
}
