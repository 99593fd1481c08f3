//! The file operations that the log needs. Tests replace the disk by a fake disk, which fails.

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags};

/// One directory of files. Names are plain file names.
pub trait Disk: Send + Sync + 'static {
    /// The names of all files in the directory, in any order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates a file, which must not exist yet.
    fn create(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Renames a file.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// The full path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;
}

/// One open file.
pub trait File: Send + Sync + 'static {
    /// The length of the file.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills the buffer with the bytes at the offset. Fails if the file is too short.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all bytes at the offset.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes all written data durable.
    fn sync(&self) -> io::Result<()>;
    /// Extends the file to this length and reserves the space. So a full disk causes an error here and not in a later
    /// write.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Returns true if the page at the offset stays unreadable on a disk that works. `path` names this file.
    fn has_bad_sector(&self, path: &Path, offset: u64) -> bool {
        badsector::is_in(path, offset..offset + 1)
    }
    /// Removes the file's synced data from the page cache. The content stays the same.
    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The disk of the operating system.
#[derive(Debug)]
pub struct RealDisk {
    dir: PathBuf,
    /// `None`: the directory may be missing, and is not changed.
    handle: Option<fs::File>,
    opens_for_writing: bool,
}

impl RealDisk {
    /// Opens the directory, or creates it with mode 0700.
    pub fn open(dir: &Path) -> io::Result<Self> {
        for new in durable::create_folders(dir)? {
            durable::sync_parent(&new)?;
        }
        Ok(Self { dir: dir.to_path_buf(), handle: Some(fs::File::open(dir)?), opens_for_writing: true })
    }

    /// The directory as it is, for an [`Inspection`](crate::Inspection). A missing one has no files. `will_open`: the log may
    /// be opened afterwards.
    pub fn for_inspection(dir: &Path, will_open: bool) -> Self {
        Self { dir: dir.to_path_buf(), handle: None, opens_for_writing: will_open }
    }
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        if self.handle.is_none() && !self.dir.try_exists()? {
            return Ok(names);
        }
        for entry in fs::read_dir(&self.dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.dir.join(name))?;
        Ok(Arc::new(file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let file =
            fs::OpenOptions::new().read(true).write(self.opens_for_writing).open(self.dir.join(name))?;
        // Without read-ahead, the page cache holds single pages. Larger pieces would make small writes expensive: see
        // `spare`.
        rustix::fs::fadvise(&file, 0, None, Advice::Random)?;
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.dir.join(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.handle.as_ref().ok_or(io::ErrorKind::ReadOnlyFilesystem)?.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl File for fs::File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        match rustix::fs::fallocate(self, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(()),
            // Some file systems cannot reserve space. Then only the length is set.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => self.set_len(len),
            Err(error) => Err(error.into()),
        }
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(rustix::fs::fadvise(self, 0, None, Advice::DontNeed)?)
    }
}
