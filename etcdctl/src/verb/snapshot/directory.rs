//! `snapshot save` into a directory: names the snapshots and removes the oldest.
//!
//! [`Names`] are the names of the files. Other files in the directory are never changed.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::names::{Names, surplus};
use super::part;
use crate::log;

/// The snapshots of one cluster in one directory.
#[derive(Debug)]
pub struct SnapshotDirectory {
    directory: PathBuf,
    names: Names,
}

impl SnapshotDirectory {
    /// The snapshots of this cluster in `directory`.
    pub fn new(directory: &Path, cluster_id: u64) -> Self {
        Self { directory: directory.to_owned(), names: Names::new(cluster_id) }
    }

    /// The path of a new snapshot. Its name sorts after all snapshots that exist or are being saved.
    pub fn new_path(&self, now: SystemTime) -> PathBuf {
        // If the directory cannot be read, creating the file fails with a better error.
        let others = [".db", part::SUFFIX].into_iter().flat_map(|end| self.files(end).unwrap_or_default());
        self.directory.join(self.names.next(now, others.map(|(time, _)| time)))
    }

    /// Removes the partial files of saves that were killed.
    pub fn remove_abandoned(&self) {
        for (_, path) in self.files(part::SUFFIX).unwrap_or_default() {
            match part::remove_abandoned(&path) {
                Ok(false) => {}
                Ok(true) => {
                    log::info("removed the partial file of a killed save", &[("path", &path.display())])
                }
                Err(error) => {
                    let path = path.display();
                    let error = gotext::io_error(&error);
                    log::warn(
                        "could not remove the partial file of a killed save",
                        &[("path", &path), ("error", &error)],
                    );
                }
            }
        }
    }

    /// Removes all but the newest `count` snapshots. Never removes `saved`. Returns the removed files, the oldest
    /// first.
    ///
    /// # Errors
    /// If the directory cannot be read or a snapshot cannot be removed. Older snapshots are already removed then.
    pub fn keep(&self, count: usize, saved: &Path) -> io::Result<Vec<PathBuf>> {
        let all = self.files(".db")?.into_iter().map(|(_, path)| path).collect();
        let others = surplus(all, &saved.to_owned(), count);
        for path in &others {
            match fs::remove_file(path) {
                // Another save may remove the same file at the same time.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(others)
    }

    /// This cluster's snapshots (`end` is `.db`) or partial files, each with the time in its name.
    fn files(&self, end: &str) -> io::Result<Vec<(String, PathBuf)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(time) = name.to_str().and_then(|name| self.names.time(name, end))
                && entry.file_type()?.is_file()
            {
                files.push((time.to_owned(), entry.path()));
            }
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn removes_only_the_oldest() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDirectory::new(dir.path(), 0xabc);
        let at = |micros: u32| dir.path().join(format!("etcd-snapshot-abc-20261121T075955.{micros:06}Z.db"));
        assert_eq!(snapshots.new_path(UNIX_EPOCH + Duration::from_micros(1_795_247_995_000_007)), at(7));
        // Created out of order: the name decides, not the modification time.
        for micros in [3, 1, 4, 2] {
            fs::write(at(micros), "x").unwrap();
        }
        let others = [
            "etcd-snapshot-abcd-20261121T075955.000001Z.db",
            "etcd-snapshot-abc-20261121T075955.000001Z.db.part",
            "etcd-snapshot-abc-20261121T075955.00000xZ.db",
            "etcd-snapshot-abc-.db",
            "before-the-upgrade.db",
        ];
        for other in others {
            fs::write(dir.path().join(other), "x").unwrap();
        }
        fs::create_dir(at(0)).unwrap();
        std::os::unix::fs::symlink(dir.path().join("before-the-upgrade.db"), at(9)).unwrap();
        assert!(snapshots.keep(4, &at(4)).unwrap().is_empty());
        assert_eq!(snapshots.keep(2, &at(4)).unwrap(), [at(1), at(2)]);
        assert!(snapshots.keep(2, &at(4)).unwrap().is_empty());
        for path in others.map(|name| dir.path().join(name)).into_iter().chain([at(0), at(3), at(4), at(9)]) {
            assert!(path.exists(), "{}", path.display());
        }
    }

    /// If the clock was set back, or if the clocks of two hosts differed, the new snapshot had the oldest name, and
    /// `--keep` removed it at once.
    #[test]
    fn a_slow_clock_does_not_remove_the_new_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDirectory::new(dir.path(), 0xabc);
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000);
        let later = UNIX_EPOCH + Duration::from_secs(2_000_000);
        let first = snapshots.new_path(later);
        fs::write(&first, "x").unwrap();
        let second = snapshots.new_path(now);
        assert_eq!(second, dir.path().join("etcd-snapshot-abc-19700124T033320.000001Z.db"));
        // A partial file also counts.
        fs::write(second.with_extension("db.part"), "x").unwrap();
        let third = snapshots.new_path(now);
        assert!(first < second && second < third, "{third:?}");
        fs::write(&second, "x").unwrap();
        fs::write(&third, "x").unwrap();
        assert_eq!(snapshots.keep(2, &third).unwrap(), [first]);
        // Concurrent saves may end in any order.
        assert_eq!(snapshots.keep(1, &second).unwrap(), [third]);
        assert!(second.exists());
    }

    /// The partial files of killed saves were never removed.
    #[test]
    fn removes_only_abandoned_partial_files() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotDirectory::new(dir.path(), 0xabc);
        let part = |time: &str| dir.path().join(format!("etcd-snapshot-{time}.db.part"));
        let new = part("abc-20261121T075955.000001Z");
        let old = part("abc-20261121T075955.000002Z");
        let written = part("abc-20261121T075955.000003Z");
        let foreign = part("abd-20261121T075955.000001Z");
        let files = [&new, &old, &written, &foreign].map(|path| fs::File::create(path).unwrap());
        for file in &files[1..] {
            file.set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
        }
        files[2].lock().unwrap();
        snapshots.remove_abandoned();
        assert_eq!([&new, &old, &written, &foreign].map(|path| path.exists()), [true, false, true, true]);
    }
}
