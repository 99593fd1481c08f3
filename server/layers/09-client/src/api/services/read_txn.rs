//! Answers read-only transactions, which need no log entry. A long response is sent in pieces, like that of a range.

use futures::future::Either;
use node::grpc_status::check_answer_len;
use node::{Failure, Node, read_failure};
use proto::command::Caller;
use proto::etcdserverpb::{self as pb};
use state::auth::{Users, check_reads};
use state::mvcc::View;
use state::txn::{self, ranges};

use super::range;
use crate::api::call::interceptor::Answer;
use crate::api::responses::cost;
use crate::api::responses::parts::{Parts, field};
use crate::api::responses::range_response::Frame;
use crate::api::responses::read_thread;
use crate::api::wire::body::reply_with;

/// A quick transaction compares only single keys, and all its ranges are surely short. Its response is built in one buffer
/// if the estimated memory is at most this many bytes. All other transactions go to `run_large`.
const WHOLE_MAX: usize = 4 * cost::PIECE_MAX;

/// Runs a read-only transaction.
pub async fn run(node: &Node, request: pb::TxnRequest) -> Answer {
    let allowed = |users: &Users, caller: &Caller| check_reads(users, caller, &request);
    let view = node.view(txn::is_serializable(&request), allowed).await?;
    let revision = view.revision();
    let is_quick = ranges(&request.success).chain(ranges(&request.failure)).all(|request| {
        range::parse(request).is_ok_and(|query| read_thread::is_surely_short(&query, revision))
    }) && request.compare.iter().all(|compare| compare.range_end.is_empty());
    // `cost::of_txn` selects the rows to measure them, and the read selects them again. That is cheap only for a quick
    // transaction. The others go to `run_large`, which estimates from a sample.
    let estimate = if is_quick { cost::of_txn(node, &request).await? } else { usize::MAX };
    if estimate > WHOLE_MAX {
        return Box::pin(run_large(node, view, request)).await;
    }
    let memory = node.connection().take_for_response(estimate).await;
    let parts = select(node.header(revision), &view, &request)?;
    let message = read_thread::read_values(node.connection(), parts, Parts::are_cached, Parts::whole).await;
    Ok(reply_with(message.map_err(read_failure)?, memory))
}

/// Runs a transaction that may read many rows, on threads for blocking work. A response above `cost::PIECE_MAX` is sent in
/// pieces.
async fn run_large(node: &Node, view: View, request: pb::TxnRequest) -> Answer {
    let header = node.header(view.revision());
    let connection = node.connection();
    let estimate = move || {
        let of_branch = |operations| cost::of_ranges(&view, ranges(operations));
        let bytes = of_branch(&request.success).and_then(|bytes| Ok(bytes.max(of_branch(&request.failure)?)));
        (bytes, view, request)
    };
    let (estimate, view, request) = connection.blocking(estimate).await;
    let memory = connection.take_for_response(estimate?).await;
    let read = move || match select(header, &view, &request)? {
        parts if parts.encoded_len() > cost::PIECE_MAX => Ok::<_, Failure>(Either::Left(parts)),
        parts => Ok(Either::Right(parts.whole().map_err(read_failure)?)),
    };
    Ok(match connection.blocking(read).await? {
        Either::Left(parts) => parts.respond(node, memory),
        Either::Right(message) => reply_with(message, memory),
    })
}

/// Selects the rows, and returns the parts of the `TxnResponse`. The rows are copied as they are stored.
fn select(header: pb::ResponseHeader, view: &View, request: &pb::TxnRequest) -> Result<Parts, Failure> {
    let selected = txn::select(view, request).map_err(read_failure)??;
    let head = pb::TxnResponse { header: Some(header), succeeded: selected.succeeded, responses: Vec::new() };
    let mut parts = Parts::of(&head);
    for rows in selected.ranges {
        let mut operation = Parts::default();
        let mut range = Parts::default();
        Frame::new(&selected.header, rows.more, rows.count).add(&mut range, rows);
        operation.add_message(field::RANGE, range);
        parts.add_message(field::RESPONSES, operation);
    }
    check_answer_len(parts.encoded_len())?;
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use http_body_util::BodyExt;
    use node::Encoded;
    use node::test_member::TestMember;
    use proto::command::command::Op;
    use proto::etcdserverpb::request_op::Request;

    use super::*;
    use crate::api::wire::message::PREFIX_LEN;
    use crate::api::wire::message::framed;

    /// The data of this member may be out of date. Only a serializable transaction is answered without the leader.
    #[tokio::test]
    async fn a_linearizable_transaction_that_only_reads_asks_the_leader() {
        let member = TestMember::without_leader();
        for serializable in [true, false] {
            let range = pb::RangeRequest { key: "k".into(), serializable, ..Default::default() };
            let success = vec![pb::RequestOp { request: Some(Request::RequestRange(range)) }];
            let answer = run(&member.node, pb::TxnRequest { success, ..Default::default() });
            assert_eq!(answer.now_or_never().is_some(), serializable);
        }
        member.end().await;
    }

    /// A leader with 30 keys of 100 KB. Only the last ones are still in its cache.
    async fn with_large_values() -> TestMember {
        let member = TestMember::leading(|_| {}).await;
        for at in 0..30_u8 {
            let put = pb::PutRequest {
                key: vec![b'k', at].into(),
                value: vec![at; 100_000].into(),
                ..Default::default()
            };
            member.node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        }
        member
    }

    #[tokio::test]
    async fn one_uncached_row_lets_a_transaction_move_to_another_thread() {
        let member = with_large_values().await;
        let are_cached = |keys: [u8; 2]| {
            let gets = keys.map(|at| pb::RangeRequest { key: vec![b'k', at].into(), ..Default::default() });
            let success =
                gets.map(|get| pb::RequestOp { request: Some(Request::RequestRange(get)) }).to_vec();
            let request = pb::TxnRequest { success, ..Default::default() };
            select(member.node.header(31), &member.node.serializable_view(), &request).unwrap().are_cached()
        };
        assert_eq!([[28, 29], [0, 29], [29, 0]].map(are_cached), [true, false, false]);
        member.end().await;
    }

    /// Regression: such a response was made as a whole, and took twice its length, whatever `--request-memory` was.
    #[tokio::test]
    async fn a_long_response_arrives_in_pieces_and_equals_the_whole_one() {
        let member = with_large_values().await;
        let node = &member.node;
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let operations = [
            all.clone(),
            pb::RangeRequest { key: "missing".into(), ..Default::default() },
            pb::RangeRequest { limit: 7, sort_order: 2, sort_target: 4, ..all.clone() },
            pb::RangeRequest { keys_only: true, revision: 9, ..all.clone() },
            pb::RangeRequest { min_mod_revision: 20, ..all.clone() },
            pb::RangeRequest { count_only: true, ..all },
        ];
        let operations =
            operations.map(|range| pb::RequestOp { request: Some(Request::RequestRange(range)) });
        let differs = pb::Compare { key: vec![b'k', 0].into(), ..Default::default() };
        for request in [
            pb::TxnRequest { success: operations.to_vec(), ..Default::default() },
            // These two are short enough for one piece.
            pb::TxnRequest { success: operations[1..4].to_vec(), ..Default::default() },
            pb::TxnRequest { success: operations[1..2].to_vec(), ..Default::default() },
            pb::TxnRequest {
                compare: vec![differs.clone()],
                failure: operations.to_vec(),
                ..Default::default()
            },
            pb::TxnRequest { compare: vec![differs], success: operations.to_vec(), ..Default::default() },
        ] {
            let whole = txn::read(&node.serializable_view(), &request).unwrap().unwrap();
            let whole = pb::TxnResponse { header: Some(node.header(31)), ..whole };
            let mut body = run(node, request).await.expect("a response").into_body();
            let mut received = Vec::new();
            while let Some(frame) = body.frame().await {
                let piece = frame.expect("a frame").into_data().unwrap_or_default();
                assert!(piece.len() < cost::PIECE_MAX);
                received.extend(piece);
            }
            assert!(received == framed(&whole), "{} bytes", received.len() - PREFIX_LEN);
        }
        member.end().await;
    }
}
