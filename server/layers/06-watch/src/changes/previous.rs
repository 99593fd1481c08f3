//! Reads the records for `prev_kv` before their changes are delivered, without the table's mutex.
//!
//! A previous record may be old, and then it is on disk. One thread that waits for each record in turn cannot keep up with
//! the writes. So further threads help as soon as a read has waited.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base::threads;
use parking_lot::Mutex;
use state::Fault;

use super::Change;
use super::store::View;

/// The most changes whose previous records are read together.
pub const CHANGES_MAX: usize = 2048;
/// A longer read has probably waited for the disk. A wrong guess only costs the start of some threads.
const CACHED_READ_MAX: Duration = Duration::from_micros(200);
/// The most threads that help.
const HELPERS_MAX: usize = 15;
/// Many records are cached. So each further thread needs this many changes.
const CHANGES_PER_HELPER: usize = 4;

/// Reads the previous records of the first changes, until the records have about `bytes_max` bytes. The other changes read
/// theirs when they are encoded.
pub fn read(changes: Vec<&mut Change>, view: &dyn View, bytes_max: usize) -> Result<(), Fault> {
    let unread = Mutex::new(changes.into_iter());
    let bytes = AtomicUsize::new(0);
    let read_next = || {
        let next = unread.lock().next().filter(|_| bytes.load(Ordering::Relaxed) < bytes_max);
        let Some(change) = next else { return Ok(false) };
        match change.read_previous(view) {
            // The change meets the block again when it is encoded, and that ends only its own watchers.
            Err(fault) if fault.is_bad_block() => {}
            read => drop(bytes.fetch_add(read?, Ordering::Relaxed)),
        }
        Ok(true)
    };
    let mut began = Instant::now();
    while read_next()? {
        let took = std::mem::replace(&mut began, Instant::now()).elapsed();
        let helpers = (unread.lock().len() / CHANGES_PER_HELPER).min(HELPERS_MAX);
        if took > CACHED_READ_MAX && helpers > 0 {
            return threads::together("watch-read", helpers, || {
                while read_next()? {}
                Ok(())
            });
        }
    }
    Ok(())
}
