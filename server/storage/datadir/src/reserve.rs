//! The reserve: disk space for the next start.
//!
//! A start writes before it can answer reads: the storage engine writes a manifest, the Raft log a segment, and a
//! replay all data that does not fit into memory. On a full disk this fails, and no client could even compact. So a
//! file without data occupies some space. If a start finds less free space than the size of this file, it cuts the file
//! to a quarter. So does a running member, before it refuses writes.
//!
//! ```text
//!   no file      the disk has never had enough space for it
//!   full size    the normal case
//!   smaller      space was freed; the rest is for further starts, until the full size fits again
//! ```
//!
//! Errors are only logged: a member works without a reserve, but then its next start can fail on a full disk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tracing::warn;

use crate::layout::RESERVE;

/// The full size of the reserve in bytes. The first cut frees enough for a flush during a replay (32 MiB), two segments
/// of the log and a manifest.
const FULL_SIZE: u64 = 64 << 20;
/// On a small disk, the full size is the size of the disk divided by this.
const DISK_PARTS: u64 = 8;
/// A smaller file would be useless, so it is cut to 0 bytes.
const SIZE_MIN: u64 = 1 << 20;

/// The reserve in one directory.
#[derive(Debug)]
pub struct Reserve {
    path: PathBuf,
    /// The size of the file in bytes; `None` if it does not exist.
    size: Option<u64>,
    /// The size in bytes that the file should have on this disk.
    full_size: u64,
    /// True if the running member has freed the space, and not a start.
    is_released: bool,
}

impl Reserve {
    /// Creates the reserve, or frees space if the disk is full. Must be called before other files of the directory are
    /// opened.
    pub fn prepare(dir: &Path) -> Reserve {
        let mut reserve = Reserve { path: dir.join(RESERVE), size: None, full_size: 0, is_released: false };
        if let Err(error) = reserve.adjust(dir) {
            warn!(path = %reserve.path.display(), %error, "cannot reserve disk space for the next start");
        }
        reserve
    }

    /// Frees space if the disk is full, for a start that must write before [`Reserve::prepare`].
    pub(crate) fn free(dir: &Path) {
        let mut reserve = Reserve { path: dir.join(RESERVE), size: None, full_size: 0, is_released: false };
        match reserve.shrink_if_disk_full() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(path = %reserve.path.display(), %error, "cannot free the reserved disk space");
            }
            _ => {}
        }
    }

    /// Whether the reserve does not have its full size, although it once had.
    pub fn is_reduced(&self) -> bool {
        self.size.is_some_and(|size| size < self.full_size)
    }

    /// Whether the start has found the reserve reduced, and the disk has less space than the next start may need.
    pub fn is_disk_short(&self) -> bool {
        let is_short = || self.free_bytes().is_ok_and(|free_bytes| free_bytes < self.full_size);
        self.is_reduced() && !self.is_released && is_short()
    }

    /// Cuts a whole reserve to a quarter, for the running member.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn release(&mut self) -> io::Result<()> {
        if self.size.is_some_and(|size| size >= self.full_size) {
            let left = self.full_size / 4;
            OpenOptions::new().write(true).open(&self.path)?.set_len(left)?;
            self.size = Some(left);
            self.is_released = true;
            warn!(path = %self.path.display(), left, "the disk is nearly full: freed reserved space");
        }
        Ok(())
    }

    /// Gives the reserve its full size, if the disk has free space for twice that size.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn restore_size(&mut self) -> io::Result<()> {
        if self.size.is_some_and(|size| size >= self.full_size) || self.free_bytes()? < 2 * self.full_size {
            return Ok(());
        }
        let unfinished = self.unfinished();
        let made = || -> io::Result<()> {
            fallocate(File::create(&unfinished)?, FallocateFlags::empty(), 0, self.full_size)?;
            fs::rename(&unfinished, &self.path)
        };
        made().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
        self.size = Some(self.full_size);
        Ok(())
    }

    fn adjust(&mut self, dir: &Path) -> io::Result<()> {
        let disk = statvfs(dir)?;
        self.full_size = (disk.f_blocks * disk.f_frsize / DISK_PARTS).min(FULL_SIZE);
        for found in [fs::remove_file(self.unfinished()), self.shrink_if_disk_full()] {
            match found {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.restore_size()
    }

    /// Cuts the file until the disk has at least as much free space as the file occupies.
    fn shrink_if_disk_full(&mut self) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(&self.path)?;
        let mut size = file.metadata()?.len();
        while size > 0 && !self.has_free_space(&file, size)? {
            size = if size / 4 < SIZE_MIN { 0 } else { size / 4 };
            file.set_len(size)?;
            warn!(
                path = %self.path.display(),
                left = size,
                "the disk is full: freed reserved space, so that the member can start"
            );
        }
        self.size = Some(size);
        Ok(())
    }

    /// Whether the disk has as much free space as the file occupies. Some users may use more space than the system
    /// reports as free, so this also tries to allocate it.
    fn has_free_space(&self, file: &File, size: u64) -> io::Result<bool> {
        if self.free_bytes()? >= size {
            return Ok(true);
        }
        let taken = fallocate(file, FallocateFlags::empty(), size, size);
        file.set_len(size)?;
        Ok(taken.is_ok())
    }

    /// The free space of the disk in bytes.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let disk = statvfs(self.path.parent().unwrap_or(Path::new(".")))?;
        Ok(disk.f_bavail * disk.f_frsize)
    }

    fn unfinished(&self) -> PathBuf {
        self.path.with_extension("new")
    }
}
