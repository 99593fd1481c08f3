//! Converts the directory of one etcd member while its cluster goes on.
//!
//! The member keeps its id, term, vote and entries. The database only gets another name, so its size does not matter. The
//! member imports it while it already votes.

use anyhow::{bail, ensure};
use datadir::{DataDir, EtcdFiles, Founding};
use durable::Batch;
use numbering::{EtcdTerm, LogIndex};
use prost::Message as _;
use proto::command::EtcdEntry;
use proto::raftpb::{Entry, Kind, Message, Snapshot};
use raftformat::VoteRecord;
use snapshot::bbolt::Database;
use snapshot::directory::{HardState, Restored};
use snapshot::schema::{AUTH_ENABLED, Bucket};
use state::etcd_log::{self};
use tracing::info;

use crate::{convert, entries, first_log, requests, rows};
use datadir::mixed::{DATABASE, MESSAGE, RELEASE, link};

/// Converts the directory. `rules` has etcd's release, and the settings by which entries are applied.
///
/// # Errors
/// When the data cannot move, or the disk fails. etcd can then start again, or the next start continues.
pub fn replace(dir: &DataDir, left: &EtcdFiles, rules: &EtcdEntry) -> anyhow::Result<()> {
    let image = Database::open(&left.db)?;
    check(left, &image)?;
    let hard_state = HardState::read(&image, &dir.places().wal, &left.restored)?;
    let places = dir.recreate_dirs()?;

    let files = places.state.with_file_name("etcd");
    datadir::make_dir(&files)?;
    link(&left.db, &files.join(DATABASE))?;
    let snapshot = Some(Snapshot::decode(&hard_state.roster.raft_snapshot(hard_state.applied)[..])?);
    let message = Message { kind: Kind::Snapshot.into(), snapshot, ..Message::default() };
    let mut batch = Batch::default();
    batch.replace(&files.join(MESSAGE), message.encode_to_vec())?;
    batch.replace(&files.join(RELEASE), format!("3.{}.{}", rules.minor, rules.patch))?;
    batch.sync()?;

    let entries =
        hard_state.entries.iter().map(|entry| Ok(entries::to_log(Entry::decode(&entry[..])?, rules)));
    let content = first_log::Content {
        purged: state::LogId {
            term: EtcdTerm::new(hard_state.applied.term).to_consensus(),
            index: LogIndex::new(hard_state.applied.index),
        },
        entries: entries.collect::<anyhow::Result<_>>()?,
        committed: LogIndex::new(hard_state.commit),
        vote: VoteRecord {
            term: EtcdTerm::new(hard_state.term).to_consensus(),
            voted_for: hard_state.vote,
            committed: false,
        },
    };
    content.write(&places.wal, left.restored.member_id)?;

    let known = convert::founding(Restored { members: hard_state.roster.members, ..left.restored });
    dir.take_over(
        left,
        Founding { founders: Vec::new(), peers: known.founders, follows_etcd: true, ..known },
    )?;
    info!(
        term = hard_state.term,
        applied = hard_state.applied.index,
        later_entries = hard_state.entries.len(),
        "replaced etcd: `etcdutl undo-adoption` goes back, until `etcdctl finish-adoption`"
    );
    Ok(())
}

/// True if authentication is enabled in etcd's database.
///
/// # Errors
/// When the database cannot be read.
pub fn has_users_enabled(image: &Database) -> anyhow::Result<bool> {
    Ok(rows::find(image, Bucket::Auth, AUTH_ENABLED)?.is_some_and(|value| value[..] == [1]))
}

fn check(left: &EtcdFiles, image: &Database) -> anyhow::Result<()> {
    if let Some(end) = &left.log_end {
        if let Some(key) = end.v2_keys.first() {
            bail!(etcd_log::Foreign::V2(key.clone()));
        }
        ensure!(
            requests::accused(image, &end.requests)?.is_empty(),
            "etcd has the alarm CORRUPT: replace the damaged member, and disarm the alarm"
        );
    }
    let disk = rustix::fs::statvfs(&left.db)?;
    let needed = image.image_len();
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    ensure!(
        free > needed,
        "the import may need {} on the disk of {}, but only {} are free: defragment etcd, or enlarge the disk",
        gotext::size(needed),
        left.db.display(),
        gotext::size(free)
    );
    Ok(())
}
