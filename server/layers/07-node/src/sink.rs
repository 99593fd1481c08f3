//! Forwards the changes of applied entries to the watchers and the lessor.

use mutants::Mutant;
use observe::metrics::METRICS;
use raft::ApplySink;
use state::auth::TokenChange;
use state::mvcc::View;
use state::{Block, LeaseChange, LogId, Reader};
use tokio::runtime::Handle;
use watch::Hub;

use crate::Prefixes;
use crate::auth::Auth;
use crate::insight::INSIGHT;
use crate::lessor::Lessor;

/// Sends events to the watchers and lease changes to the lessor, before the clients get their replies.
pub struct Sink {
    hub: Hub,
    lessor: Lessor,
    auth: Auth,
    reader: Reader,
    prefixes: Prefixes,
    runtime: Handle,
}

impl Sink {
    /// Creates a sink. When the state is replaced, `reader` provides the new leases. `prefixes` count their changes.
    /// Call this on a runtime with timers.
    pub fn new(hub: Hub, lessor: Lessor, auth: Auth, reader: Reader, prefixes: Prefixes) -> Self {
        Self { hub, lessor, auth, reader, prefixes, runtime: Handle::current() }
    }
}

impl ApplySink for Sink {
    fn applied(&mut self, mut blocks: Vec<Block>, lease_changes: Vec<LeaseChange>, _applied: LogId) {
        // A client may send a keep-alive as soon as it has the reply to its grant, so the lessor must know the lease by
        // then. The apply thread sends the replies only after this function has returned.
        self.lessor.apply(&lease_changes);
        count(&blocks);
        INSIGHT.changed(&blocks);
        self.prefixes.count(&blocks);
        for block in &mut blocks {
            block.events.retain(|_| !mutants::sometimes(Mutant::DropEvent, 300));
        }
        if !blocks.is_empty() {
            self.hub.publish(blocks);
        }
    }

    fn tokens_changed(&mut self, changes: Vec<TokenChange>) {
        self.auth.tokens.apply(changes);
    }

    fn compacted(&mut self, uncompacted: View) {
        self.runtime.spawn(self.hub.keep(Box::new(uncompacted)));
    }

    fn replaced(&mut self, _applied: LogId) {
        self.auth.tokens.clear();
        self.lessor.replace(self.reader.leases());
        self.hub.replaced();
    }
}

/// Counts the changes of a whole batch at once, so that the counters are rarely updated.
fn count(blocks: &[Block]) {
    let mut puts = 0;
    let mut put_bytes = 0;
    for put in blocks.iter().flat_map(|block| &block.events).filter(|event| !event.delete) {
        puts += 1;
        put_bytes += put.kv.len();
    }
    let txns = blocks.iter().filter(|block| block.events.len() > 1).count();
    let storage = &METRICS.storage;
    storage.puts.inc_by(puts);
    storage.put_bytes.add(put_bytes as i64);
    storage.txns.inc_by(txns as u64);
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;

    use numbering::{LeaseId, LogIndex};
    use prost::Message;
    use proto::command::{Command, command::Op};
    use proto::etcdserverpb as pb;
    use state::{Entry, EntryBody, KeyRange, Options, State};
    use watch::{Create, Item};

    use super::*;

    fn entry(index: u64, op: Op) -> Entry {
        let body = EntryBody::Command(Command::from(op).encode_to_vec().into());
        Entry { log_id: LogId { term: 1, index: LogIndex::new(index) }, body }
    }

    fn put(index: u64) -> Entry {
        let request =
            pb::PutRequest { key: "k".into(), value: index.to_string().into(), ..Default::default() };
        entry(index, Op::Put(request))
    }

    /// The member was away, and gets the missing entries with the leader's state. Its watchers see all events.
    #[tokio::test]
    async fn watchers_and_the_lessor_follow_a_replaced_state() {
        let dir = tempfile::tempdir().expect("a folder");
        let open = |name| State::open(Options::new(dir.path().join(name))).expect("a state");
        let (mut ours, reader) = open("ours");
        let (mut theirs, their_reader) = open("theirs");
        let lessor = Lessor::new([]);
        let views = reader.clone();
        let hub = Hub::start(Arc::new(move || views.view()), watch::Options::default());
        let hub = hub.expect("threads");
        let mut sink = Sink::new(hub.clone(), lessor.clone(), Auth::default(), reader, Prefixes::default());
        let mut stream = hub.open();
        stream.create(&Create {
            range: KeyRange::Single("k".into()),
            start_revision: 0,
            watch_id: 0,
            progress_notify: false,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            fragment: false,
            small_responses: true,
        });
        let lease = |index, id| entry(index, Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 }));
        let log = vec![lease(1, 7), put(2), put(3)];
        theirs.apply(log.clone()).expect("applied");
        let applied = ours.apply(log).expect("applied");
        sink.applied(applied.blocks, applied.lease_changes, ours.applied());
        assert!(lessor.has(LeaseId::new(7)));

        let revoke = entry(4, Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }));
        theirs.apply([vec![revoke, lease(5, 8)], (6..=20).map(put).collect()].concat()).expect("applied");
        let files = dir.path().join("files");
        their_reader.checkpoint(&files).expect("a checkpoint");
        ours.install(&files).expect("installed");
        sink.replaced(ours.applied());
        assert!(!lessor.has(LeaseId::new(7)) && lessor.has(LeaseId::new(8)));
        let applied = ours.apply(vec![put(21)]).expect("applied");
        sink.applied(applied.blocks, applied.lease_changes, ours.applied());

        let mut values = Vec::new();
        while values.last().is_none_or(|last| *last != "21") {
            match poll_fn(|context| stream.poll_next(context)).await.expect("the hub runs") {
                Item::Events { events, .. } => {
                    let events = pb::WatchResponse::decode(events).expect("events").events;
                    values.extend(events.into_iter().map(|event| event.kv.expect("a record").value));
                }
                other => assert!(matches!(other, Item::Created { .. })),
            }
        }
        let expected: Vec<_> = [2, 3].into_iter().chain(6..=21).map(|n: u64| n.to_string()).collect();
        assert_eq!(values, expected);
        hub.end();
    }
}
