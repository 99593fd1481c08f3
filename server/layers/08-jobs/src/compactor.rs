//! Auto-compaction.
//!
//! Only the leader compacts, so that a cluster compacts once. Two modes are
//! etcd's: `periodic` keeps all revisions of a period, `revision` keeps a fixed
//! number of them. The mode `growth` compacts when old revisions need too much space.

use std::collections::VecDeque;
use std::time::Duration;

use base::shutdown::stopped;
use config::AutoCompaction;
use node::{Encoded, Failure, Node};
use proto::command::command::Op;
use proto::etcdserverpb as pb;
use state::Refusal;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

const HOUR: Duration = Duration::from_secs(3600);
/// The polling interval of the mode `revision`.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The polling interval of the mode `growth`.
const GROWTH_INTERVAL: Duration = Duration::from_secs(30);
/// The mode `growth` keeps the revisions of this many polling intervals. A watcher that was disconnected for a moment
/// finds all events since then.
const GROWTH_KEPT: usize = 10;
/// The mode `growth` reads the whole index to measure the old revisions. The pause after a measurement is at least this
/// many times as long as the measurement.
const PAUSE_FACTOR: u32 = 20;

/// Decides when to compact, and to which revision.
#[derive(Debug)]
enum Plan {
    Periodic(Periodic),
    Revision { keep: i64, last: i64 },
    Growth(Growth),
}

#[derive(Debug)]
struct Growth {
    percent: i64,
    /// The revision at each poll, the oldest first.
    samples: VecDeque<i64>,
    last: i64,
    /// The earliest time of the next measurement.
    paused_until: Instant,
}

impl Growth {
    fn new(percent: i64, now: Instant) -> Self {
        Self { percent, samples: VecDeque::new(), last: 0, paused_until: now }
    }

    /// Returns the revision up to which a compaction is allowed. [`Growth::is_needed`] decides about it.
    fn poll(&mut self, revision: i64) -> Option<i64> {
        self.samples.push_back(revision);
        if self.samples.len() > GROWTH_KEPT + 1 {
            self.samples.pop_front();
        }
        let oldest = self.samples[0];
        (self.samples.len() > GROWTH_KEPT && oldest > self.last).then_some(oldest)
    }

    /// Returns true if the old revisions exceed their share, or if the quota is nearly reached.
    async fn is_needed(&mut self, node: &Node) -> bool {
        if node.quota().is_nearly_reached() {
            return true;
        }
        let began = Instant::now();
        if began < self.paused_until {
            return false;
        }
        let measured = node.read_whole(|reader| reader.view().live_and_superseded_bytes()).await;
        self.paused_until = Instant::now() + began.elapsed() * PAUSE_FACTOR;
        measured
            .inspect_err(|failure| warn!(%failure, "cannot measure the size of old revisions"))
            .is_ok_and(|(live, superseded)| superseded > live.saturating_mul(self.percent) / 100)
    }
}

#[derive(Debug)]
struct Periodic {
    period: Duration,
    /// The current revision at each poll, the oldest first.
    samples: VecDeque<i64>,
    /// The time of the last successful compaction. Before the first one, the time of the start.
    since: Instant,
    last: i64,
    compacted_once: bool,
}

impl Periodic {
    fn new(period: Duration, now: Instant) -> Self {
        Self { period, samples: VecDeque::new(), since: now, last: 0, compacted_once: false }
    }

    /// The polling interval: a tenth of the period, but at most six minutes.
    fn interval(&self) -> Duration {
        self.period.min(HOUR) / 10
    }

    /// The number of polling intervals in one period.
    fn intervals_per_period(&self) -> usize {
        let interval = self.interval().as_nanos().max(1);
        usize::try_from(self.period.as_nanos() / interval).unwrap_or(usize::MAX).max(1)
    }

    fn poll(&mut self, now: Instant, revision: i64) -> Option<i64> {
        self.samples.push_back(revision);
        // One more sample than intervals: so the oldest one is a whole period old.
        if self.samples.len() > self.intervals_per_period() + 1 {
            self.samples.pop_front();
        }
        let due = if self.compacted_once { self.period.min(HOUR) } else { self.period };
        let oldest = *self.samples.front().expect("just pushed");
        (now.duration_since(self.since) >= due && oldest != self.last).then_some(oldest)
    }

    fn done(&mut self, now: Instant, revision: i64) {
        self.since = now;
        self.last = revision;
        self.compacted_once = true;
    }
}

impl Plan {
    fn new(kept: AutoCompaction, now: Instant) -> Self {
        match kept {
            AutoCompaction::Periodic(period) => Self::Periodic(Periodic::new(period, now)),
            AutoCompaction::Revision(keep) => Self::Revision { keep, last: 0 },
            AutoCompaction::Growth(percent) => Self::Growth(Growth::new(percent, now)),
        }
    }

    fn interval(&self) -> Duration {
        match self {
            Self::Periodic(periodic) => periodic.interval(),
            Self::Revision { .. } => REVISION_INTERVAL,
            Self::Growth(_) => GROWTH_INTERVAL,
        }
    }

    fn poll(&mut self, now: Instant, revision: i64) -> Option<i64> {
        match self {
            Self::Periodic(periodic) => periodic.poll(now, revision),
            Self::Revision { keep, last } => {
                let target = revision - *keep;
                (target > 0 && target != *last).then_some(target)
            }
            Self::Growth(growth) => growth.poll(revision),
        }
    }

    fn done(&mut self, now: Instant, revision: i64) {
        match self {
            Self::Periodic(periodic) => periodic.done(now, revision),
            Self::Revision { last, .. } => *last = revision,
            Self::Growth(growth) => growth.last = revision,
        }
    }
}

/// Compacts as configured until `stop` is true.
pub async fn run(node: Node, kept: AutoCompaction, mut stop: watch::Receiver<bool>) {
    let mut plan = Plan::new(kept, Instant::now());
    let interval = plan.interval();
    let mut ticks = tokio::time::interval_at(Instant::now(), interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = stopped(&mut stop) => return,
        }
        // Followers take samples too, so that a new leader can continue in the middle of a period.
        let Some(revision) = plan.poll(Instant::now(), node.revision()) else { continue };
        if !node.is_leader() {
            continue;
        }
        if let Plan::Growth(growth) = &mut plan
            && !growth.is_needed(&node).await
        {
            continue;
        }
        let request = pb::CompactionRequest { revision, physical: false };
        match node.propose(Encoded::new(Op::Compaction(request))).await {
            // `Compacted`: a client has already compacted to this revision or a later one.
            Ok(_) | Err(Failure::Refusal(Refusal::Compacted)) => {
                info!(revision, "completed auto compaction");
                plan.done(Instant::now(), revision);
            }
            Err(failure) => warn!(revision, %failure, "failed auto compaction"),
        }
    }
}

#[cfg(test)]
mod tests {
    use node::test_member::TestMember;

    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_short_period_compacts_to_one_period_ago_every_period() {
        let start = Instant::now();
        let mut periodic = Periodic::new(seconds(100), start);
        assert_eq!(periodic.interval(), seconds(10));
        // The revision is ten times the seconds that have passed.
        let mut compactions = Vec::new();
        for tick in 0..=35 {
            let at = tick * 10;
            if let Some(revision) = periodic.poll(start + seconds(at), at as i64 * 10 + 1) {
                compactions.push((at, revision));
                periodic.done(start + seconds(at), revision);
            }
        }
        assert_eq!(compactions, [(100, 1), (200, 1001), (300, 2001)]);
    }

    #[test]
    fn a_long_period_waits_once_and_then_compacts_every_hour() {
        let start = Instant::now();
        let mut periodic = Periodic::new(5 * HOUR, start);
        assert_eq!(periodic.interval(), seconds(360));
        let mut compactions = Vec::new();
        for tick in 0..=80 {
            let at = tick * 360;
            if let Some(revision) = periodic.poll(start + seconds(at), at as i64 + 1) {
                compactions.push((at / 3600, revision));
                periodic.done(start + seconds(at), revision);
            }
        }
        assert_eq!(compactions, [(5, 1), (6, 3601), (7, 7201), (8, 10801)]);
    }

    #[test]
    fn a_revision_that_was_compacted_is_not_compacted_again() {
        let start = Instant::now();
        let mut periodic = Periodic::new(seconds(100), start);
        for tick in 0..10 {
            assert_eq!(periodic.poll(start + seconds(tick * 10), 7), None);
        }
        assert_eq!(periodic.poll(start + seconds(100), 7), Some(7));
        periodic.done(start + seconds(100), 7);
        assert_eq!(periodic.poll(start + seconds(200), 7), None);
    }

    #[test]
    fn the_mode_revision_keeps_a_number_of_revisions() {
        let now = Instant::now();
        let mut plan = Plan::new(AutoCompaction::Revision(1000), now);
        assert_eq!(plan.poll(now, 900), None);
        assert_eq!(plan.poll(now, 1500), Some(500));
        plan.done(now, 500);
        assert_eq!(plan.poll(now, 1500), None);
        assert_eq!(plan.poll(now, 1600), Some(600));
    }

    /// Regression: the size after a start, or after a compaction that freed nothing, counted as the size of the live data.
    /// So a database full of old revisions was never compacted.
    #[tokio::test]
    async fn the_mode_growth_compacts_when_old_revisions_exceed_their_share() {
        let member = TestMember::leading(|settings| settings.quota_bytes = 1 << 20).await;
        let node = &member.node;
        let put = async |key: u8, len| {
            let put =
                pb::PutRequest { key: vec![key].into(), value: vec![0; len].into(), ..Default::default() };
            node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        };
        // A new plan for each question, as after a start.
        let is_needed = async |percent| Growth::new(percent, Instant::now()).is_needed(node).await;
        for key in 1..=10 {
            put(key, 1000).await;
        }
        assert!(!is_needed(1).await, "new keys are no reason");
        for key in 1..=6 {
            assert_eq!(is_needed(45).await, key > 5);
            put(key, 1000).await;
        }
        assert!(!is_needed(100).await);
        put(11, 900_000).await;
        assert!(is_needed(100).await, "the quota is nearly reached");
        member.end().await;
    }

    #[test]
    fn the_mode_growth_keeps_young_revisions() {
        let mut growth = Growth::new(1, Instant::now());
        for revision in 1..=GROWTH_KEPT as i64 {
            assert_eq!(growth.poll(revision), None);
        }
        assert_eq!(growth.poll(100), Some(1));
    }
}
