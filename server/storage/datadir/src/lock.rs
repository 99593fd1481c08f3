//! The lock that keeps other processes out of a folder. The kernel releases it when the process ends, even after a crash.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tracing::debug;

use crate::layout::LOCK;

/// The file has only a pid.
const CONTENT_BYTES_MAX: u64 = 32;

/// A locked folder. Until [`Lock::keep`], dropping it leaves the disk as it was before.
#[derive(Debug)]
pub(crate) struct Lock {
    file: File,
    path: PathBuf,
    before: Before,
    /// The folders that were created for the file, the deepest first.
    pub new_folders: Vec<PathBuf>,
}

#[derive(Debug)]
enum Before {
    NoFile,
    Content(Vec<u8>),
    Forgotten,
}

impl Lock {
    /// Locks a folder, and creates it if it is missing.
    pub fn take(folder: &Path) -> anyhow::Result<Self> {
        let path = folder.join(LOCK);
        if let Some(existing) = folder.ancestors().find(|above| above.exists()) {
            ensure!(existing.is_dir(), "{} is not a directory", existing.display());
        }
        loop {
            let new_folders = durable::create_folders(folder)
                .with_context(|| format!("create directory {}", folder.display()))?;
            let existed = path.exists();
            let file = open(&path).with_context(|| format!("open {}", path.display()))?;
            let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
            let content = content(&file);
            if locked == Err(Errno::WOULDBLOCK) {
                let holder = String::from_utf8_lossy(&content);
                let pid = if holder.is_empty() { "unknown" } else { holder.trim() };
                bail!("{} is in use by another process (pid {pid})", folder.display());
            }
            locked.with_context(|| format!("lock {}", path.display()))?;
            // The previous holder may have removed the file after this process had opened it.
            if path.exists() && !is_unlinked(&file) {
                let before = if existed { Before::Content(content) } else { Before::NoFile };
                let lock = Self { file, path, before, new_folders };
                lock.write(format!("{}\n", std::process::id()).as_bytes());
                return Ok(lock);
            }
        }
    }

    /// Lets the file and its folders stay.
    pub fn keep(&mut self) {
        self.before = Before::Forgotten;
    }

    /// The pid only helps in an error. A full disk may refuse it, and a member must start on a full disk.
    fn write(&self, content: &[u8]) {
        let length = self.file.write_all_at(content, 0).map_or(0, |()| content.len() as u64);
        if let Err(error) = self.file.set_len(length) {
            debug!(path = %self.path.display(), %error, "cannot record the pid in the lock file");
        }
    }

    fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)?;
        self.new_folders.iter().try_for_each(fs::remove_dir)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        match &self.before {
            Before::Forgotten => {}
            Before::Content(content) => self.write(content),
            Before::NoFile => {
                if let Err(error) = self.remove() {
                    debug!(path = %self.path.display(), %error, "cannot remove the lock file and its folders");
                }
            }
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// An unreadable file counts as empty.
fn content(file: &File) -> Vec<u8> {
    let mut content = Vec::new();
    file.take(CONTENT_BYTES_MAX).read_to_end(&mut content).map_or(Vec::new(), |_| content)
}

fn is_unlinked(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
}
