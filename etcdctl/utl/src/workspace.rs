//! The directory in which a state of an archive is computed. It can need much space, so it must not stay behind.
//!
//! Ctrl-C, SIGTERM and the end of the terminal remove it. After a kill, the next command on the same host removes it,
//! if it uses the same place.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::thread;
use std::time::Duration;

use gocli::failure::Failure;
use gocli::log::{Value, console};
use gocli::process_1;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::{NamedTempFile, TempDir};

/// The beginning of the names. The name of the host and a random text follow, with a dash between them.
const PREFIX: &str = ".etcdutl-";
/// A directory counts as abandoned if nobody holds its lock and nothing was created in it for this time: its command may
/// not have the lock yet.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// How often to repeat the removal while other threads still create files.
const REMOVALS_MAX: usize = 20;

/// An empty directory. It is removed with this value.
#[derive(Debug)]
pub(crate) struct Workspace {
    dir: TempDir,
    _lock: File,
}

impl Workspace {
    /// Creates a directory in `parent`, and removes those of killed commands.
    ///
    /// # Errors
    /// If the directory cannot be created, or the system refuses the handler for signals.
    pub(crate) fn new(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent)?;
        // A signal that arrives before the thread starts waits for it.
        let mut signals = Signals::new([SIGINT, SIGTERM])?;
        if !ignores_hangup() {
            signals.add_signal(SIGHUP)?;
            process_1::leave_to_command(SIGHUP);
        }
        [SIGINT, SIGTERM].into_iter().for_each(process_1::leave_to_command);
        let dir = tempfile::Builder::new().prefix(&prefix()).tempdir_in(parent)?;
        let lock = File::open(dir.path())?;
        // Without locks in this file system, killed commands leave their directories.
        lock.try_lock().ok();
        let path = dir.path().to_owned();
        thread::spawn(move || {
            if let Some(signal) = signals.forever().next() {
                for _ in 0..REMOVALS_MAX {
                    if fs::remove_dir_all(&path).is_ok() || !path.exists() {
                        break;
                    }
                }
                process_1::end_by(signal);
            }
        });
        Ok(Self { dir, _lock: lock })
    }

    /// The path of the directory.
    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// Appends the digest to a snapshot in a workspace, and moves it to `to`. It appears there whole or not at all.
pub(crate) fn deliver(file: &Path, to: &Path) -> Result<(), Failure> {
    snapshot::file::append_digest(file)
        .and_then(|()| move_synced(file, to))
        .and_then(|()| durable::sync_parent(to))
        .map_err(|error| Failure::general(format!("write {}: {error}", to.display())))
}

fn move_synced(file: &Path, to: &Path) -> io::Result<()> {
    File::open(file)?.sync_all()?;
    match fs::rename(file, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let mut copy = NamedTempFile::new_in(durable::parent(to))?;
            io::copy(&mut File::open(file)?, &mut copy)?;
            copy.as_file().sync_all()?;
            Ok(copy.into_temp_path().persist(to)?)
        }
        renamed => renamed,
    }
}

/// The beginning of the names on this host. Hosts that share a file system do not always see each other's locks. So a
/// command removes only directories of its own host.
fn prefix() -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{PREFIX}{}-", host.trim())
}

/// Returns true if the process ignores SIGHUP, for example because `nohup` started it.
fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    // The lowest bit is signal 1.
    ignored.is_some_and(|signals| signals & (1 << (SIGHUP - 1)) != 0)
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    let prefix = prefix();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();
        // The random text has no dash. So the names of a host whose name is longer do not match.
        let is_ours =
            name.to_str().and_then(|name| name.strip_prefix(&prefix)).is_some_and(|rest| !rest.contains('-'));
        if !is_ours || !entry.file_type()?.is_dir() {
            continue;
        }
        // Another command may remove it at the same time.
        if is_abandoned(&path).unwrap_or(false) && fs::remove_dir_all(&path).is_ok() {
            let path = path.to_string_lossy();
            console(
                "info",
                "removed the temporary directory of a killed command",
                &[("path", Value::Text(&path))],
            );
        }
    }
    Ok(())
}

fn is_abandoned(dir: &Path) -> io::Result<bool> {
    let file = File::open(dir)?;
    let age = file.metadata()?.modified()?.elapsed();
    Ok(age.is_ok_and(|age| age >= ABANDONED_AFTER) && file.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn removes_only_abandoned_directories() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let used = Workspace::new(parent.path()).expect("a directory");
        let ours = prefix();
        let names = [format!("{ours}a"), format!("{ours}b"), format!("{ours}x-a"), "other".to_owned()];
        let [abandoned, new, other_host, other] = names.map(|name| parent.path().join(name));
        for dir in [&abandoned, &new, &other_host, &other] {
            fs::create_dir_all(dir.join("state")).expect("created");
        }
        for dir in [used.path(), &abandoned, &other_host, &other] {
            let old = SystemTime::now() - ABANDONED_AFTER;
            File::open(dir).and_then(|dir| dir.set_modified(old)).expect("our directory");
        }
        remove_abandoned(parent.path()).expect("removed");
        assert!(!abandoned.exists());
        assert!([used.path(), &new, &other_host, &other].iter().all(|dir| dir.exists()));
    }
}
