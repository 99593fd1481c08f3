//! The least work for a durable write: a log with checksums, and two rows in RocksDB, the record and its position.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use proto::etcdserverpb::{PutRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use rocksdb::{
    BlockBasedOptions, ColumnFamily, DB, DBCompressionType, IteratorMode, Options, WriteBatch, WriteOptions,
};
use rustix::fs::{FallocateFlags, fallocate};

/// Key → the position of its record.
const INDEX: &str = "index";
/// Position → value.
const RECORDS: &str = "records";
/// The log's space is reserved, so that its syncs need not store a new length.
const LOG_BYTES: u64 = 1 << 30;
/// Half of a member's write buffers with default flags.
const WRITE_BUFFER_BYTES: usize = 32 << 20;

pub struct Store {
    db: DB,
    log: File,
    /// The staged requests.
    group: Vec<u8>,
    batch: WriteBatch,
    revision: i64,
}

impl Store {
    pub fn create(dir: &Path) -> Result<Self> {
        fs::create_dir(dir).with_context(|| format!("create {}", dir.display()))?;
        let log = File::create(dir.join("log"))?;
        fallocate(&log, FallocateFlags::empty(), 0, LOG_BYTES)?;
        let (mut options, mut table) = (Options::default(), BlockBasedOptions::default());
        table.set_block_size(8 << 10);
        options.set_block_based_table_factory(&table);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_write_buffer_size(WRITE_BUFFER_BYTES);
        let db = DB::open_cf_with_opts(
            &options,
            dir.join("db"),
            [INDEX, RECORDS].map(|name| (name, options.clone())),
        )?;
        Ok(Self { db, log, group: Vec::new(), batch: WriteBatch::default(), revision: 1 })
    }

    /// Adds a request and its puts to the next commit. Returns its revision.
    pub fn stage(&mut self, request: &[u8], puts: impl IntoIterator<Item = PutRequest>) -> i64 {
        self.revision += 1;
        self.group.extend_from_slice(&crc32fast::hash(request).to_le_bytes());
        self.group.extend_from_slice(request);
        let (index, records) = (column(&self.db, INDEX), column(&self.db, RECORDS));
        for (sub, put) in (0..).zip(puts) {
            let position = (self.revision << 16 | sub).to_be_bytes();
            self.batch.put_cf(records, position, &put.value);
            self.batch.put_cf(index, &put.key, position);
        }
        self.revision
    }

    pub fn commit(&mut self) -> Result<()> {
        if self.group.is_empty() {
            return Ok(());
        }
        self.log.write_all(&self.group)?;
        self.log.sync_data()?;
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let next = WriteBatch::with_capacity_bytes(self.batch.size_in_bytes());
        self.db.write_opt(std::mem::replace(&mut self.batch, next), &options)?;
        self.group.clear();
        Ok(())
    }

    /// All committed keys with their values.
    pub fn list(&self) -> Result<RangeResponse> {
        let mut kvs = Vec::new();
        for row in self.db.iterator_cf(column(&self.db, INDEX), IteratorMode::Start) {
            let (key, position) = row?;
            let value =
                self.db.get_cf(column(&self.db, RECORDS), position)?.context("a record is missing")?;
            kvs.push(KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() });
        }
        Ok(RangeResponse { count: kvs.len() as i64, kvs, ..RangeResponse::default() })
    }
}

fn column<'a>(db: &'a DB, name: &str) -> &'a ColumnFamily {
    db.cf_handle(name).expect("the database was created with it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_reaches_the_log_and_the_list() {
        let root = tempfile::tempdir().unwrap();
        let (dir, put) = (root.path().join("new"), |key: &'static str, value: &'static str| PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        });
        let mut store = Store::create(&dir).unwrap();
        store.stage(b"first", [put("b", "1"), put("a", "2")]);
        store.stage(b"second", [put("b", "3")]);
        assert_eq!(store.list().unwrap().count, 0);
        store.commit().unwrap();
        let kvs = Vec::from_iter(store.list().unwrap().kvs.into_iter().map(|kv| [kv.key, kv.value]));
        assert_eq!(kvs, [["a", "2"], ["b", "3"]]);
        let mut log = [0; 19];
        std::io::Read::read_exact(&mut File::open(dir.join("log")).unwrap(), &mut log).unwrap();
        assert!(log[4..].starts_with(b"first") && log.ends_with(b"second"));
    }
}
