//! Reads the protobuf messages that Go accepts, and prost refuses.
//!
//! etcd logs a client's unknown fields as they came, and 3.7 counts a field of the wrong type among them. Before 3.7, a text
//! need not be UTF-8, and the number of a field can exceed protobuf's limit. And transactions can be nested as deeply as
//! `--max-txn-ops` allows, while prost stops at 50 levels.

use bytes::Bytes;
use gotext::protobuf::{Fields, Value, fields};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use proto::raftpb::{Envelope, Request, request::Body};
use proto::schema::{Kind, LOGGED_REQUEST, Message};

use crate::auth::names;

/// The numbers of the field `txn` in a logged request, and in an operation.
const TXN_OF_REQUEST: u32 = 6;
const TXN_OF_OPERATION: u32 = 4;

/// Decodes a request. `None`: Go cannot either, or it has more than `depth` messages inside each other.
pub(super) fn request(data: Bytes, depth: usize) -> Option<Request> {
    let data = cleaned(data, LOGGED_REQUEST, depth)?;
    match field(&data, TXN_OF_REQUEST) {
        Some(inner) => {
            Some(Request { header: Envelope::decode(data).ok()?.header, body: Some(Body::Txn(txn(inner)?)) })
        }
        None => Request::decode(data).ok(),
    }
}

/// The message with only the known fields that have the right type. Each text goes through [`names::text`].
pub(super) fn cleaned(data: Bytes, schema: &Message, depth: usize) -> Option<Bytes> {
    let mut clean = Vec::with_capacity(data.len());
    for found in go_fields(&data) {
        let (number, value) = found.ok()?;
        let Some(field) = schema.fields.iter().find(|field| field.number == number) else {
            continue;
        };
        let bytes = match (&field.kind, value) {
            (Kind::Message(inner), Value::Bytes(bytes)) => {
                cleaned(data.slice_ref(bytes), inner, depth.checked_sub(1)?)?
            }
            (Kind::String, Value::Bytes(bytes)) => names::text(bytes).into(),
            (Kind::Bytes, Value::Bytes(bytes)) => data.slice_ref(bytes),
            (Kind::Message(_) | Kind::String | Kind::Bytes, _)
            | (_, Value::Bytes(_) | Value::Fixed32(_) | Value::Fixed64(_)) => {
                continue;
            }
            (_, Value::Varint(value)) => {
                encode_key(field.number, WireType::Varint, &mut clean);
                encode_varint(value, &mut clean);
                continue;
            }
        };
        prost::encoding::bytes::encode(field.number, &bytes, &mut clean);
    }
    Some(clean.into())
}

/// Decodes a cleaned transaction, one level at a time.
fn txn(data: Bytes) -> Option<TxnRequest> {
    let operation = |data: Bytes| match field(&data, TXN_OF_OPERATION) {
        Some(nested) => Some(RequestOp { request: Some(Operation::RequestTxn(txn(nested)?)) }),
        None => RequestOp::decode(data).ok(),
    };
    let mut request = TxnRequest::default();
    for found in go_fields(&data) {
        let Ok((number, Value::Bytes(bytes))) = found else { break };
        let bytes = data.slice_ref(bytes);
        match number {
            1 => request.compare.push(Compare::decode(bytes).ok()?),
            2 => request.success.push(operation(bytes)?),
            _ => request.failure.push(operation(bytes)?),
        }
    }
    Some(request)
}

/// The bytes of the first field with this number.
fn field(data: &Bytes, wanted: u32) -> Option<Bytes> {
    go_fields(data).find_map(|found| match found {
        Ok((number, Value::Bytes(bytes))) if number == wanted => Some(data.slice_ref(bytes)),
        _ => None,
    })
}

fn go_fields(data: &[u8]) -> Fields<'_> {
    fields(data).lenient()
}
