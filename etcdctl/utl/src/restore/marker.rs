//! Restores `member/snap/db` of a stopped member. That file may be a marker, or lack the last second. So the data comes from the directory around it.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use datadir::restore::Restore;
use gocli::failure::Failure;
use snapshot::marker::{is_copy, is_marker_file, is_unreadable_link};

/// The data directory, if `path` is the `member/snap/db` of a member, beside its state. A copy of that file has none.
pub(super) fn directory(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let is_socket = path.metadata().ok()?.file_type().is_socket();
    let is_marker = is_socket || is_marker_file(&path) || is_unreadable_link(&path) || is_copy(&path);
    let [_, snap, member, above] = path.ancestors().take(4).collect::<Vec<_>>()[..] else { return None };
    let dir = if member.ends_with("member") { above } else { member };
    (is_marker && path.ends_with("snap/db") && snap.join("state").is_dir()).then(|| dir.to_owned())
}

/// Lets the request restore all data of a stopped member. The result holds the file with that data.
#[cfg(feature = "state")]
pub(super) fn redirect(dir: &Path, request: &mut Restore) -> Result<crate::salvage::Saved, Failure> {
    let command = datadir::Places::in_data_dir(dir).salvage_command();
    let refusal = |reason: &str| {
        let marker = request.snapshot.display();
        Failure::general(format!(
            "{marker} belongs to the directory of a member, {reason}; save its data with `{command}` and its --wal-dir, if it has one, \
             and restore that file"
        ))
    };
    datadir::restore::check(request).map_err(Failure::general)?;
    if datadir::parse_initial_cluster(&request.initial_cluster).is_ok_and(|members| members.len() > 1) {
        return Err(refusal("and several members must be restored from one file"));
    }
    let saved = crate::salvage::save(dir, None, super::existing_parent(&request.data_dir))?;
    if let Some(loss) = saved.content.losses.first() {
        return Err(refusal(&format!("and the files there lack {loss}")));
    }
    request.snapshot = saved.file();
    request.skip_hash_check = true;
    Ok(saved)
}

/// Refuses, because this program has no RocksDB.
#[cfg(not(feature = "state"))]
pub(super) fn redirect(dir: &Path, _: &mut Restore) -> Result<(), Failure> {
    Err(crate::needs_etcdutl(&format!("the data directory {}", dir.display())))
}
