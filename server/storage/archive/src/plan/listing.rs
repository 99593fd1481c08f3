//! The names of all objects, and which ones expire.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::catalog::Listed;
use crate::marks::{End, Fact, Mark, Origin};
use crate::{Base, Branch, Log, checksum};

/// A pause of this length between two objects always counts in full.
const PAUSE_BELIEVED: Duration = Duration::from_secs(3600);

/// The objects of an archive.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// The states, ordered by branch and index.
    pub bases: Vec<Listed<Base>>,
    /// The objects with entries, in any order.
    pub logs: Vec<Listed<Log>>,
    /// The marks, in any order.
    pub marks: Vec<Listed<Mark>>,
    /// The branch and the entry of each hash, in this order.
    pub hashes: Vec<(Branch, u64)>,
}

/// The objects that are no longer needed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Expiry {
    /// These states replace the expired objects. If one of them is damaged, this plan is void.
    pub relies_on: Vec<Base>,
    /// Remove these first: entries without a state before them are useless, but not the other way round.
    pub bases: Vec<Base>,
    /// The objects with entries.
    pub logs: Vec<Log>,
}

impl Listing {
    /// The objects of a cluster that are not needed to go back by the time `keep`. `damaged` states replace nothing.
    ///
    /// The age of an object is by the store's clock. "Now" is the time of the newest state, by the store's clock or by
    /// the member's, whichever is earlier. So one clock that is ahead removes nothing. If the store is a local directory, both
    /// are the same clock: see `limit`.
    pub fn expiry(&self, current: Branch, keep: Duration, damaged: &[Base]) -> Expiry {
        let mut expiry = Expiry::default();
        let Some((now, limit)) = self.now_and_limit(current, keep) else { return expiry };
        // A branch has no state if its first leader ended before the state was complete.
        let branches =
            self.bases.iter().map(|base| base.name.branch).chain(self.logs.iter().map(|log| log.name.branch));
        let branches: BTreeSet<Branch> =
            branches.filter(|branch| branch.cluster_id == current.cluster_id).collect();
        for branch in branches {
            let bases = self.bases_of(branch);
            // The newest state before the limit is needed, to go back to the time between the limit and the next state.
            // A state from the future has no known age, and does not protect later ones.
            let old = bases.iter().take_while(|base| base.written <= limit || base.written > now);
            let needed = old.filter(|base| base.written <= limit && !damaged.contains(&base.name)).last();
            // Entries without a state restore nothing, so a clock that has leapt ahead costs nothing here.
            let is_old = |log: &Listed<Log>| now.duration_since(log.written).is_ok_and(|age| age >= keep);
            let successor = self.successor(branch, current, limit, damaged);
            let (until, relies_on) = match (successor, needed) {
                (Some(successor), _) => (u64::MAX, Some(successor)),
                (None, Some(needed)) => (needed.name.at.index, Some(needed.name)),
                (None, None) if bases.is_empty() && self.logs_of(branch).all(is_old) => (u64::MAX, None),
                (None, None) => continue,
            };
            let before = expiry.bases.len() + expiry.logs.len();
            expiry.bases.extend(bases.iter().map(|base| base.name).filter(|base| base.at.index < until));
            expiry.logs.extend(self.logs_of(branch).map(|log| log.name).filter(|log| log.end.index <= until));
            if expiry.bases.len() + expiry.logs.len() > before {
                expiry.relies_on.extend(relies_on);
            }
        }
        expiry
    }

    fn now_and_limit(&self, current: Branch, keep: Duration) -> Option<(SystemTime, SystemTime)> {
        let newest = self.bases_of(current).last()?;
        let by_member = UNIX_EPOCH.checked_add(Duration::from_millis(newest.name.at.time));
        let now = by_member.map_or(newest.written, |time| time.min(newest.written));
        Some((now, self.limit(current, now, keep)?))
    }

    /// The time that lies `keep` before `now`. A long pause between two objects of the cluster looks like a clock that has leapt
    /// ahead. So it counts only as a quarter of `keep`, or as [`PAUSE_BELIEVED`].
    fn limit(&self, current: Branch, now: SystemTime, keep: Duration) -> Option<SystemTime> {
        let bases = self.bases.iter().map(|base| (base.name.branch, base.written));
        let objects = bases.chain(self.logs.iter().map(|log| (log.name.branch, log.written)));
        let times: BTreeSet<SystemTime> = objects
            .filter(|(branch, _)| branch.cluster_id == current.cluster_id)
            .map(|(_, time)| time)
            .collect();
        let mut later = now;
        let mut left = keep;
        for &earlier in times.range(..now).rev() {
            let pause = later.duration_since(earlier).ok()?.min((keep / 4).max(PAUSE_BELIEVED));
            if pause >= left {
                break;
            }
            later = earlier;
            left -= pause;
        }
        later.checked_sub(left)
    }

    /// A state of another branch that had taken the place of this one at the time `limit`. The age of the branch's own
    /// objects says nothing: a cluster without writes adds none, and its last state is the current one all the time.
    fn successor(
        &self,
        branch: Branch,
        current: Branch,
        limit: SystemTime,
        damaged: &[Base],
    ) -> Option<Base> {
        let bases = self.bases_of(branch).iter().map(|base| (base.written, base.name.at.time));
        let objects = bases.chain(self.logs_of(branch).map(|log| (log.written, log.name.end.time)));
        let (written, time) = objects.fold((UNIX_EPOCH, 0), |all, one| (all.0.max(one.0), all.1.max(one.1)));
        let since_epoch = written.duration_since(UNIX_EPOCH).unwrap_or_default();
        let follows = |base: &&Listed<Base>| {
            let Base { branch: other, at } = base.name;
            // A different clock may have been wrong for each branch. So both times of the state must be later than both
            // times of this branch. But the current branch is the last one in any case.
            let is_after = at.time > time && Duration::from_millis(at.time) > since_epoch;
            let is_later = (written..=limit).contains(&base.written) && (other == current || is_after);
            is_later
                && other != branch
                && other.cluster_id == branch.cluster_id
                && !damaged.contains(&base.name)
        };
        let found = self.bases.iter().filter(follows).max_by_key(|base| base.written);
        found.map(|base| base.name).filter(|_| branch != current)
    }

    /// The marks and hashes of a cluster that say nothing about its remaining objects. Call this after the removal of those
    /// that [expire](Self::expiry).
    pub fn outdated_records(&self, current: Branch, keep: Duration) -> Vec<String> {
        let cluster_id = current.cluster_id;
        let limit = self.now_and_limit(current, keep).map(|(_, limit)| limit);
        let marks = self.marks.iter().filter(|mark| mark.name.branch.cluster_id == cluster_id);
        let marks = marks.filter(|mark| self.is_outdated(mark, limit)).map(|mark| mark.name.to_string());
        let mut names: Vec<String> = marks.collect();
        for hashes in self.hashes.chunk_by(|a, b| a.0 == b.0).filter(|all| all[0].0.cluster_id == cluster_id)
        {
            // The newest hash of a branch proves its end. Those since the newest state stay for a running command.
            let (branch, newest) = hashes[hashes.len() - 1];
            let from = self.bases_of(branch).last().map_or(u64::MAX, |base| base.name.at.index.min(newest));
            let older = hashes.iter().filter(|(_, index)| *index < from);
            names.extend(older.map(|&(branch, index)| checksum::name(branch, index)));
        }
        names
    }

    /// The marks of a branch without a state stay as long as an older state does: they link the branches before and after it.
    /// They also stay until the branch has expired, because they show that its states were lost.
    fn is_outdated(&self, mark: &Listed<Mark>, limit: Option<SystemTime>) -> bool {
        let branch = mark.name.branch;
        if self.bases_of(branch).is_empty() {
            let mut own = self.marks.iter().filter(|other| other.name.branch == branch);
            let oldest_state = self.bases.iter().map(|base| base.written).min();
            return oldest_state <= limit && own.all(|other| Some(other.written) < oldest_state);
        }
        matches!(mark.name.fact, Fact::End(end) if Some(end) < self.end_of(branch))
    }

    /// The newest mark of a branch's end.
    pub fn end_of(&self, branch: Branch) -> Option<End> {
        self.facts_of(branch).filter_map(Fact::end).max()
    }

    /// The origin of a branch. `None`: the branch has no such mark.
    pub fn origin_of(&self, branch: Branch) -> Option<Origin> {
        self.facts_of(branch).find_map(Fact::origin)
    }

    fn facts_of(&self, branch: Branch) -> impl Iterator<Item = Fact> {
        self.marks.iter().filter(move |mark| mark.name.branch == branch).map(|mark| mark.name.fact)
    }

    /// The states of a branch, ordered by index.
    pub fn bases_of(&self, branch: Branch) -> &[Listed<Base>] {
        let from = self.bases.partition_point(|base| base.name.branch < branch);
        &self.bases[from..self.bases.partition_point(|base| base.name.branch <= branch)]
    }

    /// The objects with entries of a branch, in any order.
    pub fn logs_of(&self, branch: Branch) -> impl Iterator<Item = &Listed<Log>> {
        self.logs.iter().filter(move |log| log.name.branch == branch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Moment, Suffix};

    fn branch(id: u64) -> Branch {
        Branch { cluster_id: 7, id }
    }

    /// States with their branch, revision and second. The index is the revision.
    fn listing(states: &[(u64, i64, u64)]) -> Listing {
        let listed = |&(id, revision, second): &(u64, i64, u64)| Listed {
            name: Base {
                branch: branch(id),
                at: Moment { index: revision as u64, revision, time: second * 1000 },
            },
            bytes: 1,
            written: UNIX_EPOCH + Duration::from_secs(second),
        };
        Listing { bases: states.iter().map(listed).collect(), ..Listing::default() }
    }

    fn expired(listing: &Listing, current: u64, damaged: &[Base]) -> Vec<(u64, i64)> {
        let expiry = listing.expiry(branch(current), Duration::from_secs(30), damaged);
        expiry.bases.iter().map(|base| (base.branch.id, base.at.revision)).collect()
    }

    /// Regression: a member that started on an empty disk deleted the only copy of a quiet cluster.
    #[test]
    fn a_branch_is_kept_from_the_start_of_the_next_one() {
        assert_eq!(expired(&listing(&[(1, 50, 100), (2, 1, 900)]), 2, &[]), []);
        assert_eq!(expired(&listing(&[(1, 50, 100), (2, 1, 900), (2, 2, 929)]), 2, &[]), []);
        assert_eq!(expired(&listing(&[(1, 50, 100), (2, 1, 900), (2, 2, 930)]), 2, &[]), [(1, 50)]);
        assert_eq!(expired(&listing(&[(1, 50, 100), (2, 70, 200), (3, 1, 900)]), 3, &[]), [(1, 50)]);
        assert_eq!(expired(&listing(&[(1, 50, 100), (2, 70, 100), (3, 1, 900)]), 3, &[]), []);
    }

    /// Regression: the first branch counted as the successor of the second one, whose last state was recent.
    #[test]
    fn two_wrong_clocks_do_not_swap_two_branches() {
        let mut listing = listing(&[(1, 50, 100), (2, 70, 300), (3, 1, 900)]);
        listing.bases[0].written = UNIX_EPOCH + Duration::from_secs(400);
        listing.bases[1].name.at.time = 50_000;
        assert_eq!(expired(&listing, 3, &[]), []);
    }

    /// Regression: one start with a clock that was a year ahead deleted all history.
    #[test]
    fn a_leap_of_the_clock_expires_only_a_quarter_of_the_history() {
        const DAY: u64 = 86_400;
        let days = |last: u64| Vec::from_iter((1..=9).chain([last]).map(|day| (1, day as i64, day * DAY)));
        let expired =
            |last| listing(&days(last)).expiry(branch(1), Duration::from_secs(8 * DAY), &[]).bases.len();
        assert_eq!([10, 400].map(expired), [1, 2]);
    }

    /// Regression: after a pause of a month, the entries of a branch without a state stayed.
    #[test]
    fn entries_without_a_state_expire_after_a_long_pause_too() {
        const DAY: u64 = 86_400;
        let mut listing = listing(&[(2, 1, 31 * DAY)]);
        let name = Log {
            branch: branch(1),
            base: 0,
            first: 1,
            end: Moment { index: 1, revision: 1, time: 0 },
            suffix: Suffix::Entries,
        };
        listing.logs.push(Listed { name, bytes: 1, written: UNIX_EPOCH });
        let expired = |days| listing.expiry(branch(2), Duration::from_secs(days * DAY), &[]).logs.len();
        assert_eq!([7, 31, 32].map(expired), [1, 1, 0]);
    }

    #[test]
    fn a_damaged_state_replaces_nothing() {
        let listing = listing(&[(1, 5, 100), (1, 6, 200), (1, 7, 300), (1, 8, 400)]);
        assert_eq!(expired(&listing, 1, &[]), [(1, 5), (1, 6)]);
        assert_eq!(expired(&listing, 1, &[listing.bases[2].name]), [(1, 5)]);
        let branches = self::listing(&[(1, 5, 100), (2, 5, 200), (2, 6, 400)]);
        assert_eq!(expired(&branches, 2, &[branches.bases[1].name]), []);
    }
}
