//! Selects the branch and the state from which a restore begins, and judges the end of that branch.

#![expect(clippy::result_large_err, reason = "a restore calls these functions once")]

use super::Listing;
use super::lineage::{States, branch_of};
use crate::catalog::{Listed, end_without_gap};
use crate::clocks::is_after_start;
use crate::marks::{Fact, Origin};
use crate::restore::Target;
use crate::{Base, Branch, Error, Log, Moment, Refusal, Suffix, time};

/// The beginning of a restore.
#[derive(Debug, Clone)]
pub struct Selected {
    /// The states of the branch, ordered by index.
    pub states: Vec<Listed<Base>>,
    /// The position of the newest state before the target.
    pub at: usize,
    /// The entries of the branch, ordered by their last entries.
    pub logs: Vec<Listed<Log>>,
    /// True: the operator has named the branch, so other branches do not matter.
    pub is_named: bool,
}

impl Selected {
    /// The newest state before the target.
    pub fn base(&self) -> Base {
        self.states[self.at].name
    }

    /// The end of the entries that follow a state without a gap.
    pub fn end_after(&self, state: Moment) -> Moment {
        end_without_gap(state, self.logs.iter().map(|log| log.name).collect())
    }

    /// A refusal for a restore that cannot pass this revision. It offers the states on both sides.
    pub(crate) fn stopped_at(&self, revision: i64, error: Error) -> Refusal {
        let refusal = Refusal::from(error);
        let refusal = refusal.or(self.base().branch, Target::Revision(revision), "the last data before that");
        self.or_next_state(refusal)
    }

    /// Offers the first state after the target, if there is one.
    pub(crate) fn or_next_state(&self, refusal: Refusal) -> Refusal {
        match self.states.get(self.at + 1) {
            Some(next) => or_state(refusal, next.name, "the first data after that"),
            None => refusal,
        }
    }
}

impl Listing {
    /// Selects `named`, or else the newest branch that begins before the target. `url` is that of the archive.
    ///
    /// # Errors
    /// If no branch has the target, or if several branches may be meant.
    pub fn select(&self, named: Option<Branch>, target: Target, url: &str) -> Result<Selected, Refusal> {
        let mut branches = self.branches();
        branches.retain(|states| named.is_none_or(|named| branch_of(states) == named));
        let Some(first) = branches.first().map(|states| states[0].name) else {
            return Err(Refusal::from(match named {
                Some(branch) if !self.bases.is_empty() => Error::NoBranch { branch },
                _ => Error::NoArchive { url: url.to_owned() },
            }));
        };
        if branches.iter().any(|states| branch_of(states).cluster_id != first.branch.cluster_id) {
            let all = branches.iter().rev().map(|states| branch_of(states));
            return Err(self.or_branches(Error::SeveralClusters, all, target));
        }
        let mut newest_first = branches.iter().enumerate().rev();
        let found =
            newest_first.find_map(|(position, states)| Some((position, state_before(states, target)?)));
        let Some((position, at)) = found else {
            let error = Error::TooEarly { revision: first.at.revision, time: first.at.time };
            return Err(or_state(error.into(), first, "the oldest data"));
        };
        let states = branches[position];
        if named.is_none() {
            self.check_unique(states, &branches[..position], target)?;
            self.check_later_starts(states, target)?;
        }
        let mut logs: Vec<_> = self.logs_of(branch_of(states)).copied().collect();
        logs.sort_by_key(|log| (log.name.end.index, log.name.first));
        Ok(Selected { states: states.to_vec(), at, logs, is_named: named.is_some() })
    }

    /// Checks that the cluster has archived nothing after `end`, which the entries of the selected state reach without a gap.
    ///
    /// # Errors
    /// If objects are missing, or may be missing.
    pub(crate) fn check_end(&self, selected: &Selected, end: Moment) -> Result<(), Refusal> {
        let branch = selected.base().branch;
        let later_logs = selected.logs.iter().map(|log| log.name.first - 1);
        // Entries that change nothing are archived later. So a state can be ahead of the entries without a gap.
        let later_states =
            selected.states.iter().map(|base| base.name.at).filter(|at| at.revision > end.revision);
        let resumes =
            later_logs.chain(later_states.map(|at| at.index)).filter(|index| *index > end.index).min();
        if let Some(to) = resumes {
            return Err(selected.stopped_at(end.revision, Error::Gap { from: end.index + 1, to }));
        }
        let reached = selected.states.iter().map(|base| base.name.at.index).fold(end.index, u64::max);
        if self.recorded_end(branch) > reached {
            return Err(selected.stopped_at(end.revision, Error::EndLost { end }));
        }
        if self.has_had_marks(selected) && self.end_of(branch).is_none() {
            return Err(selected.stopped_at(end.revision, Error::EndUnknown { end }));
        }
        if selected.is_named { Ok(()) } else { self.check_later_branches(selected, end) }
    }

    /// Returns false only for a branch that looks like one of release 1.0.0-rc.2 or earlier. A base backup alone proves nothing.
    fn has_had_marks(&self, selected: &Selected) -> bool {
        let branch = selected.base().branch;
        let is_bare = selected.logs.is_empty() && self.recorded_end(branch) == 0;
        is_bare
            || self.origin_of(branch).is_some()
            || selected.logs.iter().any(|log| log.name.suffix == Suffix::Entries)
    }

    /// The last entry that the cluster is known to have archived in a branch.
    pub(crate) fn recorded_end(&self, branch: Branch) -> u64 {
        let hashed = self.hashes.iter().filter(|(of, _)| *of == branch).map(|(_, index)| *index);
        hashed.chain(self.end_of(branch).map(|end| end.index)).max().unwrap_or(0)
    }

    /// Offers the target in each of these branches. A branch that lacks it offers its nearest state.
    pub(crate) fn or_branches(
        &self,
        error: Error,
        branches: impl IntoIterator<Item = Branch>,
        target: Target,
    ) -> Refusal {
        let mut refusal = Refusal::from(error);
        for branch in branches {
            let states = self.bases_of(branch);
            let Some(first) = states.first().map(|state| state.name.at) else { continue };
            let last = self.last_revision(branch);
            let nearest = match target {
                _ if state_before(states, target).is_none() => Target::Revision(first.revision),
                Target::Revision(revision) => Target::Revision(revision.min(last)),
                target => target,
            };
            let began = time::show(first.time);
            let meaning =
                format!("the branch that begins at {began}, with the revisions {} to {last}", first.revision);
            let meaning = if nearest == target { meaning } else { format!("the nearest data in {meaning}") };
            refusal = refusal.or(branch, nearest, meaning);
        }
        refusal
    }

    /// The other branches of a cluster that have this revision, the newest first.
    pub(crate) fn others_with(&self, own: Branch, revision: i64) -> Vec<Branch> {
        let has_it = |states: States<'_>| {
            (states[0].name.at.revision..=self.last_revision(branch_of(states))).contains(&revision)
        };
        let branches = self.branches().into_iter().rev().filter(|states| has_it(states)).map(branch_of);
        branches.filter(|branch| *branch != own).collect()
    }

    /// Checks that no earlier branch may be meant instead of the one with these states.
    fn check_unique(
        &self,
        states: States<'_>,
        earlier: &[States<'_>],
        target: Target,
    ) -> Result<(), Refusal> {
        let later = branch_of(states);
        let mut earlier = earlier.iter().map(|states| branch_of(states));
        if let Some(earlier) =
            earlier.rfind(|other| self.logs_of(*other).any(|log| is_after_start(log, states)))
        {
            return Err(self.or_branches(Error::Overlap { earlier, later }, [earlier, later], target));
        }
        let Some(suspect) = self.suspect(later) else { return Ok(()) };
        let mut branches: Vec<Branch> = suspect.earlier.iter().rev().map(|(branch, _)| *branch).collect();
        if let Target::Revision(revision) = target {
            let others = self.others_with(later, revision);
            branches.extend(Vec::from_iter(others.into_iter().filter(|other| !branches.contains(other))));
        }
        branches.push(later);
        Err(self.or_branches(Error::Suspect(suspect), branches, target))
    }

    /// Checks that no later branch has had the target, and lacks the state before it. `states` are those of the selected branch.
    fn check_later_starts(&self, states: States<'_>, target: Target) -> Result<(), Refusal> {
        let Base { branch: own, at: began } = states[0].name;
        for mark in self.marks.iter().filter(|mark| mark.name.branch.cluster_id == own.cluster_id) {
            let Fact::Origin(origin, start) = mark.name.fact else { continue };
            let branch = mark.name.branch;
            let theirs = self.bases_of(branch);
            let has_had_target = match target {
                Target::Newest | Target::Entry(_) => true,
                Target::Time(time) => start.time <= time,
                Target::Revision(revision) => start.revision < revision,
            };
            // Such a branch has archived nothing yet, so the archive ends with the branch before it. But a restore has dropped that one.
            let has_no_state_yet = theirs.is_empty() && self.end_of(branch).is_some_and(|end| end.index == 0);
            let has_only_begun = has_no_state_yet && origin != Origin::Restore;
            if start.time > began.time
                && has_had_target
                && !has_only_begun
                && state_before(theirs, target).is_none()
            {
                return Err(self.or_branches(Error::StartLost { branch, start }, [own, branch], target));
            }
        }
        Ok(())
    }

    /// Checks that the cluster has not gone on in a later branch, after the selected one had ended at `end`.
    fn check_later_branches(&self, selected: &Selected, end: Moment) -> Result<(), Refusal> {
        let own = selected.base().branch;
        let next = self.branches().into_iter().skip_while(|states| branch_of(states) != own).nth(1);
        let next = next.map(|states| states[0].name);
        for branch in self.marks.iter().map(|mark| mark.name.branch) {
            let is_lost = branch.cluster_id == own.cluster_id && self.bases_of(branch).is_empty();
            let later_end = self.end_of(branch).filter(|other| other.index > 0 && other.time > end.time);
            if let Some(lost) = later_end.filter(|_| is_lost) {
                let refusal =
                    selected.stopped_at(end.revision, Error::BranchLost { branch, time: lost.time });
                return Err(next
                    .into_iter()
                    .fold(refusal, |refusal, next| or_state(refusal, next, "the first data after that")));
            }
        }
        let Some(next) = next.filter(|next| next.at.revision > end.revision) else { return Ok(()) };
        let (lineage, origin) = self.lineage(next.branch);
        if !lineage.contains(&own) && matches!(origin, Origin::Restore | Origin::Empty) {
            return Ok(());
        }
        let refusal =
            selected.stopped_at(end.revision, Error::BetweenBranches { before: end, after: next.at });
        Err(or_state(refusal, next, "the first data after that"))
    }
}

/// The position of the newest state before the target.
fn state_before(states: States<'_>, target: Target) -> Option<usize> {
    match target {
        Target::Newest => states.len().checked_sub(1),
        Target::Time(time) => states.iter().rposition(|base| base.name.at.time <= time),
        Target::Revision(revision) => states.iter().rposition(|base| base.name.at.revision <= revision),
        Target::Entry(index) => states.iter().rposition(|base| base.name.at.index <= index),
    }
}

fn or_state(refusal: Refusal, state: Base, meaning: &str) -> Refusal {
    let meaning = format!("{meaning}, from {}", time::show(state.at.time));
    refusal.or(state.branch, Target::Revision(state.at.revision), meaning)
}
