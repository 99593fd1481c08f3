//! The location of every entry: recent ones are in a ring in memory, older ones have a file and an offset.
//!
//! Callers change the visible log at once (`append`, `truncate`, `purge`). The flush thread follows in the same order
//! with the state on disk (`set_entry_offset`, `apply_truncation`, `apply_purge`). An entry stays in the ring at least
//! until it is on disk.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use numbering::LogPosition;

use crate::record::{HEADER_BYTES, Head, Kind};
use crate::segment::Segment;
use crate::{Entry, Error, File, LogId, Synced};

/// The most bytes read from a file at once.
const READ_BYTES: u64 = 4 << 20;

pub(crate) struct Index {
    /// Oldest first. The last one is the current segment.
    pub segments: VecDeque<Segment>,
    /// The position after the last entry that is on disk.
    next_on_disk: LogPosition,
    ring: VecDeque<Entry>,
    ring_bytes: usize,
    pub ring_bytes_max: usize,
    /// Truncations that callers have made and the flush thread has not written yet.
    truncations_pending: usize,
    /// The lowest position that an entry can have: that of the first entry ever, unless a truncation went further back.
    pub begin: LogPosition,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    pub vote: Option<Bytes>,
    pub committed: Option<LogId>,
    /// `None`: this run has synced nothing.
    pub synced: Option<Synced>,
    /// The error after which nothing more is written.
    pub failed: Option<Error>,
}

/// The part of a read that is on disk: neighbouring entries of one segment.
pub(crate) struct DiskRun {
    file: Arc<dyn File>,
    path: PathBuf,
    epoch: u32,
    first: LogPosition,
    offsets: Vec<u32>,
    end: u64,
}

/// The next part of a read.
pub(crate) enum Piece {
    Memory(Vec<Entry>),
    Disk(DiskRun),
}

pub(crate) fn next_of(log_id: Option<LogId>) -> LogPosition {
    log_id.map_or(LogPosition::FIRST, |log_id| log_id.position + 1)
}

/// The last entry after a truncation. A truncation cannot extend the log, and cannot go back before the last purged
/// entry.
pub(crate) fn cut_after(after: Option<LogId>, purged: Option<LogId>, last: Option<LogId>) -> Option<LogId> {
    match next_of(after) {
        next if next > next_of(last) => last,
        next if next < next_of(purged) => purged,
        _ => after,
    }
}

impl Index {
    pub fn new(ring_bytes_max: usize) -> Self {
        Self {
            segments: VecDeque::new(),
            next_on_disk: LogPosition::FIRST,
            ring: VecDeque::new(),
            ring_bytes: 0,
            ring_bytes_max,
            truncations_pending: 0,
            begin: LogPosition::FIRST,
            purged: None,
            last: None,
            vote: None,
            committed: None,
            synced: None,
            failed: None,
        }
    }

    pub fn append(&mut self, entries: &[Entry]) -> Result<(), Error> {
        // An empty log can begin at any position.
        let first = entries.first().map_or(LogPosition::FIRST, |entry| entry.log_id.position);
        let begins = self.last.is_none().then_some(first);
        let next = begins.unwrap_or(next_of(self.last));
        for (entry, before) in entries.iter().zip(0..) {
            let expected = next + before;
            if entry.log_id.position != expected {
                return Err(Error::Gap { expected, found: entry.log_id.position });
            }
            if entry.payload.len() > u32::MAX as usize / 4 {
                return Err(Error::TooLarge { bytes: entry.payload.len() });
            }
        }
        self.begin = begins.unwrap_or(self.begin);
        for entry in entries {
            self.ring_bytes += entry.weight();
            self.ring.push_back(entry.clone());
            self.last = Some(entry.log_id);
        }
        Ok(())
    }

    /// Removes the entries after `after`. Returns the id that is then the last one.
    pub fn truncate(&mut self, after: Option<LogId>) -> Option<LogId> {
        let after = cut_after(after, self.purged, self.last);
        let keep = next_of(after);
        while self.ring.back().is_some_and(|entry| entry.log_id.position >= keep) {
            self.ring_bytes -= self.ring.pop_back().map_or(0, |entry| entry.weight());
        }
        self.last = after;
        self.begin = self.begin.min(keep);
        debug_assert!(
            self.ring.back().is_none_or(|entry| Some(entry.log_id.position) == after.map(|id| id.position)),
            "the ring ends with the log"
        );
        self.truncations_pending += 1;
        after
    }

    pub fn purge(&mut self, upto: LogId) {
        while self.ring.front().is_some_and(|entry| entry.log_id.position <= upto.position) {
            self.ring_bytes -= self.ring.pop_front().map_or(0, |entry| entry.weight());
        }
        self.purged = self.purged.max(Some(upto));
        if next_of(self.last) <= upto.position {
            self.last = Some(upto);
        }
    }

    /// Records that an entry is on disk, at this offset in the newest segment.
    pub fn set_entry_offset(&mut self, position: LogPosition, offset: u32) {
        let segment = self.segments.back_mut().expect("a log has a segment");
        if segment.offsets.is_empty() {
            segment.first = position;
        }
        debug_assert_eq!(segment.next(), position, "the entries of a segment follow each other");
        segment.offsets.push(offset);
        self.next_on_disk = position + 1;
    }

    /// Records that a truncation is on disk. `keep` is the position after the last remaining entry.
    pub fn apply_truncation(&mut self, keep: LogPosition) {
        self.forget_offsets(keep);
        self.truncations_pending = self.truncations_pending.saturating_sub(1);
    }

    /// Records that a purge is on disk. Returns the segments that are not needed any more, oldest first.
    pub fn apply_purge(&mut self, upto: LogPosition) -> Vec<Segment> {
        self.forget_purged(upto);
        let mut unneeded = Vec::new();
        while self.segments.len() > 1 {
            let oldest = &self.segments[0];
            if !oldest.offsets.is_empty() && oldest.next() > upto + 1 {
                break;
            }
            unneeded.extend(self.segments.pop_front());
        }
        unneeded
    }

    /// Records that a purge is on disk, without removing segments.
    pub fn forget_purged(&mut self, upto: LogPosition) {
        if self.next_on_disk <= upto {
            self.forget_offsets(LogPosition::FIRST);
            self.next_on_disk = upto + 1;
        }
    }

    fn forget_offsets(&mut self, keep: LogPosition) {
        for segment in self.segments.iter_mut().rev() {
            if segment.offsets.is_empty() {
                continue;
            }
            let left = keep.since(segment.first) as usize;
            if left >= segment.offsets.len() {
                break;
            }
            segment.offsets.truncate(left);
        }
        self.next_on_disk = self.next_on_disk.min(keep);
    }

    /// Removes the oldest entries from the ring while it is too large and they are on disk.
    pub fn shrink_ring(&mut self) {
        if self.truncations_pending > 0 {
            // Until the truncation is written, an offset may belong to an entry that was replaced.
            return;
        }
        while self.ring_bytes > self.ring_bytes_max
            && self.ring.front().is_some_and(|entry| entry.log_id.position < self.next_on_disk)
        {
            self.ring_bytes -= self.ring.pop_front().map_or(0, |entry| entry.weight());
        }
    }

    /// The position of the first entry. If the log is empty: of the next entry.
    pub fn first(&self) -> LogPosition {
        self.begin.max(next_of(self.purged))
    }

    /// The first entry of the newest segments whose files together use at most `bytes_max` bytes. The newest segment
    /// with entries always counts.
    pub fn first_within(&self, bytes_max: u64) -> LogPosition {
        let mut filled = self.segments.iter().rev().filter(|segment| !segment.offsets.is_empty());
        let Some(newest) = filled.next() else { return self.first() };
        let mut bytes = newest.len;
        let fitting = filled.take_while(|segment| {
            bytes += segment.len;
            bytes <= bytes_max
        });
        fitting.last().unwrap_or(newest).first.max(self.first())
    }

    /// The next part of a read from `start` to `end`, with about `bytes_max` bytes. `None`: there is no entry.
    pub fn piece(
        &self,
        start: LogPosition,
        end: LogPosition,
        bytes_max: usize,
        path: impl Fn(&str) -> PathBuf,
    ) -> Option<Piece> {
        let end = end.min(next_of(self.last));
        if start >= end || start < self.first() {
            return None;
        }
        if let Some(front) = self.ring.front().filter(|front| front.log_id.position <= start) {
            let skip = start.since(front.log_id.position) as usize;
            let mut bytes = 0;
            let within = self.ring.iter().skip(skip).take(end.since(start) as usize).take_while(|entry| {
                let first = bytes == 0;
                bytes += entry.weight();
                first || bytes <= bytes_max
            });
            return Some(Piece::Memory(within.cloned().collect()));
        }
        // From the position of the ring's first entry on, the disk may still contain entries that were replaced.
        let end = self.ring.front().map_or(end, |front| end.min(front.log_id.position));
        let at =
            self.segments.partition_point(|segment| segment.offsets.is_empty() || segment.next() <= start);
        // The binary search can fail if there are empty segments between others. Then a linear search finds the
        // segment.
        let holds = |segment: &&Segment| segment.first <= start && start < segment.next();
        let segment = self.segments.get(at).filter(holds).or_else(|| self.segments.iter().find(holds))?;
        let from = start.since(segment.first) as usize;
        let upto = segment.offsets.len().min(end.since(segment.first) as usize);
        let bytes_max = READ_BYTES.min(bytes_max as u64);
        let offsets = &segment.offsets[from..upto];
        let count = offsets.partition_point(|offset| u64::from(offset - offsets[0]) <= bytes_max).max(1);
        let end = segment.offsets.get(from + count).map_or(segment.end, |offset| u64::from(*offset));
        Some(Piece::Disk(DiskRun {
            file: segment.file.clone(),
            path: path(&segment.name),
            epoch: segment.epoch(),
            first: start,
            offsets: offsets[..count].to_vec(),
            end,
        }))
    }
}

impl DiskRun {
    pub fn read(&self) -> Result<Vec<Entry>, Error> {
        let start = u64::from(self.offsets[0]);
        let mut bytes = vec![0; (self.end - start) as usize];
        self.file.read_at(&mut bytes, start).map_err(|error| Error::io("read", &self.path, error))?;
        let bytes = Bytes::from(bytes);
        let damaged = |offset: u32| {
            Error::damaged(&self.path, u64::from(offset), "the entry does not match its checksum")
        };
        let mut entries = Vec::with_capacity(self.offsets.len());
        for (offset, before) in self.offsets.iter().zip(0..) {
            let at = (u64::from(*offset) - start) as usize;
            let head = bytes
                .get(at..at + HEADER_BYTES)
                .and_then(|head| Head::parse(head.try_into().ok()?, self.epoch))
                .ok_or_else(|| damaged(*offset))?;
            let record = bytes.get(at..at + head.size() as usize).ok_or_else(|| damaged(*offset))?;
            if !head.matches(record)
                || head.kind != Kind::Entry
                || head.log_id.position != self.first + before
            {
                return Err(damaged(*offset));
            }
            let payload = at + HEADER_BYTES;
            entries.push(Entry {
                log_id: head.log_id,
                tag: head.tag,
                payload: bytes.slice(payload..payload + head.len as usize),
            });
        }
        Ok(entries)
    }
}
