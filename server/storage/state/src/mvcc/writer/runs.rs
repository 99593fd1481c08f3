//! Sorts the records of a snapshot by their keys, in limited memory.
//!
//! ```text
//!   records by revision ─► runs, each sorted in memory ─► one temporary file ─► merge ─► records by key
//! ```
//!
//! The records have no values here. Those of one key stay in the order of their revisions. The file has no name, so it does
//! not outlive the process.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use proto::mvccpb::KeyValue;

use crate::mvcc::entry::Entry;
use crate::{Fault, Revision};

/// The name of the file while it is created.
const FILE_NAME: &str = "runs.part";
/// The file is written and read in blocks of about this size. The merge holds one block of each run.
const BLOCK_BYTES: usize = if cfg!(test) { 1 << 10 } else { 32 << 10 };

/// Consecutive records of a snapshot.
#[derive(Default)]
pub(crate) struct Run {
    /// The key and the encoded entry of each record, one after the other.
    bytes: Vec<u8>,
    places: Vec<Place>,
    /// The main revision of the last record.
    last_main: i64,
}

/// The place of a record in [`Run::bytes`].
struct Place {
    start: usize,
    key_len: u32,
    entry_len: u32,
}

/// The sorted runs of a snapshot, in a file.
pub(crate) struct Runs {
    file: File,
    path: PathBuf,
    file_len: u64,
    /// The blocks of each run.
    runs: Vec<Vec<Block>>,
    last_main: i64,
}

/// A part of the file with whole records. Each one is `varint(key length) key varint(entry length) entry`.
struct Block {
    place: Range<u64>,
    checksum: u32,
}

/// A record of a snapshot.
pub(super) struct Imported {
    pub key: Bytes,
    /// Has no older records.
    pub entry: Entry,
}

/// Reads the records of all runs in the order of their keys.
pub(super) struct Merge<'a> {
    runs: &'a Runs,
    readers: Vec<RunReader<'a>>,
    /// The next key of each run that has one, and the number of that run. An earlier run has older records.
    heads: BinaryHeap<Reverse<(Bytes, usize)>>,
}

/// The unread part of a run.
struct RunReader<'a> {
    block: Bytes,
    later: std::slice::Iter<'a, Block>,
}

impl Run {
    /// Adds the next record in the order of revisions. All fields of `kv` are zero for the empty record, which only raises
    /// the revision. Its row must have the length that this release would give it.
    pub(crate) fn push(&mut self, modified: Revision, tombstone: bool, kv: &KeyValue) {
        let entry = match tombstone {
            true => Entry { modified, tombstone, ..Entry::default() },
            false => Entry {
                modified,
                created: kv.create_revision,
                version: kv.version,
                lease: kv.lease,
                value_len: kv.value.len() as u32,
                ..Entry::default()
            },
        };
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&kv.key);
        entry.encode(&mut self.bytes);
        let entry_len = self.bytes.len() - start - kv.key.len();
        self.places.push(Place { start, key_len: kv.key.len() as u32, entry_len: entry_len as u32 });
        self.last_main = modified.main;
    }

    /// The memory that the records use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.places.len() * size_of::<Place>()
    }
}

impl Place {
    fn key<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.start..][..self.key_len as usize]
    }

    fn entry<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.start + self.key_len as usize..][..self.entry_len as usize]
    }
}

impl Runs {
    /// Creates the file in a directory.
    pub(crate) fn create(dir: &Path) -> Result<Self, Fault> {
        let path = dir.join(FILE_NAME);
        let file = create_unnamed(&path).map_err(|source| Fault::Io { path: path.clone(), source })?;
        Ok(Self { file, path, file_len: 0, runs: Vec::new(), last_main: 0 })
    }

    /// Sorts the next run, and writes it to the file.
    pub(crate) fn add(&mut self, run: Run) -> Result<(), Fault> {
        let Run { bytes, mut places, last_main } = run;
        // The records of one key keep their order.
        places.sort_by(|a, b| a.key(&bytes).cmp(b.key(&bytes)));
        let mut blocks = Vec::new();
        let mut block = Vec::new();
        for (at, place) in places.iter().enumerate() {
            put_field(&mut block, place.key(&bytes));
            put_field(&mut block, place.entry(&bytes));
            if block.len() >= BLOCK_BYTES || at + 1 == places.len() {
                blocks.push(self.write(&block)?);
                block.clear();
            }
        }
        self.runs.push(blocks);
        self.last_main = self.last_main.max(last_main);
        Ok(())
    }

    /// The main revision of the newest record; 0 if there is none.
    pub(super) fn last_main(&self) -> i64 {
        self.last_main
    }

    /// Begins to read all records.
    pub(super) fn merge(&self) -> Result<Merge<'_>, Fault> {
        let mut readers = Vec::new();
        let mut heads = BinaryHeap::new();
        for (number, blocks) in self.runs.iter().enumerate() {
            let mut reader = RunReader { block: Bytes::new(), later: blocks.iter() };
            heads.extend(reader.key(self)?.map(|key| Reverse((key, number))));
            readers.push(reader);
        }
        Ok(Merge { runs: self, readers, heads })
    }

    fn write(&mut self, block: &[u8]) -> Result<Block, Fault> {
        let start = self.file_len;
        self.file.write_all_at(block, start).map_err(|source| self.fault(source))?;
        self.file_len += block.len() as u64;
        Ok(Block { place: start..self.file_len, checksum: crc32c::crc32c(block) })
    }

    fn read(&self, block: &Block) -> Result<Bytes, Fault> {
        let mut bytes = vec![0; (block.place.end - block.place.start) as usize];
        self.file.read_exact_at(&mut bytes, block.place.start).map_err(|source| self.fault(source))?;
        if crc32c::crc32c(&bytes) != block.checksum {
            let detail = format!("the checksum of the bytes {:?} is wrong", block.place);
            return Err(Fault::Corrupt { what: "temporary file of a restore", detail });
        }
        Ok(bytes.into())
    }

    fn fault(&self, source: io::Error) -> Fault {
        Fault::Io { path: self.path.clone(), source }
    }
}

impl Merge<'_> {
    /// The key of the next record.
    pub(super) fn next_key(&self) -> Option<&Bytes> {
        self.heads.peek().map(|Reverse((key, _))| key)
    }

    /// Takes the next record.
    pub(super) fn next(&mut self) -> Result<Option<Imported>, Fault> {
        let Some(mut head) = self.heads.peek_mut() else { return Ok(None) };
        let reader = &mut self.readers[head.0.1];
        let entry = reader.entry()?;
        let key = match reader.key(self.runs)? {
            Some(next) => std::mem::replace(&mut head.0.0, next),
            None => PeekMut::pop(head).0.0,
        };
        Ok(Some(Imported { key, entry }))
    }
}

impl RunReader<'_> {
    /// Takes the key of the next record. [`RunReader::entry`] must follow.
    fn key(&mut self, runs: &Runs) -> Result<Option<Bytes>, Fault> {
        if self.block.is_empty() {
            let Some(block) = self.later.next() else { return Ok(None) };
            self.block = runs.read(block)?;
        }
        let len = self.field_len();
        Ok(Some(self.block.split_to(len)))
    }

    fn entry(&mut self) -> Result<Entry, Fault> {
        let len = self.field_len();
        let entry = Entry::decode(&self.block[..len]);
        self.block.advance(len);
        entry
    }

    fn field_len(&mut self) -> usize {
        decode_varint(&mut self.block).expect("put_field wrote the length, and the checksum is right")
            as usize
    }
}

fn put_field(block: &mut Vec<u8>, field: &[u8]) {
    encode_varint(field.len() as u64, block);
    block.extend_from_slice(field);
}

/// Creates a file, and removes its name. A crash between the two steps leaves an empty file, which the next call takes.
fn create_unnamed(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_no_name_and_its_damage_is_a_fault() {
        let dir = tempfile::tempdir().unwrap();
        let mut runs = Runs::create(dir.path()).unwrap();
        let mut run = Run::default();
        run.push(Revision { main: 2, sub: 0 }, true, &KeyValue { key: "a".into(), ..KeyValue::default() });
        runs.add(run).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        assert_eq!(runs.merge().unwrap().next_key().unwrap(), "a");
        runs.file.write_all_at(b"b", 1).unwrap();
        assert!(matches!(runs.merge(), Err(Fault::Corrupt { .. })));
    }
}
