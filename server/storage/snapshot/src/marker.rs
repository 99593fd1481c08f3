//! The files that a member puts at the path of etcd's database. None of them is etcd's own database.

use std::fs;
use std::path::Path;

use crate::bbolt::Provenance;

/// The content of the text marker. Backup scripts may take that file for a snapshot.
pub const TEXT: &str = "This file is no database and no backup. It only shows that this directory belongs to a member of Quorate.\n\
                        Save a backup with `etcdctl snapshot save`.\n";

/// The target of the link that stands for a missing copy. It is a regular file whose first byte nobody can read or write, not even root.
pub const UNREADABLE: &str = "/proc/self/mem";

/// The file in the folder of the log that makes an etcd exit. Without a file `*.wal`, etcd would replace that folder.
pub const GUARD: &str = "not-for-etcd.wal";

/// True if `path` is the text marker, or a copy of it.
pub fn is_marker_file(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() == TEXT.len() as u64)
        && fs::read(path).is_ok_and(|bytes| bytes == TEXT.as_bytes())
}

/// True if `path` is the link to [`UNREADABLE`].
pub fn is_unreadable_link(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target == Path::new(UNREADABLE))
}

/// Tells whether `path` is a member's copy of its state. Anything but a readable file is none.
pub fn provenance(path: &Path) -> Provenance {
    path.is_file().then(|| Provenance::of(path).ok()).flatten().unwrap_or(Provenance::Other)
}

/// True if `path` is a member's copy of its state, which no etcd has changed.
pub fn is_copy(path: &Path) -> bool {
    matches!(provenance(path), Provenance::Appended(_))
}
