//! Builds the state that the cluster had at a revision or time.
//!
//! ```text
//!   newest state before it ─► temporary state ─► log entries, one after the other
//! ```
//!
//! The revisions in the archive are compared with those of the temporary state. So a difference is noticed.

use std::path::Path;

use objects::Store;
use state::HashKv;

use crate::catalog::{self, Listed};
use crate::part::Damage;
use crate::plan::{Listing, Suspect};
use crate::replay::{Observer, Replay};
use crate::{Base, Branch, Error, Log, Moment, Part, Replayed, clocks};

/// A part of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Reads the whole state. The numbers are bytes.
    Download,
    /// Applies the entries. The numbers are entries.
    Apply,
}

/// Is called with the work that is done, and the most that there will be.
pub type Progress<'a> = &'a mut dyn FnMut(Phase, u64, u64);

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The newest state in the archive. If entries are missing after the newest whole state: the last state before the
    /// gap.
    Newest,
    /// A state with this revision: the first one, or the one that was archived as a whole.
    Revision(i64),
    /// The last state before this time, in milliseconds since 1970. The archive knows the state after each second.
    Time(u64),
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The branch.
    pub branch: Branch,
    /// The last applied entry, the revision, and the last known time before it.
    pub at: Moment,
    /// True: the archive has no entries between this state and the requested time, or entries are missing after this
    /// state. So the cluster may have had later states.
    pub may_be_older: bool,
    /// The errors of damaged objects that the restore did without.
    pub damaged: Vec<String>,
    /// Earlier branches may have data that this one lacks.
    pub suspect: Option<Suspect>,
}

/// Builds the state at `target` in `dir`, which must be empty. The directory needs disk space for
/// three copies of the state. `branch` selects a branch; by default, the newest one that begins before the target.
/// If the newest state before the target is damaged, an older one and more entries take its place.
///
/// The call blocks its thread while it applies entries. So it is for tools, not for members.
///
/// # Errors
/// If the archive does not contain the state, an object is damaged, the store does not answer, or the disk is full.
pub async fn state(
    store: &Store,
    branch: Option<Branch>,
    target: Target,
    dir: &Path,
    progress: Progress<'_>,
) -> Result<(Restored, Replayed), Error> {
    let mut restore = Restore::begin(store, branch, target, dir, progress).await?;
    restore.apply_until(restore.last, progress).await?;
    Ok(restore.end())
}

/// A running restore.
pub(crate) struct Restore<'a> {
    store: &'a Store,
    target: Target,
    /// The states of the branch.
    history: Vec<Listed<Base>>,
    /// The newest state before the target.
    wanted: Base,
    /// The state from which the restore began. It is older than `wanted` if that one is damaged.
    base: Base,
    /// The entries that may be needed, ordered by their last entries.
    logs: Vec<Log>,
    /// The last entry to apply.
    last: u64,
    replay: Replay,
    damaged: Vec<Error>,
    suspect: Option<Suspect>,
}

impl<'a> Restore<'a> {
    /// Chooses the branch, and opens the newest whole state before the target.
    pub(crate) async fn begin(
        store: &'a Store,
        branch: Option<Branch>,
        target: Target,
        dir: &Path,
        progress: Progress<'_>,
    ) -> Result<Self, Error> {
        let (history, chosen, suspect) = choose(store, branch, target).await?;
        let wanted = history[chosen].name;
        // All entries are listed: while a state is written, they still refer to an earlier one, which may be removed by now.
        let mut listed = catalog::logs(store, wanted.branch).await?;
        listed.sort_by_key(|log| (log.name.end.index, log.name.first));
        if let Target::Time(time) = target {
            clocks::check_time(store, &history, &listed, time).await?;
        }
        let revision = if let Target::Revision(revision) = target { revision } else { i64::MAX };
        let mut at = chosen;
        let mut damaged = Vec::new();
        let replay = loop {
            match Replay::begin(store, history[at].name, dir, revision, progress).await {
                Ok(replay) => break replay,
                Err(error) if error.is_damage() => damaged.push(error),
                Err(error) => return Err(error),
            }
            let Some(older) = at.checked_sub(1) else { return Err(damaged.swap_remove(0)) };
            at = older;
        };
        let base = history[at].name;
        // Only the entries between this state and the next one after the target may be needed.
        let next = history.get(chosen + 1).map_or(u64::MAX, |next| next.name.at.index);
        let logs = listed.into_iter().map(|log| log.name);
        let logs: Vec<Log> = logs.filter(|log| log.end.index > base.at.index && log.first <= next).collect();
        let last = match target {
            Target::Newest => catalog::end_without_gap(base.at, logs.clone()).index,
            Target::Revision(_) => u64::MAX,
            Target::Time(time) => {
                // The entries may have no time between the damaged state and the target.
                let reached = catalog::end_without_gap(base.at, logs.clone()).index.min(wanted.at.index);
                last_entry_before(store, &logs, time).await?.max(reached)
            }
        };
        Ok(Self { store, target, history, wanted, base, logs, last, replay, damaged, suspect })
    }

    pub(crate) fn base(&self) -> Base {
        self.base
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn hash_kv(&self) -> Result<HashKv, Error> {
        self.replay.hash_kv()
    }

    pub(crate) fn replay(&mut self) -> &mut Replay {
        &mut self.replay
    }

    /// Applies the entries up to this one, or up to the revision of the target.
    pub(crate) async fn apply_until(&mut self, last: u64, progress: Progress<'_>) -> Result<(), Error> {
        self.apply_observed(last, progress, &mut |_, _| {}).await
    }

    /// Like [`Restore::apply_until`], and reports the changes.
    pub(crate) async fn apply_observed(
        &mut self,
        last: u64,
        progress: Progress<'_>,
        observe: Observer<'_>,
    ) -> Result<(), Error> {
        let first = self.base.at.index;
        let of = self.logs.last().map_or(0, |log| log.end.index).min(self.last).saturating_sub(first);
        while !self.replay.has_reached(last) {
            let applied = self.replay.applied();
            progress(Phase::Apply, applied - first, of);
            let part = self.part_after(applied).await?;
            self.replay.apply(part, last, observe)?;
        }
        progress(Phase::Apply, self.replay.applied() - first, of);
        Ok(())
    }

    /// An object with the next entry. If it is damaged, another leader may have uploaded the entry, too.
    async fn part_after(&mut self, applied: u64) -> Result<Part, Error> {
        let mut failed = Vec::new();
        for log in self.logs.iter().rev().filter(|log| log.first <= applied + 1 && log.end.index > applied) {
            match read(self.store, log).await {
                Ok(part) => {
                    self.damaged.append(&mut failed);
                    return Ok(part);
                }
                Err(error) if error.is_damage() => failed.push(error),
                Err(error) => return Err(error),
            }
        }
        let later = self.logs.iter().map(|log| log.first).filter(|first| *first > applied + 1).min();
        Err(match later {
            _ if !failed.is_empty() => failed.swap_remove(0),
            // The entries do not make up for the damaged state.
            _ if applied < self.wanted.at.index => self.damaged.swap_remove(0),
            Some(first) => Error::Gap { from: applied + 1, to: first - 1 },
            None => Error::TooLate { revision: self.replay.revision() },
        })
    }

    pub(crate) fn end(self) -> (Restored, Replayed) {
        let Self { target, history, wanted, logs, last, replay, damaged, suspect, .. } = self;
        let (at, state) = replay.end();
        let may_be_older = match target {
            _ if at.revision < wanted.at.revision => true,
            Target::Newest => logs.last().is_some_and(|log| log.end.index > last),
            Target::Revision(_) => false,
            Target::Time(time) => {
                let goes_on = logs.iter().any(|log| log.first <= at.index + 1 && log.end.index > at.index);
                let is_current =
                    |base: &Listed<Base>| base.name.at.time >= time && base.name.at.revision == at.revision;
                at.time < time && !goes_on && !history.iter().any(is_current)
            }
        };
        let damaged = damaged.iter().map(ToString::to_string).collect();
        (Restored { branch: wanted.branch, at, may_be_older, damaged, suspect }, state)
    }
}

/// Returns the states of the chosen branch, the position of the newest state before the target, and whether the branch
/// is suspect.
async fn choose(
    store: &Store,
    branch: Option<Branch>,
    target: Target,
) -> Result<(Vec<Listed<Base>>, usize, Option<Suspect>), Error> {
    let bases = catalog::all_bases(store).await?;
    let mut branches: Vec<&[Listed<Base>]> = bases.chunk_by(|a, b| a.name.branch == b.name.branch).collect();
    branches.retain(|bases| branch.is_none_or(|branch| bases[0].name.branch == branch));
    branches.sort_by_key(|bases| clocks::start_of(bases));
    let Some(first) = branches.first().map(|bases| bases[0].name) else {
        return Err(match branch {
            Some(branch) if !bases.is_empty() => Error::NoBranch { branch },
            _ => Error::NoArchive { url: store.url().to_owned() },
        });
    };
    if branches.iter().any(|bases| bases[0].name.branch.cluster_id != first.branch.cluster_id) {
        return Err(Error::SeveralClusters {
            branches: branches.iter().map(|bases| bases[0].name.branch).collect(),
        });
    }
    let before = |bases: &[Listed<Base>]| match target {
        Target::Newest => bases.len().checked_sub(1),
        Target::Time(time) => bases.iter().rposition(|base| base.name.at.time <= time),
        Target::Revision(revision) => bases.iter().rposition(|base| base.name.at.revision <= revision),
    };
    let found = branches.iter().enumerate().rev().find_map(|(at, bases)| Some((at, before(bases)?)));
    let Moment { revision, time, .. } = first.at;
    let (at, base) = found.ok_or(Error::TooEarly { revision, time })?;
    let history = branches[at].to_vec();
    let chosen = branches[at][0].name.branch;
    if branch.is_some() {
        return Ok((history, base, catalog::suspect(store, chosen).await?));
    }
    let mut logs = Vec::new();
    for earlier in &branches[..at] {
        logs.extend(catalog::logs(store, earlier[0].name.branch).await?);
    }
    clocks::check_earlier_branches(&logs, &history)?;
    Ok((history, base, Listing { bases, logs }.suspect(chosen)))
}

/// The last entry that was applied before a time; 0 if all are later. `logs` must be ordered by their last entries.
///
/// The clocks of two leaders may differ a little. So the last known time before `time` counts, in the order of the log, and not the
/// first one after it.
async fn last_entry_before(store: &Store, logs: &[Log], time: u64) -> Result<u64, Error> {
    let until = logs.iter().rposition(|log| log.end.time <= time).map_or(0, |at| at + 1);
    // The object after them may begin before that time.
    for log in logs.iter().take(until + 1).rev() {
        let part = read(store, log).await?;
        if let Some(moment) = part.moments.iter().rfind(|moment| moment.time <= time) {
            return Ok(moment.index);
        }
    }
    Ok(0)
}

/// Reads an object with log entries.
///
/// # Errors
/// If the object is damaged, or the store does not answer.
pub async fn read(store: &Store, log: &Log) -> Result<Part, Error> {
    let name = log.to_string();
    let content = store.read(&name).await?;
    let part = Part::decode(&content).and_then(|part| {
        let named = (part.branch, part.first(), part.last()) == (log.branch, log.first, log.end.index);
        if named { Ok(part) } else { Err(Damage::Name) }
    });
    part.map_err(|damage| Error::Damaged { url: store.url_of(&name), damage })
}
