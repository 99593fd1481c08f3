//! Relates a branch to the other branches of its cluster id: whether it may lack their data, and whether another cluster
//! writes them.
//!
//! A branch and the branches that it continues are its *lineage*. The origin of the oldest one tells where the data comes from.

use std::fmt;

use super::Listing;
use crate::catalog::Listed;
use crate::clocks::{is_after_start, start_of};
use crate::marks::Origin;
use crate::{Base, Branch, Moment, time};

/// The revision of a store in which nobody has written a key.
const EMPTY_REVISION: i64 = 1;

/// The states of one branch, ordered by index. There is at least one.
pub(super) type States<'a> = &'a [Listed<Base>];

/// A branch that may lack data of earlier ones, although no operator has restored it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspect {
    /// The branch.
    pub branch: Branch,
    /// Its first state.
    pub start: Moment,
    /// The reason for the doubt about the newest of the `earlier` branches.
    pub cause: Cause,
    /// These earlier branches with their last revisions, the newest first. Only the last one can be free of doubt itself.
    pub earlier: Vec<(Branch, i64)>,
}

/// The reason why a branch may lack data of an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Its members started without data.
    EmptyStart,
    /// Its members run at other peer URLs.
    Copy,
    /// It continues a branch that the earlier one had replaced.
    Outdated,
    /// It continues the earlier one, but from before its end.
    Behind,
    /// It begins below the last revision of the earlier one.
    LowerRevision,
}

/// Another cluster with the same id uses the archive. One of the two is a copy, and neither can tell which.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rival {
    /// The branch of this cluster.
    pub own: Branch,
    /// The branch of the other one.
    pub other: Branch,
}

impl Suspect {
    /// The earlier branch that most likely has the cluster's data, and its last revision.
    pub fn likeliest(&self) -> Option<(Branch, i64)> {
        self.earlier.last().copied()
    }
}

impl fmt::Display for Suspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { branch, start, cause, earlier } = self;
        let cause = match cause {
            Cause::EmptyStart => "its members started without data",
            Cause::Copy => "its members run at other peer URLs, so they may be a copy",
            Cause::Outdated => "its members ran on data that a later branch had replaced",
            Cause::Behind => {
                "its members ran on older copies of their disks, or a copy of the cluster went on without them"
            }
            Cause::LowerRevision => "its members may have lost data",
        };
        let began = time::show(start.time);
        write!(
            f,
            "the branch {branch} is suspect: {cause}. It begins at {began} with revision {}",
            start.revision
        )?;
        for (branch, revision) in earlier {
            write!(f, "; the earlier branch {branch} ends with revision {revision}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Rival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { own, other } = self;
        write!(
            f,
            "another cluster has written this archive too: its branch is {other}, and this one is {own}. So this cluster \
             deletes nothing, and a restore needs --branch. If this cluster is a copy, restart it without --archive. If it is the \
             real one, stop the other one. Then set --archive to a new folder; or, if you need nothing of \
             the other branch, delete {other} from the folders base, branch, hash and log"
        )
    }
}

impl Listing {
    /// Compares a branch with the earlier branches of its cluster.
    pub fn suspect(&self, branch: Branch) -> Option<Suspect> {
        let start = self.bases_of(branch).first()?.name.at;
        let mut doubts = self.doubts(branch);
        let Some(&(_, cause)) = doubts.first() else {
            let lost = self.lost_before(branch, start)?;
            return Some(Suspect {
                branch,
                start,
                cause: Cause::EmptyStart,
                earlier: vec![(lost, self.last_revision(lost))],
            });
        };
        // A branch without a doubt has replaced all branches before it.
        if let Some(at) = doubts.iter().position(|(other, _)| self.doubts(*other).is_empty()) {
            doubts.truncate(at + 1);
        }
        let earlier = doubts.into_iter().map(|(other, _)| (other, self.last_revision(other))).collect();
        Some(Suspect { branch, start, cause, earlier })
    }

    /// Finds a branch that shows that the cluster of this one is not the only one.
    ///
    /// One wrong clock must not end the expiry for good. So a later object counts only if the store's clock agrees.
    pub fn rival(&self, own: Branch) -> Option<Rival> {
        let states = self.bases_of(own);
        let began = states.first()?.written;
        let is_later = |other: States<'_>| start_of(other) > start_of(states) && other[0].written >= began;
        let goes_on =
            |other| self.logs_of(other).any(|log| is_after_start(log, states) && log.written > began);
        let mut others = self.branches().into_iter().filter(|other| {
            let branch = branch_of(other);
            branch != own && branch.cluster_id == own.cluster_id && (is_later(other) || goes_on(branch))
        });
        let mut forks = self
            .doubts(own)
            .into_iter()
            .filter(|(_, cause)| matches!(cause, Cause::Copy | Cause::Outdated | Cause::Behind));
        let other = others.next_back().map(branch_of).or_else(|| Some(forks.next()?.0))?;
        Some(Rival { own, other })
    }

    /// The states of each branch, in the order in which the branches began.
    pub(super) fn branches(&self) -> Vec<States<'_>> {
        let mut branches: Vec<_> = self.bases.chunk_by(|a, b| a.name.branch == b.name.branch).collect();
        branches.sort_by_key(|states| start_of(states));
        branches
    }

    /// The highest revision in the names of a branch's objects.
    pub(super) fn last_revision(&self, branch: Branch) -> i64 {
        let of_states = self.bases_of(branch).iter().map(|base| base.name.at.revision);
        let of_logs = self.logs_of(branch).map(|log| log.name.end.revision);
        of_states.chain(of_logs).max().unwrap_or_default()
    }

    /// The branch and those that it continues, the newest first, and the origin of the oldest one.
    pub(super) fn lineage(&self, branch: Branch) -> (Vec<Branch>, Origin) {
        let mut lineage = vec![branch];
        loop {
            match self.origin_of(lineage[lineage.len() - 1]) {
                Some(Origin::After(id)) if lineage.iter().all(|known| known.id != id) => {
                    lineage.push(Branch { id, ..branch });
                }
                Some(Origin::After(_)) | None => return (lineage, Origin::Unknown),
                Some(origin) => return (lineage, origin),
            }
        }
    }

    /// A branch before an empty start whose marks show that it had a state, although the store has none.
    fn lost_before(&self, branch: Branch, start: Moment) -> Option<Branch> {
        let (lineage, Origin::Empty) = self.lineage(branch) else { return None };
        self.marks.iter().map(|mark| mark.name.branch).find(|other| {
            let had_state = self.end_of(*other).is_some_and(|end| end.index > 0 && end.time < start.time);
            had_state
                && other.cluster_id == branch.cluster_id
                && !lineage.contains(other)
                && self.bases_of(*other).is_empty()
        })
    }

    /// The earlier branches whose data this one may lack, the newest first. The branch must have a state.
    fn doubts(&self, branch: Branch) -> Vec<(Branch, Cause)> {
        let (lineage, origin) = self.lineage(branch);
        let mut branches = self.branches();
        branches.retain(|states| branch_of(states).cluster_id == branch.cluster_id);
        let oldest = branches.iter().position(|states| lineage.contains(&branch_of(states)));
        let mut doubts = Vec::new();
        // The first state of the lineage after the compared branch.
        let mut start = self.bases_of(branch)[0].name.at;
        let earlier = branches.iter().enumerate().rev().skip_while(|(_, states)| branch_of(states) != branch);
        for (at, states) in earlier.skip(1) {
            let other = branch_of(states);
            let last = self.last_revision(other);
            let cause = if lineage.contains(&other) {
                let later = std::mem::replace(&mut start, states[0].name.at);
                (last > later.revision).then_some(Cause::Behind)
            } else if Some(at) > oldest {
                Some(Cause::Outdated)
            } else {
                doubt_before_lineage(origin, start, last)
            };
            doubts.extend(cause.map(|cause| (other, cause)));
        }
        doubts
    }
}

/// Judges a branch that began before a whole lineage. `start` is the first state of the lineage, and `last` the last revision
/// of the branch.
fn doubt_before_lineage(origin: Origin, start: Moment, last: i64) -> Option<Cause> {
    // An entry raises the revision by at most 1. So a cluster with more revisions than entries began with a restore.
    let is_restore = start.revision.unsigned_abs() > start.index;
    match origin {
        Origin::Restore => None,
        Origin::Empty => (last > EMPTY_REVISION).then_some(Cause::EmptyStart),
        Origin::CopyOf(_) => Some(Cause::Copy),
        Origin::After(_) | Origin::Unknown => {
            (!is_restore && last > start.revision).then_some(Cause::LowerRevision)
        }
    }
}

pub(super) fn branch_of(states: States<'_>) -> Branch {
    states[0].name.branch
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::marks::Origin::{After, CopyOf, Empty, Restore, Unknown};
    use crate::marks::{End, Fact, Mark, Start};
    use crate::{Log, Suffix};

    fn branch(id: u64) -> Branch {
        Branch { cluster_id: 7, id }
    }

    fn listed<T>(name: T, second: u64) -> Listed<T> {
        Listed { name, bytes: 1, written: UNIX_EPOCH + Duration::from_secs(second) }
    }

    fn write(listing: &mut Listing, id: u64, revision: i64, second: u64) {
        let end = Moment { index: 200, revision, time: second * 1000 };
        listing.logs.push(listed(
            Log { branch: branch(id), base: 0, first: 101, end, suffix: Suffix::Entries },
            second,
        ));
    }

    /// Branches with the ids from 1, a minute apart, each with its origin and its first and last revision. A branch with the
    /// revision 0 has no state.
    fn listing(branches: &[(Origin, i64, i64)]) -> Listing {
        let mut listing = Listing::default();
        for (id, &(origin, first, last)) in (1..).zip(branches) {
            let second = id * 60;
            let fact = Fact::Origin(origin, Start { revision: first, time: second * 1000 });
            listing.marks.push(listed(Mark { branch: branch(id), fact }, second));
            if first > 0 {
                let at = Moment { index: 100, revision: first, time: second * 1000 };
                listing.bases.push(listed(Base { branch: branch(id), at }, second));
                write(&mut listing, id, last, second + 30);
            }
        }
        listing
    }

    #[test]
    fn only_a_restore_excuses_the_loss_of_earlier_data() {
        type Row = (&'static str, &'static [(Origin, i64, i64)], Option<(Cause, &'static [u64])>);
        let rows: [Row; 14] = [
            ("an empty start", &[(Empty, 1, 50), (Empty, 1, 1)], Some((Cause::EmptyStart, &[1]))),
            ("clients wrote first", &[(Empty, 1, 50), (Empty, 70, 90)], Some((Cause::EmptyStart, &[1]))),
            ("nothing was lost", &[(Empty, 1, 1), (Empty, 1, 9)], None),
            (
                "two empty starts",
                &[(Empty, 1, 50), (Empty, 1, 3), (Empty, 1, 1)],
                Some((Cause::EmptyStart, &[2, 1])),
            ),
            ("a restore", &[(Empty, 1, 50), (Restore, 20, 30)], None),
            ("a restore after an empty start", &[(Empty, 1, 50), (Empty, 1, 90), (Restore, 50, 50)], None),
            (
                "an empty start after a restore",
                &[(Empty, 1, 50), (Restore, 20, 30), (Empty, 1, 1)],
                Some((Cause::EmptyStart, &[2])),
            ),
            (
                "an election during the first state",
                &[(Empty, 1, 50), (Restore, 0, 0), (After(2), 20, 30)],
                None,
            ),
            (
                "an empty start goes on",
                &[(Empty, 1, 50), (Empty, 1, 60), (After(2), 60, 70)],
                Some((Cause::EmptyStart, &[1])),
            ),
            ("old disks", &[(Empty, 1, 50), (After(1), 20, 30)], Some((Cause::Behind, &[1]))),
            (
                "an outdated copy",
                &[(Empty, 1, 50), (Restore, 20, 30), (After(1), 50, 60)],
                Some((Cause::Outdated, &[2])),
            ),
            ("a copy elsewhere", &[(Empty, 1, 50), (CopyOf(1), 50, 60)], Some((Cause::Copy, &[1]))),
            ("no mark", &[(Unknown, 1, 50), (Unknown, 1, 1)], Some((Cause::LowerRevision, &[1]))),
            ("no mark, but more revisions than entries", &[(Unknown, 1, 500), (Unknown, 300, 310)], None),
        ];
        for (name, branches, expected) in rows {
            let listing = listing(branches);
            let newest = branch(branches.len() as u64);
            let found = listing.suspect(newest);
            let found =
                found.map(|it| (it.cause, Vec::from_iter(it.earlier.iter().map(|(branch, _)| branch.id))));
            assert_eq!(found, expected.map(|(cause, ids)| (cause, ids.to_vec())), "{name}");
            let is_copy = matches!(expected, Some((Cause::Copy | Cause::Outdated | Cause::Behind, _)));
            assert_eq!(listing.rival(newest).is_some(), is_copy, "{name}");
        }
    }

    /// Regression: a job had deleted the base backup of the real data, so the empty branch counted as sound.
    #[test]
    fn an_empty_start_is_suspect_after_a_branch_that_has_lost_its_states() {
        let mut listing = listing(&[(Empty, 1, 50), (Empty, 1, 1)]);
        listing
            .marks
            .push(listed(Mark { branch: branch(1), fact: Fact::End(End { index: 200, time: 90_000 }) }, 90));
        listing.bases.remove(0);
        assert_eq!(listing.suspect(branch(2)).and_then(|suspect| suspect.likeliest()), Some((branch(1), 50)));
        assert_eq!(listing.outdated_records(branch(2), Duration::from_secs(60)), [""; 0]);
    }

    #[test]
    fn two_clusters_find_each_other() {
        let mut listing = listing(&[(Empty, 1, 50), (Restore, 20, 30)]);
        let rivals =
            |listing: &Listing| [1, 2].map(|id| listing.rival(branch(id)).map(|rival| rival.other.id));
        assert_eq!(rivals(&listing), [Some(2), None], "the first one is outdated");
        write(&mut listing, 1, 51, 200);
        assert_eq!(rivals(&listing), [Some(2), Some(1)], "the first one goes on");
    }
}
