//! The cases of a sweep: each file of a directory with each kind of damage.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tests::files;

use super::tables::{self, Block};

const BLOCK: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    Missing,
    Empty,
    Cut,
    Bit,
    ZeroedBlock,
    Older,
    /// One bit in a block of a table file.
    In(Block),
}

#[derive(Debug)]
pub struct Case {
    pub file: PathBuf,
    pub harm: Harm,
    /// The place of the damage: a byte that is not zero, because files may end with unused space.
    at: usize,
    bit: u8,
}

/// `count` of the cases for the directory `now`, which `SEED` chooses. `DAMAGE_CASES` replaces the number. `older` is an
/// earlier copy of the directory.
pub fn cases(now: &Path, older: &Path, count: usize) -> Result<Vec<Case>> {
    let mut cases = all_cases(now, older, seeds::first())?;
    cases.truncate(std::env::var("DAMAGE_CASES").map_or(Ok(count), |count| count.parse())?);
    Ok(cases)
}

/// All cases, in a random order.
pub fn all_cases(now: &Path, older: &Path, seed: u64) -> Result<Vec<Case>> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut cases = in_each_block(now)?;
    for file in files::list(now)? {
        let bytes = fs::read(now.join(&file))?;
        let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let mut harms = vec![Harm::Missing];
        if !used.is_empty() {
            harms.extend([Harm::Empty, Harm::Cut, Harm::Bit, Harm::ZeroedBlock]);
        }
        harms.extend(fs::read(older.join(&file)).is_ok_and(|old| old != bytes).then_some(Harm::Older));
        for harm in harms {
            let at = used.choose(&mut random).copied().unwrap_or(0);
            cases.push(Case { file: file.clone(), harm, at, bit: random.random_range(0..8) });
        }
    }
    cases.shuffle(&mut random);
    Ok(cases)
}

/// A random bit nearly always lies in a data block. These cases hit each kind of block, in each level of three columns.
fn in_each_block(dir: &Path) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    let mut seen = BTreeSet::new();
    for table in tables::list(dir)? {
        if ["idx", "rev", "meta"].contains(&&*table.column) && seen.insert((table.column, table.level)) {
            let bytes = fs::read(dir.join(&table.file))?;
            let case = |block| {
                Some(Case {
                    file: table.file.clone(),
                    harm: Harm::In(block),
                    at: tables::place(&bytes, block)?,
                    bit: 0,
                })
            };
            cases.extend(Block::ALL.into_iter().filter_map(case));
        }
    }
    Ok(cases)
}

impl Case {
    pub fn inject(&self, dir: &Path, older: &Path) -> Result<()> {
        let path = dir.join(&self.file);
        let mut bytes = fs::read(&path)?;
        match self.harm {
            Harm::Missing => return Ok(fs::remove_file(path)?),
            Harm::Empty => bytes.clear(),
            Harm::Cut => bytes.truncate(self.at),
            Harm::Bit | Harm::In(_) => bytes[self.at] ^= 1 << self.bit,
            Harm::ZeroedBlock => bytes.chunks_mut(BLOCK).nth(self.at / BLOCK).expect("a block").fill(0),
            Harm::Older => bytes = fs::read(older.join(&self.file))?,
        }
        Ok(fs::write(path, bytes)?)
    }
}

/// Changes one bit in the middle of the largest file with this extension.
pub fn flip_largest(dir: &Path, extension: &str) -> Result<()> {
    let found = files::list(dir)?.into_iter().filter(|file| file.extension() == Some(extension.as_ref()));
    let len = |file: &PathBuf| fs::metadata(dir.join(file)).map_or(0, |metadata| metadata.len() as usize);
    let file = found.max_by_key(len).expect("such a file");
    Case { at: len(&file) / 2, file, harm: Harm::Bit, bit: 0 }.inject(dir, dir)
}
