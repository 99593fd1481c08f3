//! The simulated disk: its effect on files, and on members that use it.

mod files;
mod members;
mod procedures;
mod shares;

use jepsen::disk::{Disk, NameSync};
use tests::skipped;

/// An empty disk; `None`, and a message about a skipped test, if FUSE is not available.
fn disk(names: NameSync) -> Option<Disk> {
    match Disk::mount(names) {
        Ok(disk) => Some(disk),
        Err(why) => {
            skipped("a simulated disk", &format!("{why:#}"));
            None
        }
    }
}
