//! Sends the response to a transaction or a delete that went through the log.
//!
//! The state machine makes such a response as a whole. A long one is encoded piece by piece, as fast as the client
//! receives it. So it is in memory only once.

use node::grpc_status::check_answer_len;
use node::{Node, Permit};
use prost::Message;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{self as pb};

use super::cost::PIECE_MAX;
use super::parts::{Parts, field};
use crate::api::call::interceptor::Answer;
use crate::api::wire::body::reply_with;
use crate::api::wire::message::framed_with_len;

/// A response with up to this many bytes is encoded at once.
const WHOLE_MAX: usize = 2 * PIECE_MAX;

/// A response that may have any length.
pub trait Long: Message {
    /// The same bytes as [`Message::encode`] writes.
    fn into_parts(self) -> Parts;
}

/// Encodes a response, or refuses it if it is too long for a client. `estimate` is the memory that was taken for it.
pub fn encode(node: &Node, response: impl Long, estimate: Option<Permit>) -> Answer {
    let len = response.encoded_len();
    check_answer_len(len)?;
    if len <= WHOLE_MAX {
        return Ok(reply_with(framed_with_len(&response, len), estimate));
    }
    let parts = response.into_parts();
    let memory = node.connection().book_response(parts.kept_bytes() + PIECE_MAX);
    drop(estimate);
    Ok(parts.respond(node, Some(memory)))
}

impl Long for pb::TxnResponse {
    fn into_parts(mut self) -> Parts {
        let operations = std::mem::take(&mut self.responses);
        let mut parts = Parts::of(&self);
        for operation in operations {
            let mut response = Parts::default();
            match operation.response {
                Some(Response::ResponseRange(range)) => {
                    response.add_message(field::RANGE, range.into_parts())
                }
                Some(Response::ResponseDeleteRange(delete)) => {
                    response.add_message(field::DELETE_RANGE, delete.into_parts());
                }
                Some(Response::ResponseTxn(nested)) => response.add_message(field::TXN, nested.into_parts()),
                Some(Response::ResponsePut(_)) | None => response = Parts::of(&operation),
            }
            parts.add_message(field::RESPONSES, response);
        }
        parts
    }
}

impl Long for pb::DeleteRangeResponse {
    fn into_parts(mut self) -> Parts {
        let records = std::mem::take(&mut self.prev_kvs);
        let mut parts = Parts::of(&self);
        parts.add_records(field::PREV_KVS, records);
        parts
    }
}

impl Long for pb::RangeResponse {
    fn into_parts(self) -> Parts {
        let Self { header, kvs, more, count } = self;
        let mut parts = Parts::of(&Self { header, ..Default::default() });
        parts.add_records(field::KVS, kvs);
        parts.add_bytes(Self { more, count, ..Default::default() }.encode_to_vec().into());
        parts
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use node::test_member::TestMember;
    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::api::wire::message::framed;

    async fn pieces(node: &Node, response: impl Long) -> Vec<u8> {
        let mut body = encode(node, response, None).expect("a response").into_body();
        let mut received = vec![];
        while let Some(frame) = body.frame().await {
            let piece = frame.expect("a frame").into_data().unwrap_or_default();
            assert!(piece.len() < PIECE_MAX, "a piece of {} bytes", piece.len());
            received.extend(piece);
        }
        received
    }

    /// Regression: such a response was encoded as a whole, and took twice its length.
    #[tokio::test]
    async fn a_long_response_arrives_in_pieces_and_equals_the_whole_one() {
        let member = TestMember::leading(|_| {}).await;
        let header = Some(member.node.header(7));
        let record = |at: u8| KeyValue {
            key: vec![b'k', at].into(),
            value: vec![at; 7_000 * usize::from(at)].into(),
            ..Default::default()
        };
        let records: Vec<_> = (0..30).map(record).collect();
        let delete = pb::DeleteRangeResponse { header, deleted: 30, prev_kvs: records.clone() };
        let txn = |succeeded, responses: Vec<Option<Response>>| {
            let responses = responses.into_iter().map(|response| pb::ResponseOp { response }).collect();
            pb::TxnResponse { header, succeeded, responses }
        };
        let mut responses = vec![
            Some(Response::ResponseRange(pb::RangeResponse { header, kvs: records, more: true, count: 99 })),
            Some(Response::ResponseRange(pb::RangeResponse::default())),
            None,
            Some(Response::ResponsePut(pb::PutResponse { header, prev_kv: Some(record(3)) })),
            Some(Response::ResponseDeleteRange(delete.clone())),
            Some(Response::ResponseTxn(pb::TxnResponse::default())),
        ];
        responses.insert(1, Some(Response::ResponseTxn(txn(false, responses.clone()))));
        let whole = txn(true, responses);
        assert!(pieces(&member.node, whole.clone()).await == framed(&whole));
        assert!(pieces(&member.node, delete.clone()).await == framed(&delete));
        member.end().await;
    }
}
