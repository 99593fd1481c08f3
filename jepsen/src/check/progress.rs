//! A connected majority serves every kind of call, during a fault too, and keeps its leader.
//!
//! A **healthy majority** is a majority of running members whose syncs, and whose round trips between each two of them,
//! take at most half an election timeout. The rules apply to each period in which the same members and links are within
//! these limits.
//!
//! | anomaly | rule |
//! |---|---|
//! | `no-progress` | each kind of call succeeds within [`BOUND`] election timeouts at each member of a healthy majority |
//! | `failed-call` | no call fails at a member of a healthy majority that has had its leader for [`SETTLED`] election timeouts |
//! | `needless-election` | the term does not rise while the leader belongs to a healthy majority |
//!
//! `no-progress` has one exception, as in etcd: a member need not serve while it lacks a healthy link to a leader that
//! still serves a quorum. A successful linearizable read at that leader is the evidence.

mod periods;
#[cfg(test)]
mod tests;

use super::Check;
use super::lease::seconds;
use crate::history::{Action, Body, Call, Circumstances, History, Nanos, Notice, Operation, Outcome};
use periods::{Period, Reign};

/// In election timeouts. At the limits, one round of an election takes four, and it may end without a winner.
pub const BOUND: u32 = 20;
/// The election timeouts after which the effects of a change of the conditions or of the leader are over.
pub const SETTLED: u32 = 10;
/// The election timeouts after its election in which a leader may still lose against a late candidate.
const CONTESTED: u32 = 3;

/// Checks the progress of a run.
pub fn check(history: &History, circumstances: &Circumstances) -> Check {
    let mut check = Check::new("progress");
    let judge = Judge { history, circumstances, reigns: periods::reigns(&circumstances.roles) };
    let mut checked = 0;
    let mut longest = 0;
    for period in periods::of(circumstances, history.run.duration) {
        for member in (0..history.run.members).filter(|&member| period.has_majority_with(&[member])) {
            longest = longest.max(judge.check_waits(&period, member, &mut check));
            if period.to - period.from > judge.timeouts(BOUND) {
                checked += period.to - period.from;
            }
        }
        judge.check_calls(&period, &mut check);
        judge.check_elections(&period, &mut check);
    }
    check.count("seconds of members in healthy majorities", (checked / 1_000_000_000) as usize);
    check.count("election timeouts of the longest wait", longest.div_ceil(judge.timeouts(1)) as usize);
    check.count("leaders", judge.reigns.len());
    check.count("stalls of the machine", circumstances.stalls.len());
    check
}

/// The kind of a call; `None` for requests that this checker ignores.
pub fn call_of(action: &Action) -> Option<Call> {
    match action {
        Action::Put(_) => Some(Call::Write),
        Action::Range(range) if !range.serializable => Some(Call::Read),
        Action::LeaseKeepAlive { .. } => Some(Call::KeepAlive),
        Action::LeaseTimeToLive { .. } => Some(Call::TimeToLive),
        _ => None,
    }
}

/// Whether a call succeeded. The response that a lease is gone is no success.
pub fn succeeded(operation: &Operation) -> bool {
    matches!(&operation.outcome, Outcome::Done(answer) if !matches!(answer.body, Body::Lease { ttl: ..=0, .. }))
}

struct Judge<'a> {
    history: &'a History,
    circumstances: &'a Circumstances,
    reigns: Vec<Reign>,
}

impl Judge<'_> {
    /// Finds waits beyond the bound at a member of a healthy majority. Gives the longest wait.
    fn check_waits(&self, period: &Period, member: usize, check: &mut Check) -> Nanos {
        let duties = self.duties(period, member);
        let mut longest = 0;
        for &call in &self.circumstances.calls {
            let waits = self.waits(member, call);
            let owed = duties
                .iter()
                .flat_map(|duty| waits.iter().map(|&(from, to)| (from.max(duty.0), to.min(duty.1))));
            let Some((from, to)) = owed.filter(|(from, to)| from < to).max_by_key(|(from, to)| to - from)
            else {
                continue;
            };
            longest = longest.max(to - from);
            if to - from <= self.timeouts(BOUND) {
                continue;
            }
            let failed = self.calls(member, call).filter(|(_, it)| from < it.returned && it.returned < to);
            let failed: Vec<_> = failed.take(3).collect();
            check.add("no-progress", failed.iter().map(|(index, _)| *index).collect(), || {
                let why = failed.last().map(|(_, last)| format!(" For example: {:?}.", last.outcome));
                format!(
                    "Member {member} belonged to a healthy majority, but served no {call} from {} to {}: for {} election \
                    timeouts.{}",
                    seconds(from),
                    seconds(to),
                    (to - from) / self.timeouts(1),
                    why.unwrap_or_default()
                )
            });
        }
        longest
    }

    /// Finds calls that failed although nothing had changed for a long time.
    fn check_calls(&self, period: &Period, check: &mut Check) {
        for (index, operation) in self.history.operations.iter().enumerate() {
            let Operation { member, invoked, returned, .. } = *operation;
            let Some(call) = call_of(&operation.action) else { continue };
            let Some(since) = self.calm_since(period, invoked, returned) else { continue };
            let serves = |reign: &Reign| {
                reign.from <= since
                    && returned < reign.to
                    && period.has_majority_with(&[member, reign.leader])
            };
            if !self.reigns.iter().any(serves) {
                continue;
            }
            check.count("calls under a settled leader", 1);
            if !succeeded(operation) {
                check.add("failed-call", vec![index], || {
                    format!(
                        "A {call} at member {member} failed at {}, although this member and a settled leader belonged to \
                        a healthy majority: {:?}.",
                        seconds(returned),
                        operation.outcome
                    )
                });
            }
        }
    }

    /// Finds leaders that lost their term without a cause.
    fn check_elections(&self, period: &Period, check: &mut Check) {
        for &Reign { leader, term, from, to } in &self.reigns {
            let established = from + self.timeouts(CONTESTED) <= to;
            if established && period.has_majority_with(&[leader]) && self.calm_since(period, to, to).is_some()
            {
                check.add("needless-election", Vec::new(), || {
                    format!(
                        "Term {term} ended at {}, although its leader, member {leader}, had belonged to a healthy majority \
                        since {}.",
                        seconds(to),
                        seconds(period.from)
                    )
                });
            }
        }
    }

    /// The time [`SETTLED`] election timeouts before `from`, if the period lasts from then until `to` without a stall.
    fn calm_since(&self, period: &Period, from: Nanos, to: Nanos) -> Option<Nanos> {
        let since = from.checked_sub(self.timeouts(SETTLED))?;
        let stalled = self.circumstances.stalls.iter().any(|&(began, ended)| began <= to && since <= ended);
        (period.from <= since && to < period.to && !stalled).then_some(since)
    }

    /// The parts of a period in which a member must serve. A part ends when a leader out of the member's reach serves a
    /// read, or when the machine stalls for an election timeout.
    fn duties(&self, period: &Period, member: usize) -> Vec<(Nanos, Nanos)> {
        let led = |leader: usize, at: Nanos| {
            let mut roles = self.circumstances.roles.iter().rev();
            roles.find(|role| role.member == leader && role.at <= at).is_some_and(|role| role.leads)
        };
        let far = (0..self.history.run.members).filter(|&other| !period.is_linked(member, other));
        let reads = far.flat_map(|other| self.calls(other, Call::Read)).map(|(_, read)| read);
        let served = reads.filter(|read| succeeded(read) && led(read.member, read.returned));
        let stalls =
            self.circumstances.stalls.iter().filter(|(began, ended)| ended - began >= self.timeouts(1));
        let mut excuses: Vec<_> = served.map(|read| (read.returned, read.returned)).collect();
        excuses.extend(stalls.copied().chain([(period.to, period.to)]));
        excuses.sort_unstable();
        let mut from = period.from;
        let before = |(began, ended): (Nanos, Nanos)| {
            let duty = (from, began.min(period.to));
            from = from.max(ended);
            duty
        };
        excuses.into_iter().map(before).filter(|(from, to)| from < to).collect()
    }

    /// The periods in which clients of a member waited for the next success of a kind of call.
    fn waits(&self, member: usize, call: Call) -> Vec<(Nanos, Nanos)> {
        if call == Call::Watch {
            return self.waits_for_events(member);
        }
        let successes = self.calls(member, call).filter(|(_, operation)| succeeded(operation));
        let mut times: Vec<Nanos> = successes.map(|(_, it)| it.returned).chain([0, Nanos::MAX]).collect();
        times.sort_unstable();
        times.windows(2).map(|pair| (pair[0], pair[1])).collect()
    }

    /// For each write: from its acknowledgement until its event arrived at the watcher of a member.
    fn waits_for_events(&self, member: usize) -> Vec<(Nanos, Nanos)> {
        let watch = self.history.watches.iter().find(|watch| watch.member == Some(member));
        let arrivals = watch.iter().flat_map(|watch| &watch.seen).filter_map(|seen| match &seen.what {
            Notice::Events(events) => Some((events.last()?.pair.modified, seen.at)),
            // A compaction has overtaken the watcher. No later event is due.
            Notice::Cancelled { compacted: 1.., .. } => Some((i64::MAX, seen.at)),
            _ => None,
        });
        let arrivals: Vec<(i64, Nanos)> = arrivals.collect();
        let wait = |operation: &Operation| match (&operation.action, &operation.outcome) {
            (Action::Put(_), Outcome::Done(answer)) => {
                let arrival =
                    arrivals.get(arrivals.partition_point(|(revision, _)| *revision < answer.revision));
                Some((operation.returned, arrival.map_or(Nanos::MAX, |(_, at)| *at)))
            }
            _ => None,
        };
        self.history.operations.iter().filter_map(wait).collect()
    }

    /// The calls of one kind at a member, with their indexes in the history.
    fn calls(&self, member: usize, call: Call) -> impl Iterator<Item = (usize, &Operation)> {
        let operations = self.history.operations.iter().enumerate();
        operations.filter(move |(_, it)| it.member == member && call_of(&it.action) == Some(call))
    }

    fn timeouts(&self, count: u32) -> Nanos {
        self.circumstances.election_timeout * Nanos::from(count)
    }
}
