//! The stand-ins at the path of etcd's database, `member/snap/db` (`docs/internals/decisions/0013-place-of-the-database.md`).
//!
//! Some programs check this path to learn whether the host is a member, and kubeadm copies each entry of the directory. With each
//! stand-in, an etcd that is started by mistake fails.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, symlink};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::Errno;
use snapshot::marker::{TEXT, UNREADABLE, is_marker_file, is_unreadable_link};
use tracing::warn;

/// A file that stands in for the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// A short text. A copy succeeds, but no restore accepts it.
    Text,
    /// A socket. A copy fails, and so does `test -f`.
    Socket,
    /// A link to an unreadable file. A copy fails, but `test -f` succeeds.
    Unreadable,
}

impl Marker {
    pub(crate) fn is_at(self, place: &Path) -> bool {
        match self {
            Self::Text => is_marker_file(place),
            Self::Socket => fs::metadata(place).is_ok_and(|it| it.file_type().is_socket()),
            Self::Unreadable => is_unreadable_link(place),
        }
    }

    /// Replaces the file at this path. One rename does that, so the path exists at each moment.
    pub(crate) fn put(self, place: &Path) -> io::Result<()> {
        if self.is_at(place) {
            return Ok(());
        }
        let new = place.with_file_name("marker.new");
        if new.symlink_metadata().is_ok() {
            fs::remove_file(&new)?;
        }
        match self {
            Self::Text => {
                let mut file = File::create(&new)?;
                file.write_all(TEXT.as_bytes())?;
                file.sync_all()?;
            }
            Self::Socket => mknodat(CWD, &new, FileType::Socket, Mode::RUSR | Mode::WUSR, 0)?,
            Self::Unreadable => symlink(UNREADABLE, &new)?,
        }
        fs::rename(&new, place)
    }
}

/// Creates the socket, unless the path exists.
pub(super) fn create_socket(place: &Path) {
    match mknodat(CWD, place, FileType::Socket, Mode::RUSR | Mode::WUSR, 0) {
        // A share has no sockets. `set` warns if the regular file does not follow.
        Ok(()) | Err(Errno::EXIST | Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {}
        Err(error) => warn_of(place, &error.into()),
    }
}

/// Like [`Marker::put`], but only logs a failure: the member works without the file.
pub(super) fn set(place: &Path, marker: Marker) {
    if let Err(error) = marker.put(place) {
        warn_of(place, &error);
    }
}

fn warn_of(place: &Path, error: &io::Error) {
    warn!(path = %place.display(), %error, "cannot create the marker at the path of etcd's database: programs that check this path may take this member for a new one");
}
