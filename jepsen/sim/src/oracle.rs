//! Checks the rules that must hold at every moment, whatever the faults are.
//!
//! The oracle sees more than clients do: all entries that members apply, the
//! leaders of all terms, and the logs. The first violation ends the run.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use adoption::entries::{is_change, to_etcd};
use numbering::{LogIndex, LogPosition};
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb::{self as pb, request_op::Request};
use state::{Entry, EntryBody, Fingerprint, KeyRange, LogId, Reply, Response};

use crate::members::{self, List};
use crate::mixed;
use crate::model::{Model, Outcome};
use crate::net::Id;
use crate::time::{Nanos, SECOND, seconds};

/// The speed of the fastest clock; 1 is correct.
pub const FASTEST: f64 = 1.25;
/// How much earlier than granted a lease may end, because work is delayed and clocks advance in steps.
const LEASE_SLACK: Nanos = SECOND;

/// An entry that a member has applied. It can never change.
struct Decided {
    term: u64,
    body: u64,
    outcome: Outcome,
}

/// The last known state of a member.
#[derive(Default)]
struct Seen {
    applied: u64,
    term: u64,
    committed: u64,
    /// The number of compared entries in its log.
    compared: LogPosition,
}

/// The checks, with everything that the oracle has seen.
#[derive(Default)]
pub struct Oracle {
    /// The expected key space.
    pub model: Model,
    decided: Vec<Decided>,
    fingerprints: BTreeMap<u64, Fingerprint>,
    members: BTreeMap<Id, Seen>,
    leaders: BTreeMap<u64, Id>,
    /// For each term and index in the logs: the hash of the entry, and the term of the entry before it.
    logs: BTreeMap<(u64, u64), (u64, u64)>,
    /// All values that were put; each may occur only once.
    values: BTreeSet<Vec<u8>>,
    violation: Option<String>,
    trace: DefaultHasher,
    /// The highest revision that any client has seen.
    highest_seen: i64,
    /// The current members, by the last committed membership.
    pub membership: List,
    /// True once a membership in Quorate's own form is applied.
    pub is_native: bool,
    /// The simulated time.
    pub now: Nanos,
    /// Leases that clients keep alive: when the last successful keep-alive was sent, and the granted time.
    alive: BTreeMap<i64, (Nanos, Nanos)>,
    /// Leases that a client has revoked.
    revoked: BTreeSet<i64>,
    /// Leases that a leader has let expire, and when.
    expired: BTreeMap<i64, Nanos>,
    /// The number of elections.
    pub elections: u64,
    /// The number of installed snapshots.
    pub installs: u64,
}

impl Oracle {
    /// Reports a violation. Only the first one is kept.
    pub fn violated(&mut self, what: impl Into<String>) {
        self.violation.get_or_insert_with(|| what.into());
    }

    /// The listed voters.
    pub fn voters(&self) -> Vec<Id> {
        self.membership.iter().filter(|(_, member)| !member.is_learner).map(|(id, _)| *id).collect()
    }

    /// The first violation.
    pub fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Adds an event to the hash by which two runs are compared.
    pub fn trace(&mut self, what: impl Hash) {
        what.hash(&mut self.trace);
    }

    /// A hash of all events.
    pub fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }

    /// The number of entries that any member has applied.
    pub fn decided(&self) -> u64 {
        self.decided.len() as u64
    }

    /// A member has opened its state.
    pub fn opened(&mut self, id: Id, applied: LogId) {
        self.trace((id, "opened", applied.index));
        if applied.index.get() > self.decided() {
            self.violated(format!(
                "m{id} starts with applied entry {}, which no member has applied before",
                applied.index
            ));
        }
        let term = self.members.get(&id).map_or(0, |seen| seen.term);
        self.members.insert(
            id,
            Seen { applied: applied.index.get(), term: term.min(applied.term), ..Seen::default() },
        );
    }

    /// A member has installed a snapshot. In a repair, that state has first applied entries of the member's `log`.
    pub fn installed(&mut self, id: Id, applied: LogId, log: Option<&raftlog::Log>) {
        self.trace((id, "installed", applied.index));
        if let Some(log) = log.filter(|_| applied.index.get() > self.decided()) {
            let last = applied.index.min(raftlog::LogId::index_of(log.committed()));
            let entries = log
                .read(LogIndex::new(self.decided()).next_position()..last.next_position(), usize::MAX)
                .unwrap_or_default();
            for entry in entries.into_iter().filter_map(raftformat::to_state) {
                self.decide(id, &entry, Outcome::clone);
            }
        }
        self.installs += 1;
        if applied.index.get() > self.decided() {
            self.violated(format!(
                "m{id} installs a snapshot up to entry {}, which no member has applied",
                applied.index
            ));
        }
        let seen = self.members.entry(id).or_default();
        seen.applied = applied.index.get();
    }

    /// A member has applied entries.
    pub fn applied(
        &mut self,
        id: Id,
        entries: &[Entry],
        replies: &[Reply],
        prints: &[(LogIndex, Fingerprint)],
    ) {
        if entries.len() != replies.len() {
            self.violated(format!("m{id} gives {} replies to {} entries", replies.len(), entries.len()));
        }
        for (entry, reply) in entries.iter().zip(replies) {
            let at = entry.log_id;
            let seen = self.members.entry(id).or_default();
            if at.index.get() <= seen.applied {
                continue;
            }
            if at.index.get() != seen.applied + 1 {
                let before = seen.applied;
                self.violated(format!("m{id} applies entry {} after entry {before}", at.index));
            }
            self.members.entry(id).or_default().applied = at.index.get();
            let unwrapped = Entry { log_id: at, body: mixed::unwrapped(&entry.body) };
            self.decide(id, &unwrapped, |expected| outcome(entry, reply, expected));
        }
        for (index, print) in prints {
            let known = *self.fingerprints.entry(index.get()).or_insert(*print);
            if known.differs(*print) {
                self.violated(format!("the fingerprint of m{id} at entry {index} differs from the others"));
            }
        }
    }

    /// `got` returns the member's result. It takes the parts that the member does not compute from the expected one.
    fn decide(&mut self, id: Id, entry: &Entry, got: impl Fn(&Outcome) -> Outcome) {
        let index = entry.log_id.index.get();
        let term = entry.log_id.term;
        let body = body_hash(&entry.body);
        self.trace((id, "applied", index, term, body));
        if index == self.decided() + 1 {
            self.note_values(&entry.body);
            self.note_revoke(&entry.body);
            if let EntryBody::Membership { nodes, .. } = &entry.body {
                self.membership = members::list(nodes);
                self.is_native = true;
                if let Some(url) = members::shared_url(&self.membership) {
                    self.violated(format!("entry {index} gives two members the URL {url}"));
                }
            }
            let mut expected = self.model.apply(index, &entry.body);
            expected.refused |= mixed::change_members(&entry.body, &mut self.membership) == Some(false);
            let got = got(&expected);
            if got != expected {
                self.violated(format!(
                    "m{id}: entry {index} has the result {got:?}, but the model expects {expected:?}"
                ));
            }
            self.decided.push(Decided { term, body, outcome: got });
        } else if let Some(known) = self.decided.get(index as usize - 1) {
            if (known.term, known.body) != (term, body) {
                let first = known.term;
                self.violated(format!(
                    "m{id} applies entry {index} of term {term}, but others applied another entry (term {first})"
                ));
            } else if known.outcome != got(&known.outcome) {
                let first = known.outcome.clone();
                let got = got(&known.outcome);
                self.violated(format!(
                    "m{id}: entry {index} has the result {got:?}, on another member {first:?}"
                ));
            }
        } else {
            self.violated(format!(
                "m{id} applies entry {index}, but the last known one is {}",
                self.decided()
            ));
        }
    }

    /// Checks that a lease does not end before the granted time, measured by the fastest clock.
    fn note_revoke(&mut self, body: &EntryBody) {
        let EntryBody::Command(bytes) = body else { return };
        let Ok(Command {
            op: Some(Op::LeaseRevoke(pb::LeaseRevokeRequest { id })), lease_granted_at, ..
        }) = Command::decode(bytes.clone())
        else {
            return;
        };
        if !self.model.ends_lease(id, lease_granted_at) {
            return;
        }
        if !self.revoked.contains(&id) {
            self.expired.insert(id, self.now);
        }
        let Some((since, ttl)) = self.alive.remove(&id) else { return };
        let earliest = since + (ttl as f64 / FASTEST) as Nanos;
        if self.now + LEASE_SLACK < earliest && !self.revoked.contains(&id) {
            self.violated(format!(
                "lease {} of {} s ends {:.1} s after its last keep-alive",
                id,
                seconds(ttl),
                seconds(self.now - since)
            ));
        }
    }

    /// A client sent a keep-alive at the time `asked`, and the lease was renewed for `ttl` seconds.
    pub fn lease_kept_alive(&mut self, id: i64, asked: Nanos, ttl: i64) {
        if self.model.has_lease(id) {
            self.alive.insert(id, (asked, ttl.unsigned_abs() * SECOND));
        } else if self.expired.get(&id).is_some_and(|at| *at < asked) {
            self.violated(format!(
                "lease {id} was kept alive by a request that was sent after it had expired"
            ));
        }
    }

    /// A client has revoked a lease.
    pub fn lease_revoked(&mut self, id: i64) {
        self.revoked.insert(id);
    }

    fn note_values(&mut self, body: &EntryBody) {
        let EntryBody::Command(bytes) = body else { return };
        let puts = match Command::decode(bytes.clone()).ok().and_then(|command| command.op) {
            Some(Op::Put(put)) => vec![put],
            Some(Op::Txn(txn)) => {
                let puts = txn.success.into_iter().filter_map(|operation| match operation.request {
                    Some(Request::RequestPut(put)) => Some(put),
                    _ => None,
                });
                puts.collect()
            }
            _ => Vec::new(),
        };
        for put in puts {
            if !self.values.insert(put.value.to_vec()) {
                let value = String::from_utf8_lossy(&put.value).into_owned();
                self.violated(format!("the write of {value} is in the log twice"));
            }
        }
    }

    /// Whether any member has applied the write of this value.
    pub fn has_value(&self, value: &[u8]) -> bool {
        self.values.contains(value)
    }

    /// A member reports its term and commit index.
    pub fn status(&mut self, id: Id, term: u64, committed: u64) {
        let seen = self.members.entry(id).or_default();
        let term_before = seen.term;
        let committed_before = seen.committed;
        seen.term = term.max(term_before);
        seen.committed = committed.max(committed_before);
        if term < term_before {
            self.violated(format!("m{id} goes back from term {term_before} to {term}"));
        }
        if committed < committed_before {
            self.violated(format!(
                "the commit index of m{id} goes back from {committed_before} to {committed}"
            ));
        }
    }

    /// The highest term that had a leader, and that leader.
    pub fn last_leader(&self) -> Option<(u64, Id)> {
        self.leaders.last_key_value().map(|(term, id)| (*term, *id))
    }

    /// Whether this member has led in a term after `term`.
    pub fn has_led_after(&self, id: Id, term: u64) -> bool {
        self.leaders.range(term + 1..).any(|(_, leader)| *leader == id)
    }

    /// A member reports that it leads in this term.
    pub fn leads(&mut self, id: Id, term: u64, log: &raftlog::Log) {
        let newest = self.leaders.last_key_value().is_none_or(|(last, _)| *last < term);
        match self.leaders.get(&term) {
            Some(first) if *first != id => {
                let first = *first;
                self.violated(format!("m{first} and m{id} both lead in term {term}"));
                return;
            }
            Some(_) => return,
            None => {}
        }
        self.leaders.insert(term, id);
        self.elections += 1;
        self.trace((id, "leads", term));
        let Some(last) = self.decided.last().filter(|last| newest && last.term <= term) else { return };
        let at = LogIndex::new(self.decided()).position().expect("an entry is decided");
        let purged = log.state().purged.is_some_and(|purged| purged.position >= at);
        // After an injected fault of its disk, a member cannot read its log, and dies at once.
        let Ok(entries) = log.read(at..at + 1, usize::MAX) else { return };
        let own = entries.first().map(|entry| entry.log_id.term);
        if !purged && own != Some(last.term) {
            let wanted = last.term;
            self.violated(format!(
                "m{id} leads in term {term} without entry {} of term {wanted} (its log has term {own:?} there)",
                at.log_index()
            ));
        }
    }

    /// Compares the new part of a member's log with the logs of the others.
    pub fn compare_log(&mut self, id: Id, log: &raftlog::Log) {
        let state = log.state();
        let Some(last) = state.last.map(|last| last.position) else { return };
        let first = raftlog::LogId::index_of(state.purged).next_position();
        let seen = self.members.entry(id).or_default();
        // Starts a little earlier, because the end of the log may have been overwritten.
        let begin = seen.compared.min(last).saturating_sub(8).max(first);
        seen.compared = last;
        let Ok(entries) = log.read(begin..last + 1, usize::MAX) else { return };
        let is_open = |entry: &&raftlog::Entry| {
            entry.log_id.position.log_index().get() > self.decided() && is_change(entry)
        };
        if !self.is_native && entries.iter().filter(is_open).count() > 1 {
            self.violated(format!("the log of m{id} has two changes of the members that nobody has applied"));
        }
        let mut before = None;
        for entry in entries {
            let term = entry.log_id.term;
            let index = entry.log_id.position.log_index().get();
            let mut hasher = DefaultHasher::new();
            // Each member adds its own notes to an entry of etcd.
            match to_etcd(&entry) {
                Some(entry) => (entry.kind, entry.data).hash(&mut hasher),
                None => (entry.tag, &entry.payload[..]).hash(&mut hasher),
            }
            let content = hasher.finish();
            if let Some(before) = before {
                let known = *self.logs.entry((term, index)).or_insert((content, before));
                if known != (content, before) {
                    self.violated(format!("m{id}: entry {index} of term {term} differs between logs"));
                }
            }
            before = Some(term);
        }
        let old = self.decided().saturating_sub(5_000);
        if self.logs.len() > 20_000 {
            self.logs.retain(|(_, index), _| *index >= old);
        }
    }

    /// A client has seen this revision.
    pub fn client_saw(&mut self, revision: i64) {
        self.highest_seen = self.highest_seen.max(revision);
    }

    /// The highest revision that any client has seen. Later linearizable reads must not return an older one.
    pub fn highest_seen(&self) -> i64 {
        self.highest_seen
    }

    /// Checks the rows that a member returned for a range at a revision.
    pub fn read(&mut self, who: &str, range: &KeyRange, revision: i64, rows: &[proto::mvccpb::KeyValue]) {
        if revision > self.model.revision() {
            let now = self.model.revision();
            self.violated(format!("{who} reads revision {revision}, but the last one is {now}"));
            return;
        }
        let expected = self.model.at(range, revision);
        if rows != expected {
            self.violated(format!(
                "{who} reads {} rows at revision {revision} instead of {}: {:?} / {:?}",
                rows.len(),
                expected.len(),
                rows.iter().find(|row| !expected.contains(row)),
                expected.iter().find(|row| !rows.contains(row)),
            ));
        }
    }
}

fn body_hash(body: &EntryBody) -> u64 {
    let mut hasher = DefaultHasher::new();
    match body {
        EntryBody::Blank => 0.hash(&mut hasher),
        EntryBody::Command(bytes) => (1, &bytes[..]).hash(&mut hasher),
        EntryBody::Membership { opaque, .. } => (2, &opaque[..]).hash(&mut hasher),
    }
    hasher.finish()
}

fn outcome(entry: &Entry, reply: &Reply, expected: &Outcome) -> Outcome {
    let detail = match &reply.result {
        Ok(Response::Txn(txn)) => i64::from(txn.succeeded),
        Ok(Response::DeleteRange(deleted)) => deleted.deleted,
        // In a mixed cluster, only the proposer answers a transaction. The revision and the data judge the others.
        Ok(Response::Done) if mixed::is_of_another(&entry.body) => expected.detail,
        _ => 0,
    };
    Outcome { revision: reply.revision, refused: reply.result.is_err(), detail }
}
