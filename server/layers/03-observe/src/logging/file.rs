//! A log file to which lines are appended.
//!
//! If the file was renamed or removed, a new file with the old name is created. So no lines are lost in a removed file,
//! and a program that rotates logs does not have to tell the member.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// An open log file and its path.
pub struct LogFile {
    path: PathBuf,
    file: File,
}

impl LogFile {
    /// Opens the file. If it does not exist, creates it with these permissions.
    pub fn open(path: &Path, mode: u32) -> io::Result<LogFile> {
        Ok(LogFile { file: append(path, mode)?, path: path.to_owned() })
    }

    /// Opens a new file if the old one was renamed or removed. Returns the size of the file in bytes.
    pub fn reopen_if_moved(&mut self) -> u64 {
        let Ok(ours) = self.file.metadata() else { return 0 };
        // A terminal or a pipe has no size, and is never renamed.
        if !ours.is_file() || self.is_at_path(&ours) {
            return ours.len();
        }
        match append(&self.path, ours.mode()) {
            Ok(file) => self.file = file,
            // Keep the old file. The next line tries again.
            Err(_) => return ours.len(),
        }
        self.file.metadata().map_or(0, |metadata| metadata.len())
    }

    /// Writes a line. If the disk takes only its beginning, that is removed: it would spoil the next line.
    pub fn write(&mut self, line: &str) -> io::Result<()> {
        let mut rest = line.as_bytes();
        while !rest.is_empty() {
            match self.file.write(rest) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => rest = &rest[written..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let written = (line.len() - rest.len()) as u64;
                    if written > 0
                        && let Ok(metadata) = self.file.metadata()
                    {
                        // A pipe cannot be shortened.
                        self.file.set_len(metadata.len().saturating_sub(written)).ok();
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn is_at_path(&self, ours: &Metadata) -> bool {
        match fs::metadata(&self.path) {
            Ok(named) => (named.dev(), named.ino()) == (ours.dev(), ours.ino()),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }
}

fn append(path: &Path, mode: u32) -> io::Result<File> {
    let is_new = !path.exists();
    let file = OpenOptions::new().create(true).append(true).mode(mode & 0o777).open(path)?;
    if let Some(usual) = datadir::usual_mode(mode & 0o777).filter(|_| is_new) {
        file.set_permissions(usual).ok();
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Once, a member whose log file was removed or renamed wrote to the old file forever.
    #[test]
    fn a_moved_or_removed_file_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let moved = dir.path().join("log.1");
        let mut log = LogFile::open(&path, 0o600).unwrap();
        let mut write = |line: &str| {
            log.reopen_if_moved();
            log.write(line).unwrap();
        };
        write("one\n");
        fs::rename(&path, &moved).unwrap();
        write("two\n");
        assert_eq!(fs::read_to_string(&moved).unwrap(), "one\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "two\n");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        fs::remove_file(&path).unwrap();
        write("three\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "three\n");
    }
}
