//! Reads the protobuf messages that Go accepts, and prost refuses.
//!
//! etcd logs a client's unknown fields as they came, and 3.7 counts a field of the wrong type among them. Before 3.7, a text
//! need not be UTF-8. And transactions can be nested as deeply as `--max-txn-ops` allows, while prost stops at 50 levels.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use proto::raftpb::{Envelope, Request, request::Body};
use proto::schema::{Kind, LOGGED_REQUEST, Message};

use crate::auth::names;

/// The numbers of the field `txn` in a logged request, and in an operation.
const TXN_OF_REQUEST: u64 = 6;
const TXN_OF_OPERATION: u64 = 4;

enum Value {
    Number(u64),
    Bytes(Bytes),
    /// A fixed-size number or a group. etcd's requests have none.
    Other,
}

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
pub(super) fn cleaned(mut data: Bytes, schema: &Message, depth: usize) -> Option<Bytes> {
    let mut clean = Vec::with_capacity(data.len());
    while !data.is_empty() {
        let (number, value) = next_field(&mut data)?;
        let Some(field) = schema.fields.iter().find(|field| u64::from(field.number) == number) else {
            continue;
        };
        let bytes = match (&field.kind, value) {
            (Kind::Message(inner), Value::Bytes(bytes)) => cleaned(bytes, inner, depth.checked_sub(1)?)?,
            (Kind::String, Value::Bytes(bytes)) => names::text(&bytes).into(),
            (Kind::Bytes, Value::Bytes(bytes)) => bytes,
            (Kind::Message(_) | Kind::String | Kind::Bytes, _) | (_, Value::Bytes(_) | Value::Other) => {
                continue;
            }
            (_, Value::Number(value)) => {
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
fn txn(mut data: Bytes) -> Option<TxnRequest> {
    let operation = |data: Bytes| match field(&data, TXN_OF_OPERATION) {
        Some(nested) => Some(RequestOp { request: Some(Operation::RequestTxn(txn(nested)?)) }),
        None => RequestOp::decode(data).ok(),
    };
    let mut request = TxnRequest::default();
    while let Some((number, Value::Bytes(bytes))) = next_field(&mut data) {
        match number {
            1 => request.compare.push(Compare::decode(bytes).ok()?),
            2 => request.success.push(operation(bytes)?),
            _ => request.failure.push(operation(bytes)?),
        }
    }
    Some(request)
}

/// The bytes of the first field with this number.
fn field(data: &Bytes, wanted: u64) -> Option<Bytes> {
    let mut rest = data.clone();
    std::iter::from_fn(|| next_field(&mut rest)).find_map(|(number, value)| match value {
        Value::Bytes(bytes) if number == wanted => Some(bytes),
        _ => None,
    })
}

/// Takes the number and the value of a field.
fn next_field(data: &mut Bytes) -> Option<(u64, Value)> {
    let take = |data: &mut Bytes, len: u64| (len <= data.len() as u64).then(|| data.split_to(len as usize));
    let mut open_groups = 0_usize;
    let mut first = None;
    loop {
        let key = varint(data)?;
        let value = match key & 7 {
            0 => Value::Number(varint(data)?),
            1 => take(data, 8).map(|_| Value::Other)?,
            2 => Value::Bytes(varint(data).and_then(|len| take(data, len))?),
            3 | 4 => {
                open_groups = open_groups.checked_add_signed(if key & 7 == 3 { 1 } else { -1 })?;
                Value::Other
            }
            5 => take(data, 4).map(|_| Value::Other)?,
            _ => return None,
        };
        first.get_or_insert((key >> 3, value));
        if open_groups == 0 {
            return first;
        }
    }
}

/// Takes a number. As in Go, bits above the 64th are lost.
fn varint(data: &mut Bytes) -> Option<u64> {
    let len = data.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    Some(data.split_to(len).iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}
