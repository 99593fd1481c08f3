//! The limit for the length of an answer.

use crate::support::generate::Generator;
use crate::support::world::World;
use numbering::LogIndex;
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response as Done};
use state::response_limit::{BYTES_MAX, ENVELOPE_BYTES_MAX, len_after, may_be_too_long_in};
use state::{Entry, EntryBody, LogId, Refusal, Reply, Response};

const MIB: usize = 1 << 20;

fn body(request: pb::TxnRequest, checks_whole_answer: bool) -> EntryBody {
    let command = Command { checks_whole_answer, ..Op::Txn(request).into() };
    EntryBody::Command(command.encode_to_vec().into())
}

fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn put(key: &'static str, len: usize) -> Request {
    Request::RequestPut(pb::PutRequest { key: key.into(), value: vec![1; len].into(), ..Default::default() })
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() }
}

/// A nested transaction that repeats a range.
fn repeated(range: pb::RangeRequest, times: usize) -> Request {
    Request::RequestTxn(txn(vec![Request::RequestRange(range); times]))
}

/// Applies a transaction right after these operations, in the same group. Returns its reply, and whether a view after
/// the operations finds its answer too long.
fn apply(before: &[Request], request: pb::TxnRequest, checks_whole_answer: bool) -> (Reply, bool) {
    let first = body(txn([put("other", 0)].into_iter().chain(before.to_vec())), false);
    let mut world = World::new(8 << 20);
    world.append(vec![first.clone()]);
    let len = len_after(&world.reader().view(), &request).expect("read").expect("current revisions");
    let entry = |(body, index)| Entry { log_id: LogId { term: 1, index }, body };
    let entries = [first, body(request, checks_whole_answer)]
        .into_iter()
        .zip((1..).map(LogIndex::new))
        .map(entry)
        .collect();
    let reply = World::new(8 << 20).state().apply(entries).expect("applied").replies.remove(1);
    (reply, len > BYTES_MAX)
}

/// Regression: these transactions wrote, and then their clients got an error.
#[test]
fn only_a_command_that_asks_for_it_is_refused_for_its_whole_answer() {
    let delete =
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() });
    let touch =
        Request::RequestPut(pb::PutRequest { key: "b".into(), ignore_value: true, ..Default::default() });
    let large = pb::RangeRequest { key: "b".into(), ..Default::default() };
    for (name, before, request) in [
        ("its own value", vec![], [put("b", MIB), repeated(all_keys(), 2500)]),
        (
            "a delete uncovers a large value",
            vec![put("a", 1), put("b", MIB)],
            [delete, repeated(pb::RangeRequest { limit: 1, ..all_keys() }, 2500)],
        ),
        (
            "a put lets a large value pass a filter",
            vec![put("b", MIB)],
            [touch, repeated(pb::RangeRequest { min_mod_revision: 3, ..all_keys() }, 2500)],
        ),
        (
            "the records fit, but not their headers",
            vec![put("b", MIB - 20)],
            [put("c", 0), repeated(large, 2048)],
        ),
    ] {
        let (reply, foreseen) = apply(&before, txn(request.clone()), true);
        assert!(foreseen, "{name}");
        assert_eq!((reply.revision, reply.result.err()), (2, Some(Refusal::AnswerTooLong)), "{name}");
        // An entry without `checks_whole_answer` must have the same result in every release.
        let (reply, _) = apply(&before, txn(request), false);
        let Ok(Response::Txn(response)) = reply.result else { panic!("{name} is refused") };
        assert!(reply.revision == 3 && response.encoded_len() > BYTES_MAX, "{name}");
    }
}

#[test]
fn an_answer_that_fits_is_not_refused() {
    let reads = |range| txn([put("b", MIB), repeated(range, 2500)]);
    for (at, request) in [
        txn([put("b", MIB), repeated(all_keys(), 2047)]),
        txn([repeated(all_keys(), 2500), put("b", MIB)]),
        pb::TxnRequest { failure: reads(all_keys()).success, ..txn([put("b", MIB)]) },
        reads(pb::RangeRequest { keys_only: true, ..all_keys() }),
        reads(pb::RangeRequest { revision: 2, ..all_keys() }),
        reads(pb::RangeRequest { key: "c".into(), ..all_keys() }),
    ]
    .into_iter()
    .enumerate()
    {
        let (reply, foreseen) = apply(&[], request, true);
        assert_eq!((reply.revision, reply.result.err(), foreseen), (3, None, false), "{at}");
    }
}

/// The bytes of the records in a response, and the number of its envelopes.
fn records_and_envelopes(response: &pb::TxnResponse) -> (usize, usize) {
    let len = |records| prost::encoding::message::encoded_len_repeated(1, records);
    let parts = response.responses.iter().map(|one| match one.response.as_ref().expect("a response") {
        Done::ResponseRange(range) => (len(&range.kvs), 1),
        Done::ResponsePut(put) => (len(put.prev_kv.as_slice()), 1),
        Done::ResponseDeleteRange(delete) => (len(&delete.prev_kvs), 1),
        Done::ResponseTxn(nested) => records_and_envelopes(nested),
    });
    parts.fold((0, 1), |sum, part| (sum.0 + part.0, sum.1 + part.1))
}

#[test]
fn the_forecast_has_the_length_of_the_real_answer() {
    for seed in 0..8 {
        let mut generator = Generator::new(seed);
        let mut world = World::new(8 << 20);
        for step in 0..400 {
            let request = generator.txn(world.model.revision);
            let view = world.reader().view();
            assert!(!may_be_too_long_in(&request, world.reader().bytes_in_use()));
            let forecast = len_after(&view, &request).expect("read");
            let body = body(request, true);
            let real =
                world.model.clone().apply(LogId { term: 1, index: LogIndex::new(step + 1) }, &body).result;
            world.append(vec![body]);
            let Ok(Response::Txn(response)) = real else { continue };
            let (records, envelopes) = records_and_envelopes(&response);
            assert_eq!(forecast, Ok(records + envelopes * ENVELOPE_BYTES_MAX), "seed {seed} step {step}");
        }
    }
}

#[test]
fn no_envelope_is_longer_than_its_limit() {
    let header = pb::ResponseHeader {
        cluster_id: u64::MAX,
        member_id: u64::MAX,
        revision: i64::MAX,
        raft_term: u64::MAX,
    };
    let outer = pb::TxnResponse { header: Some(header), succeeded: true, responses: Vec::new() };
    assert!(outer.encoded_len() <= ENVELOPE_BYTES_MAX);
    let header = Some(pb::ResponseHeader { revision: i64::MAX, ..Default::default() });
    let range = pb::RangeResponse { header, kvs: Vec::new(), more: true, count: i64::MAX };
    // Two tags, and two lengths of up to five bytes.
    assert!(range.encoded_len() + 12 <= ENVELOPE_BYTES_MAX);
}
