//! The table files of a stopped member, and the places of their blocks.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use prost::encoding::decode_varint;
use rocksdb::DB;

const STATE: &str = "member/snap/state/db";
/// The lengths of the footer, and of the checksum and type after each block.
const FOOTER: usize = 53;
const TRAILER: usize = 5;

#[derive(Debug, Clone)]
pub struct Table {
    /// Relative to the data directory.
    pub file: PathBuf,
    pub column: String,
    pub level: i32,
    pub size: usize,
}

/// The kinds of blocks, in the order of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Block {
    Data,
    Filter,
    IndexOfFilters,
    Index,
    IndexOfIndexes,
    Properties,
    IndexOfBlocks,
    Footer,
}

impl Block {
    pub const ALL: [Self; 8] = {
        use Block::*;
        [Data, Filter, IndexOfFilters, Index, IndexOfIndexes, Properties, IndexOfBlocks, Footer]
    };
}

/// The tables of a data directory, the largest first.
pub fn list(dir: &Path) -> Result<Vec<Table>> {
    let current = fs::read_to_string(dir.join(STATE).with_extension("current")).unwrap_or("db".into());
    let state = Path::new(STATE).with_file_name(current.trim());
    let options = rocksdb::Options::default();
    let db = DB::open_cf_for_read_only(
        &options,
        dir.join(&state),
        DB::list_cf(&options, dir.join(&state))?,
        false,
    )?;
    let table = |file: rocksdb::LiveFile| Table {
        file: state.join(file.name.trim_start_matches('/')),
        column: file.column_family_name,
        level: file.level,
        size: file.size,
    };
    let mut tables: Vec<Table> = db.live_files()?.into_iter().map(table).collect();
    tables.sort_by_key(|table| (usize::MAX - table.size, table.file.clone()));
    Ok(tables)
}

pub fn largest(dir: &Path, column: &str) -> Result<Table> {
    list(dir)?.into_iter().find(|table| table.column == column).context("the column has no table")
}

/// The offset of a byte in such a block. `None`: the file has none.
pub fn place(file: &[u8], block: Block) -> Option<usize> {
    let footer = file.len() - FOOTER;
    let length = u32::from_le_bytes(file[footer + 13..][..4].try_into().ok()?) as usize;
    let blocks = footer - TRAILER - length;
    let start = |name| offset_of(&file[blocks..][..length], name);
    // The partitions of a filter or an index lie right before their own index.
    let before = |offset: usize| offset - TRAILER - 7;
    match block {
        Block::Data => Some(10),
        Block::Filter => start("partitionedfilter.").map(before),
        Block::IndexOfFilters => start("partitionedfilter."),
        Block::Index => start("rocksdb.index").map(before),
        Block::IndexOfIndexes => start("rocksdb.index"),
        Block::Properties => start("rocksdb.properties").map(|offset| offset + 20),
        Block::IndexOfBlocks => Some(blocks + 5),
        Block::Footer => Some(footer + 6),
    }
}

/// Each entry of the index of blocks has a whole name, and then the block's offset.
fn offset_of(mut entries: &[u8], name: &str) -> Option<usize> {
    loop {
        let mut number = || decode_varint(&mut entries).ok().map(|number| number as usize);
        let _shared = number()?;
        let key = number()?;
        let value = number()?;
        if entries.get(..key)?.starts_with(name.as_bytes()) {
            return decode_varint(&mut &entries[key..]).ok().map(|offset| offset as usize);
        }
        entries = entries.get(key + value..)?;
    }
}

/// Changes one bit in such a block of the largest table of a column.
pub fn flip(dir: &Path, column: &str, block: Block) -> Result<()> {
    let path = dir.join(largest(dir, column)?.file);
    let mut bytes = fs::read(&path)?;
    let at = place(&bytes, block).context("no such block")?;
    bytes[at] ^= 1;
    Ok(fs::write(path, bytes)?)
}
