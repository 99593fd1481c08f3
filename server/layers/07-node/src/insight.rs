//! Shows the busiest prefixes and clients, and the largest prefixes: the service `quorate.Insight`.
//!
//! While no client asks, a write and a read only check a flag. After a request, the member counts changes and reads for
//! the requested [`Split`], until no client has asked for a minute. The memory is limited, however many keys there are:
//! it is a few [`Sketch`]es. Each process has its own counts. They are not part of the state.
//!
//! The load of the last minutes ([`history`]) and the condition of the host ([`host`]) are always recorded. This costs one
//! look at the metrics every five seconds.

pub mod certificates;
pub mod history;
pub mod host;
mod latest;
pub(super) mod report;
mod sketch;
mod split;
mod survey;
mod tree;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use base::clock::unix_time;
pub use latest::Latest;
use parking_lot::Mutex;
use proto::insight::Sizes;
pub use sketch::{Counted, Sketch};
pub use split::Split;
use state::Block;

use crate::reads::long_read::blocking;
use crate::{Node, read_failure};

/// The number of items that each sketch has at most.
const PREFIXES_MAX: usize = 256;
/// Splits that are counted at the same time.
const VIEWERS_MAX: usize = 4;
/// Counting ends when no client has asked for this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How long other viewers get the same sizes. An operator who has deleted keys must see that at the next look.
const SIZES_AGE_MAX: Duration = Duration::from_millis(500);
/// How long a request waits for a survey. The survey goes on afterwards, and a later request gets its result.
const SIZES_PATIENCE: Duration = Duration::from_millis(400);

/// The counts of this process.
pub static INSIGHT: LazyLock<Insight> = LazyLock::new(Insight::new);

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
    /// The certificates that clients present.
    pub client_certificates: certificates::ClientCertificates,
    /// True until the member serves clients.
    is_starting: AtomicBool,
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
    users: Sketch,
    addresses: Sketch,
    sizes: Latest<Sizes>,
}

/// The counts for one split.
#[derive(Default)]
pub struct Counts {
    /// The time of these counts, since the start of the process.
    pub at: Duration,
    /// When counting began, since the start of the process.
    pub since: Duration,
    /// The prefixes with the most changes.
    pub changed: Vec<Counted>,
    /// The prefixes with the most reads.
    pub read: Vec<Counted>,
    /// The users with the most calls.
    pub users: Vec<Counted>,
    /// The IP addresses with the most calls, as text.
    pub addresses: Vec<Counted>,
    /// The last sizes for this split: see [`Node::sizes`].
    pub sizes: Latest<Sizes>,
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
            client_certificates: certificates::ClientCertificates::default(),
            is_starting: AtomicBool::new(false),
            snapshot_sent: AtomicU64::new(0),
        }
    }

    /// The time since the process began.
    pub fn running(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns true until the member serves clients.
    pub fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Relaxed)
    }

    /// Records the beginning or the end of the member's start.
    pub fn set_starting(&self, is_starting: bool) {
        self.is_starting.store(is_starting, Ordering::Relaxed);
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
        if self.is_counting() {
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
        if self.is_counting() {
            self.count_read(key);
        }
    }

    #[cold]
    fn count_read(&self, key: &[u8]) {
        for viewer in self.viewers.lock().iter_mut() {
            viewer.read.add(viewer.split.prefix(key), 1, 0);
        }
    }

    /// Returns true while a client asks for the counts.
    pub fn is_counting(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Counts a call. `address` is `None` for a Unix socket.
    pub fn called(&self, user: Option<&str>, address: Option<IpAddr>) {
        let address = address.map_or_else(|| "unix".to_owned(), |address| address.to_string());
        let mut viewers = self.viewers.lock();
        self.forget(&mut viewers, Instant::now());
        for viewer in viewers.iter_mut() {
            viewer.addresses.add(address.as_bytes(), 1, 0);
            if let Some(user) = user {
                viewer.users.add(user.as_bytes(), 1, 0);
            }
        }
    }

    /// The counts for a split, with at most `max` prefixes of each kind. Starts to count if necessary, and if `max` is
    /// not 0. `None` if too many other splits are counted.
    pub fn counts(&self, split: &Split, max: usize) -> Option<Counts> {
        let now = Instant::now();
        if max == 0 {
            let at = now.duration_since(self.began);
            return Some(Counts { at, since: at, ..Counts::default() });
        }
        let mut viewers = self.viewers.lock();
        self.forget(&mut viewers, now);
        let known = viewers.iter().position(|viewer| viewer.split == *split);
        let at = match known {
            Some(at) => at,
            None if viewers.len() == VIEWERS_MAX => return None,
            None => {
                viewers.push(Viewer {
                    split: split.clone(),
                    since: now,
                    asked: now,
                    changed: Sketch::new(PREFIXES_MAX),
                    read: Sketch::new(PREFIXES_MAX),
                    users: Sketch::new(PREFIXES_MAX),
                    addresses: Sketch::new(PREFIXES_MAX),
                    sizes: Latest::default(),
                });
                self.wanted.store(true, Ordering::Relaxed);
                viewers.len() - 1
            }
        };
        let viewer = &mut viewers[at];
        viewer.asked = now;
        Some(Counts {
            at: now.duration_since(self.began),
            since: viewer.since.duration_since(self.began),
            changed: viewer.changed.top(max),
            read: viewer.read.top(max),
            users: viewer.users.top(max),
            addresses: viewer.addresses.top(max),
            sizes: viewer.sizes.clone(),
        })
    }

    /// Removes the splits that no client has asked for lately.
    fn forget(&self, viewers: &mut Vec<Viewer>, now: Instant) {
        viewers.retain(|viewer| now.saturating_duration_since(viewer.asked) < IDLE_MAX);
        self.wanted.store(!viewers.is_empty(), Ordering::Relaxed);
    }
}

impl Node {
    /// The sizes by prefix, from `last` or from a new survey. `None`: the first survey still runs, or the last one has failed.
    pub async fn sizes(&self, last: &Latest<Sizes>, split: Split) -> Option<Arc<Sizes>> {
        let view = self.serializable_view();
        let measure = move || {
            let at_nanos = nanos(INSIGHT.running());
            let sizes = view.scales()?.map(|mut scales| survey::survey(&mut scales, &split)).transpose()?;
            Ok(sizes.map(|sizes| Sizes { at_nanos, ..sizes }))
        };
        let work = async { blocking(measure).await.map_err(read_failure).ok().flatten() };
        last.get(SIZES_AGE_MAX, SIZES_PATIENCE, work).await
    }
}

/// A time as the messages of `quorate.Insight` have it.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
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
    fn calls_are_counted_by_user_and_by_address() {
        let insight = Insight::new();
        let split = Split::new(b"/", 1).expect("within bounds");
        assert!(insight.counts(&split, 9).is_some());
        let address = Some([10, 0, 0, 7].into());
        insight.called(Some("alice"), address);
        insight.called(None, address);
        insight.called(Some("alice"), None);
        let counts = insight.counts(&split, 9).expect("the same split");
        assert_eq!(of(&counts.users), [("alice", 2, 0)]);
        assert_eq!(of(&counts.addresses), [("10.0.0.7", 2, 0), ("unix", 1, 0)]);
    }
}
