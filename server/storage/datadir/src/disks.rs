//! Finds the folders that have a disk of their own. No rename leaves such a folder, and it looks empty while its disk is not mounted.

use std::fs;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use tracing::warn;

use crate::{Places, write};

/// The record of the last start, in `member`.
pub(crate) const FILE: &str = "disks";
const TOGETHER: &str = "snap and the log share the disk of this file\n";
const APART: &str = "snap or the log is a link, or has a disk of its own\n";

/// Returns true if `dir` is a link, or lies in another mount than `base`.
pub(crate) fn is_apart(dir: &Path, base: &Path) -> bool {
    // A bind mount can be on the same device.
    let mount = |path: &Path| {
        let stat = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
        Some((stat.stx_dev_major, stat.stx_dev_minor, stat.stx_mnt_id))
    };
    dir.is_symlink() || mount(dir).zip(mount(base)).is_some_and(|(own, other)| own != other)
}

/// Records where `snap` and the log are now. A failure only makes a start on emptied folders refuse.
pub(crate) fn record(places: &Places) {
    let Places { member, wal, .. } = places;
    let passes_link = || wal.ancestors().take_while(|above| !member.starts_with(above)).any(Path::is_symlink);
    let is_apart = is_apart(&places.snap(), member) || is_apart(wal, member) || passes_link();
    let text = if is_apart { APART } else { TOGETHER };
    if fs::read_to_string(member.join(FILE)).ok().as_deref() != Some(text)
        && let Err(error) = write(member, FILE, text)
    {
        warn!(error = format!("{error:#}"), "cannot record the disks of the data directory");
    }
}

/// Returns true if the record says that neither `snap` nor the log had a disk of its own.
pub(crate) fn were_together(member: &Path) -> bool {
    fs::read_to_string(member.join(FILE)).is_ok_and(|text| text == TOGETHER)
}
