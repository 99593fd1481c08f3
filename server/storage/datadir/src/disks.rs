//! Finds the folders that have a disk of their own. No rename leaves such a folder, and it looks empty while its disk is not mounted.

use std::fs;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::layout::Places;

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

/// The text of the file `disks` for the present places of `snap` and the log.
pub(crate) fn describe(places: &Places) -> &'static str {
    let Places { member, wal, .. } = places;
    let passes_link = wal.ancestors().take_while(|above| !member.starts_with(above)).any(Path::is_symlink);
    let is_apart = is_apart(&places.snap(), member) || is_apart(wal, member) || passes_link;
    if is_apart { APART } else { TOGETHER }
}

/// Returns true if the file says that neither `snap` nor the log had a disk of its own.
pub(crate) fn were_together(places: &Places) -> bool {
    fs::read_to_string(places.disks()).is_ok_and(|text| text == TOGETHER)
}
