//! Shows which prefixes of keys are changed and read most, and which are the largest: the service `quorate.Insight`.
//!
//! While no client asks, a write and a read only check a flag. After a request, the member counts changes and reads for
//! the requested [`Split`], until no client has asked for a minute. The memory is limited, however many keys there are:
//! it is a few [`Sketch`]es. Each process has its own counts. They are not part of the state.
//!
//! A read never waits for the lock of the counts. If the lock is held, the thread adds the read to its next one.
//!
//! The load of the last minutes ([`history`]) and the condition of the host ([`host`]) are always recorded. This costs one
//! look at the metrics every five seconds.

pub mod history;
pub mod host;
pub(super) mod report;
mod sketch;
mod split;
mod survey;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use base::clock::unix_time;
use parking_lot::Mutex;
pub use sketch::{Counted, Sketch};
pub use split::Split;
use state::cancel::is_wanted;
use state::{Block, Fault, View};
pub use survey::{Largest, Size, end_of, keys_from, survey};

/// The number of prefixes that each sketch and each survey has at most.
const PREFIXES_MAX: usize = 256;
/// Splits that are counted at the same time.
const VIEWERS_MAX: usize = 4;
/// Counting ends when no client has asked for this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How old the sizes by prefix may be, because a survey costs time.
const SIZES_AGE_MAX: Duration = Duration::from_secs(5);

/// The counts of this process.
pub static INSIGHT: LazyLock<Insight> = LazyLock::new(Insight::new);

thread_local! {
    /// Reads of this thread that are not counted yet.
    static UNCOUNTED: Cell<u64> = const { Cell::new(0) };
}

/// Counts changes and reads by prefix, while clients ask for the counts.
pub struct Insight {
    began: Instant,
    /// True if `viewers` is not empty.
    wanted: AtomicBool,
    viewers: Mutex<Vec<Viewer>>,
    /// The load of the last minutes.
    pub history: history::History,
    /// The last known condition of the host.
    pub condition: Mutex<host::Condition>,
    /// The last known condition of the archive.
    pub archive: Mutex<Option<proto::insight::Archive>>,
    /// The last comparison with etcd.
    pub following: Mutex<proto::insight::Following>,
    /// The removed members that have reported entries which this member lacks.
    pub removed_with_other_entries: Mutex<BTreeSet<u64>>,
    /// The reason why `member/snap/db` does not have the data. Empty: there is none.
    pub database_file_obstacle: Mutex<String>,
    /// When a client last received a whole snapshot, in seconds since 1970; 0: never.
    snapshot_sent: AtomicU64,
}

/// The counts for one split that clients ask for.
struct Viewer {
    split: Split,
    since: Instant,
    asked: Instant,
    changed: Sketch,
    read: Sketch,
    sizes: Option<Sizes>,
}

/// Sizes by prefix, and the time of the survey.
#[derive(Debug, Clone)]
pub struct Sizes {
    /// The time of the survey, since the start of the process.
    pub at: Duration,
    /// The largest prefixes.
    pub largest: Largest,
}

/// The counts for one split.
#[derive(Debug)]
pub struct Counts {
    /// The time of these counts, since the start of the process.
    pub at: Duration,
    /// When counting began, since the start of the process.
    pub since: Duration,
    /// The prefixes with the most changes.
    pub changed: Vec<Counted>,
    /// The prefixes with the most reads.
    pub read: Vec<Counted>,
    /// The sizes by prefix. `None` if there are none, or if they are too old.
    pub sizes: Option<Sizes>,
}

impl Insight {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            wanted: AtomicBool::new(false),
            viewers: Mutex::default(),
            history: history::History::default(),
            condition: Mutex::default(),
            archive: Mutex::default(),
            removed_with_other_entries: Mutex::default(),
            database_file_obstacle: Mutex::default(),
            following: Mutex::default(),
            snapshot_sent: AtomicU64::new(0),
        }
    }

    /// The time since the process began.
    pub fn running(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records that a client has received a whole snapshot.
    pub fn record_snapshot(&self) {
        self.snapshot_sent.store(unix_time().as_secs(), Ordering::Relaxed);
    }

    /// When a client last received a whole snapshot, in seconds since 1970; 0: never.
    pub fn snapshot_sent(&self) -> u64 {
        self.snapshot_sent.load(Ordering::Relaxed)
    }

    /// Counts changes that were applied.
    pub fn changed(&self, blocks: &[Block]) {
        if self.wanted.load(Ordering::Relaxed) {
            self.count_changes(blocks);
        }
    }

    #[cold]
    fn count_changes(&self, blocks: &[Block]) {
        let mut viewers = self.viewers.lock();
        self.forget(&mut viewers, Instant::now());
        for viewer in viewers.iter_mut() {
            for event in blocks.iter().flat_map(|block| &block.events) {
                // The record contains the key.
                viewer.changed.add(viewer.split.prefix(&event.key), 1, event.kv.len() as u64);
            }
        }
    }

    /// Counts a read that starts at this key.
    pub fn read(&self, key: &[u8]) {
        if self.wanted.load(Ordering::Relaxed) {
            self.count_read(key);
        }
    }

    #[cold]
    fn count_read(&self, key: &[u8]) {
        let times = UNCOUNTED.get() + 1;
        let Some(mut viewers) = self.viewers.try_lock() else { return UNCOUNTED.set(times) };
        UNCOUNTED.set(0);
        for viewer in viewers.iter_mut() {
            viewer.read.add(viewer.split.prefix(key), times, 0);
        }
    }

    /// The counts for a split, with at most `max` prefixes of each kind. Starts to count if necessary, and if `max` is
    /// not 0. `None` if too many other splits are counted.
    pub fn counts(&self, split: &Split, max: usize) -> Option<Counts> {
        let now = Instant::now();
        if max == 0 {
            let at = now.duration_since(self.began);
            return Some(Counts { at, since: at, changed: Vec::new(), read: Vec::new(), sizes: None });
        }
        let mut viewers = self.viewers.lock();
        self.forget(&mut viewers, now);
        let known = viewers.iter().position(|viewer| viewer.split == *split);
        let at = match known {
            Some(at) => at,
            None if viewers.len() == VIEWERS_MAX => return None,
            None => {
                let changed = Sketch::new(PREFIXES_MAX);
                let read = Sketch::new(PREFIXES_MAX);
                viewers.push(Viewer {
                    split: split.clone(),
                    since: now,
                    asked: now,
                    changed,
                    read,
                    sizes: None,
                });
                self.wanted.store(true, Ordering::Relaxed);
                viewers.len() - 1
            }
        };
        let viewer = &mut viewers[at];
        viewer.asked = now;
        let at = now.duration_since(self.began);
        let sizes = viewer.sizes.clone().filter(|sizes| at.saturating_sub(sizes.at) < SIZES_AGE_MAX);
        Some(Counts {
            at,
            since: viewer.since.duration_since(self.began),
            changed: viewer.changed.top(max),
            read: viewer.read.top(max),
            sizes,
        })
    }

    /// Measures the sizes by prefix. Remembers them if the split is counted.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn measure(&self, view: &View, split: &Split) -> Result<Sizes, Fault> {
        let sizes = Sizes { at: self.began.elapsed(), largest: survey(view, split, PREFIXES_MAX)? };
        let mut viewers = self.viewers.lock();
        // If the client has disconnected, the survey ended early and is incomplete.
        if is_wanted()
            && let Some(viewer) = viewers.iter_mut().find(|viewer| viewer.split == *split)
        {
            viewer.sizes = Some(sizes.clone());
        }
        Ok(sizes)
    }

    /// Removes the splits that no client has asked for lately.
    fn forget(&self, viewers: &mut Vec<Viewer>, now: Instant) {
        viewers.retain(|viewer| now.saturating_duration_since(viewer.asked) < IDLE_MAX);
        self.wanted.store(!viewers.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use state::Event;

    use super::*;

    fn block(keys: &[&'static str]) -> Block {
        let event = |key: &&'static str| Event {
            key: (*key).into(),
            kv: vec![0; 10].into(),
            delete: false,
            previous: None,
            previous_len: 0,
        };
        Block { revision: 2, events: keys.iter().map(event).collect() }
    }

    fn of(counted: &[Counted]) -> Vec<(&str, u64, u64)> {
        let text = |item| std::str::from_utf8(item).expect("text");
        counted.iter().map(|counted| (text(&counted.item), counted.count, counted.bytes)).collect()
    }

    #[test]
    fn nothing_is_counted_until_a_client_asks() {
        let insight = Insight::new();
        let split = Split::new(b"/", 1).expect("within bounds");
        insight.changed(&[block(&["/a/1"])]);
        insight.read(b"/a/1");
        let counts = insight.counts(&split, 9).expect("the first split");
        assert_eq!((of(&counts.changed), of(&counts.read)), (vec![], vec![]));
        insight.changed(&[block(&["/a/1", "/b/1"]), block(&["/a/2"])]);
        insight.read(b"/b/");
        let counts = insight.counts(&split, 9).expect("the same split");
        assert_eq!(of(&counts.changed), [("/a/", 2, 20), ("/b/", 1, 10)]);
        assert_eq!(of(&counts.read), [("/b/", 1, 0)]);
        let other = insight.counts(&Split::new(b"/", 2).expect("within bounds"), 9).expect("a second split");
        assert_eq!(of(&other.changed), []);
    }

    #[test]
    fn counting_ends_when_no_client_asks() {
        let insight = Insight::new();
        let split = |depth| Split::new(b"/", depth).expect("within bounds");
        for depth in 1..=VIEWERS_MAX {
            assert!(insight.counts(&split(depth), 9).is_some());
        }
        assert!(insight.counts(&split(VIEWERS_MAX + 1), 9).is_none());
        let later = Instant::now() + IDLE_MAX;
        insight.forget(&mut insight.viewers.lock(), later);
        assert!(!insight.wanted.load(Ordering::Relaxed));
        assert!(insight.counts(&split(VIEWERS_MAX + 1), 9).is_some());
    }

    #[test]
    fn a_read_that_cannot_be_counted_is_carried_over() {
        let insight = Insight::new();
        let split = Split::new(b"/", 1).expect("within bounds");
        assert!(insight.counts(&split, 9).is_some());
        let held = insight.viewers.lock();
        insight.read(b"/a/1");
        insight.read(b"/a/1");
        drop(held);
        insight.read(b"/b/1");
        assert_eq!(of(&insight.counts(&split, 9).expect("the same split").read), [("/b/", 3, 0)]);
    }
}
