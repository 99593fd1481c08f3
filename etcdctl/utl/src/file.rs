//! Opens snapshot files, and makes sure that no other process writes to them.
//!
//! The name of a file may be the URL of an object, such as `s3://bucket/a.db`. Then a copy of the object is opened.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use gocli::failure::Failure;
use objects::Keys;

use crate::object::{self, LocalCopy};

/// The pause between two attempts to get a lock.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// The path, for commands with exactly one argument.
///
/// # Errors
/// With etcd's text if the number of arguments is wrong.
pub fn one_argument<'a>(words: &'a [OsString], command: &str) -> Result<&'a Path, Failure> {
    match words {
        [file] => Ok(path(file)),
        _ => Err(Failure::args(format!("{command} requires exactly one argument"))),
    }
}

/// The path that an argument names. `file:///a` is the file `/a`. Other URLs stay as they are.
pub fn path(word: &OsStr) -> &Path {
    let path = word
        .to_str()
        .and_then(|text| text.strip_prefix("file://"))
        .filter(|path| Path::new(path).is_absolute());
    path.map_or_else(|| Path::new(word), Path::new)
}

/// Checks that a file exists. etcd 3.7: `validateFilePath`. Does not look for objects: opening them gives an error.
///
/// # Errors
/// With Go's text if it does not exist.
pub fn must_exist(path: &Path) -> Result<(), Failure> {
    if object::url(path).is_some() {
        return Ok(());
    }
    let error = |text: &str| Failure::general(format!("stat {}: {text}", path.display()));
    match fs::metadata(path) {
        Ok(_) => Ok(()),
        Err(problem) => Err(error(&gotext::io_error(&problem))),
    }
}

/// Refuses the marker `member/snap/db`, which a backup script has copied instead of a database.
///
/// # Errors
/// If `path` is such a file.
pub fn refuse_marker(path: &Path) -> Result<(), Failure> {
    if snapshot::marker::is_marker_file(path) {
        let text = "is no backup: it only marks the directory of a member; save a backup with `etcdctl snapshot save`";
        return Err(Failure::general(format!("{} {text}", path.display())));
    }
    if snapshot::marker::is_unreadable_link(path) {
        let text = "has no data: its member had given the file up, and its log says why; save a backup with `etcdctl snapshot save`";
        return Err(Failure::general(format!("{} {text}", path.display())));
    }
    Ok(())
}

/// A file with a shared lock. An etcd that opens the file waits until this value is dropped.
#[derive(Debug)]
pub struct LockedFile {
    path: PathBuf,
    content: Content,
}

/// Closing the file releases the lock, or removes the copy.
#[derive(Debug)]
enum Content {
    File { _file: File },
    Object(LocalCopy),
}

impl LockedFile {
    /// Opens a file. If another process has locked it, waits for up to `timeout`. If `path` is a URL, copies the object
    /// to a temporary file. With `keys`, also copies a file, and decrypts the copy.
    ///
    /// # Errors
    /// If the file cannot be opened, or is still locked after the timeout. If the object cannot be copied or decrypted.
    pub fn open(path: &Path, timeout: Option<Duration>, keys: Option<Keys>) -> Result<Self, Failure> {
        if let Some(url) = object::source(path, keys.as_ref()) {
            let copy = LocalCopy::new(&url, &object::temporary_directory(), keys)?;
            return Ok(Self { path: copy.path(), content: Content::Object(copy) });
        }
        refuse_marker(path)?;
        let shown = path.display();
        let file = File::open(path)
            .map_err(|error| Failure::general(format!("open {shown}: {}", gotext::io_error(&error))))?;
        if file.metadata().is_ok_and(|metadata| metadata.is_dir()) {
            return Err(Failure::general(format!("{shown} is a directory, not a snapshot file")));
        }
        let start = Instant::now();
        loop {
            match file.try_lock_shared() {
                Err(TryLockError::WouldBlock) => {}
                // If the file system has no locks, no etcd can run on it.
                _ => return Ok(Self { path: path.to_owned(), content: Content::File { _file: file } }),
            }
            if timeout.is_some_and(|timeout| start.elapsed() >= timeout) {
                return Err(Failure::general(format!("{shown} is in use by another process: timeout")));
            }
            thread::sleep(PAUSE);
        }
    }

    /// The path of the file, or of the copy.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A failure with the text of an error. Names the object, not its copy.
    pub fn failure(&self, error: impl std::fmt::Display) -> Failure {
        match &self.content {
            Content::File { .. } => Failure::general(error),
            Content::Object(copy) => Failure::general(copy.explain(&error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_a_locked_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        fs::write(&path, "x").unwrap();
        let writer = File::open(&path).unwrap();
        writer.lock().unwrap();
        let failure = LockedFile::open(&path, Some(Duration::ZERO), None).unwrap_err();
        assert!(failure.message.unwrap().ends_with("is in use by another process: timeout"));
        let waiting =
            thread::spawn(move || LockedFile::open(&path, None, None).map(|held| held.path().to_owned()));
        drop(writer);
        waiting.join().unwrap().unwrap();
    }

    #[test]
    fn a_file_url_is_a_path() {
        for (word, expected) in
            [("file:///a/b.db", "/a/b.db"), ("a.db", "a.db"), ("s3://b/a.db", "s3://b/a.db")]
        {
            assert_eq!(path(OsStr::new(word)), Path::new(expected));
        }
    }

    #[test]
    fn refuses_missing_files_and_directories() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("none");
        let message = |result: Result<(), Failure>| result.unwrap_err().message.unwrap();
        assert_eq!(
            message(must_exist(&missing)),
            format!("stat {}: no such file or directory", missing.display())
        );
        let opened = |path: &Path| message(LockedFile::open(path, None, None).map(|_| ()));
        assert!(opened(&missing).ends_with("no such file or directory"));
        assert!(opened(dir.path()).ends_with("is a directory, not a snapshot file"));
    }
}
