//! The uploads of the leader.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use archive::plan::{Entries, Place, Step};
use archive::{Base, Log, Moment, Part, Suffix, save, time};
use node::Node;
use numbering::{EtcdTerm, LogIndex};
use observe::metrics::METRICS;
use observe::repeats::Repeats;
use state::log_version::WITH_ARCHIVE_MARKS;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{info, warn};

use super::duties::Task;
use super::marks::{Marks, Writer};
use super::resume::Resumed;
use super::upkeep::{CHECK_INTERVALS, Damage, Upkeep};
use super::{Findings, REPEATED_AFTER, RevisionTimes, Settings, changes_nothing, ledger, report_gap, resume};

/// The bytes of commands in one object, before the compression.
const PART_BYTES: usize = 16 << 20;
/// The longest pause after a failed upload.
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Uploads while this member leads.
pub(super) struct Archiver<'a> {
    node: &'a Node,
    settings: &'a Settings,
    /// Has the store for the log. States go to the one in `settings`, which waits longer in an outage.
    writer: Writer<'a>,
    moments: &'a RevisionTimes,
    findings: &'a Findings,
}

/// The work of a leader in one branch. Dropping it ends its tasks.
struct Work {
    term: EtcdTerm,
    place: Place,
    marks: Marks,
    /// The suffix for new objects with entries.
    suffix: Suffix,
    /// The last object with entries that this member has uploaded.
    newest: Option<Log>,
    /// The upload of a state.
    base: JoinSet<Result<Base, archive::Error>>,
    /// When the last upload of a state began.
    base_began: Instant,
    /// That upload has failed, and the next one begins at this time.
    base_retry: Option<Instant>,
    upkeep: Upkeep,
}

impl<'a> Archiver<'a> {
    pub(super) fn new(
        writer: Writer<'a>,
        settings: &'a Settings,
        moments: &'a RevisionTimes,
        findings: &'a Findings,
    ) -> Self {
        Self { node: writer.node, settings, writer, moments, findings }
    }

    /// Uploads at each interval, and a last time when `finishing` gets its message.
    pub(super) async fn run(self, mut finishing: oneshot::Receiver<()>) {
        let repeats = Repeats::every(REPEATED_AFTER);
        let mut ticks = tokio::time::interval(self.settings.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // `None`: this member does not lead, or must first find out where to continue.
        let mut work = None;
        let mut turn = None;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                // A restored cluster must begin its branch before a restore takes the old one for the newest.
                () = self.until_other_turn(turn) => {}
                finish = &mut finishing => {
                    if finish.is_ok() && ledger::turn(self.node).is_some() && let Err(error) = self.upload_last(&mut work).await {
                        let error = format!("{error:#}");
                        warn!(error, "the last upload to the archive failed: the next leader uploads these entries");
                    }
                    return;
                }
            }
            turn = ledger::turn(self.node);
            if turn.is_none() {
                self.hand_over(work.take()).await;
                self.findings.lock().suspect = None;
                self.set_failure(None);
                continue;
            }
            self.findings.lock().duties.begin(Task::Log);
            let uploaded = self.upload(&mut work).await;
            let error = uploaded.as_ref().err().map(|error| format!("{error:#}"));
            self.findings.lock().duties.end(Task::Log, error);
            self.findings.lock().is_complete =
                uploaded.is_ok() && work.as_ref().is_some_and(|work| work.place.base().is_some());
            match uploaded.flatten() {
                // The upload of a state may be the part that fails.
                Ok(())
                    if work
                        .as_ref()
                        .is_some_and(|work| !work.base.is_empty() || work.base_retry.is_some()) => {}
                Ok(()) => {
                    self.findings.lock().rehearsal = None;
                    if self.set_failure(None) {
                        info!("the archive is complete again");
                    }
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    METRICS.own.archive_failures.inc();
                    // Most errors name an object, so their texts differ.
                    if repeats.allow("failure") {
                        warn!(
                            error,
                            "cannot write to the archive: the Raft log keeps the entries, up to 1 GiB"
                        );
                    }
                    self.set_failure(Some(error));
                    if self.settings.interval > RETRY_MAX {
                        ticks.reset_after(RETRY_MAX);
                    }
                }
            }
        }
    }

    /// Polls, because the status changes with each write.
    async fn until_other_turn(&self, turn: Option<EtcdTerm>) {
        while ledger::turn(self.node) == turn {
            tokio::time::sleep(self.node.settings().timeouts.heartbeat).await;
        }
    }

    /// Returns true if there was a failure before.
    fn set_failure(&self, failure: Option<String>) -> bool {
        METRICS.own.archive_failing.set(failure.is_some().into());
        std::mem::replace(&mut self.findings.lock().failure, failure).is_some()
    }

    /// The work of the current term.
    async fn current<'w>(&self, work: &'w mut Option<Work>) -> Result<&'w mut Work> {
        let term = ledger::turn(self.node).context("the leader has changed")?;
        if let Some(current) = work.take().filter(|work| work.term == term) {
            return Ok(work.insert(current));
        }
        let Resumed { place, marks, suffix } = resume::place(self.writer, self.moments, term).await?;
        let upkeep = Upkeep::new(self.settings.clone(), self.findings.clone());
        Ok(work.insert(Work {
            term,
            place,
            marks,
            suffix,
            newest: None,
            base: JoinSet::new(),
            base_began: Instant::now(),
            base_retry: None,
            upkeep,
        }))
    }

    /// Uploads all entries that are applied now. It does not record the progress, because the other members may have
    /// stopped already. The next leader finds the entries in the store.
    async fn upload_last(&self, work: &mut Option<Work>) -> Result<()> {
        let Work { place, marks, suffix, .. } = self.current(work).await?;
        let now = self.moments.note(&self.node.reader().view());
        self.upload_entries(place, suffix, &mut None, now).await?;
        self.mark_end(marks, place, now).await?;
        marks.finish().await;
        Ok(())
    }

    /// Uploads the entries of a leadership that has ended. The next leader may have started lately, and then lacks their times.
    async fn hand_over(&self, work: Option<Work>) {
        let Some((Work { mut place, mut suffix, .. }, last)) = work.zip(self.moments.last()) else { return };
        if !self.node.status().is_fenced {
            // The next leader uploads the entries in any case.
            self.upload_entries(&mut place, &mut suffix, &mut None, last).await.ok();
        }
    }

    /// Uploads all entries that are applied now, and begins the other work that is due. The inner error is about the
    /// state from which the entries are restored.
    async fn upload(&self, slot: &mut Option<Work>) -> Result<Result<()>> {
        let store = self.writer.store;
        let reader = self.node.reader();
        let Work { term, place, marks, suffix, newest, base, base_began, base_retry, upkeep } =
            self.current(slot).await?;
        // Without a state, the entries after it are useless.
        let mut stored = None;
        if let Some(base) = place.base() {
            match store.head(&base.to_string()).await {
                Err(error @ objects::Error::Missing { .. }) => {
                    METRICS.own.archive_damaged.inc();
                    warn!(%error, "the newest base backup in the archive is gone");
                    // The next upload examines the archive again.
                    *slot = None;
                    return Err(error).context("check the newest base backup in the archive");
                }
                found => stored = Some((base, found.context("check the newest base backup in the archive")?)),
            }
        }
        let compacted = reader.view().compacted();
        let now = self.moments.note(&reader.view());
        if !marks.are_own(self.writer, now.index > place.archived().index + 1, self.check_interval()).await? {
            // The next upload compares the archive with the log, and begins a branch if they differ.
            *slot = None;
            bail!("another member has written the branch: it may belong to a copy of this cluster");
        }
        if let Some(log) = newest.take() {
            match store.head(&log.to_string()).await {
                Err(objects::Error::Missing { .. }) => upkeep.check_soon(),
                _ => *newest = Some(log),
            }
        }
        self.upload_entries(place, suffix, newest, now).await?;
        let damage = upkeep.damage().map(|damage| react(place, damage));
        let saved = base.try_join_next().map(|saved| anyhow::Ok(saved??));
        if let Some(saved) = &saved {
            self.findings
                .lock()
                .duties
                .end(Task::Base, saved.as_ref().err().map(|error| format!("{error:#}")));
        }
        match &saved {
            Some(Ok(saved)) => place.state_saved(saved.at),
            // Each try reads all data, and may send it. So a lasting failure takes at most half of the time.
            Some(Err(_)) => *base_retry = Some(Instant::now() + base_began.elapsed()),
            None => drop(base_retry.take_if(|at| *at <= Instant::now())),
        }
        if base.is_empty() && base_retry.is_none() {
            if place.is_state_due(time::now(), self.settings.base_interval) {
                self.findings.lock().duties.begin(Task::Base);
                *base_began = Instant::now();
                let store = self.settings.store.clone();
                let branch = place.branch();
                let reader = reader.clone();
                let saving = async move { save::base(&store, branch, reader, time::now).await };
                base.spawn_on(saving, &self.settings.upkeep);
            } else {
                // Another leader may have saved the state that this member had begun.
                self.findings.lock().duties.end(Task::Base, None);
            }
        }
        self.mark_end(marks, place, now).await?;
        if let Some(record) = place.record(now.time) {
            ledger::write(self.node, *term, place.branch(), record).await?;
            place.recorded(record);
        }
        upkeep.check(*place, stored);
        upkeep.tidy(place);
        upkeep.hash(place, reader, now, compacted);
        Ok(damage.map_or(Ok(()), Err).and(saved.transpose().map(drop)))
    }

    fn check_interval(&self) -> Duration {
        self.settings.interval.saturating_mul(CHECK_INTERVALS)
    }

    /// Records the end of the branch in the store, so that a restore notices if the newest objects are lost.
    async fn mark_end(&self, marks: &mut Marks, place: &Place, now: Moment) -> Result<()> {
        marks.advance(self.writer, place, now.time, self.check_interval()).await?;
        if !self.settings.keep.is_zero() && self.findings.lock().is_only_writer {
            marks.remove_outdated(self.writer.store);
        }
        Ok(())
    }

    /// Uploads the entries up to `now`.
    async fn upload_entries(
        &self,
        place: &mut Place,
        suffix: &mut Suffix,
        newest: &mut Option<Log>,
        now: Moment,
    ) -> Result<()> {
        // An older leader would not see such objects, and report a gap.
        if self.node.is_upgraded_to(WITH_ARCHIVE_MARKS) {
            *suffix = Suffix::Entries;
        }
        while place.archived().index < now.index {
            let after = place.archived().index;
            let entries = self
                .node
                .raft()
                .committed(LogIndex::new(after), LogIndex::new(now.index), PART_BYTES)
                .await?;
            let read = entries.first().zip(entries.last()).map(|(first, last)| Entries {
                first: first.log_id.index.get(),
                last: last.log_id.index.get(),
                are_idle: entries.iter().all(changes_nothing),
            });
            match place.next(now, read) {
                Step::Done => break,
                Step::Skipped(gap) => report_gap(gap),
                Step::Upload => {
                    let moments = self.moments.between(after, read.map_or(after, |read| read.last));
                    let end = moments.last().copied().unwrap_or(place.archived());
                    let part = Part::new(place.branch(), entries, moments);
                    let base = place.base().map_or(0, |base| base.at.index);
                    let log = save::log(self.writer.store, base, part, end, *suffix).await?;
                    place.entries_saved(log.end);
                    *newest = Some(log);
                }
            }
        }
        Ok(())
    }
}

/// Reports a damage, and makes a new state due. Returns the failure that lasts until that state is complete.
fn react(place: &mut Place, damage: Damage) -> anyhow::Error {
    match damage {
        Damage::State(base, error) => {
            METRICS.own.archive_damaged.inc();
            warn!(%error, "a base backup in the archive is damaged: the leader uploads a new one");
            place.state_damaged(base.at);
            error.into()
        }
        Damage::EntriesAfter(hole) => {
            report_gap(place.entries_lost(hole));
            anyhow!(
                "the store has lost or damaged log entries after revision {}: a new base backup follows",
                hole.revision
            )
        }
    }
}
