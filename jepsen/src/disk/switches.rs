//! The faults of a disk: it is full, is slow, hangs or fails.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::stopwatch::nanos;

type Request = Box<dyn FnOnce() + Send>;

/// The owner of the disk sets the faults, and the file system checks them.
#[derive(Default)]
pub struct Switches {
    full: AtomicBool,
    /// Bytes that still fit on a full disk.
    free_space: AtomicU64,
    failing: AtomicBool,
    is_share: AtomicBool,
    lacks_folder_syncs: AtomicBool,
    /// The syncs that succeed before the disk fails. `None`: all.
    syncs_left: Mutex<Option<u64>>,
    refused: AtomicU64,
    sync_time_ns: AtomicU64,
    hang: Mutex<Hang>,
}

#[derive(Default)]
struct Hang {
    on: bool,
    /// Waiting requests, in order of arrival.
    waiting: Vec<Request>,
}

impl Switches {
    pub fn set_full(&self, full: bool) {
        self.free_space.store(0, Ordering::Relaxed);
        self.full.store(full, Ordering::Relaxed);
    }

    /// From now on only this many bytes fit, plus the space that removed data frees.
    pub fn set_free_space(&self, bytes: u64) {
        self.set_full(true);
        self.free_space.store(bytes, Ordering::Relaxed);
    }

    /// Takes all free space of a full disk beyond this many bytes.
    pub fn limit_free_space(&self, bytes: u64) {
        self.free_space.fetch_min(bytes, Ordering::Relaxed);
    }

    /// Takes space for `wanted` bytes, or as much as is left; gives the number of bytes.
    pub fn take_space(&self, wanted: u64) -> u64 {
        if !self.is_full() {
            return wanted;
        }
        let taken = self.free_space().min(wanted);
        self.free_space.fetch_sub(taken, Ordering::Relaxed);
        taken
    }

    /// Returns the space of removed data.
    pub fn return_space(&self, bytes: u64) {
        if self.is_full() {
            self.free_space.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    pub fn free_space(&self) -> u64 {
        self.free_space.load(Ordering::Relaxed)
    }

    pub fn become_share(&self, can_sync_folders: bool) {
        self.is_share.store(true, Ordering::Relaxed);
        self.lacks_folder_syncs.store(!can_sync_folders, Ordering::Relaxed);
    }

    pub fn is_share(&self) -> bool {
        self.is_share.load(Ordering::Relaxed)
    }

    pub fn lacks_folder_syncs(&self) -> bool {
        self.lacks_folder_syncs.load(Ordering::Relaxed)
    }

    pub fn set_failing(&self, failing: bool) {
        self.failing.store(failing, Ordering::Relaxed);
    }

    pub fn fail_after(&self, syncs: u64) {
        *self.syncs_left.lock().expect("the lock is not poisoned") = Some(syncs);
    }

    /// Counts a sync before it is done. If it is one too many, the disk fails from now on.
    pub fn count_sync(&self) {
        let mut left = self.syncs_left.lock().expect("the lock is not poisoned");
        if *left == Some(0) {
            self.set_failing(true);
        }
        *left = left.and_then(|left| left.checked_sub(1));
    }

    pub fn set_sync_time(&self, time: Duration) {
        self.sync_time_ns.store(nanos(time), Ordering::Relaxed);
    }

    pub fn sync_time(&self) -> Duration {
        Duration::from_nanos(self.sync_time_ns.load(Ordering::Relaxed))
    }

    pub fn is_hanging(&self) -> bool {
        self.hang().on
    }

    pub fn set_hanging(&self, hanging: bool) {
        let mut hang = self.hang();
        hang.on = hanging;
        if !hanging {
            let waiting = std::mem::take(&mut hang.waiting);
            drop(hang);
            for request in waiting {
                request();
            }
        }
    }

    pub fn clear(&self) {
        self.set_full(false);
        self.set_failing(false);
        self.set_sync_time(Duration::ZERO);
        self.set_hanging(false);
    }

    /// Executes a request now, or when the disk no longer hangs.
    pub fn when_not_hanging(&self, request: impl FnOnce() + Send + 'static) {
        let mut hang = self.hang();
        if hang.on {
            hang.waiting.push(Box::new(request));
        } else {
            drop(hang);
            request();
        }
    }

    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    pub fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Relaxed)
    }

    pub fn refuse(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    pub fn waiting(&self) -> usize {
        self.hang().waiting.len()
    }

    fn hang(&self) -> MutexGuard<'_, Hang> {
        self.hang.lock().expect("the lock is not poisoned")
    }
}
