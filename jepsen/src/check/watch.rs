//! The guarantees of watches, also across reconnections.
//!
//! A watcher starts at a revision. After it loses its connection, it resumes from
//! the next revision. Each connection is a session. In every session:
//!
//! | anomaly | violated guarantee |
//! |---|---|
//! | `watch-order` | revisions only increase |
//! | `watch-repeat` | no event arrives twice, also not after the watcher has resumed behind it |
//! | `watch-gap` | no event is missing between the start and the last event |
//! | `watch-torn-revision` | all events of a revision arrive in one response |
//! | `watch-before-start` | no event is older than the start |
//! | `watch-unfiltered` | every event is for a watched key |
//! | `watch-phantom` | every event belongs to a real change |
//! | `watch-wrong-event` | value, lease and kind (put or deletion) are those of the real change |
//! | `watch-wrong-count` | `created`, `modified` and `version` of the pair are correct |
//! | `watch-wrong-previous` | the previous pair is correct; it is missing only if not requested or compacted |
//! | `watch-untrue-progress` | a progress notification arrives after all events up to its revision |
//! | `watch-header` | the revision in a header is not below its events or an earlier header of that member |
//! | `watch-untrue-cancel` | a watch is cancelled as compacted only if its next revision was compacted |
//! | `watch-after-end` | no event arrives between the end of a session and the start of the next one |
//!
//! A response that the server sends in fragments counts as one response.

mod truth;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use crate::check::model::covers;
use crate::check::{Anomaly, Check};
use crate::history::{Event, History, Notice, Pair, Seen, Watch};
use truth::{Change, Truth, is_everything};

/// The maximum number of operations in an anomaly.
const OPERATIONS_MAX: usize = 3;

/// Checks all watches of a history. For each watcher and kind of anomaly, only the first one is explained.
pub fn check(history: &History) -> Check {
    let mut check = Check::new("watch");
    let began = Instant::now();
    let truth = Truth::of(history);
    check.count("revisions", truth.len());
    for (number, watch) in history.watches.iter().enumerate() {
        let seen = watch.seen.iter().map(|seen| &seen.what);
        let count = |of: fn(&Notice) -> usize| seen.clone().map(of).sum();
        check.count("watchers", 1);
        check.count("sessions", count(|what| usize::from(matches!(what, Notice::Created { .. }))));
        check.count("progress", count(|what| usize::from(matches!(what, Notice::Progress))));
        check.count("events", count(|what| if let Notice::Events(events) = what { events.len() } else { 0 }));
        WatcherCheck::new(&truth, number, watch).check(&mut check);
    }
    check.took = began.elapsed();
    check
}

/// The check of one watcher.
struct WatcherCheck<'a> {
    truth: &'a Truth<'a>,
    number: usize,
    watch: &'a Watch,
    /// The events of earlier sessions, by revision and key.
    earlier: BTreeSet<(i64, &'a str)>,
    /// The first anomaly of each name, and their number.
    found: BTreeMap<&'static str, (Anomaly, u64)>,
}

/// One connection of the watcher.
struct Session<'a> {
    /// The first revision that may arrive.
    start: i64,
    /// Everything that arrived until the end of the session.
    seen: Vec<&'a Seen>,
}

impl<'a> WatcherCheck<'a> {
    fn new(truth: &'a Truth<'a>, number: usize, watch: &'a Watch) -> WatcherCheck<'a> {
        WatcherCheck { truth, number, watch, earlier: BTreeSet::new(), found: BTreeMap::new() }
    }

    fn check(mut self, check: &mut Check) {
        self.check_headers();
        for session in self.sessions() {
            let arrived = self.check_arrivals(&session);
            self.check_missing(&session, &arrived);
            self.check_cancel(&session);
            for (seen, event) in events(&session.seen) {
                self.check_event(seen, event);
            }
            self.earlier.extend(arrived.into_keys());
        }
        for (name, (mut anomaly, count)) in self.found {
            if count > 1 {
                anomaly.explanation.push_str(&format!(" (and {} more)", count - 1));
            }
            check.take(anomaly);
            *check.found.entry(name.to_owned()).or_default() += count - 1;
        }
    }

    fn sessions(&mut self) -> Vec<Session<'a>> {
        let mut sessions: Vec<Session<'a>> = Vec::new();
        let mut open = false;
        for seen in &self.watch.seen {
            match (&seen.what, sessions.last_mut()) {
                (Notice::Created { start }, _) => {
                    let start = if *start == 0 { seen.revision + 1 } else { *start };
                    sessions.push(Session { start, seen: vec![seen] });
                    open = true;
                }
                (_, Some(session)) if open => {
                    session.seen.push(seen);
                    open = !matches!(seen.what, Notice::Lost(_) | Notice::Cancelled { .. });
                }
                (Notice::Events(events), _) => {
                    let of = events.first().map_or(0, |event| event.pair.modified);
                    self.report(
                        "watch-after-end",
                        of,
                        format!("revision {of} arrived after the end of the watch"),
                    );
                }
                _ => {}
            }
        }
        sessions
    }

    /// Checks the events in the order of their arrival. Gives the response in which each event first arrived.
    fn check_arrivals(&mut self, session: &Session<'a>) -> BTreeMap<(i64, &'a str), usize> {
        let start = session.start;
        let mut arrived = BTreeMap::new();
        let mut last = 0;
        let mut progress = 0;
        for (place, seen) in session.seen.iter().enumerate() {
            if let Notice::Progress = seen.what {
                progress = seen.revision.max(progress);
            }
            let Notice::Events(events) = &seen.what else { continue };
            for event in events {
                let revision = event.pair.modified;
                let key = event.pair.key.as_str();
                let it = format!("revision {revision} of {key:?}");
                if arrived.contains_key(&(revision, key)) {
                    self.report("watch-repeat", revision, format!("{it} arrived twice"));
                    continue;
                }
                if revision < start && self.earlier.contains(&(revision, key)) {
                    let why = format!("{it} arrived again after the watch resumed from {start}");
                    self.report("watch-repeat", revision, why);
                } else if revision < start {
                    self.report(
                        "watch-before-start",
                        revision,
                        format!("{it} arrived, but the watch started at {start}"),
                    );
                }
                if revision < last {
                    self.report("watch-order", revision, format!("{it} arrived after revision {last}"));
                }
                if revision <= progress {
                    let why = format!("{it} arrived after a progress notification for {progress}");
                    self.report("watch-untrue-progress", revision, why);
                }
                let of_revision = (revision, "")..(revision + 1, "");
                if arrived.range(of_revision).any(|(_, &other)| other != place) {
                    let why = format!("{it} arrived in another response than the rest of its revision");
                    self.report("watch-torn-revision", revision, why);
                }
                arrived.insert((revision, key), place);
                last = revision.max(last);
            }
        }
        arrived
    }

    fn check_missing(&mut self, session: &Session<'a>, arrived: &BTreeMap<(i64, &'a str), usize>) {
        let truth = self.truth;
        let watch = self.watch;
        let start = session.start;
        let last = arrived.keys().next_back().map_or(0, |&(revision, _)| revision);
        let notified = session.seen.iter().filter(|seen| matches!(seen.what, Notice::Progress));
        let progress = notified.map(|seen| seen.revision).max().unwrap_or(0);
        let end = last.max(progress);
        for (revision, key) in truth.of_keys(&watch.keys, start, end) {
            if arrived.contains_key(&(revision, key)) {
                continue;
            }
            let it = format!("revision {revision} of {key:?} never arrived");
            if revision > last {
                let why = format!("{it}, but there was a progress notification for {progress}");
                self.report("watch-untrue-progress", revision, why);
            } else {
                self.report(
                    "watch-gap",
                    revision,
                    format!("{it}, but the watch started at {start} and received {last}"),
                );
            }
        }
        if is_everything(&watch.keys) {
            for (first, hole_end) in truth.holes(start, end) {
                let why = format!(
                    "no event of revisions {first} to {hole_end} ever arrived, but the watch reached {end}"
                );
                self.report("watch-gap", first - 1, why);
            }
        }
    }

    fn check_cancel(&mut self, session: &Session<'a>) {
        let Some(seen) = session.seen.last() else { return };
        let Notice::Cancelled { compacted: compacted @ 1.., .. } = seen.what else { return };
        let after_last = events(&session.seen).map(|(_, event)| event.pair.modified + 1).max();
        let next = after_last.unwrap_or(0).max(session.start);
        if next >= compacted {
            let why = format!("cancelled as compacted up to {compacted}, but the next revision was {next}");
            self.report("watch-untrue-cancel", next, why);
        } else if !self.truth.may_be_compacted(compacted, seen.at) {
            let why = format!("cancelled as compacted up to {compacted}, but there was no such compaction");
            self.report("watch-untrue-cancel", next, why);
        }
    }

    /// Checks the header of each response against its events, and against earlier headers of the same member.
    fn check_headers(&mut self) {
        let mut latest: HashMap<usize, i64> = HashMap::new();
        for seen in self.watch.seen.iter().filter(|seen| seen.revision > 0) {
            let header = seen.revision;
            let member = seen.member;
            let newest = match &seen.what {
                Notice::Events(events) => events.iter().map(|event| event.pair.modified).max().unwrap_or(0),
                Notice::Created { .. } | Notice::Progress => 0,
                Notice::Cancelled { .. } | Notice::Lost(_) => continue,
            };
            if header < newest {
                let why = format!("revision {newest} arrived with a header of revision {header}");
                self.report("watch-header", newest, why);
            }
            let latest = latest.entry(member).or_default();
            if header < *latest {
                let why = format!("member {member} sent a header of revision {header} after {latest}");
                self.report("watch-header", newest, why);
            }
            *latest = header.max(*latest);
        }
    }

    /// Compares an event with the real change, independent of its position.
    fn check_event(&mut self, seen: &Seen, event: &Event) {
        let pair = &event.pair;
        let truth = self.truth;
        let revision = pair.modified;
        let key = pair.key.as_str();
        let it = format!("revision {revision} of {key:?}");
        if !covers(&self.watch.keys, key) {
            self.report("watch-unfiltered", revision, format!("{it} arrived, but that key is not watched"));
        }
        let counted = match event.deleted {
            true => pair.created == 0 && pair.version == 0,
            false => {
                let first = pair.created == revision;
                (1..=revision).contains(&pair.created) && pair.version > 0 && first == (pair.version == 1)
            }
        };
        if !counted {
            let created = pair.created;
            let version = pair.version;
            let why = format!("{it} has the impossible counts created {created}, version {version}");
            self.report("watch-wrong-count", revision, why);
        }
        let Some(happened) = truth.at(revision) else { return };
        let Some(change) = happened.changes.get(key) else {
            let source = if happened.answered { "the response to its writer" } else { "the observers" };
            let why = format!("{it} arrived, but according to {source} that revision did not change it");
            self.report("watch-phantom", revision, why);
            return;
        };
        self.check_pair(&it, event, change);
        self.check_previous(&it, seen, event, change);
    }

    fn check_pair(&mut self, it: &str, event: &Event, change: &Change) {
        let pair = &event.pair;
        let after = &change.after;
        let revision = pair.modified;
        let never_there = event.deleted && change.before == Some(None);
        if event.deleted != change.deleted || never_there {
            let kind = if event.deleted { "a deletion" } else { "a put" };
            self.report("watch-wrong-event", revision, format!("{it} arrived as {kind}, but it was not"));
        } else if (&pair.value, pair.lease) != (&after.value, after.lease) {
            let why = format!(
                "{it} arrived with value {:?} and lease {}, but it was {:?} and {}",
                pair.value, pair.lease, after.value, after.lease
            );
            self.report("watch-wrong-event", revision, why);
        } else if !event.deleted
            && after.created > 0
            && (pair.created, pair.version) != (after.created, after.version)
        {
            let why = format!(
                "{it} arrived with created {}, version {}, but it was {} and {}",
                pair.created, pair.version, after.created, after.version
            );
            self.report("watch-wrong-count", revision, why);
        }
    }

    fn check_previous(&mut self, it: &str, seen: &Seen, event: &Event, change: &Change) {
        let revision = event.pair.modified;
        let why = match (&event.previous, &change.before) {
            (Some(_), _) if !self.watch.previous => {
                format!("{it} arrived with a previous pair that was not requested")
            }
            (Some(received), Some(Some(before))) if received != before => {
                format!(
                    "{it} arrived with the previous pair {}, but it was {}",
                    describe(received),
                    describe(before)
                )
            }
            (Some(received), Some(None)) => {
                format!("{it} arrived with the previous pair {}, but there was none", describe(received))
            }
            (None, Some(Some(before)))
                if self.watch.previous && !self.truth.may_be_compacted(revision, seen.at) =>
            {
                format!("{it} arrived without the previous pair {}", describe(before))
            }
            _ => return,
        };
        self.report("watch-wrong-previous", revision, why);
    }

    fn report(&mut self, name: &'static str, revision: i64, why: String) {
        let number = self.number;
        let watch = self.watch;
        let (anomaly, count) = self.found.entry(name).or_insert_with(|| {
            let explanation = format!("watch {number} of client {}: {why}", watch.client);
            let checker = "watch".to_owned();
            let name = name.to_owned();
            (Anomaly { checker, name, explanation, operations: Vec::new(), watch: Some(number) }, 0)
        });
        *count += 1;
        let new = |operation: &usize| !anomaly.operations.contains(operation);
        if anomaly.operations.len() < OPERATIONS_MAX {
            let operation = self.truth.operation(revision).filter(new);
            anomaly.operations.extend(operation);
        }
    }
}

fn events<'a>(seen: &[&'a Seen]) -> impl Iterator<Item = (&'a Seen, &'a Event)> {
    seen.iter().flat_map(|&seen| {
        let events: &[Event] = match &seen.what {
            Notice::Events(events) => events,
            _ => &[],
        };
        events.iter().map(move |event| (seen, event))
    })
}

fn describe(pair: &Pair) -> String {
    let Pair { key, value, created, modified, version, lease } = pair;
    format!("{key:?} = {value:?} (created {created}, modified {modified}, version {version}, lease {lease})")
}
