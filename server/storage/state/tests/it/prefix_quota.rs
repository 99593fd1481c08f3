//! Limits for prefixes: against a naive map, with restarts and any grouping of the entries.

use std::collections::BTreeMap;

use numbering::LogIndex;
use prost::Message;
use proto::command::{Command, Limited, PrefixLimit, PrefixQuotas, command::Op, limited::Write};
use proto::etcdserverpb::{self as pb, request_op::Request};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::{Entry, EntryBody, LogId, Options, Refusal, State};

/// Nested prefixes, and one whose keys sort between those of the others.
const LIMITS: [(&str, u64); 4] = [("a", 9000), ("ab", 3000), ("abb", 1000), ("ba", 2000)];

fn limits() -> Vec<PrefixLimit> {
    LIMITS.map(|(prefix, bytes)| PrefixLimit { prefix: prefix.into(), bytes }).into()
}

fn put(key: &str, len: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: vec![0; len].into(), ..Default::default() }
}

fn limited(write: Write) -> Op {
    Op::Limited(Limited { write: Some(write), limits: limits() })
}

/// Applies commands in one group. Returns for each one whether a limit refused it.
fn apply(state: &mut State, ops: impl IntoIterator<Item = Op>) -> Vec<bool> {
    let entries = ops.into_iter().zip(state.applied().index.get() + 1..).map(|(op, index)| Entry {
        log_id: LogId { term: 1, index: LogIndex::new(index) },
        body: EntryBody::Command(Command::from(op).encode_to_vec().into()),
    });
    let replies = state.apply(entries.collect()).expect("no fault").replies;
    replies.iter().map(|reply| matches!(reply.result, Err(Refusal::PrefixFull { .. }))).collect()
}

fn size(keys: &BTreeMap<String, usize>, prefix: &str) -> u64 {
    keys.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(key, len)| (key.len() + len) as u64).sum()
}

/// Applies puts to the map, unless a limit refuses them. Returns true if one does.
fn refuses(keys: &mut BTreeMap<String, usize>, puts: &BTreeMap<String, usize>) -> bool {
    let mut after = keys.clone();
    after.extend(puts.clone());
    let refused = LIMITS.iter().any(|(prefix, limit)| {
        let mut puts = puts.iter().filter(|(key, _)| key.starts_with(prefix));
        let is_small =
            puts.all(|(key, len)| keys.get(key).is_some_and(|old| *len <= old + (old / 2).max(256)));
        size(&after, prefix) > size(keys, prefix).max(if is_small { 2 * limit + 256 } else { *limit })
    });
    if !refused {
        *keys = after;
    }
    refused
}

#[test]
fn limits_decide_like_a_naive_map() {
    for seed in 0..10 {
        let mut random = StdRng::seed_from_u64(seed);
        let dir = tempfile::tempdir().expect("a directory");
        let mut keys = BTreeMap::new();
        let mut outcomes = [0; 2];
        let key = |random: &mut StdRng| -> String {
            (0..random.random_range(1..5)).map(|_| if random.random() { 'a' } else { 'b' }).collect()
        };
        for _restart in 0..3 {
            let (mut state, reader) = State::open(Options::new(dir.path().join("db"))).expect("open");
            for _group in 0..30 {
                let mut ops = Vec::new();
                let mut expected = Vec::new();
                for _ in 0..random.random_range(1..10) {
                    let count = random.random_range(0..4);
                    let puts: BTreeMap<_, _> =
                        (0..count).map(|_| (key(&mut random), random.random_range(0..900))).collect();
                    expected.push(refuses(&mut keys, &puts));
                    let mut requests: Vec<_> = puts.iter().map(|(key, len)| put(key, *len)).collect();
                    let operation = |put| pb::RequestOp { request: Some(Request::RequestPut(put)) };
                    ops.push(match requests.len() {
                        0 => {
                            let from = key(&mut random);
                            let to = format!("{from}b");
                            keys.retain(|key, _| !(&from..&to).contains(&key));
                            Op::DeleteRange(pb::DeleteRangeRequest {
                                key: from.into(),
                                range_end: to.into(),
                                prev_kv: false,
                            })
                        }
                        1 => limited(Write::Put(requests.remove(0))),
                        _ => limited(Write::Txn(pb::TxnRequest {
                            compare: Vec::new(),
                            success: requests.into_iter().map(operation).collect(),
                            // This branch does not run, so it does not count.
                            failure: vec![operation(put("a", 100_000))],
                        })),
                    });
                }
                assert_eq!(apply(&mut state, ops), expected, "seed {seed}");
                expected.iter().for_each(|refused| outcomes[usize::from(*refused)] += 1);
            }
            for (prefix, _) in LIMITS {
                assert_eq!(reader.view().usage(prefix.as_bytes()).expect("read").bytes, size(&keys, prefix));
            }
            state.flush().expect("flushed");
        }
        assert!(outcomes.iter().all(|count| *count > 10), "seed {seed}: {outcomes:?}");
    }
}

#[test]
fn the_settings_of_each_member_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || State::open(Options::new(dir.path().join("db"))).expect("open");
    let set = |member_id, limits| Op::PrefixQuotas(PrefixQuotas { member_id, limits });
    let (mut state, reader) = open();
    assert_eq!(reader.prefix_quotas(), None);
    apply(&mut state, [set(1, limits()), set(u64::MAX, limits()), set(1, Vec::new())]);
    state.flush().expect("flushed");
    drop((state, reader));
    assert_eq!(open().1.prefix_quotas().as_deref(), Some(&BTreeMap::from([(u64::MAX, limits())])));
}
