//! Tells an unreadable sector from an outage of the storage. Both fail a read with `EIO`.
//!
//! A bad sector is damage: ZFS and btrfs report a wrong bit in this way too. An outage passes, and may hit all members at once.
//! So it must fence nobody, and cost nobody its id.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;

/// The kernel reads files in pages of at least this size.
pub const PAGE: u64 = 4096;
/// This many other pages of a file are tried, and this many other files.
const WITNESSES_MAX: usize = 8;

/// Returns true if the error is `EIO`.
pub fn is_eio(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Returns true if a page in this part of the file stays unreadable, while other reads and a synced write work.
pub fn is_in(path: &Path, part: Range<u64>) -> bool {
    judge(&Real, path, part)
}

/// The operations that the judgement needs.
trait Storage {
    /// Opens the file anew. Returns the first of these pages whose read fails with `EIO`.
    fn first_unreadable(&self, path: &Path, pages: Range<u64>) -> Option<u64>;
    /// Opens the file anew, and reads a page from the disk.
    fn reads(&self, path: &Path, page: u64) -> bool;
    /// Writes a file in this folder, syncs it, and reads it from the disk.
    fn writes(&self, folder: &Path) -> bool;
    /// The other files of the same kind in the file's folder.
    fn siblings(&self, path: &Path) -> Vec<PathBuf>;
}

fn judge(storage: &impl Storage, path: &Path, part: Range<u64>) -> bool {
    let pages = part.start / PAGE..part.end.div_ceil(PAGE);
    let Some(bad) = storage.first_unreadable(path, pages) else { return false };
    // Distant pages, because a file system may fail a whole block of 128 KiB or more.
    let mut other_pages = (0..WITNESSES_MAX).map(|step| (1 << (2 * step)) - 1).filter(|page| *page != bad);
    let others_are_readable = other_pages.any(|page| storage.reads(path, page))
        || storage.siblings(path).iter().take(WITNESSES_MAX).any(|sibling| storage.reads(sibling, 0));
    // The last read shows that no outage has ended in between.
    others_are_readable
        && storage.writes(folder_of(path))
        && storage.first_unreadable(path, bad..bad + 1).is_some()
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

struct Real;

impl Storage for Real {
    fn first_unreadable(&self, path: &Path, pages: Range<u64>) -> Option<u64> {
        let file = File::open(path).ok()?;
        let end = pages.end.min(file.metadata().ok()?.len().div_ceil(PAGE));
        (pages.start..end).find(|page| read_page(&file, *page).is_err_and(|error| is_eio(&error)))
    }

    fn reads(&self, path: &Path, page: u64) -> bool {
        File::open(path).is_ok_and(|file| reads_from_disk(&file, page))
    }

    fn writes(&self, folder: &Path) -> bool {
        let Ok(file) = tempfile::tempfile_in(folder) else { return false };
        file.write_all_at(b"probe", 0).and_then(|()| file.sync_all()).is_ok() && reads_from_disk(&file, 0)
    }

    fn siblings(&self, path: &Path) -> Vec<PathBuf> {
        let entries = folder_of(path).read_dir().into_iter().flatten().flatten();
        let is_sibling = |other: &PathBuf| other != path && other.extension() == path.extension();
        entries.map(|entry| entry.path()).filter(is_sibling).collect()
    }
}

/// A page in the cache would say nothing about the disk.
fn reads_from_disk(file: &File, page: u64) -> bool {
    fadvise(file, 0, None, Advice::DontNeed).ok();
    read_page(file, page).is_ok_and(|bytes| bytes > 0)
}

fn read_page(file: &File, page: u64) -> io::Result<usize> {
    file.read_at(&mut [0; PAGE as usize], page * PAGE)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Two files, `a` and `b`, of 100 pages each.
    struct Fake {
        /// Gets a file, a page, and the number of earlier operations.
        fails: fn(&str, u64, u32) -> bool,
        writes: bool,
        operations: Cell<u32>,
    }

    impl Storage for Fake {
        fn first_unreadable(&self, path: &Path, pages: Range<u64>) -> Option<u64> {
            (pages.start..pages.end.min(100)).find(|page| !self.reads(path, *page))
        }

        fn reads(&self, path: &Path, page: u64) -> bool {
            let earlier = self.operations.replace(self.operations.get() + 1);
            page < 100 && !(self.fails)(path.to_str().unwrap(), page, earlier)
        }

        fn writes(&self, _: &Path) -> bool {
            self.writes
        }

        fn siblings(&self, _: &Path) -> Vec<PathBuf> {
            vec!["b".into()]
        }
    }

    fn is_damage(fails: fn(&str, u64, u32) -> bool, writes: bool) -> bool {
        judge(&Fake { fails, writes, operations: Cell::new(0) }, Path::new("a"), 7 * PAGE + 1..8 * PAGE + 1)
    }

    #[test]
    fn only_a_lasting_failure_beside_a_working_disk_is_damage() {
        assert!(is_damage(|file, page, _| file == "a" && page == 8, true), "one sector");
        assert!(is_damage(|file, _, _| file == "a", true), "one file");
        assert!(!is_damage(|_, _, _| true, true), "all reads");
        assert!(!is_damage(|file, page, _| file == "a" && page == 8, false), "writes too");
        assert!(!is_damage(|_, _, earlier| earlier == 0, true), "an outage that has ended");
        assert!(!is_damage(|_, page, _| page == 9, true), "another part of the file");
    }

    #[test]
    fn a_readable_file_has_no_bad_sector_and_its_folder_stays_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a");
        std::fs::write(&path, "bytes").unwrap();
        assert!(!is_in(&path, 0..u64::MAX) && Real.reads(&path, 0) && !Real.reads(&path, 1));
        assert!(Real.writes(folder.path()) && Real.siblings(&path).is_empty());
    }
}
