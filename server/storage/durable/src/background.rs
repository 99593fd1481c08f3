//! Syncs a file while its writer goes on. On a disk with slow syncs, several of them then take the time of one.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// A sync of all bytes that were written to a file before it began.
#[derive(Debug)]
pub struct Syncing(Progress);

#[derive(Debug)]
enum Progress {
    Running(JoinHandle<io::Result<Duration>>),
    Ended(io::Result<Duration>),
}

impl Syncing {
    /// Begins the sync. If the system refuses a thread, this also waits for it.
    pub fn begin(file: &Arc<File>) -> Self {
        let in_thread = Arc::clone(file);
        match Builder::new().name("file-sync".to_owned()).spawn(move || timed_sync(&in_thread)) {
            Ok(thread) => Self(Progress::Running(thread)),
            Err(_) => Self(Progress::Ended(timed_sync(file))),
        }
    }

    /// Waits for the end, and returns the time that the sync took.
    ///
    /// # Errors
    /// If the disk fails. The content of the file is then unknown.
    pub fn wait(self) -> io::Result<Duration> {
        match self.0 {
            Progress::Running(thread) => thread.join().expect("a sync does not panic"),
            Progress::Ended(result) => result,
        }
    }
}

fn timed_sync(file: &File) -> io::Result<Duration> {
    let began = Instant::now();
    file.sync_data()?;
    Ok(began.elapsed())
}
