//! Decides how much of the log is kept for members that fell behind.
//!
//! ```text
//!                 │ kept for others      │ needed by this member
//!   ─── purged ───┼──────────────────────┼────────────────────────► end
//!             purgeable               covered: up to here the state is on disk
//! ```
//!
//! If there is an archive, the log also keeps the entries that the archive lacks.
//!
//! The log has two limits: entries and bytes. A member that lacks older entries gets a whole state, which costs more, and needs an
//! undamaged one. So with default flags, only the bytes count while a voter lacks entries. The [`Room`] on the disk comes before
//! both. openraft's own limit is off, because its core panics when a purge ends before an earlier purge.

use std::sync::Arc;

use numbering::LogIndex;
use parking_lot::Mutex;
use raftlog::Log;

use crate::storage::send_snapshot::SendState;

/// The default of `--snapshot-catchup-entries`.
const ENTRIES_BY_DEFAULT: u64 = 5_000;
/// The limit in bytes while the disk is short of space.
const SHORT_BYTES_MAX: u64 = 16 << 20;

/// The free space of the member's disks, from the least.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    /// A flush of the state may fail. The log drops what it can without one.
    None,
    /// The log keeps only its newest entries, and the state is flushed for that.
    Short,
    /// The log keeps to both of its limits.
    Limited,
    /// The log may keep more entries for a voter that lacks them.
    #[default]
    Ample,
}

/// Decides which entries may be purged.
pub(crate) struct Retention {
    log: Log,
    send_state: Arc<SendState>,
    entries_max: u64,
    bytes_max: u64,
    room: Mutex<Room>,
    /// Nothing is purged while this has a clone.
    holds: Arc<()>,
}

impl Retention {
    pub fn new(log: Log, send_state: Arc<SendState>, entries_max: u64, bytes_max: u64) -> Self {
        Self { log, send_state, entries_max, bytes_max, room: Mutex::default(), holds: Arc::default() }
    }

    /// Takes the free space into account. This waits for the disk.
    pub fn set_room(&self, room: Room) {
        *self.room.lock() = room;
        self.log.save_space(room <= Room::Short);
    }

    /// Keeps all entries until the result is dropped.
    pub fn hold(&self) -> Arc<()> {
        Arc::clone(&self.holds)
    }

    pub fn is_held(&self) -> bool {
        Arc::strong_count(&self.holds) > 1
    }

    /// The last entry that may be purged. The state on disk covers the entries up to `covered`, and the archive has those up to
    /// `archived`. All voters that can catch up from this log have those up to `shared`. For the archive and the voters, the log may
    /// have more entries than configured, but not more bytes.
    pub fn purgeable(&self, covered: LogIndex, archived: LogIndex, shared: LogIndex) -> LogIndex {
        let beyond_entries = covered.saturating_sub(self.entries_max);
        let unwanted = match *self.room.lock() {
            Room::Ample if self.entries_max == ENTRIES_BY_DEFAULT => beyond_entries.min(shared),
            Room::Ample | Room::Limited => beyond_entries,
            Room::Short | Room::None => beyond_entries.max(self.last_beyond(SHORT_BYTES_MAX)),
        };
        self.last_beyond(self.bytes_max).max(unwanted.min(archived)).min(covered)
    }

    /// The size of the log's files in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.log.size_on_disk()
    }

    /// Whether the log is too long, and can be purged far enough only when the state on disk covers more than
    /// `covered`.
    pub fn is_too_long(&self, covered: LogIndex) -> bool {
        let is_short = *self.room.lock() == Room::Short;
        self.last_beyond(if is_short { SHORT_BYTES_MAX } else { self.bytes_max }) > covered
    }

    /// Returns true if the log must keep all entries after `covered` for a member that gets a snapshot, or has just got one.
    pub fn is_needed(&self, covered: LogIndex) -> bool {
        self.send_state.is_sending() && self.still_serves(covered)
    }

    /// Returns true if the log keeps the entries after `matched` for a follower that is catching up. For such a follower, the
    /// log may grow to the size of the state, because a snapshot would cost as much.
    pub fn still_serves(&self, matched: LogIndex) -> bool {
        matched >= self.last_beyond(self.bytes_max.max(self.send_state.bytes()))
    }

    /// The last entry that must go if the log's files may use this many bytes.
    fn last_beyond(&self, bytes_max: u64) -> LogIndex {
        self.log.first_within(bytes_max).log_index() - 1
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use numbering::LogPosition;
    use raftlog::{Entry, LogId, NoObserver, Options, RealDisk};

    use super::*;

    pub const ENTRIES: u64 = 2000;

    /// The limit for the number of entries.
    const ENTRIES_MAX: u64 = 1500;

    /// A log of 1 MB in small files. A quarter of it may be kept.
    pub fn long(dir: &Path) -> Retention {
        let disk = Arc::new(RealDisk::open(&dir.join("wal")).expect("a folder"));
        let options = Options { segment_bytes: 64 << 10, fsync: false, ..Options::default() };
        let log = Log::open(disk, options, Arc::new(NoObserver)).expect("a log");
        for index in 0..ENTRIES {
            let entry = Entry {
                log_id: LogId { term: 1, position: LogPosition::new(index) },
                tag: 0,
                payload: Bytes::from(vec![0; 500]),
            };
            let (sender, written) = std::sync::mpsc::channel();
            log.append(vec![entry], Box::new(move |result| drop(sender.send(result)))).expect("accepted");
            written.recv().expect("called").expect("written");
        }
        let checkpointer = Box::new(|_: &Path| -> Result<state::Checkpoint, state::Fault> { unreachable!() });
        let send_state = SendState::new(checkpointer, dir.join("send")).expect("a folder");
        Retention::new(log, Arc::new(send_state), ENTRIES_MAX, 256 << 10)
    }

    #[test]
    fn the_log_is_kept_within_bytes() {
        let dir = tempfile::tempdir().expect("a folder");
        let retention = long(dir.path());
        let purgeable = retention.purgeable(LogIndex::new(ENTRIES), LogIndex::MAX, LogIndex::MAX);
        assert!((ENTRIES * 3 / 4 - 100..ENTRIES - 100).contains(&purgeable.get()), "{purgeable}");
        assert_eq!(
            retention.purgeable(LogIndex::new(5), LogIndex::MAX, LogIndex::MAX),
            LogIndex::new(5),
            "this member needs the rest"
        );
        assert!(retention.is_too_long(purgeable - 1) && !retention.is_too_long(purgeable));
        assert!(retention.still_serves(purgeable) && !retention.still_serves(purgeable - 1));
    }

    #[test]
    fn the_log_is_kept_within_entries() {
        let dir = tempfile::tempdir().expect("a folder");
        let retention = Retention { bytes_max: u64::MAX, ..long(dir.path()) };
        assert_eq!(
            retention.purgeable(LogIndex::new(ENTRIES), LogIndex::MAX, LogIndex::MAX),
            LogIndex::new(ENTRIES - ENTRIES_MAX)
        );
        assert_eq!(
            retention.purgeable(LogIndex::new(ENTRIES_MAX), LogIndex::MAX, LogIndex::MAX),
            LogIndex::NONE
        );
    }

    /// Regression: a member that had missed 5 MB of small writes needed a whole state.
    #[test]
    fn with_default_flags_and_ample_room_the_log_is_kept_for_a_voter() {
        let dir = tempfile::tempdir().expect("a folder");
        let configured = Retention { bytes_max: u64::MAX, ..long(dir.path()) };
        let covered = LogIndex::new(ENTRIES_BY_DEFAULT + 100);
        let purgeable =
            |retention: &Retention| retention.purgeable(covered, LogIndex::MAX, LogIndex::new(10));
        assert_eq!(purgeable(&configured), covered - ENTRIES_MAX);
        let retention = Retention { entries_max: ENTRIES_BY_DEFAULT, ..configured };
        assert_eq!(purgeable(&retention), LogIndex::new(10));
        retention.set_room(Room::Limited);
        assert_eq!(purgeable(&retention), LogIndex::new(100));
    }

    #[test]
    fn the_log_is_kept_for_the_archive_within_bytes() {
        let dir = tempfile::tempdir().expect("a folder");
        let retention = long(dir.path());
        let within_bytes = retention.purgeable(LogIndex::new(ENTRIES), LogIndex::MAX, LogIndex::MAX);
        assert_eq!(
            retention.purgeable(LogIndex::new(ENTRIES), LogIndex::NONE, LogIndex::MAX),
            within_bytes,
            "it does not grow without limit"
        );
        let retention = Retention { bytes_max: u64::MAX, ..retention };
        assert_eq!(
            retention.purgeable(LogIndex::new(ENTRIES), LogIndex::new(10), LogIndex::MAX),
            LogIndex::new(10)
        );
        assert_eq!(
            retention.purgeable(LogIndex::new(ENTRIES), LogIndex::new(ENTRIES), LogIndex::MAX),
            LogIndex::new(ENTRIES - ENTRIES_MAX),
            "other members need them"
        );
    }
}
