//! Reads the segments after a restart, and changes nothing.
//!
//! An invalid record is either a torn tail (a crash interrupted the last write) or damage. Each record stores how far its
//! segment was synced when the record was written. If a later valid record shows that the invalid one had been synced,
//! durable data is lost. Reading then continues after this gap. The gap costs no entry if the log's owner no longer needs
//! the entries up to it, or if the first entry after the gap continues the last entry before it.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use numbering::LogPosition;

use crate::index::{Index, cut_after, next_of};
use crate::record::{Head, Kind};
use crate::scan::{Scan, Tail};
use crate::segment::{self, Header, Segment, parse_name};
use crate::{Disk, Error, File, LogId};

const UNREADABLE: &str = "a sector is unreadable";

/// The result of reading all segments.
pub(crate) struct Recovered {
    pub index: Index,
    pub summary: Header,
    /// The checksum of the last record.
    pub crc: u32,
    /// The offset in the last segment from which its records may not be on disk.
    pub unsynced: u64,
    /// True: there are torn records after the end of the log. New records must not be written between them.
    pub is_torn: bool,
    /// The name of a last segment whose first group never became durable.
    pub unused: Option<String>,
    pub damage: Option<Damage>,
}

/// Invalid bytes in a place that had been synced, and their cost.
#[derive(Debug, Clone)]
pub struct Damage {
    /// The place.
    pub error: Error,
    /// True: entries that the owner needs are lost. The log was read only up to them, and does not open.
    pub lacks_entries: bool,
    /// True: no entry follows the damage, which may have been the last entries.
    pub hides_end: bool,
    /// True: no vote follows the damage, which may have been the last vote.
    pub hides_vote: bool,
}

struct SegmentFile {
    seq: u64,
    name: String,
    file: Arc<dyn File>,
    len: u64,
    /// The head of the first record, if it is a valid header.
    header: Option<Head>,
}

/// Reads all segments. Without a segment, the result is an empty log. The owner does not need the entries up to `covered`.
pub(crate) fn recover(
    disk: &dyn Disk,
    owner: Option<u64>,
    covered: Option<LogId>,
) -> Result<Recovered, Error> {
    let names = disk.list().map_err(|error| Error::io("list", &disk.path(""), error))?;
    let mut found = open_all(disk, &names)?;
    let unused = pop_unused(disk, &mut found)?;
    let recovered = Recovered {
        index: Index::new(0),
        summary: Header { owner: owner.unwrap_or(0), ..Header::default() },
        crc: 0,
        unsynced: 0,
        is_torn: false,
        unused,
        damage: None,
    };
    let mut replay =
        Replay { recovered, owner, needed_from: next_of(covered), kept_from: LogPosition::FIRST };
    while let Some(file) = found.pop_front().filter(|_| !replay.has_ended()) {
        replay.segment(disk.path(&file.name), file, found.front())?;
    }
    Ok(replay.finish(disk, covered))
}

fn open_all(disk: &dyn Disk, names: &[String]) -> Result<VecDeque<SegmentFile>, Error> {
    let mut found = Vec::new();
    for name in names {
        let path = disk.path(name);
        // The member's own guard against etcd has that ending too, but no number.
        if name.ends_with(".wal") && name.starts_with(|first: char| first.is_ascii_hexdigit()) {
            let detail = "this is a log of etcd; to take over its data, restore a snapshot".to_owned();
            return Err(Error::Format { path, detail });
        }
        let Some(seq) = parse_name(name) else {
            continue;
        };
        if seq >= 1 << 63 {
            let detail = "the segment number is too large".to_owned();
            return Err(Error::Format { path, detail });
        }
        let file = disk.open(name).map_err(|error| Error::io("open", &path, error))?;
        let len = file.len().map_err(|error| Error::io("open", &path, error))?;
        if u32::try_from(len).is_err() {
            let detail = format!("{len} bytes are too many for a segment");
            return Err(Error::Format { path, detail });
        }
        let header = Scan::new(&*file, len, path, seq).check(0)?.filter(|head| head.kind == Kind::Header);
        found.push(SegmentFile { seq, name: name.clone(), file, len, header });
    }
    found.sort_by_key(|found| found.seq);
    if let Some(pair) = found.windows(2).find(|pair| pair[0].seq == pair[1].seq) {
        let detail = format!("it has the same segment number as {}", pair[0].name);
        return Err(Error::Format { path: disk.path(&pair[1].name), detail });
    }
    Ok(found.into())
}

/// Removes the last segment from the list if it was created but its first group never became durable. Returns its name.
///
/// Older segments are removed only after the first group of the last segment is durable. So without older segments, the
/// segment is unused only in a new log: it then begins at entry 0, and no record follows its header.
fn pop_unused(disk: &dyn Disk, found: &mut VecDeque<SegmentFile>) -> Result<Option<String>, Error> {
    let Some(last) = found.back().filter(|last| last.header.is_none()) else {
        return Ok(None);
    };
    let mut scan = Scan::new(&*last.file, last.len, disk.path(&last.name), last.seq);
    let is_unused = match scan.tail(0)? {
        _ if !scan.unreadable.is_empty() => false,
        Tail::Damaged(_) => false,
        Tail::Torn(_) => found.len() > 1,
        Tail::Clean => {
            found.len() > 1 || segment::renamed(&last.name) == segment::name(last.seq, LogPosition::FIRST)
        }
    };
    Ok(found.pop_back_if(|_| is_unused).map(|last| last.name))
}

struct Replay {
    recovered: Recovered,
    owner: Option<u64>,
    /// The first index whose entry the owner needs.
    needed_from: LogPosition,
    /// The first position from which the segments have the log without a gap. Earlier entries are deleted, or lost in a
    /// gap.
    kept_from: LogPosition,
}

impl Replay {
    /// Reads a segment. `next` is the one after it.
    fn segment(
        &mut self,
        path: PathBuf,
        found: SegmentFile,
        next: Option<&SegmentFile>,
    ) -> Result<(), Error> {
        let SegmentFile { seq, name, file, len, header } = found;
        let mut scan = Scan::new(&*file, len, path.clone(), seq);
        let segment = Segment {
            seq,
            name,
            file: file.clone(),
            len,
            first: LogPosition::FIRST,
            offsets: Vec::new(),
            end: 0,
        };
        self.recovered.index.segments.push_back(segment);
        let mut offset = 0;
        loop {
            if offset > 0 || header.is_some() {
                offset = self.chain(&mut scan, &path, offset)?;
            }
            let is_continued = |head: Head| offset > 0 && head.prev == self.recovered.crc;
            if self.has_ended() || next.and_then(|next| next.header).is_some_and(is_continued) {
                return Ok(());
            }
            // `resumed` is the offset of the first valid record after a gap. `None`: the gap extends to the end of this
            // segment. A segment is synced before the next one gets its name. So only the last segment can have a torn
            // tail; in an earlier one, the same finding is damage.
            let resumed = match (scan.tail(offset)?, next) {
                (Tail::Damaged(at), _) | (Tail::Torn(at), Some(_)) => Some(at),
                (Tail::Torn(at), None) if offset == 0 => Some(at),
                // The header of the next segment is invalid. Reading that segment records the gap.
                (Tail::Clean, Some(next)) if offset > 0 && next.header.is_none() => return Ok(()),
                (Tail::Clean, _) if offset == 0 || next.is_some() => None,
                // A power cut does not make a sector unreadable, so this is damage and not a torn tail.
                (Tail::Torn(at), _) if !scan.unreadable.is_empty() => Some(at),
                (Tail::Clean, _) if scan.hides_record(offset)? => None,
                (tail, _) => {
                    self.recovered.is_torn = tail != Tail::Clean || scan.begins_record(offset)?;
                    if let Some(page) = scan.unreadable.last() {
                        // The bad sector hides no record. It is still reported as damage, so that the log continues in a
                        // new segment.
                        let error = Error::damaged(&path, *page, UNREADABLE);
                        let harmless =
                            Damage { error, lacks_entries: false, hides_end: false, hides_vote: false };
                        self.recovered.damage.get_or_insert(harmless);
                    }
                    return Ok(());
                }
            };
            let detail = match resumed {
                _ if scan.hides_record(offset)? => UNREADABLE,
                _ if offset == 0 => "the segment's first record is invalid",
                Some(_) => "the record is invalid, but valid records follow",
                None => "the next segment does not continue this one",
            };
            self.gap(Error::damaged(&path, offset, detail));
            let Some(at) = resumed else { return Ok(()) };
            let head = scan.check(at)?.expect("the scan has just found it");
            self.record(&mut scan, &path, at, head)?;
            offset = at + head.size();
        }
    }

    /// Reads records while each one continues the one before it. Returns the offset after the last one.
    fn chain(&mut self, scan: &mut Scan<'_>, path: &Path, mut offset: u64) -> Result<u64, Error> {
        while let Some(head) = scan.check(offset)? {
            if self.has_ended() || offset > 0 && head.prev != self.recovered.crc {
                break;
            }
            self.record(scan, path, offset, head)?;
            offset += head.size();
        }
        Ok(offset)
    }

    fn record(&mut self, scan: &mut Scan<'_>, path: &Path, offset: u64, head: Head) -> Result<(), Error> {
        if head.log_id.position == LogPosition::MAX {
            return Err(Error::damaged(path, offset, "an impossible index"));
        }
        match head.kind {
            Kind::Header if offset == 0 => self.header(path, scan.payload(offset, head)?)?,
            Kind::Header => return Err(Error::damaged(path, offset, "a second segment header")),
            Kind::Entry => self.entry(path, offset, head.log_id)?,
            Kind::Vote => {
                self.recovered.summary.set_vote(scan.payload(offset, head)?);
                self.recovered.damage.iter_mut().for_each(|damage| damage.hides_vote = false);
            }
            Kind::Truncate => self.truncate((head.tag == 1).then_some(head.log_id)),
            Kind::Committed => {
                let summary = &mut self.recovered.summary;
                summary.committed = summary.committed.max(Some(head.log_id));
            }
            Kind::Purged => {
                // The files stay for now. Unneeded ones are removed after the log is open.
                self.recovered.index.forget_purged(head.log_id.position);
                self.recovered.summary.purge(head.log_id);
            }
        }
        let Recovered { index, crc, unsynced, .. } = &mut self.recovered;
        *crc = head.crc;
        *unsynced = head.synced.into();
        index.segments.back_mut().expect("it is being read").end = offset + head.size();
        Ok(())
    }

    /// A segment header summarizes all earlier records. Uses that summary if those records could not all be read: in the
    /// first segment, and after a gap.
    fn header(&mut self, path: &Path, payload: &[u8]) -> Result<(), Error> {
        let is_first = self.recovered.index.segments.len() == 1;
        let follows_gap = self.recovered.damage.as_ref().is_some_and(|it| it.hides_end || it.hides_vote);
        if !is_first && !follows_gap {
            return Ok(());
        }
        let refusal = |detail| Error::Format { path: path.to_path_buf(), detail };
        let header = Header::decode(payload).map_err(refusal)?;
        if let Some(owner) = self.owner.filter(|owner| *owner != header.owner) {
            return Err(refusal(format!(
                "the log belongs to member {:x}, this is member {owner:x}: check --wal-dir; \
                 if you have added this member again, move its old log out of that directory",
                header.owner
            )));
        }
        if is_first {
            self.kept_from = next_of(header.last);
        } else if self.hides_end() && header.last != self.recovered.summary.last {
            self.resume_at(next_of(header.last));
        }
        if !self.has_ended() {
            self.recovered.summary = header;
            self.recovered.damage.iter_mut().for_each(|it| (it.hides_end, it.hides_vote) = (false, false));
        }
        Ok(())
    }

    fn entry(&mut self, path: &Path, offset: u64, log_id: LogId) -> Result<(), Error> {
        let last = self.recovered.summary.last;
        // After a gap, the next index alone is not enough: the gap may hide a truncation that replaced the last entry. Two
        // neighbouring entries of the same term come from the same leader, so they belong to the same log.
        let continues = log_id.position == next_of(last) && last.is_none_or(|last| last.term == log_id.term);
        if self.hides_end() && !continues {
            self.resume_at(log_id.position);
        } else if last.is_none() {
            self.recovered.index.begin = log_id.position;
        } else if log_id.position != next_of(last) {
            let detail = format!("entry {} instead of entry {}", log_id.position, next_of(last));
            return Err(Error::damaged(path, offset, detail));
        }
        if !self.has_ended() {
            self.recovered.index.set_entry_offset(log_id.position, offset as u32);
            self.recovered.summary.last = Some(log_id);
            self.recovered.damage.iter_mut().for_each(|damage| damage.hides_end = false);
        }
        Ok(())
    }

    fn truncate(&mut self, after: Option<LogId>) {
        let Header { purged, last, .. } = self.recovered.summary;
        let after = if self.hides_end() { after } else { cut_after(after, purged, last) };
        if self.hides_end() && after != last {
            self.resume_at(next_of(after));
        }
        if self.has_ended() {
            return;
        }
        let Recovered { index, summary, damage, .. } = &mut self.recovered;
        index.apply_truncation(next_of(after));
        index.begin = index.begin.min(next_of(after));
        summary.last = after;
        damage.iter_mut().for_each(|damage| damage.hides_end = false);
        self.kept_from = self.kept_from.min(next_of(after));
    }

    /// Notes a gap. Until later records show otherwise, it may have contained the last entries and the last vote.
    fn gap(&mut self, error: Error) {
        self.recovered.damage =
            Some(Damage { error, lacks_entries: false, hides_end: true, hides_vote: true });
    }

    /// Continues the log at `position` after a gap, and forgets all entries before the gap. If the owner needs an entry
    /// before `position`, sets `lacks_entries` instead, which ends the replay.
    fn resume_at(&mut self, position: LogPosition) {
        if position > self.needed_from {
            return self.recovered.damage.iter_mut().for_each(|damage| damage.lacks_entries = true);
        }
        self.recovered.index.apply_truncation(LogPosition::FIRST);
        self.recovered.index.begin = position;
        self.kept_from = position;
    }

    fn hides_end(&self) -> bool {
        self.recovered.damage.as_ref().is_some_and(|damage| damage.hides_end)
    }

    fn has_ended(&self) -> bool {
        self.recovered.damage.as_ref().is_some_and(|damage| damage.lacks_entries)
    }

    fn finish(self, disk: &dyn Disk, covered: Option<LogId>) -> Recovered {
        let Self { mut recovered, needed_from, kept_from, .. } = self;
        let Recovered { index, summary, damage, .. } = &mut recovered;
        let purged = next_of(summary.purged);
        // Entries before `kept_from` are missing, although they were never purged. If the owner needs none of them, the log
        // counts as purged up to `covered`.
        if kept_from > purged {
            let path = disk.path(index.segments.front().map_or("", |segment| &segment.name));
            let error =
                Error::damaged(&path, 0, format!("entries {purged} to {} are missing", kept_from - 1));
            let whole = Damage { error, lacks_entries: false, hides_end: false, hides_vote: false };
            damage.get_or_insert(whole).lacks_entries |= kept_from > needed_from;
            if let Some(covered) = covered.filter(|_| kept_from <= needed_from) {
                index.forget_purged(covered.position);
                summary.purge(covered);
            }
        }
        summary.committed = summary.committed.min(summary.last);
        index.purged = summary.purged;
        index.last = summary.last;
        index.vote = summary.vote.clone();
        index.committed = summary.committed;
        recovered
    }
}
