//! The continuous archive (crate `archive`): the leader uploads the committed log entries, and sometimes the whole state.
//!
//! ```text
//!   each second, each member     notes time, log index and revision
//!   each interval, the leader    reads the entries from its log ─► object store ─► records its progress in the state
//!   at SIGTERM, the leader       uploads the last entries
//!   each base interval           state ─► object store; removes old objects
//! ```
//!
//! A branch begins with a state. While it is uploaded, the entries after it are uploaded, too. So a slow store leaves a
//! gap only if it cannot take the entries as fast as they are written. Only the start of the branch is recorded until
//! the state is complete. If the leader ends before that, the next one begins another branch.
//!
//! The Raft log itself is the queue: it keeps the entries that are not archived, up to 1 GiB (`raft/retention.rs`). So
//! commands never wait for the store, and a killed leader loses nothing. The progress is in the replicated state
//! (`state::archived`). So the next leader knows where to continue, and every member knows which entries it must keep.
//! A snapshot does not contain the progress: a restored cluster begins a new branch.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use archive::catalog::{self, Listed};
use archive::{Base, Branch, Moment, Part, restore, save, time};
use bytes::Bytes;
use objects::Store;
use parking_lot::Mutex;
use prost::Message;
use proto::command::{Archived, Command, command::Op};
use state::log_version::WITH_ARCHIVE;
use state::{Entry, EntryBody, Reader};
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{info, warn};

use crate::metrics::METRICS;
use crate::node::{Encoded, Node};
use crate::repeats::Repeats;
use crate::shutdown::{fatal, stopped};
use crate::threads;

/// The interval at which a member notes the revision.
const SECOND: Duration = Duration::from_secs(1);
/// Notes for more than a day. When there are more, the oldest ones are dropped: then one can still go back to each
/// revision, but not to each second.
const MOMENTS_MAX: usize = 100_000;
/// The bytes of commands in one object, before the compression.
const PART_BYTES: usize = 16 << 20;
/// A failure is logged again after this time.
const REPEATED_AFTER: Duration = Duration::from_secs(60);
/// How long a member that stops waits for its last upload.
const LAST_UPLOAD_MAX: Duration = Duration::from_secs(2);

/// The settings of the archive.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The object store.
    pub store: Store,
    /// The interval between two uploads of log entries.
    pub interval: Duration,
    /// The interval between two uploads of the whole state.
    pub base_interval: Duration,
    /// Objects that only restores to an earlier time need are removed. Zero: none are removed.
    pub keep: Duration,
}

/// The running archiver.
#[derive(Debug)]
pub struct Running {
    finish: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Running {
    /// Archives the log until [`Running::finish`] is called, or until `stop` is true.
    pub fn start(node: Node, settings: Settings, mut stop: watch::Receiver<bool>) -> Self {
        let (finish, finishing) = oneshot::channel();
        let moments = Moments::default();
        let archiver = Archiver {
            node: node.clone(),
            settings,
            moments: moments.clone(),
            place: None,
            base: JoinSet::new(),
        };
        let task = tokio::spawn(async move {
            tokio::select! {
                () = stopped(&mut stop) => {}
                never = note_moments(&node, &moments) => match never {},
                () = archiver.run(finishing) => {}
            }
        });
        Self { finish, task }
    }

    /// Uploads the last entries if this member leads, and ends the archiver. Waits at most two seconds for the store.
    pub async fn finish(mut self) {
        // An error means that the task has ended.
        self.finish.send(()).ok();
        if timeout(LAST_UPLOAD_MAX, &mut self.task).await.is_err() {
            self.task.abort();
            warn!("the last upload to the archive takes too long: the next leader uploads these entries");
        }
    }
}

/// The revision at each second, for restores to a time.
#[derive(Clone, Default)]
struct Moments(Arc<Mutex<VecDeque<Moment>>>);

impl Moments {
    /// Notes the current revision, and returns it.
    fn note(&self, reader: &Reader) -> Moment {
        let view = reader.view();
        // The time is read last: so all entries up to this index were applied before it.
        let now = Moment { index: view.applied().index, revision: view.revision(), time: time::now() };
        let mut all = self.0.lock();
        if all.back().is_none_or(|last| last.index < now.index) {
            all.push_back(now);
        }
        if all.len() > MOMENTS_MAX {
            all.pop_front();
        }
        now
    }

    /// Forgets the moments before an entry that is archived.
    fn forget(&self, archived: u64) {
        let mut all = self.0.lock();
        while all.front().is_some_and(|moment| moment.index <= archived) {
            all.pop_front();
        }
    }

    /// The moments after the entry `after` and up to the entry `last`.
    fn between(&self, after: u64, last: u64) -> Vec<Moment> {
        let all = self.0.lock();
        all.iter().filter(|moment| moment.index > after && moment.index <= last).copied().collect()
    }
}

/// Notes the revision each second, and tells the log which entries are archived.
async fn note_moments(node: &Node, moments: &Moments) -> Infallible {
    let mut ticks = tokio::time::interval(SECOND);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        moments.note(node.reader());
        let reader = node.reader().clone();
        match threads::blocking(move || reader.archived()).await {
            Ok(Ok(progress)) => {
                let archived = progress.map_or(0, |progress| progress.index);
                node.raft().set_archived(archived);
                moments.forget(archived);
            }
            Ok(Err(fault)) => fatal(&fault),
            Err(error) => warn!(%error, "cannot read the progress of the archive"),
        }
    }
}

/// The position at which the leader continues.
#[derive(Debug, Clone, Copy)]
struct Place {
    /// The term in which this member leads.
    term: u64,
    branch: Branch,
    /// The newest state of the branch. `None`: the state before the archived entries is not uploaded yet.
    base: Option<Moment>,
    /// The last archived entry, and the last known revision and time.
    archived: Moment,
    /// The archive has all entries between this one and `archived`.
    begin: u64,
    /// The last archived entry that the state records.
    recorded: u64,
    /// The last revision before a gap, until the archive has a state after the gap.
    gap: Option<i64>,
}

struct Archiver {
    node: Node,
    settings: Settings,
    moments: Moments,
    /// `None`: this member does not lead, or must first find out where to continue.
    place: Option<Place>,
    /// The upload of a state. Dropping the set ends it.
    base: JoinSet<Result<Base, archive::Error>>,
}

impl Archiver {
    /// Uploads at each interval, and a last time when `finishing` gets its message.
    async fn run(mut self, mut finishing: oneshot::Receiver<()>) {
        let repeats = Repeats::every(REPEATED_AFTER);
        let mut ticks = tokio::time::interval(self.settings.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut works = true;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                finish = &mut finishing => {
                    if finish.is_ok() && self.node.is_leader() && let Err(error) = self.upload_last().await {
                        let error = format!("{error:#}");
                        warn!(error, "the last upload to the archive failed: the next leader uploads these entries");
                    }
                    return;
                }
            }
            if !self.node.is_leader() {
                self.place = None;
                self.base = JoinSet::new();
                METRICS.own.archive_failing.set(0);
                continue;
            }
            match self.upload().await {
                Ok(()) => {
                    let is_complete = self.base.is_empty();
                    if is_complete && !works {
                        info!("the archive is complete again");
                    }
                    works |= is_complete;
                }
                Err(error) => {
                    works = false;
                    METRICS.own.archive_failures.inc();
                    // Most errors name an object, so their texts differ.
                    if repeats.allow("failure") {
                        warn!(
                            error = format!("{error:#}"),
                            "cannot write to the archive: the Raft log keeps the entries, up to 1 GiB"
                        );
                    }
                }
            }
            METRICS.own.archive_failing.set((!works).into());
        }
    }

    /// The position in the current term.
    async fn current_place(&mut self) -> Result<Place> {
        let term = self.node.status().term;
        if let Some(place) = self.place.filter(|place| place.term == term) {
            return Ok(place);
        }
        self.base = JoinSet::new();
        let place = self.find_place(term).await?;
        // If the store refuses the next upload, the next call must not begin another branch.
        self.place = Some(place);
        Ok(place)
    }

    /// Uploads all entries that are applied now. It does not record the progress, because the other members may have
    /// stopped already. The next leader finds the entries in the store.
    async fn upload_last(&mut self) -> Result<()> {
        let place = self.current_place().await?;
        let now = self.moments.note(self.node.reader());
        self.upload_entries(place, now).await.map(drop)
    }

    /// Uploads all entries that are applied now, and begins to upload a state if it is time for one.
    async fn upload(&mut self) -> Result<()> {
        let place = self.current_place().await?;
        self.check_base(&place).await?;
        let now = self.moments.note(self.node.reader());
        let mut place = self.upload_entries(place, now).await?;
        self.finish_base(&mut place).await?;
        if place.base.is_some() {
            if place.archived.index > place.recorded {
                self.record(place).await?;
                place.recorded = place.archived.index;
                self.place = Some(place);
            }
            METRICS.own.archived_until.set((now.time / 1000).cast_signed());
        }
        self.begin_base(&place);
        Ok(())
    }

    /// Checks that the store still has the newest state. Without a state, the entries after it are useless. If it is gone,
    /// the next upload examines the archive again.
    async fn check_base(&mut self, place: &Place) -> Result<()> {
        let Some(at) = place.base else { return Ok(()) };
        let found = self.settings.store.head(&Base { branch: place.branch, at }.to_string()).await;
        if let Err(objects::Error::Missing { .. }) = found {
            self.place = None;
        }
        found.map(drop).context("check the newest state in the archive")
    }

    /// Uploads the entries up to `now`.
    async fn upload_entries(&mut self, mut place: Place, now: Moment) -> Result<Place> {
        let before = place.archived.index;
        while place.archived.index < now.index {
            let after = place.archived.index;
            let entries = self.node.raft().committed(after, now.index, PART_BYTES).await?;
            if entries.first().is_none_or(|entry| entry.log_id.index != after + 1) {
                // The log no longer has the next entries. So the archive continues with the current state.
                // While a state is uploaded, one can go back to the entries after it as soon as it is complete.
                if place.base.take().is_some() || !self.base.is_empty() {
                    place.gap.get_or_insert(place.archived.revision);
                }
                (place.archived, place.begin) = (now, now.index);
                break;
            }
            if after == before
                && entries.last().is_some_and(|last| last.log_id.index == now.index)
                && entries.iter().all(changes_nothing)
            {
                break;
            }
            let last = entries.last().map_or(after, |entry| entry.log_id.index);
            let moments = self.moments.between(after, last);
            let end = moments.last().copied().unwrap_or(place.archived);
            let part = Part { branch: place.branch, entries, moments };
            let base = place.base.map_or(0, |base| base.index);
            place.archived = save::log(&self.settings.store, base, part, end).await?.end;
            self.place = Some(place);
        }
        self.place = Some(place);
        Ok(place)
    }

    /// Finds out where the last leader ended.
    async fn find_place(&self, term: u64) -> Result<Place> {
        // The state then contains everything that earlier leaders recorded.
        self.node.linearizable_view().await?;
        ensure!(self.node.status().term == term, "the leader has changed");
        // The progress cannot be recorded while a member does not know its command. So nothing is uploaded either.
        self.node.check_log_version(WITH_ARCHIVE).await?;
        let Some(Archived { branch, index }) = self.node.reader().archived()? else {
            return self.begin_branch(term, None).await;
        };
        let branch = Branch { cluster_id: self.node.cluster_id(), id: branch };
        let store = &self.settings.store;
        let bases = catalog::bases(store, branch).await?;
        let newest = match bases.last() {
            Some(base) => Some(base.name.to_string()),
            None => catalog::logs_since(store, branch, 0).await?.last().map(|log| log.name.to_string()),
        };
        let is_encrypted = match newest {
            Some(name) => store.is_encrypted(&name).await?,
            None => store.has_keys(),
        };
        if is_encrypted && !store.has_keys() {
            bail!("the archive is encrypted: start all members with --archive-key-file, or use another URL");
        }
        // Without a state, the last leader ended before it was complete, or this is another store than before. And a
        // restore reads either encrypted objects or others.
        let Some(base) = bases.last().map(|base| base.name).filter(|_| is_encrypted == store.has_keys())
        else {
            let gap = self.last_revision().await?;
            return self.begin_branch(term, gap).await;
        };
        match self.last_archived(&bases, index).await? {
            Some(archived) => {
                let base = Some(base.at);
                Ok(Place { term, branch, base, archived, begin: index, recorded: index, gap: None })
            }
            None => {
                warn!(
                    %branch,
                    "this member's log lacks the newest entries of the archive: its data was copied back, or the log \
                     was purged before the archive was complete"
                );
                let gap = self.last_revision().await?;
                self.begin_branch(term, gap).await
            }
        }
    }

    /// The last revision of this cluster to which one can go back. `None`: the archive has no state of this cluster.
    async fn last_revision(&self) -> Result<Option<i64>> {
        let periods = catalog::periods(&self.settings.store).await?;
        let ours = periods.iter().rfind(|period| period.branch.cluster_id == self.node.cluster_id());
        Ok(ours.map(|period| period.to.revision))
    }

    /// The last archived entry. It can be later than the recorded one, if the last leader ended in between. `None`:
    /// this member's log lacks the newest entries of the archive. Usually, the data directories were copied back to an
    /// earlier time. `bases` are the states of the branch, at least one.
    async fn last_archived(&self, bases: &[Listed<Base>], recorded: u64) -> Result<Option<Moment>> {
        let Some(&Listed { name: Base { branch, at: base }, .. }) = bases.last() else { return Ok(None) };
        if base.index > self.node.status().applied {
            return Ok(None);
        }
        let mut logs = Vec::new();
        // While a state is written, the entries still refer to the one before it, or to 0 if there is none.
        let newest_bases = bases[bases.len().saturating_sub(2)..].iter().map(|base| base.name.at.index);
        for index in newest_bases.chain([0]) {
            let listed = catalog::logs_since(&self.settings.store, branch, index).await?;
            logs.extend(listed.into_iter().map(|log| log.name));
        }
        let newest = logs.iter().max_by_key(|log| log.end.index);
        if let Some(newest) = newest.filter(|log| log.end.index > recorded) {
            let theirs = restore::read(&self.settings.store, newest).await?.entries;
            let ours = self.node.raft().committed(newest.first - 1, newest.end.index, usize::MAX).await?;
            // Older entries may be purged.
            if ours.is_empty() || !theirs.ends_with(&ours) {
                return Ok(None);
            }
        }
        let known = logs.iter().map(|log| log.end).filter(|end| end.index <= recorded);
        let known = known.max_by_key(|end| end.index).unwrap_or(base);
        let end = catalog::end_without_gap(Moment { index: recorded, ..known }, logs.clone());
        if end.index < base.index
            && self.node.raft().committed(end.index, end.index + 1, PART_BYTES).await?.is_empty()
        {
            // This member's log lacks the next entries, too. So the archive continues after the newest state.
            report_gap(end.revision, base.revision);
            return Ok(Some(catalog::end_without_gap(base, logs)));
        }
        Ok(Some(end))
    }

    /// Begins a branch with the current state. Records it at once, so that the next leader continues it if the state is
    /// complete by then. `gap` is the last revision in an earlier branch of the same history.
    async fn begin_branch(&self, term: u64, gap: Option<i64>) -> Result<Place> {
        self.check_owner().await?;
        let branch = Branch { cluster_id: self.node.cluster_id(), id: rand::random() };
        info!(%branch, url = self.settings.store.url(), "a new branch of the archive begins");
        let (now, base) = (self.moments.note(self.node.reader()), None);
        let place = Place { term, branch, base, archived: now, begin: now.index, recorded: now.index, gap };
        self.record(place).await?;
        Ok(place)
    }

    /// Refuses an archive that has only states of other clusters.
    async fn check_owner(&self) -> Result<()> {
        let bases = catalog::all_bases(&self.settings.store).await?;
        let owners: Vec<u64> = bases.iter().map(|base| base.name.branch.cluster_id).collect();
        let own = self.node.cluster_id();
        if let Some(other) = owners.first().filter(|_| !owners.contains(&own)) {
            bail!(
                "the archive belongs to the cluster {other:x}, and this is {own:x}: set --archive to another URL"
            );
        }
        Ok(())
    }

    /// Records the progress in the state of all members.
    async fn record(&self, place: Place) -> Result<()> {
        let progress = Archived { branch: place.branch.id, index: place.archived.index };
        let command = Encoded::new(Op::Archived(progress));
        self.node.propose_in_term(place.term, command).await.context("record the progress of the archive")?;
        Ok(())
    }

    /// Begins to upload the state if it is time for it. The upload runs beside those of the log.
    fn begin_base(&mut self, place: &Place) {
        let Settings { store, base_interval, .. } = &self.settings;
        let is_due = place.base.is_none_or(|base| {
            // If a clock was wrong, the last state can be from the future.
            let age = time::now().checked_sub(base.time).map(Duration::from_millis);
            age.is_none_or(|age| age >= *base_interval) && place.archived.index > base.index
        });
        if self.base.is_empty() && is_due {
            let (store, branch, reader) = (store.clone(), place.branch, self.node.reader().clone());
            self.base.spawn(async move { save::base(&store, branch, reader, time::now).await });
        }
    }

    /// Ends the upload of a state if it is complete, and removes old objects.
    async fn finish_base(&mut self, place: &mut Place) -> Result<()> {
        let Some(uploaded) = self.base.try_join_next() else { return Ok(()) };
        let at = uploaded??.at;
        // Otherwise, the log lost entries during the upload, so the next state is needed, too.
        if at.index >= place.begin {
            place.base = Some(at);
            if let Some(from) = place.gap.take() {
                report_gap(from, at.revision);
            }
        }
        self.place = Some(*place);
        if let Err(error) = self.expire(place.branch).await {
            warn!(%error, "cannot remove old objects from the archive");
        }
        Ok(())
    }

    /// Removes old objects.
    async fn expire(&self, branch: Branch) -> Result<(), objects::Error> {
        let Settings { store, keep, .. } = &self.settings;
        if keep.is_zero() {
            return Ok(());
        }
        let removed = catalog::expire(store, branch, *keep).await?;
        if removed > 0 {
            info!(removed, "removed old objects from the archive");
        }
        Ok(())
    }
}

/// Counts and logs that the archive lacks the states between two revisions.
fn report_gap(from: i64, to: i64) {
    if from < to {
        METRICS.own.archive_gaps.inc();
        warn!(from, to, "the archive has a gap: one cannot go back to the revisions between these two");
    }
}

/// Returns true for an entry that changes no data. Such entries are not uploaded alone: each upload adds one to the log, so
/// the uploads would never end.
fn changes_nothing(entry: &Entry) -> bool {
    let records_progress = |command: &Bytes| {
        matches!(Command::decode(command.clone()), Ok(Command { op: Some(Op::Archived(_)), .. }))
    };
    match &entry.body {
        EntryBody::Blank => true,
        EntryBody::Command(command) => records_progress(command),
        EntryBody::Membership { .. } => false,
    }
}
