//! Estimates the memory of a read before it begins.
//!
//! The index knows how many rows a range has, and how long they are. So an estimate reads nothing from the disk. The
//! length of a long range is estimated from its first rows.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb};
use state::KeyRange;
use state::mvcc::{Query, Sort, Target, View};

use crate::node::{Failure, Node, read_failure};

/// Responses with up to this many bytes are sent in one piece. Longer ones need no more memory than this.
pub const PIECE_MAX: usize = 1 << 20;
/// The number of rows from which the length of the others is estimated.
const SAMPLE: i64 = 128;
/// The memory for a selected row without its value, in bytes.
const ROW_BYTES: usize = 128;
/// A read remembers this many rows, unless it sorts them.
const REMEMBERED_MAX: usize = 4096;
/// A response with up to this many single keys needs no estimate. So the transactions of Kubernetes read the index only
/// once.
const SINGLE_KEYS_MAX: usize = 2;

/// The memory for a range and its response, in bytes. The response is sent in pieces of at most `piece_max` bytes.
///
/// # Errors
/// When the index cannot be read.
pub fn of_range(view: &View, query: &Query, piece_max: usize) -> Result<usize, Failure> {
    let (rows, row_len) = size(view, &query.range)?;
    let returned =
        usize::try_from(query.limit).ok().filter(|limit| *limit > 0).map_or(rows, |max| max.min(rows));
    let response = returned.saturating_mul(row_len).min(piece_max);
    let selected = match query.sort {
        sort if sort == Sort::default() => returned.min(REMEMBERED_MAX) * ROW_BYTES,
        // The values are kept, too, while they are sorted.
        Sort { target: Target::Value, .. } => returned.saturating_mul(ROW_BYTES + row_len),
        _ => returned * ROW_BYTES,
    };
    Ok(response.saturating_add(selected))
}

/// The memory for the rows in the response to a transaction, in bytes. Such a response is never sent in pieces.
///
/// # Errors
/// When the index cannot be read.
pub fn of_txn(node: &Node, txn: &pb::TxnRequest) -> Result<usize, Failure> {
    of_branches(node, txn, &mut 0)
}

/// `single_keys` counts the operations so far that return a single key.
fn of_branches(node: &Node, txn: &pb::TxnRequest, single_keys: &mut usize) -> Result<usize, Failure> {
    let mut branch = |operations: &[pb::RequestOp]| -> Result<usize, Failure> {
        operations.iter().try_fold(0_usize, |sum, operation| {
            let (key, range_end, limit) = match &operation.request {
                Some(Request::RequestRange(range)) if !range.count_only => {
                    (&range.key, &range.range_end, range.limit)
                }
                Some(Request::RequestDeleteRange(delete)) if delete.prev_kv => {
                    (&delete.key, &delete.range_end, 0)
                }
                Some(Request::RequestPut(put)) if put.prev_kv => (&put.key, &Bytes::new(), 0),
                Some(Request::RequestTxn(inner)) => {
                    return Ok(sum.saturating_add(of_branches(node, inner, single_keys)?));
                }
                _ => return Ok(sum),
            };
            *single_keys += usize::from(range_end.is_empty());
            if range_end.is_empty() && *single_keys <= SINGLE_KEYS_MAX {
                return Ok(sum);
            }
            Ok(sum.saturating_add(of_rows(node, key, range_end, limit)?))
        })
    };
    // It is unknown which branch will run.
    Ok(branch(&txn.success)?.max(branch(&txn.failure)?))
}

/// The memory for a response with the rows of a range, in bytes.
///
/// # Errors
/// When the index cannot be read.
pub fn of_rows(node: &Node, key: &Bytes, range_end: &Bytes, limit: i64) -> Result<usize, Failure> {
    let (rows, row_len) = size(&node.serializable_view(), &KeyRange::parse(key.clone(), range_end.clone()))?;
    let rows = usize::try_from(limit).ok().filter(|limit| *limit > 0).map_or(rows, |max| max.min(rows));
    // The rows are decoded first, and then encoded into the response.
    Ok(rows.saturating_mul(2 * row_len + ROW_BYTES))
}

/// The number of rows in a range, and their average length. Both are those of the newest revision.
fn size(view: &View, range: &KeyRange) -> Result<(usize, usize), Failure> {
    let sample = Query { limit: SAMPLE, ..Query::all(range.clone()) };
    let rows = view.range(&sample).map_err(read_failure)??;
    let average = rows.encoded_len().div_ceil(rows.len().max(1));
    Ok((usize::try_from(rows.count).unwrap_or(0), average))
}

#[cfg(test)]
mod tests {
    use proto::command::command::Op;

    use super::*;
    use crate::node::Encoded;
    use crate::node::test_member::TestMember;

    /// Regression: a transaction that read a large key 127 times took no memory.
    #[tokio::test]
    async fn many_single_keys_count() {
        let member = TestMember::leading(|_settings| {}).await;
        let put = pb::PutRequest { key: "k".into(), value: vec![0; 100_000].into(), ..Default::default() };
        member.node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        let get = Request::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() });
        let txn = |request, times| pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(request) }; times],
            ..Default::default()
        };
        let nested = Request::RequestTxn(txn(get.clone(), 1));
        assert_eq!(of_txn(&member.node, &txn(get.clone(), 1)), Ok(0));
        for request in [get, nested] {
            assert!(of_txn(&member.node, &txn(request, 50)).expect("no fault") >= 50 * 100_000);
        }
        member.end().await;
    }
}
