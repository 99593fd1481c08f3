//! RocksDB's manifest: the log of changes to the list of table files.
//!
//! Each flush covers all columns, and each change is atomic. So the records before a damaged one describe an earlier state,
//! which is whole if its table files still exist.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::{Fault, directories};

const PREFIX: &str = "MANIFEST-";
/// No fragment of a record crosses the end of a block of this size.
const BLOCK: usize = 32 << 10;
/// A fragment begins with a checksum of 4 bytes, a length of 2, and its type.
const HEAD: usize = 7;
/// The types of the fragments that end a record.
const ENDS: [u8; 2] = [1, 4];
/// The highest type of a fragment in a manifest.
const TYPE_MAX: u8 = 4;

/// A manifest, up to its first invalid record.
#[derive(Debug)]
pub(crate) struct Manifest {
    pub path: PathBuf,
    valid: Vec<u8>,
}

impl Manifest {
    /// The manifests in a directory, the newest first.
    pub(crate) fn all(dir: &Path) -> Result<Vec<Self>, Fault> {
        let read = |path: PathBuf| {
            let mut valid = fs::read(&path).map_err(failed(&path))?;
            valid.truncate(valid_part(&valid).records_end);
            Ok(Self { path, valid })
        };
        files(dir, |name| name.starts_with(PREFIX))?.into_iter().rev().map(read).collect()
    }

    /// Makes `copy` a database with this manifest, and with links to the table files.
    pub(crate) fn copy_to(&self, copy: &Path) -> Result<(), Fault> {
        link_tables(self.dir(), copy)?;
        let path = copy.join(self.path.file_name().unwrap_or_default());
        fs::write(&path, &self.valid).map_err(failed(&path))?;
        directories::write_name(&copy.join("CURRENT"), &path)
    }

    /// Cuts the file before its first invalid record, and makes it the current manifest.
    pub(crate) fn repair(&self) -> Result<(), Fault> {
        let cut = |file: File| file.set_len(self.valid.len() as u64).and_then(|()| file.sync_all());
        File::options().write(true).open(&self.path).and_then(cut).map_err(failed(&self.path))?;
        directories::write_name(&self.dir().join("CURRENT"), &self.path)
    }

    fn dir(&self) -> &Path {
        self.path.parent().expect("it was listed in a directory")
    }
}

/// Refuses a current manifest in which a fragment has a wrong type. RocksDB looks at the type before the checksum, and loops
/// forever if that is a type of recycled logs. It reports all other damage itself.
pub(crate) fn check_types(dir: &Path) -> Result<(), Fault> {
    let Ok(name) = fs::read_to_string(dir.join("CURRENT")) else { return Ok(()) };
    let path = dir.join(name.trim_end());
    let Ok(bytes) = fs::read(&path) else { return Ok(()) };
    let at = valid_part(&bytes).fragments_end;
    match bytes.get(at + HEAD - 1) {
        Some(kind) if *kind > TYPE_MAX => Err(Fault::Corrupt {
            what: "manifest",
            detail: format!("{} has a record of the unknown type {kind} at byte {at}", path.display()),
        }),
        _ => Ok(()),
    }
}

/// Makes `copy` a new directory with symbolic links to the table files of `dir`. RocksDB never changes such a file, and
/// removes only the link.
pub(crate) fn link_tables(dir: &Path, copy: &Path) -> Result<(), Fault> {
    directories::remove(copy);
    fs::create_dir(copy).map_err(failed(copy))?;
    tables(dir)?.iter().try_for_each(|table| {
        let link = copy.join(table.file_name().unwrap_or_default());
        durable::symlink_or_copy(table, &link).map_err(failed(&link))
    })
}

/// The table files in a directory.
pub(crate) fn tables(dir: &Path) -> Result<Vec<PathBuf>, Fault> {
    files(dir, |name| name.ends_with(".sst"))
}

/// Removes the files of a database that has no table file, so that RocksDB creates a new one.
pub(crate) fn discard(dir: &Path) -> Result<(), Fault> {
    let is_left = |name: &str| name == "CURRENT" || name.starts_with(PREFIX) || name.ends_with(".log");
    files(dir, is_left)?.iter().try_for_each(|path| fs::remove_file(path).map_err(failed(path)))
}

/// The files whose names match, in the order of their numbers. A missing directory has none.
fn files(dir: &Path, matches: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, Fault> {
    let listed = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match listed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(failed(dir))?,
    };
    paths.retain(|path| matches(&path.file_name().unwrap_or_default().to_string_lossy()));
    paths.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    Ok(paths)
}

/// The offsets at which the valid beginning of a manifest ends.
struct ValidPart {
    records_end: usize,
    fragments_end: usize,
}

fn valid_part(bytes: &[u8]) -> ValidPart {
    let mut at = 0;
    let mut end = 0;
    while let Some((&[a, b, c, d, low, high], rest)) = bytes.get(at..).and_then(<[u8]>::split_first_chunk) {
        // The checksum covers the type too.
        let Some(checked) = rest.get(..=usize::from(u16::from_le_bytes([low, high]))) else { break };
        if crc32c::crc32c(checked).rotate_right(15).wrapping_add(0xa282_ead8)
            != u32::from_le_bytes([a, b, c, d])
        {
            break;
        }
        at += HEAD - 1 + checked.len();
        if ENDS.contains(&checked[0]) {
            end = at;
        }
        if BLOCK - at % BLOCK < HEAD {
            at = at.next_multiple_of(BLOCK);
        }
    }
    ValidPart { records_end: end, fragments_end: at }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Fault + '_ {
    |source| Fault::Io { path: path.to_owned(), source }
}
