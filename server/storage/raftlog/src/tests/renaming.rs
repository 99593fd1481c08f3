//! The segments get their present suffix.

use std::sync::Arc;

use numbering::LogPosition;

use super::{entry, filled, small};
use crate::fake::{End, FakeDisk, Fault};
use crate::{Log, NoObserver, Options};

fn old_names(disk: &FakeDisk) -> usize {
    disk.files().iter().filter(|(name, _)| name.ends_with(".log")).count()
}

#[test]
fn a_power_cut_at_any_step_loses_no_entry_and_the_next_start_goes_on() {
    for (seed, steps) in (0..4).flat_map(|seed| (0..10).map(move |steps| (seed, steps))) {
        let disk = FakeDisk::new(seed);
        let log = filled(&disk, Options { keeps_old_names: true, ..small() }, 100);
        assert_eq!(old_names(&disk), 3);
        disk.arm(steps, Fault::Death);
        log.rename_segments(Box::new(drop)).expect("accepted");
        log.run_pending();
        if disk.disarm() {
            log.append((100..300).map(|index| entry(1, index)).collect(), Box::new(drop)).expect("accepted");
            log.run_pending();
            assert_eq!(old_names(&disk), 0);
        } else {
            assert!(steps < 9, "there are more steps");
        }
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
