//! The marker at the path of etcd's database, `member/snap/db` (`docs/internals/decisions/0013-place-of-the-database.md`).
//!
//! Some programs check this path to learn whether the host is a member, and kubeadm copies each entry of the directory. They
//! need a regular file. A socket instead makes a backup script fail that would copy the useless file. With either marker, an
//! etcd that is started by mistake fails.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::Errno;
use snapshot::marker::{TEXT, is_marker_file};
use tracing::warn;

/// Creates the socket, unless the path exists.
pub(super) fn create_socket(place: &Path) {
    match mknodat(CWD, place, FileType::Socket, Mode::RUSR | Mode::WUSR, 0) {
        // A share has no sockets. `set` warns if the regular file does not follow.
        Ok(()) | Err(Errno::EXIST | Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {}
        Err(error) => warn_of(place, &error.into()),
    }
}

/// Replaces the socket by the regular file, or the file by the socket. The member works without either.
pub(super) fn set(place: &Path, is_file: bool) {
    if is_marker_file(place) == is_file && place.exists() {
        return;
    }
    // One rename replaces the marker, so the path exists at each moment.
    let new = place.with_file_name("marker.new");
    let replace = || -> io::Result<()> {
        if new.exists() {
            fs::remove_file(&new)?;
        }
        if is_file {
            let mut file = File::create(&new)?;
            file.write_all(TEXT.as_bytes())?;
            file.sync_all()?;
        } else {
            mknodat(CWD, &new, FileType::Socket, Mode::RUSR | Mode::WUSR, 0)?;
        }
        fs::rename(&new, place)
    };
    if let Err(error) = replace() {
        warn_of(place, &error);
    }
}

fn warn_of(place: &Path, error: &io::Error) {
    warn!(path = %place.display(), %error, "cannot create the marker at the path of etcd's database: programs that check this path may take this member for a new one");
}
