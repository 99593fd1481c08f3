//! Leases last as long as promised, and each lock has at most one holder.
//!
//! A successful grant or keep-alive promises the full TTL, counted from the time
//! of the request. If monotonic clocks jumped meanwhile, the lease may end that
//! much earlier. Before the end of the promise, the lease must not expire, and no
//! response may report less time than promised. After the end, the lease must
//! expire soon if no fault is active.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

use super::Check;
use super::model::covers;
use super::timeline::{Timeline, Writer};
use crate::history::{
    Action, Body, History, Keys, Nanos, Operand, Operation, Outcome, Relation, Request, Txn,
};

const SECOND: Nanos = 1_000_000_000;

const NOT_FOUND: &str = "etcdserver: requested lease not found";

/// How much later than promised a lease may expire while no fault is active: etcd checks every half second, and a new
/// leader gives every lease its full TTL again.
pub const SLACK: Nanos = 5 * SECOND;

/// The requests and responses about one lease.
#[derive(Debug, Default)]
struct Lease {
    /// The granted TTL in seconds.
    ttl: i64,
    /// The promises of the full TTL: time of the request, time of the response, operation.
    promised: Vec<(Nanos, Nanos, usize)>,
    /// The revocations: time of the request, and time of the acknowledgement.
    revokes: Vec<(Nanos, Option<Nanos>)>,
    /// The end of the last grant or keep-alive that may have succeeded. The full TTL may count from then on.
    renewed: Nanos,
}

impl Lease {
    /// The end of the last promise that was requested before a time, and its operation.
    fn promised_until(&self, history: &History, before: Nanos) -> Option<(Nanos, usize)> {
        let asked = self.promised.iter().filter(|(asked, ..)| *asked < before).max()?;
        Some((self.end_of_promise(history, asked.0), asked.2))
    }

    /// Like [`Lease::promised_until`], but only for promises that were received before a time.
    fn received_until(&self, history: &History, before: Nanos) -> Option<(Nanos, usize)> {
        let (asked, _, by) = self.promised.iter().filter(|(_, heard, _)| *heard < before).max()?;
        Some((self.end_of_promise(history, *asked), *by))
    }

    /// The end of a promise that was requested at `asked`, minus the jumps of monotonic clocks.
    fn end_of_promise(&self, history: &History, asked: Nanos) -> Nanos {
        let until = asked + self.ttl as Nanos * SECOND;
        until.saturating_sub(leapt(history, asked, until))
    }
}

/// Checks leases and locks. `slack` is how late a lease may expire while no fault is active.
pub fn check(history: &History, timeline: &Timeline, slack: Nanos) -> Check {
    let mut check = Check::new("lease");
    let leases = leases(history);
    check.count("leases", leases.len());
    check_early_expiry(history, timeline, &leases, &mut check);
    check_responses(history, &leases, &mut check);
    check_refusals(history, &leases, &mut check);
    check_late_expiry(history, timeline, &leases, slack, &mut check);
    check_locks(history, &leases, &mut check);
    check
}

fn leases(history: &History) -> BTreeMap<i64, Lease> {
    let mut leases: BTreeMap<i64, Lease> = BTreeMap::new();
    let mut twice = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let Operation { invoked, returned, .. } = *operation;
        let told = match &operation.outcome {
            Outcome::Refused(_) => continue,
            Outcome::Done(answer) => match answer.body {
                Body::Lease { ttl, .. } => Some(ttl),
                _ => Some(0),
            },
            Outcome::Unknown(_) => None,
        };
        match &operation.action {
            Action::LeaseGrant { id, ttl } => {
                let known = leases.insert(*id, Lease { ttl: told.unwrap_or(*ttl), ..Lease::default() });
                if known.is_some() {
                    twice.push(*id);
                }
                let lease = leases.entry(*id).or_default();
                lease.renewed = returned;
                if told.is_some() {
                    lease.promised.push((invoked, returned, index));
                }
            }
            Action::LeaseKeepAlive { id } => {
                let Some(lease) = leases.get_mut(id) else { continue };
                if told.is_none_or(|ttl| ttl > 0) {
                    lease.renewed = lease.renewed.max(returned);
                }
                if told.is_some_and(|ttl| ttl > 0) {
                    lease.promised.push((invoked, returned, index));
                }
            }
            Action::LeaseRevoke { id } => {
                if let Some(lease) = leases.get_mut(id) {
                    lease.revokes.push((invoked, told.map(|_| returned)));
                }
            }
            _ => {}
        }
    }
    // If an id was granted twice, it is not clear which of the two leases an operation used.
    for id in twice {
        leases.remove(&id);
    }
    leases
}

/// Finds leases that expired before the end of a promise.
fn check_early_expiry(
    history: &History,
    timeline: &Timeline,
    leases: &BTreeMap<i64, Lease>,
    check: &mut Check,
) {
    for revision in timeline.revisions() {
        let Writer::Expiry(id) = revision.writer else { continue };
        check.count("expired", 1);
        let Some(lease) = leases.get(&id) else { continue };
        let Some((until, by)) = lease.promised_until(history, revision.known) else { continue };
        if revision.known < until {
            check.add("expired-early", vec![by], || {
                format!(
                    "Lease {id} expired too early: revision {} was known {} before the end of the {} s that operation \
                    {by} had promised.",
                    revision.number,
                    seconds(until - revision.known),
                    lease.ttl
                )
            });
        }
    }
}

/// Finds responses that report a lease as gone, or with less time than promised.
fn check_responses(history: &History, leases: &BTreeMap<i64, Lease>, check: &mut Check) {
    for (index, operation) in history.operations.iter().enumerate() {
        let (Outcome::Done(answer), Action::LeaseTimeToLive { id } | Action::LeaseKeepAlive { id }) =
            (&operation.outcome, &operation.action)
        else {
            continue;
        };
        let Body::Lease { ttl, .. } = answer.body else { continue };
        let Some(lease) = leases.get(id) else { continue };
        if lease.revokes.iter().any(|(asked, _)| *asked <= operation.returned) {
            let ended =
                lease.revokes.iter().any(|(_, done)| done.is_some_and(|done| done < operation.invoked));
            if ended && ttl > 0 {
                check.add("ended-lease", vec![index], || {
                    format!("Operation {index} reports that lease {id} exists, but its revocation was acknowledged before.")
                });
            }
            continue;
        }
        // A promise counts only if it was received before this request.
        let Some((until, by)) = lease.received_until(history, operation.invoked) else { continue };
        check.count("answers about leases", 1);
        let least = (until.saturating_sub(operation.returned) / SECOND) as i64;
        let gone = ttl < 0 || (ttl == 0 && matches!(operation.action, Action::LeaseKeepAlive { .. }));
        if until > operation.returned && (gone || ttl < least) {
            check.add(if gone { "expired-early" } else { "ttl-short" }, vec![by, index], || {
                format!("Operation {index} reports {ttl} s for lease {id}, but operation {by} promised at least {least} s.")
            });
        }
    }
}

/// Finds requests that were refused with "lease not found" although the lease was promised and not revoked.
fn check_refusals(history: &History, leases: &BTreeMap<i64, Lease>, check: &mut Check) {
    for (index, operation) in history.operations.iter().enumerate() {
        match &operation.outcome {
            Outcome::Refused(why) if why.ends_with(NOT_FOUND) => check.count("refused for their lease", 1),
            _ => continue,
        }
        let mut lives = Vec::new();
        for id in leases_of(&operation.action) {
            let Some(lease) = leases.get(&id) else { break };
            let Some((until, by)) = lease.received_until(history, operation.invoked) else { break };
            let ended = lease.revokes.iter().any(|(asked, _)| *asked <= operation.returned);
            if ended || until <= operation.returned {
                break;
            }
            lives.push((id, by));
        }
        // The refusal is correct if at least one of the leases may be gone.
        if lives.len() == leases_of(&operation.action).count() {
            let by = lives.iter().map(|(_, by)| *by).chain([index]).collect();
            check.add("lease-lost", by, || {
                let ids: Vec<i64> = lives.iter().map(|(id, _)| *id).collect();
                format!(
                    "Operation {index} was refused with \"lease not found\", but leases {ids:?} had time left."
                )
            });
        }
    }
}

/// The leases that must exist for an action.
fn leases_of(action: &Action) -> impl Iterator<Item = i64> {
    let ids = match action {
        Action::LeaseRevoke { id } | Action::LeaseKeepAlive { id } | Action::LeaseTimeToLive { id } => {
            vec![*id]
        }
        Action::Put(put) => vec![put.lease],
        Action::Txn(txn) => {
            let put = |request: &Request| match request {
                Request::Put(put) => Some(put.lease),
                _ => None,
            };
            txn.then.iter().chain(&txn.otherwise).filter_map(put).collect()
        }
        _ => Vec::new(),
    };
    ids.into_iter().filter(|id| *id != 0)
}

/// Finds leases that expired late, and keys that exist long after the end of their lease, while no fault was active.
fn check_late_expiry(
    history: &History,
    timeline: &Timeline,
    leases: &BTreeMap<i64, Lease>,
    slack: Nanos,
    check: &mut Check,
) {
    let calm =
        |from: Nanos, to: Nanos| !history.faults.iter().any(|fault| fault.began <= to && fault.ended >= from);
    for revision in timeline.revisions() {
        let (Writer::Expiry(id), Some(observed)) = (revision.writer, revision.observed) else { continue };
        let Some(lease) = leases.get(&id) else { continue };
        let due = lease.renewed + lease.ttl as Nanos * SECOND + slack;
        if observed > due && calm(lease.renewed, observed) {
            check.add("expired-late", Vec::new(), || {
                let late = seconds(observed - due + slack);
                format!(
                    "Lease {id} expired at revision {}, {late} after its TTL, although no fault was active.",
                    revision.number
                )
            });
        }
    }
    let mut told: HashMap<i64, usize> = HashMap::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let (Action::Range(range), Outcome::Done(answer)) = (&operation.action, &operation.outcome) else {
            continue;
        };
        let Body::Range { pairs, .. } = &answer.body else { continue };
        if range.serializable || range.revision != 0 {
            continue;
        }
        for pair in pairs.iter().filter(|pair| pair.lease != 0) {
            let Some(lease) = leases.get(&pair.lease) else { continue };
            let due = lease.renewed + lease.ttl as Nanos * SECOND + slack;
            if operation.invoked > due
                && calm(lease.renewed, operation.returned)
                && told.insert(pair.lease, index).is_none()
            {
                check.add("never-expired", vec![index], || {
                    let late = seconds(operation.invoked - due + slack);
                    format!(
                        "Operation {index} read {} with lease {}, {late} after the TTL of that lease.",
                        pair.key, pair.lease
                    )
                });
            }
        }
    }
}

/// A period in which a client certainly held a lock.
#[derive(Debug)]
struct Hold {
    from: Nanos,
    to: Nanos,
    index: usize,
}

/// Finds locks with two holders. A client takes a lock with a transaction that creates a key with a lease if the key
/// does not exist.
fn check_locks(history: &History, leases: &BTreeMap<i64, Lease>, check: &mut Check) {
    let mut holds: BTreeMap<&str, Vec<Hold>> = BTreeMap::new();
    let mut enders: BTreeMap<&str, Vec<(Nanos, Nanos)>> = BTreeMap::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let (Action::Txn(txn), Outcome::Done(answer)) = (&operation.action, &operation.outcome) else {
            continue;
        };
        let Body::Txn { succeeded: true, .. } = &answer.body else { continue };
        let Some((key, id)) = lock(txn) else { continue };
        let Some((lease, (until, _))) =
            leases.get(&id).and_then(|lease| Some((lease, lease.promised_until(history, Nanos::MAX)?)))
        else {
            continue;
        };
        let revoked = lease.revokes.iter().map(|(asked, _)| *asked).min().unwrap_or(Nanos::MAX);
        let hold = Hold { from: operation.returned, to: until.min(revoked), index };
        holds.entry(key).or_default().push(hold);
    }
    for operation in
        history.operations.iter().filter(|operation| !matches!(operation.outcome, Outcome::Refused(_)))
    {
        let returned = match operation.outcome {
            Outcome::Done(_) => operation.returned,
            _ => Nanos::MAX,
        };
        for keys in ended(operation) {
            let from = (Bound::Included(keys.key.as_str()), Bound::Unbounded);
            let among = holds.range::<str, _>(from).map(|(held, _)| *held);
            for held in among.take_while(|held| covers(&keys, held)) {
                enders.entry(held).or_default().push((operation.invoked, returned));
            }
        }
    }
    for (key, holds) in &mut holds {
        for hold in holds.iter_mut() {
            // The hold ends with the first request after it that may have ended it.
            let asked = history.operations[hold.index].invoked;
            let ends = enders.get(key).into_iter().flatten().filter(|(_, returned)| *returned >= asked);
            hold.to = ends.map(|(invoked, _)| *invoked).min().unwrap_or(Nanos::MAX).min(hold.to);
        }
        holds.retain(|hold| hold.from < hold.to);
        holds.sort_by_key(|hold| hold.from);
        check.count("times a lock was held", holds.len());
        for pair in holds.windows(2) {
            let one = &pair[0];
            let other = &pair[1];
            if other.from < one.to {
                check.add("lock-shared", vec![one.index, other.index], || {
                    format!(
                        "Operations {} and {} both took lock {key}, and both held it for {}.",
                        one.index,
                        other.index,
                        seconds(one.to.min(other.to) - other.from)
                    )
                });
            }
        }
    }
}

/// The lock that a transaction takes, and its lease.
fn lock(txn: &Txn) -> Option<(&str, i64)> {
    txn.then.iter().find_map(|request| {
        let Request::Put(put) = request else { return None };
        let absent = txn.compares.iter().any(|compare| {
            compare.key == put.key
                && compare.relation == Relation::Equal
                && matches!(compare.operand, Operand::Created(0) | Operand::Version(0) | Operand::Modified(0))
        });
        (absent && put.lease != 0).then_some((put.key.as_str(), put.lease))
    })
}

/// The keys that an operation may delete, or may put without taking them as a lock.
fn ended(operation: &Operation) -> Vec<Keys> {
    let one = |key: &String| Keys { key: key.clone(), end: String::new() };
    match &operation.action {
        Action::Delete(delete) => vec![delete.keys.clone()],
        Action::Put(put) => vec![one(&put.key)],
        Action::Txn(txn) => {
            let all = txn.then.iter().chain(&txn.otherwise);
            all.filter_map(|request| match request {
                Request::Delete(delete) => Some(delete.keys.clone()),
                Request::Put(put) if lock(txn).is_none_or(|(lock, _)| lock != put.key) => Some(one(&put.key)),
                Request::Put(_) | Request::Range(_) => None,
            })
            .collect()
        }
        _ => Vec::new(),
    }
}

/// The sum of the jumps that monotonic clocks may have made between two times.
fn leapt(history: &History, from: Nanos, to: Nanos) -> Nanos {
    let between = history.leaps.iter().filter(|leap| leap.began <= to && leap.ended >= from);
    between.map(|leap| leap.most).sum()
}

pub(super) fn seconds(nanos: Nanos) -> String {
    format!("{:.3} s", nanos as f64 / 1e9)
}
