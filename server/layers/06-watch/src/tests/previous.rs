//! Previous records on a slow disk.

use std::sync::atomic::AtomicUsize;

use parking_lot::Condvar;

use super::*;

/// So few changes fit into one step of a sweep.
const KEYS: usize = 6;

/// Overwrites some keys for a watch with `prev_kv`, which is synced or catches up. `read` runs before each read of a previous
/// record. Returns the number of reads.
fn overwrite(from_past: bool, prev_kv: bool, read: impl Fn(&Shared) + Send + Sync + 'static) -> usize {
    let mut bench = Bench::new(Options::default());
    let changes = Vec::from_iter((0..KEYS).map(|key| (key.to_string().into(), Some("v".into()))));
    let mut client = Client::new(&bench.shared);
    let create = Create { prev_kv, ..watch(all(), 3) };
    bench.apply(&changes);
    if from_past {
        bench.apply(&changes);
        client.create(create);
    } else {
        client.create(create);
        bench.apply(&changes);
    }
    let shared = Arc::downgrade(&bench.shared);
    let reads = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&reads);
    bench.store.0.lock().before_previous = Some(Arc::new(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        read(&shared.upgrade().unwrap());
    }));
    bench.dispatcher.step().unwrap();
    bench.catch_up();
    while let Some(item) = client.next() {
        client.check(&bench.store, item);
    }
    let events = &client.watches[&0].got;
    assert_eq!(events.iter().filter(|event| event.prev_kv.is_some() == prev_kv).count(), KEYS);
    reads.load(Ordering::Relaxed)
}

/// Regression: while one watcher caught up, all others waited for the disk.
#[test]
fn the_table_is_free_during_the_reads() {
    for from_past in [false, true] {
        assert_eq!(overwrite(from_past, true, |shared| assert!(!shared.table.is_locked())), KEYS);
        assert_eq!(overwrite(from_past, false, |_| ()), 0);
    }
}

/// Regression: one thread waited for each record in turn.
#[test]
fn reads_overlap_after_a_slow_one() {
    for from_past in [false, true] {
        let begun = Mutex::new(0);
        let changed = Condvar::new();
        overwrite(from_past, true, move |_| {
            let mut begun = begun.lock();
            *begun += 1;
            changed.notify_all();
            match *begun {
                1 => thread::sleep(Duration::from_millis(2)),
                2 => {
                    changed.wait_for(&mut begun, Duration::from_secs(60));
                    assert!(*begun > 2, "no other read has begun");
                }
                _ => {}
            }
        });
    }
}
