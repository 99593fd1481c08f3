//! Opens the data directory of a stopped member.
//!
//! The tool holds the member's own lock. If the member runs, the tool waits for it. A member that is started in the
//! meantime refuses to start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use datadir::{DataDir, Disk, Places};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use state::{Options, Reader, State};

use crate::file::PAUSE;

/// A locked data directory and its state.
pub struct Directory {
    /// Reads the state and can rewrite its files.
    pub reader: Reader,
    state: State,
    // The last field, so that the lock is released after the state is closed.
    data: DataDir,
}

impl Directory {
    /// Opens a data directory. If another process uses it, waits for up to `timeout`.
    ///
    /// `command` is a verb for the error text: "use etcd's own etcdutl to `command` it".
    ///
    /// # Errors
    /// A sentence with the reason.
    pub fn open(dir: &Path, timeout: Option<Duration>, command: &str) -> Result<Self, String> {
        datadir::make_files_private();
        let places = Places::in_data_dir(dir);
        if places.awaits_start() {
            return Err(format!(
                "{} has files of an earlier release, or its first start was interrupted: start the server on it first",
                dir.display()
            ));
        }
        let db = places.database();
        match fs::metadata(&db) {
            Ok(_) if places.has_foreign_database().unwrap_or(true) => {
                return Err(format!(
                    "{} is a data directory of etcd, or no member has started on it since it was restored: use etcd's own etcdutl to {command} it",
                    dir.display()
                ));
            }
            Ok(_) => {}
            // The member could not create its socket at this path. It works without it.
            Err(_) if places.record().exists() => {}
            Err(error) => return Err(format!("stat {}: {}", db.display(), gotext::io_error(&error))),
        }
        wait_until_free(&places.lock(), timeout)
            .map_err(|error| format!("lock {}: {}", places.member.display(), gotext::io_error(&error)))?;
        let (data, disk) = DataDir::open(places.clone()).map_err(|error| format!("{error:#}"))?;
        let member_id = match disk {
            Disk::Own(founding) => founding.identity.member_id,
            _ => return Err(format!("{} has no data of a member", dir.display())),
        };
        let state = recovery::inspect_state(&places, member_id, Options::new(&places.state))
            .map_err(|error| format!("{error:#}; {}", places.if_damaged()))?;
        let (state, reader) = state.open().map_err(|error| error.to_string())?;
        Ok(Self { reader, state, data })
    }

    /// The directory of the state.
    pub fn path(&self) -> PathBuf {
        self.data.places().state.clone()
    }

    /// Closes the state, then releases the lock.
    pub fn close(self) {
        drop((self.reader, self.state));
        drop(self.data);
    }
}

impl std::fmt::Debug for Directory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Directory").field("data", &self.data).finish_non_exhaustive()
    }
}

/// Waits for up to `timeout` until nobody holds the lock. Does not keep the lock: `DataDir::open` takes it.
pub(crate) fn wait_until_free(lock: &Path, timeout: Option<Duration>) -> io::Result<()> {
    // NFS gives an exclusive lock only to a file that is open for writing.
    let file = match File::options().write(true).open(lock) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    let start = Instant::now();
    loop {
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(()),
            Err(Errno::WOULDBLOCK) => {}
            Err(error) => return Err(error.into()),
        }
        if timeout.is_some_and(|timeout| start.elapsed() >= timeout) {
            // `DataDir::open` then reports who holds the lock.
            return Ok(());
        }
        thread::sleep(PAUSE);
    }
}
