//! Measures an encoded transaction without decoding it. Decoded, nested transactions can be 150 times as large.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use proto::etcdserverpb as pb;
use state::validate::TXN_DEPTH_MAX;

// Fields of a TxnRequest, and the field of a RequestOp with a nested one.
const COMPARE: u32 = 1;
const FAILURE: u32 = 3;
const NESTED: u32 = 4;
/// Fewer compares and operations than this are measured within 0.1 ms.
const QUICK_ITEMS: usize = 2048;

/// The size of a transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The memory of its decoded lists, in bytes.
    pub decoded_bytes: usize,
    /// The number that `--max-txn-ops` limits: the largest sum of the longest lists on a path to a nested transaction.
    pub operations: usize,
}

/// Measures a transaction up to its first malformed field. A decoder reads no further either.
pub fn measure(txn: &[u8]) -> Size {
    measure_within(txn, TXN_DEPTH_MAX, &mut { usize::MAX })
}

/// Like [`measure`], for a thread that serves other clients. `None`: it would take too long.
pub fn measure_quickly(txn: &[u8]) -> Option<Size> {
    let mut items_left = QUICK_ITEMS;
    Some(measure_within(txn, TXN_DEPTH_MAX, &mut items_left)).filter(|_| items_left > 0)
}

fn measure_within(txn: &[u8], depth: usize, items_left: &mut usize) -> Size {
    if depth == 0 {
        return Size {
            decoded_bytes: txn.len().saturating_mul(4 * size_of::<pb::RequestOp>()),
            operations: usize::MAX,
        };
    }
    let mut lists = [0_usize; 3];
    let mut size = Size::default();
    for (number, item) in messages(txn).filter(|(number, _)| (COMPARE..=FAILURE).contains(number)) {
        let Some(left) = items_left.checked_sub(1) else { break };
        *items_left = left;
        lists[(number - COMPARE) as usize] += 1;
        for (_, nested) in messages(item).filter(|(inner, _)| number != COMPARE && *inner == NESTED) {
            let nested = measure_within(nested, depth - 1, items_left);
            size.decoded_bytes += nested.decoded_bytes;
            size.operations = size.operations.max(nested.operations);
        }
    }
    // A vector begins with four places, and doubles them.
    let places = lists.map(|len| if len == 0 { 0 } else { len.next_power_of_two().max(4) });
    size.decoded_bytes +=
        places[0] * size_of::<pb::Compare>() + (places[1] + places[2]) * size_of::<pb::RequestOp>();
    size.operations = size.operations.saturating_add(lists.into_iter().max().unwrap_or(0));
    size
}

/// The numbers and contents of the fields that have a length.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !bytes.is_empty() {
            let (number, kind) = decode_key(&mut bytes).ok()?;
            if kind == WireType::LengthDelimited {
                let len = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                return Some((number, bytes.split_off(..len)?));
            }
            skip_field(kind, number, &mut bytes, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use proto::etcdserverpb::request_op::Request;
    use state::validate::{self, Invalid};

    use super::*;

    /// Regression: transactions with 100,000 operations blocked the other connections of their thread.
    #[test]
    fn a_quick_measurement_is_exact_or_gives_up() {
        for (items, is_quick) in [(QUICK_ITEMS - 2, true), (QUICK_ITEMS, false)] {
            let nested = pb::TxnRequest { compare: vec![Default::default(); items], ..Default::default() };
            let success = vec![pb::RequestOp { request: Some(Request::RequestTxn(nested)) }];
            let txn = pb::TxnRequest { success, ..Default::default() }.encode_to_vec();
            assert_eq!(measure_quickly(&txn), is_quick.then(|| measure(&txn)));
        }
    }

    fn txns() -> impl Strategy<Value = pb::TxnRequest> {
        let get = Request::RequestRange(pb::RangeRequest { key: "k".into(), limit: 4, ..Default::default() });
        let compare = pb::Compare { key: "k".into(), ..Default::default() };
        Just(pb::TxnRequest::default()).prop_recursive(4, 200, 10, move |nested| {
            let request = prop_oneof![Just(get.clone()), nested.prop_map(Request::RequestTxn)];
            let list = prop::collection::vec(
                request.prop_map(|request| pb::RequestOp { request: Some(request) }),
                0..10,
            );
            (prop::collection::vec(Just(compare.clone()), 0..10), list.clone(), list)
                .prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure })
        })
    }

    fn capacity(txn: &pb::TxnRequest) -> usize {
        let nested = txn.success.iter().chain(&txn.failure).map(|operation| match &operation.request {
            Some(Request::RequestTxn(nested)) => capacity(nested),
            _ => 0,
        });
        let operations = txn.success.capacity() + txn.failure.capacity();
        nested.sum::<usize>()
            + txn.compare.capacity() * size_of::<pb::Compare>()
            + operations * size_of::<pb::RequestOp>()
    }

    proptest! {
        #[test]
        fn the_size_is_that_of_the_decoded_transaction(txn in txns(), max in 0..30usize) {
            let encoded = txn.encode_to_vec();
            let size = measure(&encoded);
            prop_assert_eq!(size.decoded_bytes, capacity(&pb::TxnRequest::decode(&encoded[..]).unwrap()));
            prop_assert_eq!(size.operations > max, validate::txn(&txn, max) == Err(Invalid::TooManyOperations));
        }
    }
}
