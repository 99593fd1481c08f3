//! Builds the state that the cluster had at a revision or time.
//!
//! ```text
//!   newest state before it ─► temporary state ─► log entries, one after the other
//! ```
//!
//! The revisions and the hash that the cluster has recorded are compared with those of the temporary state. So a
//! difference is noticed.

mod parts;
mod timeline;

use std::path::Path;

use objects::Store;

use crate::checksum::Checksum;
use crate::plan::{Listing, Selected, Suspect};
use crate::replay::{Observer, Replay};
use crate::{Base, Branch, Error, Moment, Part, Refusal, Replayed, catalog};

pub use parts::read;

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
    /// The newest state that the cluster has archived.
    Newest,
    /// A state with this revision: the first one, or the one that was archived as a whole.
    Revision(i64),
    /// The state at this time, in milliseconds since 1970, or up to a second before it. After the end of the archive: the
    /// newest state.
    Time(u64),
    /// The state after this log entry. With a branch, it names the same data whatever is archived later.
    Entry(u64),
}

/// The order for a restore.
#[derive(Debug, Clone, Copy)]
pub struct Request {
    /// `None`: the newest branch that begins before the target.
    pub branch: Option<Branch>,
    /// The state.
    pub target: Target,
    /// False: accepts a state that does not have the hash that the cluster has recorded, or whose rows contradict each other.
    pub is_checked: bool,
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The branch.
    pub branch: Branch,
    /// The last applied entry, the revision, and the last known time before it.
    pub at: Moment,
    /// False: that time belongs to an earlier revision.
    pub is_timed: bool,
    /// True: the archive ends before the requested time, so this is its newest state.
    pub is_after_end: bool,
    /// The errors of damaged objects that the restore did without.
    pub damaged: Vec<String>,
    /// Earlier branches may have data that this one lacks. The request has named the branch.
    pub suspect: Option<Suspect>,
    /// The hash of the cluster that the state had on its way. `None`: the cluster has recorded none between the whole
    /// state and the target.
    pub compared: Option<Checksum>,
    /// The number of keys. `None`: the rows were not checked.
    pub keys: Option<u64>,
}

/// Builds the requested state in `dir`, which must be empty. The directory needs disk space for three copies of the state.
/// If the newest state before the target is damaged, an older one and more entries take its place.
///
/// The call blocks its thread while it applies entries. So it is for tools, not for members.
///
/// # Errors
/// If the archive does not contain the state, or leaves it in doubt. If an object is damaged, the store does not answer, or
/// the disk is full.
pub async fn state(
    store: &Store,
    request: Request,
    dir: &Path,
    progress: Progress<'_>,
) -> Result<(Restored, Replayed), Refusal> {
    let mut restore = Restore::begin(store, request.branch, request.target, dir, progress).await?;
    if request.is_checked {
        restore.compare_hash(progress).await?;
    }
    restore.apply_observed(restore.last, progress, &mut |_, _| {}).await?;
    let (mut restored, state) = restore.end();
    if request.is_checked {
        restored.keys = Some(state.check_rows()?);
    }
    Ok((restored, state))
}

/// A running restore.
pub(crate) struct Restore<'a> {
    store: &'a Store,
    target: Target,
    listing: Listing,
    selected: Selected,
    /// The state from which the restore began. It is older than the selected one if that is damaged.
    base: Base,
    /// The last entry to apply.
    last: u64,
    is_after_end: bool,
    replay: Replay,
    damaged: Vec<Error>,
    compared: Option<Checksum>,
}

impl<'a> Restore<'a> {
    /// Chooses the branch, and opens the newest whole state before the target.
    pub(crate) async fn begin(
        store: &'a Store,
        branch: Option<Branch>,
        target: Target,
        dir: &Path,
        progress: Progress<'_>,
    ) -> Result<Self, Refusal> {
        let listing = catalog::listing(store).await.map_err(Error::from)?;
        let selected = listing.select(branch, target, store.url())?;
        let wanted = selected.base().at;
        let mut is_after_end = false;
        let mut last = match target {
            Target::Newest => {
                let end = selected.end_after(wanted);
                listing.check_end(&selected, end)?;
                end.index
            }
            Target::Revision(_) => u64::MAX,
            Target::Entry(index) => index,
            Target::Time(time) => {
                let found = timeline::find(store, &listing, &selected, time).await?;
                is_after_end = found.is_after_end;
                found.moment.index
            }
        };
        let revision = if let Target::Revision(revision) = target { revision } else { i64::MAX };
        let mut damaged = Vec::new();
        let (base, replay) = open(store, &selected, dir, revision, &mut damaged, progress).await?;
        let reached = selected.end_after(base.at);
        // A damaged state may be ahead of all entries, by some that change nothing.
        if last == wanted.index
            && reached.revision == wanted.revision
            && reached.index >= listing.recorded_end(base.branch)
        {
            last = last.min(reached.index);
        }
        Ok(Self {
            store,
            target,
            listing,
            selected,
            base,
            last,
            is_after_end,
            replay,
            damaged,
            compared: None,
        })
    }

    pub(crate) fn base(&self) -> Base {
        self.base
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn replay(&mut self) -> &mut Replay {
        &mut self.replay
    }

    /// Applies the entries up to this one, or up to the revision of the target, and reports the changes.
    pub(crate) async fn apply_observed(
        &mut self,
        last: u64,
        progress: Progress<'_>,
        observe: Observer<'_>,
    ) -> Result<(), Refusal> {
        let first = self.base.at.index;
        let of = self.bound().saturating_sub(first);
        while !self.replay.has_reached(last) {
            progress(Phase::Apply, self.replay.applied() - first, of);
            let revision = self.replay.revision();
            let part = self.next_part().await.map_err(|error| self.stopped(revision, error))?;
            self.replay.apply(part, last, observe).map_err(|error| self.stopped(revision, error))?;
        }
        progress(Phase::Apply, self.replay.applied() - first, of);
        Ok(())
    }

    pub(crate) fn end(self) -> (Restored, Replayed) {
        let Self { listing, base, is_after_end, replay, damaged, compared, .. } = self;
        let is_timed = replay.is_timed();
        let (at, state) = replay.end();
        let damaged = damaged.iter().map(ToString::to_string).collect();
        let suspect = listing.suspect(base.branch);
        (
            Restored {
                branch: base.branch,
                at,
                is_timed,
                is_after_end,
                damaged,
                suspect,
                compared,
                keys: None,
            },
            state,
        )
    }

    /// An entry that the restore does not pass.
    fn bound(&self) -> u64 {
        let Target::Revision(revision) = self.target else { return self.last };
        let mut ends = self.selected.logs.iter().map(|log| log.name.end);
        let end = ends.clone().find(|end| end.revision >= revision).or_else(|| ends.next_back());
        end.map_or(0, |end| end.index).max(self.base.at.index)
    }

    /// Applies the entries up to the newest recorded hash before the target, and compares it.
    async fn compare_hash(&mut self, progress: Progress<'_>) -> Result<(), Refusal> {
        let Some(recorded) = self.newest_hash().await? else { return Ok(()) };
        self.apply_observed(recorded.index, progress, &mut |_, _| {}).await?;
        let is_same_entry = self.replay.applied() == recorded.index;
        if !is_same_entry && self.replay.revision() != recorded.revision {
            return Ok(());
        }
        let found = self.replay.hash_kv()?;
        // A hash of another entry still holds if no key has changed in between, and nothing was compacted.
        if !is_same_entry && !recorded.covers_the_same(found) {
            return Ok(());
        }
        if !recorded.covers_the_same(found) || recorded.hash != found.hash {
            let revision = recorded.revision;
            return Err(Error::OtherHash { revision, recorded: recorded.hash, found: found.hash }.into());
        }
        self.compared = Some(recorded);
        Ok(())
    }

    /// The newest hash that is not after the target, and that can be read.
    async fn newest_hash(&mut self) -> Result<Option<Checksum>, Error> {
        let bound = self.bound();
        let hashes = self.listing.hashes.iter().rev();
        for &(branch, index) in
            hashes.filter(|(branch, index)| *branch == self.base.branch && *index <= bound)
        {
            match Checksum::read(self.store, branch, index).await {
                Ok(hash) if matches!(self.target, Target::Revision(revision) if hash.revision > revision) => {
                }
                Ok(hash) => return Ok(Some(hash)),
                // The leader has removed it since the list.
                Err(Error::Store(objects::Error::Missing { .. })) => {}
                Err(error) if error.is_damage() => self.damaged.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// An object with the next entry.
    async fn next_part(&mut self) -> Result<Part, Error> {
        let applied = self.replay.applied();
        if let Some(part) = parts::after(self.store, &self.selected.logs, applied, &mut self.damaged).await? {
            return Ok(part);
        }
        if applied < self.selected.base().at.index {
            // The entries do not make up for the damaged state.
            return Err(self.damaged.swap_remove(0));
        }
        let end = Moment { revision: self.replay.revision(), ..self.selected.end_after(self.base.at) };
        match self.listing.check_end(&self.selected, end).map_err(|refusal| refusal.error) {
            Err(error @ (Error::Gap { .. } | Error::EndLost { .. } | Error::BranchLost { .. })) => Err(error),
            _ => Err(Error::TooLate { revision: end.revision }),
        }
    }

    /// Adds the choices to the error of a restore that has reached this revision.
    fn stopped(&self, revision: i64, error: Error) -> Refusal {
        let own = self.base.branch;
        match (error, self.target) {
            (error @ Error::TooLate { .. }, Target::Revision(wanted)) => {
                let others = self.listing.others_with(own, wanted);
                let refusal = self.listing.or_branches(error, others, self.target);
                refusal.or(own, Target::Revision(revision), "the newest data of this branch")
            }
            (error, _) if error.is_local() || matches!(error, Error::Store(_)) && !error.is_damage() => {
                error.into()
            }
            (error, _) => self.selected.stopped_at(revision, error),
        }
    }
}

/// Opens the selected state, or the newest whole one before it. Adds the errors of the others to `damaged`.
async fn open(
    store: &Store,
    selected: &Selected,
    dir: &Path,
    revision: i64,
    damaged: &mut Vec<Error>,
    progress: Progress<'_>,
) -> Result<(Base, Replay), Refusal> {
    for state in selected.states[..=selected.at].iter().rev() {
        match Replay::begin(store, state.name, dir, revision, progress).await {
            Ok(replay) => return Ok((state.name, replay)),
            Err(error) if error.is_damage() => damaged.push(error),
            Err(error) => return Err(error.into()),
        }
    }
    Err(selected.or_next_state(damaged.swap_remove(0).into()))
}
