//! Follows the progress of the archive on every member, also on one without `--archive`.
//!
//! A leader that uploads nothing has no failure to report. So each member compares the progress in its state with its own
//! log. It publishes the result in the metrics, for `doctor`, and in its log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use archive::plan::{Age, Record, Suspect};
use archive::time;
use node::Node;
use node::insight::INSIGHT;
use numbering::{EtcdTerm, LogIndex};
use objects::Keys;
use observe::metrics::METRICS;
use observe::repeats::Repeats;
use parking_lot::Mutex;
use proto::insight;
use tokio::time::MissedTickBehavior;
use tracing::warn;

use super::duties::{self, Duties};
use super::{REPEATED_AFTER, RevisionTimes, Settings, changes_nothing, ledger};

/// The interval at which a member looks.
const SECOND: Duration = Duration::from_secs(1);
/// The archive is behind if its lag exceeds three intervals by this time. An upload on a link of 300 ms takes less.
const LAG_SLACK: Duration = Duration::from_secs(5);
/// The bytes of entries that are read to find a change.
const SCAN_BYTES: usize = 64 << 10;

/// The problems that the other tasks of the archiver have found.
pub(super) type Findings = Arc<Mutex<Found>>;

/// The content of [`Findings`].
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The reason why this member leads and cannot write.
    pub(super) failure: Option<String>,
    /// Despite that failure, the archive has all entries, and a state before them.
    pub(super) is_complete: bool,
    /// The reason why this member could not write if it led.
    pub(super) rehearsal: Option<String>,
    /// The branch that this member writes may lack data of an earlier one.
    pub(super) suspect: Option<Suspect>,
    /// This member leads, and has found no other cluster in the archive. Only then may it remove objects.
    pub(super) is_only_writer: bool,
    /// The era of the newest recorded progress.
    pub(super) era: Era,
    /// The tasks that are due.
    pub(super) duties: Duties,
}

/// A time in which one leader writes one branch. Each one may use another store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Era {
    branch: u64,
    has_state: bool,
    term: EtcdTerm,
}

/// Looks each second. Also tells the log which entries are archived.
pub(super) async fn follow(
    node: &Node,
    settings: Option<&Settings>,
    moments: &RevisionTimes,
    findings: &Findings,
) -> Infallible {
    let mut ticks = tokio::time::interval(SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let began = Instant::now();
    let mut age = Age::new(time::now());
    let mut backlog = Backlog::default();
    let repeats = Repeats::every(REPEATED_AFTER);
    let mut warned_in_term = None;
    let mut looked = began;
    loop {
        ticks.tick().await;
        let now = time::now();
        let passed = std::mem::replace(&mut looked, Instant::now()).elapsed();
        if let Err(error) = backlog.update(node).await {
            if repeats.allow("read") {
                warn!(%error, "cannot read the progress of the archive");
            }
            continue;
        }
        findings.lock().era = backlog.era;
        let status = node.status();
        // Without a leader, this member may not know the newest entries.
        let is_sound = |found: &Found| found.failure.is_none() || found.is_complete;
        let is_current = !backlog.has_changes && status.leader != 0 && is_sound(&findings.lock());
        age.observe(now, backlog.record, is_current);
        let mut report = report(settings, &age, backlog.record.is_some(), began.elapsed(), &findings.lock());
        if let Some(settings) = settings {
            report.overdue =
                overdue(settings, ledger::turn(node).is_some(), &mut findings.lock().duties, passed);
        }
        // A failure has its own line in the log.
        for duty in report.overdue.iter().filter(|duty| duty.error.is_empty() && repeats.allow(&duty.name)) {
            warn!(
                duty = duty.name,
                seconds = duty.seconds,
                "a task of the archive is overdue: the store is slow, or does not answer"
            );
        }
        if settings.is_some() {
            let archived = backlog.record.map_or(0, |record| record.index);
            node.raft().set_archived(LogIndex::new(archived));
            moments.forget(archived);
            if report.is_behind && repeats.allow("behind") {
                warn!(
                    lag_seconds = report.lag_ms / 1000,
                    leader = format!("{:x}", status.leader),
                    "the archive is behind: check that the leader has --archive, and read its log; in a mixed cluster, read this log"
                );
            }
        } else if report.has_begun
            && node.is_leader()
            && warned_in_term.replace(status.term) != Some(status.term)
        {
            warn!("this cluster has had an archive, but this leader has no --archive: nothing is archived");
        }
        publish(report);
    }
}

/// The recorded progress, and whether changes wait behind it.
#[derive(Default)]
struct Backlog {
    record: Option<Record>,
    era: Era,
    has_changes: bool,
    /// The last applied entry when the record was read.
    applied: u64,
    /// No entry after the recorded one and up to this one changes data.
    idle_until: u64,
}

impl Backlog {
    async fn update(&mut self, node: &Node) -> anyhow::Result<()> {
        let applied = node.reader().view().applied().index.get();
        if applied != self.applied || node.raft().is_mixed() {
            let found = ledger::read(node).await?;
            let record =
                found.map(|found| Record { index: found.index, complete_until: found.complete_until });
            if let Some((found, new)) = found.zip(record).filter(|_| record != self.record) {
                self.era = Era { branch: found.branch, has_state: new.has_state(), term: node.status().term };
            }
            self.record = record;
            self.applied = applied;
        }
        let Some(record) = self.record else { return Ok(()) };
        self.idle_until = self.idle_until.max(record.index);
        while self.idle_until < applied {
            let entries = node
                .raft()
                .committed(LogIndex::new(self.idle_until), LogIndex::new(applied), SCAN_BYTES)
                .await?;
            let idle = entries.iter().zip(self.idle_until + 1..);
            match idle
                .take_while(|(entry, index)| entry.log_id.index.get() == *index && changes_nothing(entry))
                .last()
            {
                Some((_, index)) => self.idle_until = index,
                // A member that has received a whole state lacks the entry of the record itself.
                None if entries.first().is_none_or(|entry| entry.log_id.index.get() == record.index + 2)
                    && self.idle_until == record.index =>
                {
                    self.idle_until += 1;
                }
                None => break,
            }
        }
        self.has_changes = self.idle_until < applied;
        Ok(())
    }
}

fn report(
    settings: Option<&Settings>,
    age: &Age,
    has_begun: bool,
    running: Duration,
    found: &Found,
) -> insight::Archive {
    let lag = if has_begun || settings.is_some() { age.lag(time::now()) } else { Duration::ZERO };
    let keys =
        settings.and_then(|settings| settings.store.keys()).map(Keys::check_values).unwrap_or_default();
    insight::Archive {
        url: settings.map(|settings| settings.store.url().to_owned()).unwrap_or_default(),
        interval_ms: settings.map_or(0, |settings| settings.interval.as_millis() as u64),
        has_begun,
        complete_until_unix_seconds: age.complete_until().unwrap_or(0) / 1000,
        lag_ms: lag.as_millis() as u64,
        // A start adds an entry to the log. After a time without writes, the lag is long until the next upload.
        is_behind: settings.is_some_and(|settings| lag.min(running) > lag_max(settings)),
        error: found.failure.as_ref().or(found.rehearsal.as_ref()).cloned().unwrap_or_default(),
        keys: keys.into_iter().map(|(name, check_value)| insight::ArchiveKey { name, check_value }).collect(),
        suspect: found.suspect.as_ref().and_then(|suspect| {
            let (earlier, revision) = suspect.likeliest()?;
            Some(insight::SuspectBranch {
                branch: suspect.branch.to_string(),
                first_revision: suspect.start.revision,
                began_unix_seconds: suspect.start.time / 1000,
                earlier_branch: earlier.to_string(),
                earlier_revision: revision,
            })
        }),
        overdue: Vec::new(),
    }
}

fn lag_max(settings: &Settings) -> Duration {
    3 * settings.interval + LAG_SLACK
}

/// The overdue duties after a further time. Only the member that uploads has any.
fn overdue(
    settings: &Settings,
    uploads: bool,
    duties: &mut Duties,
    passed: Duration,
) -> Vec<insight::OverdueDuty> {
    let log_max = lag_max(settings);
    let others_max = lag_max(settings).max(settings.base_interval);
    if !uploads {
        duties.suspend(passed, others_max.saturating_mul(2));
        return Vec::new();
    }
    duties.pass(passed);
    duties.overdue(log_max, others_max, settings.store.last_failure().as_deref())
}

fn publish(report: insight::Archive) {
    let metrics = &METRICS.own;
    metrics.archived_until.set(report.complete_until_unix_seconds.cast_signed());
    metrics.archive_lag.set(report.lag_ms as f64 / 1000.0);
    metrics.archive_interval.set(report.interval_ms as f64 / 1000.0);
    let since = report.suspect.as_ref().map_or(0, |suspect| suspect.began_unix_seconds);
    metrics.archive_suspect_since.set(since.cast_signed());
    for name in duties::NAMES {
        let seconds = report.overdue.iter().find(|duty| duty.name == name).map_or(0, |duty| duty.seconds);
        metrics.archive_overdue.with_label_values(&[name]).set(seconds.cast_signed());
    }
    let errors = |report: &insight::Archive| {
        let failed = report.overdue.iter().filter(|duty| !duty.error.is_empty());
        Vec::from_iter(failed.map(|duty| [duty.name.clone(), duties::code(&duty.error)]))
    };
    let now = errors(&report);
    let before = INSIGHT.archive.lock().replace(report);
    if before.as_ref().map(errors).unwrap_or_default() != now {
        metrics.archive_error.reset();
        now.iter().for_each(|labels| metrics.archive_error.with_label_values(labels).set(1));
    }
}
