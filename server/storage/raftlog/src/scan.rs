//! Reads the records of a segment's file, and finds valid ones behind invalid bytes.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::record::{ALIGNMENT, Checksum, HEADER_BYTES, Head};
use crate::segment::epoch;
use crate::{Error, File};

/// The part of a file in memory during a scan, in bytes.
const WINDOW_BYTES: u64 = 1 << 20;

/// The bytes after the last valid record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tail {
    /// They contain no record of this segment.
    Clean,
    /// They contain records of the last group, which never became durable. The first one has this offset.
    Torn(u64),
    /// They contain a record that was written after the invalid bytes had been synced, so durable data is lost. The first
    /// valid record has this offset.
    Damaged(u64),
}

/// Reads a segment's file through a window in memory.
pub(crate) struct Scan<'a> {
    file: &'a dyn File,
    len: u64,
    path: PathBuf,
    epoch: u32,
    window: Vec<u8>,
    start: u64,
    /// The offsets of the pages with a bad sector. They read as zeros.
    pub unreadable: BTreeSet<u64>,
}

impl<'a> Scan<'a> {
    pub fn new(file: &'a dyn File, len: u64, path: PathBuf, seq: u64) -> Self {
        Self { file, len, path, epoch: epoch(seq), window: Vec::new(), start: 0, unreadable: BTreeSet::new() }
    }

    /// The bytes at an offset. `None`: the file is too short.
    fn bytes(&mut self, offset: u64, count: u64) -> Result<Option<&[u8]>, Error> {
        if offset.checked_add(count).is_none_or(|end| end > self.len) {
            return Ok(None);
        }
        if offset < self.start || offset + count > self.start + self.window.len() as u64 {
            let size = count.max(WINDOW_BYTES).min(self.len - offset);
            self.window.clear();
            self.window.resize(size as usize, 0);
            self.start = offset;
            match self.file.read_at(&mut self.window, offset) {
                Err(error) if badsector::is_eio(&error) => self.read_around_bad_sectors()?,
                read => read.map_err(|error| Error::io("read", &self.path, error))?,
            }
        }
        let at = (offset - self.start) as usize;
        Ok(Some(&self.window[at..at + count as usize]))
    }

    /// Fills the window page by page.
    fn read_around_bad_sectors(&mut self) -> Result<(), Error> {
        let mut at = self.start;
        let mut rest = &mut self.window[..];
        while !rest.is_empty() {
            let page = at - at % badsector::PAGE;
            let len = rest.len().min((page + badsector::PAGE - at) as usize);
            let (part, after) = rest.split_at_mut(len);
            if let Err(error) = self.file.read_at(part, at) {
                if !self.unreadable.contains(&page) && !self.file.has_bad_sector(&self.path, page) {
                    return Err(Error::io("read", &self.path, error));
                }
                self.unreadable.insert(page);
                part.fill(0);
            }
            at += len as u64;
            rest = after;
        }
        Ok(())
    }

    /// Returns true if a bad sector may hide a record that begins at the offset.
    pub fn hides_record(&mut self, offset: u64) -> Result<bool, Error> {
        let head_pages = offset - offset % badsector::PAGE..offset + HEADER_BYTES as u64;
        let hides_head = self.unreadable.range(head_pages).next().is_some();
        Ok(hides_head || self.unreadable.range(offset..).next().is_some() && self.begins_record(offset)?)
    }

    /// The head of the record at an offset, if the whole record is valid.
    pub fn check(&mut self, offset: u64) -> Result<Option<Head>, Error> {
        let epoch = self.epoch;
        let Some(bytes) = self.bytes(offset, HEADER_BYTES as u64)? else {
            return Ok(None);
        };
        let Some(head) = Head::parse(bytes.try_into().expect("as many bytes as asked for"), epoch) else {
            return Ok(None);
        };
        let end = offset + head.size();
        if end > self.len {
            return Ok(None);
        }
        // The checksum is computed in pieces. Otherwise a damaged length could make this code allocate too much memory.
        let mut checksum = Checksum::default();
        let mut at = offset;
        while at < end {
            let count = (end - at).min(WINDOW_BYTES);
            let Some(bytes) = self.bytes(at, count)? else {
                return Ok(None);
            };
            checksum.update(bytes);
            at += count;
        }
        Ok((checksum.finish() == head.crc).then_some(head))
    }

    pub fn payload(&mut self, offset: u64, head: Head) -> Result<&[u8], Error> {
        let record = self.bytes(offset, head.size())?;
        Ok(record.map_or(&[], |record| &record[HEADER_BYTES..HEADER_BYTES + head.len as usize]))
    }

    /// Makes records durable that were only read so far, by writing them again. A sync alone is not enough: if the last
    /// run ended with a failed sync, the page cache may contain bytes that are not on disk but count as written.
    pub fn rewrite(&mut self, start: u64, end: u64) -> Result<(), Error> {
        let mut offset = start;
        while offset < end {
            let count = (end - offset).min(WINDOW_BYTES);
            let file = self.file;
            let Some(bytes) = self.bytes(offset, count)? else {
                break;
            };
            file.write_at(bytes, offset).map_err(|error| Error::io("write", &self.path, error))?;
            offset += count;
        }
        self.file.sync().map_err(|error| Error::io("sync", &self.path, error))
    }

    /// Returns true if a record of this segment begins at the offset, even an invalid one.
    pub fn begins_record(&mut self, offset: u64) -> Result<bool, Error> {
        let epoch = self.epoch;
        let head = self.bytes(offset, HEADER_BYTES as u64)?.and_then(|bytes| bytes.try_into().ok());
        Ok(head.and_then(|head| Head::parse(head, epoch)).is_some())
    }

    /// Searches the rest of the file for valid records of this segment. `end` is the offset after the last record that was
    /// read.
    pub fn tail(&mut self, end: u64) -> Result<Tail, Error> {
        let epoch = self.epoch.to_le_bytes();
        let mut first = None;
        let mut offset = end.next_multiple_of(ALIGNMENT);
        while offset + HEADER_BYTES as u64 <= self.len {
            // Filters a whole window at once, instead of calling `check` for each possible offset.
            let count = (self.len - offset).min(WINDOW_BYTES);
            let Some(bytes) = self.bytes(offset, count)? else {
                break;
            };
            let candidates: Vec<u64> = bytes
                .chunks_exact(ALIGNMENT as usize)
                .zip((offset..).step_by(ALIGNMENT as usize))
                .filter(|(chunk, _)| chunk[4..8] == epoch)
                .map(|(_, at)| at)
                // The epoch is in the second 8 bytes of a head.
                .filter_map(|at| at.checked_sub(ALIGNMENT))
                .filter(|at| *at >= end)
                .collect();
            for at in candidates {
                let Some(head) = self.check(at)? else { continue };
                let first = *first.get_or_insert(at);
                if u64::from(head.synced) > end {
                    return Ok(Tail::Damaged(first));
                }
            }
            offset += count.next_multiple_of(ALIGNMENT);
        }
        Ok(first.map_or(Tail::Clean, Tail::Torn))
    }
}
