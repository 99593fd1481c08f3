//! The leader's work beside the uploads. Each kind has a task of its own, so that no upload waits for it.

use std::time::Duration;

use archive::checksum::Checksum;
use archive::expire::Checked;
use archive::plan::Place;
use archive::{Base, Branch, Error, Moment, catalog, inspect, time};
use node::reads::long_read;
use objects::{Object, Store};
use observe::repeats::Repeats;
use state::Reader;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::duties::Task;
use super::{Findings, REPEATED_AFTER, Settings};

/// The names of the newest entries are checked once in this number of intervals. So are failed checks and removals
/// repeated.
pub(super) const CHECK_INTERVALS: u32 = 30;
/// The longest pause after a failed removal.
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// A hash is recorded at most once in this number of intervals …
const HASH_INTERVALS: u32 = 3;
/// … and takes at most one part in this number of the time. It reads all data.
const HASH_SHARE: u32 = 500;

static FAILURES: Repeats = Repeats::every(REPEATED_AFTER);

/// The reason why the newest second cannot be restored.
#[derive(Debug)]
pub(super) enum Damage {
    /// This state cannot be read.
    State(Base, Error),
    /// Entries after this one are missing.
    EntriesAfter(Moment),
}

/// The tasks, and when they are due. Dropping it ends them.
pub(super) struct Upkeep {
    settings: Settings,
    findings: Findings,
    checking: JoinSet<Result<Option<Damage>, Error>>,
    next_check: Instant,
    /// The state that was last read, as the store described it, and when.
    read: Option<(Object, Instant)>,
    tidying: JoinSet<()>,
    /// The state after which old objects were last removed.
    tidied: Option<Base>,
    /// The result is the time that the hash took. `None`: no hash was recorded.
    hashing: JoinSet<Option<Duration>>,
    next_hash: Instant,
    /// The newest state. A new one needs a hash after it.
    base: Option<Base>,
    /// The revision and the compacted revision of the last hash.
    hashed: Option<(i64, i64)>,
}

impl Upkeep {
    pub(super) fn new(settings: Settings, findings: Findings) -> Self {
        findings.lock().is_only_writer = false;
        Self {
            settings,
            findings,
            checking: JoinSet::new(),
            next_check: Instant::now(),
            read: None,
            tidying: JoinSet::new(),
            tidied: None,
            hashing: JoinSet::new(),
            next_hash: Instant::now(),
            base: None,
            hashed: None,
        }
    }

    /// The damage that a finished check has found.
    pub(super) fn damage(&mut self) -> Option<Damage> {
        let checked = self.checking.try_join_next()?.unwrap_or_else(|error| Err(error.into()));
        if checked.is_err() {
            // The next regular check reads the state again.
            self.read.iter_mut().for_each(|(_, until)| *until = self.next_check);
        }
        ended(&self.findings, Task::Check, checked)?
    }

    /// Makes the next check due, because an object is missing.
    pub(super) fn check_soon(&mut self) {
        self.next_check = Instant::now();
    }

    /// Begins a check if one is due. The newest state is read when this leader first sees it, when the store describes it
    /// in another way, and after each base interval. `stored` is that state with its description.
    pub(super) fn check(&mut self, place: Place, stored: Option<(Base, Object)>) {
        let Some((base, object)) = stored.filter(|(base, _)| place.base() == Some(*base)) else { return };
        let now = Instant::now();
        let reads_state = self.read.as_ref().is_none_or(|(read, until)| *read != object || now >= *until);
        if !self.checking.is_empty() || !reads_state && now < self.next_check {
            return;
        }
        self.next_check = now + self.settings.interval.saturating_mul(CHECK_INTERVALS);
        if reads_state {
            self.read = Some((object, self.next_check.max(now + self.settings.base_interval)));
        }
        self.findings.lock().duties.begin(Task::Check);
        let Settings { store, base_interval, .. } = self.settings.clone();
        let checking = async move {
            if reads_state && let Err(error) = inspect::state(&store, base).await {
                // A cluster without writes keeps its state until a lifecycle rule moves it. A young one would be moved again.
                let is_old = Duration::from_millis(time::now().saturating_sub(base.at.time)) >= base_interval;
                let is_useless =
                    error.is_damage() || is_old && matches!(error, Error::Store(objects::Error::Cold { .. }));
                return if is_useless { Ok(Some(Damage::State(base, error))) } else { Err(error) };
            }
            Ok(inspect::entries(&store, place).await?.map(Damage::EntriesAfter))
        };
        self.checking.spawn_on(checking, &self.settings.upkeep);
    }

    /// Once for each state: compares the branch with the earlier ones, and removes old objects.
    pub(super) fn tidy(&mut self, place: &Place) {
        self.tidying.try_join_next();
        if !self.tidying.is_empty() || place.base().is_none() || place.base() == self.tidied {
            return;
        }
        self.tidied = place.base();
        let tidying = tidy(self.settings.clone(), self.findings.clone(), place.branch());
        self.tidying.spawn_on(tidying, &self.settings.upkeep);
    }

    /// Begins to record a hash if one is due. The archive has all changes up to `now`. `compacted` was read before `now`.
    pub(super) fn hash(&mut self, place: &Place, reader: &Reader, now: Moment, compacted: i64) {
        if let Some(ended) = self.hashing.try_join_next() {
            match ended {
                Ok(Some(took)) => self.next_hash += took * HASH_SHARE,
                Ok(None) | Err(_) => self.hashed = None,
            }
        }
        if std::mem::replace(&mut self.base, place.base()) != place.base() {
            self.next_hash = Instant::now();
        }
        let is_due = self.hashed != Some((now.revision, compacted)) && Instant::now() >= self.next_hash;
        // During a compaction, the hash can depend on its progress.
        if !is_due
            || !self.hashing.is_empty()
            || place.base().is_none()
            || !reader.wait_compacted(compacted, Duration::ZERO)
        {
            return;
        }
        self.hashed = Some((now.revision, compacted));
        self.next_hash = Instant::now() + self.settings.interval.saturating_mul(HASH_INTERVALS);
        self.findings.lock().duties.begin(Task::Hash);
        let store = self.settings.store.clone();
        let findings = self.findings.clone();
        let reader = reader.clone();
        let branch = place.branch();
        let index = place.archived().index;
        let hashing = async move {
            let Moment { revision, time, .. } = now;
            let began = Instant::now();
            let found = long_read::blocking(move || reader.hash_kv(revision)).await?;
            let took = began.elapsed();
            let Some(found) = found.ok().filter(|found| found.compact_revision == compacted) else {
                return Ok(None);
            };
            let checksum = Checksum { index, revision, compact_revision: compacted, hash: found.hash, time };
            checksum.save(&store, branch).await?;
            Ok(Some(took))
        };
        self.hashing
            .spawn_on(async move { ended(&findings, Task::Hash, hashing.await)? }, &self.settings.upkeep);
    }
}

/// Compares the branch with the earlier ones, and removes old objects. Tries again until both have worked.
async fn tidy(
    Settings { store, keep, interval, base_interval, .. }: Settings,
    findings: Findings,
    branch: Branch,
) {
    let mut checked = Checked::default();
    let mut pause = interval.saturating_mul(CHECK_INTERVALS);
    loop {
        findings.lock().duties.begin(Task::Branches);
        let compared = compare_branches(&store, &findings, branch).await;
        let compared = ended(&findings, Task::Branches, compared);
        let removed = if keep.is_zero() || compared.is_none() {
            Some(0)
        } else {
            findings.lock().duties.begin(Task::Expiry);
            ended(&findings, Task::Expiry, archive::expire(&store, branch, keep, &mut checked).await)
        };
        if let Some(removed @ 1..) = removed {
            info!(removed, "removed old objects from the archive");
        }
        if compared.and(removed).is_some() {
            return;
        }
        // Each try lists all objects.
        tokio::time::sleep(pause.min(base_interval).min(PAUSE_MAX).max(interval)).await;
        pause = pause.saturating_mul(2);
    }
}

/// Notes whether the branch is suspect, and fails if another cluster writes the archive too.
async fn compare_branches(store: &Store, findings: &Findings, branch: Branch) -> Result<(), Error> {
    let listing = catalog::listing(store).await?;
    let suspect = listing.suspect(branch);
    let rival = listing.rival(branch);
    let mut found = findings.lock();
    if let Some(suspect) = suspect.as_ref().filter(|_| found.suspect.is_none()) {
        warn!(
            reason = %suspect,
            "the branch of the archive is suspect: the members may have lost their data. `etcdutl snapshot export` with \
             --branch reads the earlier branch"
        );
    }
    found.suspect = suspect;
    found.is_only_writer = rival.is_none();
    rival.map_or(Ok(()), |rival| Err(Error::Rival(rival)))
}

/// Records the result of a try, and logs a failure.
fn ended<T>(findings: &Findings, task: Task, result: Result<T, Error>) -> Option<T> {
    findings.lock().duties.end(task, result.as_ref().err().map(ToString::to_string));
    let message = match task {
        Task::Expiry => "cannot remove old objects from the archive",
        Task::Hash => "cannot record a hash in the archive",
        _ => "cannot check the archive",
    };
    if let Err(error) = &result
        && FAILURES.allow(message)
    {
        warn!(%error, "{message}: the leader tries again later");
    }
    result.ok()
}
