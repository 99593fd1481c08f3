//! The files of a data directory are for their owner alone. RocksDB has no option for their mode, so the process's umask sets it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::OnceLock;

use rustix::fs::Mode;
use rustix::process::umask;

use crate::layout::Places;

/// The rights of the group and of all others.
const OF_OTHERS: u32 = 0o077;

/// The umask with which the process was started.
static INHERITED: OnceLock<u32> = OnceLock::new();

/// Makes each file private that this process creates from now on. A file for other users needs [`usual_mode`].
pub fn make_files_private() {
    INHERITED.get_or_init(|| umask(Mode::from_raw_mode(OF_OTHERS)).as_raw_mode());
}

/// The permissions that a file would have got with this mode, without [`make_files_private`]. `None`: it has them.
pub fn usual_mode(mode: u32) -> Option<Permissions> {
    INHERITED.get().map(|inherited| Permissions::from_mode(mode & !inherited))
}

/// Takes the rights of others from the member's files, which an earlier release or a copy may have given them. The folders
/// keep their modes, and so do the files of another owner.
pub(crate) fn make_private(places: &Places) {
    make_all_private(&places.member);
    for folder in [&places.snap(), &places.wal] {
        if folder.is_symlink() {
            make_all_private(folder);
        }
    }
}

fn make_all_private(folder: &Path) {
    for entry in folder.read_dir().into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let mode = metadata.permissions().mode();
        if metadata.is_dir() {
            make_all_private(&entry.path());
        } else if metadata.is_file() && mode & OF_OTHERS != 0 {
            fs::set_permissions(entry.path(), Permissions::from_mode(mode & !OF_OTHERS)).ok();
        }
    }
}
