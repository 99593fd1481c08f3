//! The names of segment files, and the header record of a segment.

use std::sync::Arc;

use bytes::Bytes;
use numbering::LogPosition;

use crate::record::{u32_at, u64_at};
use crate::{File, LogId};

const FORMAT: u32 = 1;

const SUFFIX: &str = ".seg";
/// The suffix before format 6. Jobs that clear log files delete such segments, so the log renames them when it opens.
const OLD_SUFFIX: &str = ".log";

/// `SEQ-FIRST.seg`, both numbers with 16 hexadecimal digits.
pub(crate) fn name(seq: u64, first: LogPosition) -> String {
    format!("{seq:016x}-{first:016x}{SUFFIX}")
}

/// The name with the present suffix.
pub(crate) fn renamed(name: &str) -> String {
    name.replace(OLD_SUFFIX, SUFFIX)
}

/// Returns true if a file with this name is a segment, of any release.
pub fn is_segment(name: &str) -> bool {
    parse_name(name).is_some()
}

/// The segment number in a file name.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    let (seq, first) =
        name.strip_suffix(SUFFIX).or_else(|| name.strip_suffix(OLD_SUFFIX))?.split_once('-')?;
    if seq.len() != 16 || first.len() != 16 {
        return None;
    }
    u64::from_str_radix(first, 16).ok()?;
    u64::from_str_radix(seq, 16).ok()
}

/// The index's data about a segment.
pub(crate) struct Segment {
    pub seq: u64,
    pub name: String,
    pub file: Arc<dyn File>,
    /// The length of the file.
    pub len: u64,
    /// The index of the first live entry in the segment, if `offsets` is not empty.
    pub first: LogPosition,
    /// The offsets of the live entries, in order.
    pub offsets: Vec<u32>,
    /// The offset after the last record.
    pub end: u64,
}

impl Segment {
    pub fn epoch(&self) -> u32 {
        epoch(self.seq)
    }

    /// The index after the last live entry.
    pub fn next(&self) -> LogPosition {
        self.first + self.offsets.len() as u64
    }
}

/// The number that identifies the records of a segment.
pub(crate) fn epoch(seq: u64) -> u32 {
    seq as u32
}

/// A summary of all records before a segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub owner: u64,
    pub vote: Option<Bytes>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    pub committed: Option<LogId>,
}

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        bytes.extend_from_slice(&FORMAT.to_le_bytes());
        bytes.extend_from_slice(&self.owner.to_le_bytes());
        for log_id in [self.purged, self.last, self.committed] {
            bytes.push(u8::from(log_id.is_some()));
            let log_id = log_id.unwrap_or_default();
            bytes.extend_from_slice(&log_id.term.to_le_bytes());
            bytes.extend_from_slice(&log_id.position.get().to_le_bytes());
        }
        bytes.push(u8::from(self.vote.is_some()));
        bytes.extend_from_slice(self.vote.as_deref().unwrap_or_default());
        bytes
    }

    /// Decodes a header. The error describes why it is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        const FIXED: usize = 4 + 8 + 3 * 17 + 1;
        let format = bytes.get(..4).map_or(0, |bytes| u32_at(bytes, 0));
        if format != FORMAT {
            return Err(format!("written in format {format}, this version reads format {FORMAT}"));
        }
        if bytes.len() < FIXED {
            return Err(format!("segment header of {} bytes is too short", bytes.len()));
        }
        let log_id = |at: usize| {
            (bytes[at] == 1).then(|| LogId {
                term: u64_at(bytes, at + 1),
                position: LogPosition::new(u64_at(bytes, at + 9)),
            })
        };
        let [purged, last, committed] = [12, 29, 46].map(log_id);
        if [purged, last, committed].iter().flatten().any(|log_id| log_id.position == LogPosition::MAX) {
            return Err("segment header with an impossible index".to_owned());
        }
        if last.map(|last| last.position) < purged.map(|purged| purged.position) {
            return Err("segment header whose last entry comes before the last purged one".to_owned());
        }
        Ok(Self {
            owner: u64_at(bytes, 4),
            purged,
            last,
            committed,
            vote: (bytes[63] == 1).then(|| Bytes::copy_from_slice(&bytes[FIXED..])),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_read_back() {
        assert_eq!(parse_name(&name(7, LogPosition::new(0x1234))), Some(7));
        assert_eq!(parse_name("0000000000000007-0000000000001234.log"), Some(7));
        assert_eq!(parse_name("spare-1"), None);
        assert_eq!(parse_name("0000000000000000-0000000000000000.wal"), None);
    }

    #[test]
    fn headers_read_back() {
        let header = Header {
            owner: 5,
            vote: Some(Bytes::from_static(b"vote")),
            purged: Some(LogId { term: 1, position: LogPosition::new(2) }),
            last: Some(LogId { term: 1, position: LogPosition::new(2) }),
            committed: Some(LogId { term: 3, position: LogPosition::new(4) }),
        };
        assert_eq!(Header::decode(&header.encode()), Ok(header));
        assert_eq!(Header::decode(&Header::default().encode()), Ok(Header::default()));
        assert!(Header::decode(&[2, 0, 0, 0]).is_err_and(|error| error.contains("format 2")));
    }
}
