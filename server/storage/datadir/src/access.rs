//! Explains missing permissions: names the owner of the directory and the next step for the user.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::advice::quoted;
use crate::layout::Places;

/// The first step for a directory that may be etcd's, before its owner is changed.
const IF_ETCDS: &str = "if etcd has run on it, take a snapshot of that member with `etcdctl snapshot save` and restore it into an empty directory; otherwise ";

/// Adds the owner and the next step to an error, if its cause is a missing permission.
pub(super) fn explain(error: anyhow::Error, places: &Places) -> anyhow::Error {
    let first_denied = if is_denied(&error) { first_denied(places) } else { None };
    let Some(Denied { dir, place, owner }) = first_denied else { return error };
    let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let owner = name(&passwd, owner);
    let user = name(&passwd, geteuid().as_raw());
    let advice = if !place.starts_with(dir) {
        format!("create {} for {user}", dir.display())
    } else {
        let ours = places.record().exists();
        let first = if ours { "" } else { IF_ETCDS };
        format!("{first}start as {owner}, or give it to {user} with `chown -R {user} {}`", quoted(dir))
    };
    error.context(format!(
        "{} belongs to {owner}, and this process, which runs as {user}, may not use it: {advice}",
        place.display()
    ))
}

/// Returns true if a missing permission caused the error.
pub(super) fn is_denied(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::PermissionDenied)
}

/// A directory or file that this process may not read or write.
struct Denied<'a> {
    /// The data directory or the log's directory, whichever needs the place.
    dir: &'a Path,
    place: PathBuf,
    owner: u32,
}

/// The first denied place, from the top.
fn first_denied(of: &Places) -> Option<Denied<'_>> {
    let data_dir = of.data_dir();
    let wal_dir = of.wal.as_path();
    let inner = [of.member.clone(), of.state.clone(), of.database(), of.snap(), of.lock()];
    let of_data = existing(data_dir).into_iter().chain(inner);
    let logs = fs::read_dir(wal_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let of_log = existing(wal_dir).into_iter().chain(logs);
    let mut places = of_data.map(|place| (data_dir, place)).chain(of_log.map(|place| (wal_dir, place)));
    places.find_map(|(dir, place)| {
        let metadata = place.metadata().ok()?;
        let search = if metadata.is_dir() { Access::EXEC_OK } else { Access::empty() };
        let denied = access(&place, Access::READ_OK | Access::WRITE_OK | search) == Err(Errno::ACCESS);
        denied.then(|| Denied { dir, place, owner: metadata.uid() })
    })
}

/// The path, or its nearest ancestor that exists.
fn existing(path: &Path) -> Option<PathBuf> {
    let mut above = path.ancestors().map(|above| if above == Path::new("") { Path::new(".") } else { above });
    above.find(|above| above.metadata().is_ok()).map(Path::to_owned)
}

/// The name of a user, or the id if the user has no name.
fn name(passwd: &str, uid: u32) -> String {
    let of = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        (fields.nth(1)?.parse() == Ok(uid)).then_some(name)
    };
    passwd.lines().find_map(of).unwrap_or_else(|| uid.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_without_a_name_are_shown_by_id() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\n\netcd:x:998:997::/:/usr/sbin/nologin\n";
        assert_eq!(["root", "etcd", "7"], [0, 998, 7].map(|uid| name(passwd, uid)));
    }
}
