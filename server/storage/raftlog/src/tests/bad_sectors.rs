//! An unreadable sector is damage, and never a torn tail.

use std::sync::Arc;

use numbering::LogPosition;

use super::{filled, small};
use crate::fake::{FakeDisk, Fault};
use crate::{Error, Inspection};

#[test]
fn each_unreadable_page_costs_nothing_or_is_reported() {
    // The last segment has one entry, a few, or many.
    for count in [36, 40, 70] {
        let sound = FakeDisk::new(0);
        filled(&sound, small(), count).close().expect("closes");
        let segments = sound.files().into_iter().filter(|(name, _)| crate::is_segment(name));
        for (name, at) in
            segments.flat_map(|(name, len)| (0..len).step_by(4096).map(move |at| (name.clone(), at)))
        {
            let disk = FakeDisk::new(0);
            sound.files().iter().for_each(|(name, _)| disk.put(name, sound.content(name)));
            disk.break_sector(&name, at);
            let log = Inspection::read(Arc::new(disk), None, None).expect("readable");
            let is_reported = log.damage().is_some_and(|damage| damage.lacks_entries || damage.hides_end);
            let has_all = log.state().last.is_some_and(|last| last.position + 1 == LogPosition::new(count));
            assert!(is_reported || has_all, "{count} entries, {name} at {at}");
        }
    }
}

#[test]
fn a_read_that_fails_once_is_no_damage() {
    let disk = FakeDisk::new(0);
    filled(&disk, small(), 70).close().expect("closes");
    for steps in 0..30 {
        disk.arm(steps, Fault::Io);
        match Inspection::read(Arc::new(disk.clone()), None, None) {
            Ok(log) => assert!(log.damage().is_none() && !log.is_torn(), "{steps}"),
            Err(error) => assert!(matches!(error, Error::Io { .. }), "{error}"),
        }
    }
}
