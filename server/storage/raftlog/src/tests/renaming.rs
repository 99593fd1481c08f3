//! The segments get their present suffix.

use std::sync::Arc;

use numbering::LogPosition;

use super::{entry, filled, small};
use crate::fake::{End, FakeDisk, Fault};
use crate::{Log, NoObserver};

fn old_names(disk: &FakeDisk) -> usize {
    disk.files().iter().filter(|(name, _)| name.ends_with(".log")).count()
}

#[test]
fn a_power_cut_at_any_step_loses_no_entry_and_the_next_start_goes_on() {
    for (seed, steps) in (0..4).flat_map(|seed| (0..30).map(move |steps| (seed, steps))) {
        let disk = FakeDisk::new(seed);
        let written = FakeDisk::new(seed);
        drop(filled(&written, small(), 100));
        for (name, _) in written.files().into_iter().filter(|(name, _)| name.ends_with(".seg")) {
            disk.put(&name.replace(".seg", ".log"), written.content(&name));
        }
        assert_eq!(old_names(&disk), 3);
        disk.arm(steps, Fault::Death);
        drop(Log::open_manual(Arc::new(disk.clone()), small(), Arc::new(NoObserver)));
        assert!(disk.disarm() || steps < 29, "there are more steps");
        let disk = disk.restart(End::PowerCut);
        let log = Log::open_manual(Arc::new(disk.clone()), small(), Arc::new(NoObserver)).expect("opens");
        let expected: Vec<_> = (0..100).map(|index| entry(1, index)).collect();
        assert_eq!(
            log.read(LogPosition::FIRST..LogPosition::new(100), usize::MAX).expect("readable"),
            expected
        );
        assert_eq!(old_names(&disk), 0);
    }
}
