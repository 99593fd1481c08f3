//! A file system that can be frozen, like a disk that hangs.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use tempfile::{NamedTempFile, TempDir};

/// A file system that can be frozen. Dropping it thaws and unmounts it. Drop it before its member: a process cannot be
/// killed while it waits for a frozen disk.
#[derive(Debug)]
pub struct Disk {
    image: NamedTempFile,
    dir: TempDir,
}

impl Disk {
    /// Mounts a new file system of this size. Returns `None` if this machine cannot mount or freeze a file system.
    pub fn mount(bytes: u64) -> Result<Option<Disk>> {
        let disk = Disk { image: NamedTempFile::new()?, dir: tempfile::tempdir()? };
        disk.image.as_file().set_len(bytes)?;
        let done = run(Command::new("mkfs.ext4").arg("-q").arg(disk.image.path()))
            && run(Command::new("mount").args(["-o", "loop"]).arg(disk.image.path()).arg(disk.dir.path()))
            && disk.freeze(true)
            && disk.freeze(false);
        Ok(done.then_some(disk))
    }

    /// Freezes or thaws the file system. All writes wait while it is frozen. Returns false if this fails.
    pub fn freeze(&self, frozen: bool) -> bool {
        run(Command::new("fsfreeze").arg(if frozen { "-f" } else { "-u" }).arg(self.dir.path()))
    }

    /// The path for a member's data directory on this file system.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.freeze(false);
        // Unmounts lazily, because processes may still use the disk.
        run(Command::new("umount").arg("-l").arg(self.dir.path()));
    }
}

fn run(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}
