//! Finds the cases in which a time does not select one state: a clock was set back, or two clusters wrote at once.
//!
//! A restore then refuses to guess, because the wrong choice could contain the mistake that the user wants to undo.

use std::time::UNIX_EPOCH;

use objects::Store;

use crate::catalog::Listed;
use crate::restore::{Target, read};
use crate::{Base, Error, Log, Moment, Refusal};

/// The clocks of two members may differ by this many milliseconds.
const SKEW_MAX: u64 = 5000;

/// The time at which a branch began, in milliseconds since 1970: the corrected one, and then the member's. The second one
/// orders branches whose objects all have the same time. `bases` are the states of the branch, at least one.
pub(crate) fn start_of(bases: &[Listed<Base>]) -> (u64, u64) {
    (corrected(bases[0].name.at, &bases[0]).time, bases[0].name.at.time)
}

/// A moment in an object, with a corrected time. If the member's clock was ahead, the store's clock counts. The store's clock alone
/// is not enough: a copy of the archive has new times.
fn corrected<T>(moment: Moment, object: &Listed<T>) -> Moment {
    let written = object.written.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis());
    Moment { time: moment.time.min(u64::try_from(written).unwrap_or(u64::MAX)), ..moment }
}

/// Returns true if the object was written after the branch with these states had begun.
pub(crate) fn is_after_start(log: &Listed<Log>, bases: &[Listed<Base>]) -> bool {
    corrected(log.name.end, log).time > start_of(bases).0 + SKEW_MAX
}

/// Checks that the clock has reached `time` only once in a branch. `logs` must be ordered by their last entries.
///
/// # Errors
/// [`Error::ClockSetBack`], and if an object cannot be read.
pub(crate) async fn check_time(
    store: &Store,
    bases: &[Listed<Base>],
    logs: &[Listed<Log>],
    time: u64,
) -> Result<(), Refusal> {
    let mut moments = Vec::new();
    let mut before = start_of(bases).0;
    for log in logs {
        // The names have only the last time of each object. So read the objects in which the clock may have passed `time`.
        let end = corrected(log.name.end, log);
        if before <= time && (end.time > time || end.time + SKEW_MAX < before) {
            let part = read(store, &log.name).await?;
            moments.extend(part.moments.into_iter().map(|moment| corrected(moment, log)));
        } else {
            moments.push(end);
        }
        before = end.time;
    }
    moments.extend(bases.iter().map(|base| corrected(base.name.at, base)));
    // The sort is stable: a state stays after the entries with the same index.
    moments.sort_by_key(|moment| moment.index);
    let Some((first, last)) = reached_twice(&moments, time) else { return Ok(()) };
    let branch = bases[0].name.branch;
    Err(Refusal::from(Error::ClockSetBack { time, first, last })
        .or(branch, Target::Revision(first), "the data when the clock first showed that time")
        .or(branch, Target::Revision(last), "the data when the clock last showed that time"))
}

/// The revisions at the first and at the last time that the clock reached `time`, if they differ.
fn reached_twice(moments: &[Moment], time: u64) -> Option<(i64, i64)> {
    let mut first = None;
    let mut latest = 0;
    let mut is_doubtful = false;
    for moment in moments.iter().skip_while(|moment| moment.time > time) {
        latest = latest.max(moment.time);
        // After a step back, the true time is unknown until the clock has caught up.
        let is_behind = latest - moment.time > SKEW_MAX;
        if latest <= time && !is_behind {
            first = Some(moment.revision);
            is_doubtful = false;
        } else if moment.time <= time && is_behind {
            is_doubtful = true;
        }
    }
    let last = moments.iter().rfind(|moment| moment.time <= time)?.revision;
    Some((first?, last)).filter(|(first, last)| is_doubtful && first != last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_reached_twice_only_after_a_large_step_back() {
        let twice = |seconds: &[u64], second: u64| {
            let moment = |(revision, second)| Moment { index: 0, revision, time: second * 1000 };
            reached_twice(&(1..).zip(seconds).map(moment).collect::<Vec<_>>(), second * 1000)
        };
        assert_eq!(twice(&[10, 20, 30], 25), None);
        assert_eq!(twice(&[10, 20, 18, 30], 19), None, "another leader");
        assert_eq!(twice(&[100, 200, 5, 300], 150), Some((1, 3)), "the clock was behind");
        assert_eq!(twice(&[100, 200, 5, 300], 250), Some((2, 3)), "perhaps before the wrong period");
        assert_eq!(twice(&[100, 200, 5, 300], 350), None, "after the wrong period");
        assert_eq!(twice(&[100, 9000, 200, 300, 400], 350), Some((1, 4)), "the clock was ahead");
        assert_eq!(twice(&[9000, 200, 300], 250), None, "there is no earlier state");
    }
}
