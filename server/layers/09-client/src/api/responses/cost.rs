//! Estimates the memory of a response before it is made. The real size replaces the estimate afterwards.
//!
//! The index knows how many rows a range has, and how long the newest row of each key is. So an estimate reads rows only
//! to measure older versions of keys.

use bytes::Bytes;
use node::admission::Connection;
use node::{Failure, Node, Permit, read_failure};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb};
use state::mvcc::{Query, Rows, Sort, Target, View};
use state::{Fault, KeyRange, response_limit};

use super::read_thread::{Thread, is_past, is_surely_short};

/// A response of up to this many bytes is sent in one piece. A larger one is sent in several pieces, and reserves only
/// this many bytes for them.
pub const PIECE_MAX: usize = 1 << 20;
/// The number of rows from which the length of the others is estimated.
const SAMPLE: i64 = 128;
/// The memory for a selected row without its value, in bytes.
pub const ROW_BYTES: usize = 128;
/// An unsorted read keeps at most this many selected rows in memory, a sorted one all of them. The value mirrors
/// `REMEMBERED_MAX` in `mvcc/rows.rs` of the crate `state`.
const REMEMBERED_MAX: usize = 4096;
/// Up to this many operations are estimated on the thread that serves connections.
const INLINE_OPERATIONS: usize = 16;

/// The memory that a range reserves from admission control: first an estimate, then the real size.
pub struct RangeMemory {
    estimate: Option<Permit>,
    sort: Sort,
}

impl RangeMemory {
    /// Waits for the estimated memory. A short read reserves its memory later, in `fit`.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub async fn take(
        connection: &Connection,
        thread: Thread,
        view: &View,
        query: &Query,
    ) -> Result<Self, Failure> {
        let bytes = match thread {
            Thread::Connection => 0,
            Thread::Blocking if sorts_the_past(view, query) => {
                let view = view.clone();
                let query = query.clone();
                thread.run(connection, move || of_range(&view, &query)).await?
            }
            Thread::Blocking => of_range(view, query)?,
        };
        Ok(Self { estimate: connection.take_for_response(bytes).await, sort: query.sort })
    }

    /// Replaces the estimate by the memory for the selected rows and their response.
    pub async fn fit(self, connection: &Connection, rows: &Rows) -> Option<Permit> {
        let bytes = rows.encoded_len().min(PIECE_MAX) + of_selected(self.sort, rows.len());
        match self.estimate {
            Some(mut permit) => {
                permit.resize(bytes);
                Some(permit)
            }
            None => connection.take_for_response(bytes).await,
        }
    }
}

/// The memory for a range and its response, in bytes. The length of a long range is estimated from its first rows.
fn of_range(view: &View, query: &Query) -> Result<usize, Failure> {
    let (response, selection) = of_response_and_selection(view, query)?;
    Ok(response + selection)
}

/// The memory for ranges whose responses are sent in pieces, one after the other, in bytes.
///
/// # Errors
/// When the index cannot be read.
pub fn of_ranges<'a>(
    view: &View,
    ranges: impl Iterator<Item = &'a pb::RangeRequest>,
) -> Result<usize, Failure> {
    let mut queries = ranges.filter_map(|range| Query::from_request(range).ok());
    queries.try_fold(PIECE_MAX, |sum, query| Ok(sum + of_response_and_selection(view, &query)?.1))
}

/// Returns true if a query sorts the keys of an old revision. The sort keeps all these keys in memory, also those that
/// were deleted later. So the estimate counts the keys at that revision, and may have to wait for the disk.
fn sorts_the_past(view: &View, query: &Query) -> bool {
    query.sort != Sort::default() && is_past(query, view.revision())
}

fn of_response_and_selection(view: &View, query: &Query) -> Result<(usize, usize), Failure> {
    let revision = if sorts_the_past(view, query) { query.revision } else { 0 };
    let sample =
        Query { limit: SAMPLE, keys_only: query.keys_only, revision, ..Query::all(query.range.clone()) };
    // If the revision is compacted, the estimate is 0. The read that follows returns the error to the client.
    let Ok(sample) = view.range(&sample).map_err(read_failure)? else { return Ok((0, 0)) };
    let row_len = sample.encoded_len().div_ceil(sample.len().max(1));
    let rows = if query.count_only { 0 } else { usize::try_from(sample.count).unwrap_or(0) };
    let rows = usize::try_from(query.limit).ok().filter(|limit| *limit > 0).map_or(rows, |max| max.min(rows));
    // A sort by value keeps a rank for each row, and a few whole values.
    let values =
        if query.sort.target == Target::Value { rows * ROW_BYTES + rows.min(2) * row_len } else { 0 };
    // Later rows may be much larger than the sampled ones, so the estimate has a lower bound.
    let response = (rows * row_len).clamp(PIECE_MAX / 8, PIECE_MAX);
    Ok((response, values + of_selected(query.sort, rows)))
}

fn of_selected(sort: Sort, rows: usize) -> usize {
    ROW_BYTES * if sort == Sort::default() { rows.min(REMEMBERED_MAX) } else { rows }
}

/// The memory for the whole response to a transaction, in bytes. It is unknown which
/// branches will run, so the larger ones count.
///
/// # Errors
/// When the index cannot be read.
pub async fn of_txn(node: &Node, txn: &pb::TxnRequest) -> Result<usize, Failure> {
    let view = node.serializable_view();
    let is_quick = |operation: &pb::RequestOp| match Returns::of(operation) {
        Returns::Nothing | Returns::Key(_) => true,
        Returns::Rows(query) => is_surely_short(&query, view.revision()),
        Returns::Nested(_) => false,
    };
    if txn.success.len() + txn.failure.len() <= INLINE_OPERATIONS
        && txn.success.iter().chain(&txn.failure).all(is_quick)
    {
        return of_branches(&view, txn).map_err(read_failure);
    }
    let txn = txn.clone();
    Box::pin(node.connection().blocking(move || of_branches(&view, &txn))).await.map_err(read_failure)
}

/// An upper bound, in bytes, for the memory of the response to a transaction whose operations each return at most one key.
/// `None`: an operation may return more. The bound assumes the largest request size for each row, because a lookup of the
/// real sizes in the index would cost the transactions of Kubernetes 5 % more CPU time.
pub fn of_txn_at_most(node: &Node, txn: &pb::TxnRequest) -> Option<usize> {
    let rows = txn.success.iter().chain(&txn.failure).map(|operation| match Returns::of(operation) {
        Returns::Nothing => Some(0),
        Returns::Key(_) => Some(1),
        Returns::Rows(_) | Returns::Nested(_) => None,
    });
    Some(rows.sum::<Option<usize>>()? * decoded(1, node.settings().request_bytes_max))
}

/// The memory for a response with the newest row of a key, in bytes.
///
/// # Errors
/// When the index cannot be read.
pub fn of_key(view: &View, key: &Bytes) -> Result<usize, Fault> {
    Ok(view.value_len(key)?.map_or(0, |len| decoded(1, key.len() + len)))
}

fn of_branches(view: &View, txn: &pb::TxnRequest) -> Result<usize, Fault> {
    let branch = |operations: &[pb::RequestOp]| -> Result<usize, Fault> {
        let mut sum = 0;
        for operation in operations {
            sum += match Returns::of(operation) {
                // Such a response is refused anyway.
                _ if sum > 2 * response_limit::BYTES_MAX => break,
                Returns::Nothing => 0,
                Returns::Key(key) => of_key(view, key)?,
                Returns::Rows(query) => {
                    view.range(&query)?.map_or(0, |rows| decoded(rows.len(), rows.encoded_len()))
                }
                Returns::Nested(nested) => of_branches(view, nested)?,
            };
        }
        Ok(sum)
    };
    Ok(branch(&txn.success)?.max(branch(&txn.failure)?))
}

/// The data in the response to one operation of a transaction.
enum Returns<'a> {
    Nothing,
    /// The newest row of this key.
    Key(&'a Bytes),
    /// These rows, in any order.
    Rows(Query),
    Nested(&'a pb::TxnRequest),
}

impl<'a> Returns<'a> {
    fn of(operation: &'a pb::RequestOp) -> Self {
        match &operation.request {
            Some(Request::RequestTxn(nested)) => Self::Nested(nested),
            Some(Request::RequestPut(put)) if put.prev_kv => Self::Key(&put.key),
            Some(Request::RequestDeleteRange(delete)) if delete.prev_kv => match &delete.range_end[..] {
                [] => Self::Key(&delete.key),
                _ => Self::Rows(Query::all(KeyRange::parse(delete.key.clone(), delete.range_end.clone()))),
            },
            Some(Request::RequestRange(range)) if !range.count_only => {
                if range.range_end.is_empty() && range.revision == 0 && !range.keys_only {
                    return Self::Key(&range.key);
                }
                let unsorted = |query| Self::Rows(Query { sort: Sort::default(), ..query });
                Query::from_request(range).map_or(Self::Nothing, unsorted)
            }
            _ => Self::Nothing,
        }
    }
}

/// The memory for rows that exist twice, in bytes: once decoded, and once encoded in the response.
fn decoded(rows: usize, encoded_len: usize) -> usize {
    2 * encoded_len + rows * ROW_BYTES
}

#[cfg(test)]
mod tests {
    use node::Encoded;
    use node::test_member::TestMember;
    use proto::command::command::Op;

    use super::*;

    /// Regression: the estimate counted only the keys that still exist.
    #[tokio::test]
    async fn the_estimate_of_a_sorted_list_counts_the_keys_of_its_revision() {
        let member = TestMember::leading(|_settings| {}).await;
        for key in ["k1", "k2", "k3"] {
            let put =
                pb::PutRequest { key: key.into(), value: vec![0; 1_000_000].into(), ..Default::default() };
            member.node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        }
        let delete = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        member.node.propose(Encoded::new(Op::DeleteRange(delete))).await.expect("applied");
        let sort = Sort { target: Target::Value, ..Sort::default() };
        let query = Query { sort, revision: 4, ..Query::all(KeyRange::parse("k".into(), "l".into())) };
        assert!(of_range(&member.node.serializable_view(), &query).expect("no fault") > 3_000_000);
        member.end().await;
    }

    /// Regression: single keys and long values behind short ones did not count, and lists of names counted the values.
    #[tokio::test]
    async fn the_estimate_of_a_transaction_follows_its_response() {
        let member = TestMember::leading(|_settings| {}).await;
        for at in 0..200 {
            let value = vec![0; if at == 199 { 1_000_000 } else { 0 }].into();
            let put = pb::PutRequest { key: format!("k{at:03}").into(), value, ..Default::default() };
            member.node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        }
        let get = pb::RangeRequest { key: "k199".into(), ..Default::default() };
        let list = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let put = pb::PutRequest { key: "k199".into(), prev_kv: true, ..Default::default() };
        let txn = |request, times| pb::TxnRequest {
            failure: vec![pb::RequestOp { request: Some(request) }; times],
            ..Default::default()
        };
        for (request, times, megabytes) in [
            (Request::RequestRange(get.clone()), 1, 2),
            (Request::RequestPut(put), 1, 2),
            (Request::RequestTxn(txn(Request::RequestRange(get), 1)), 50, 100),
            (Request::RequestRange(list.clone()), 1, 2),
            (Request::RequestRange(pb::RangeRequest { keys_only: true, ..list }), 10, 0),
        ] {
            let bytes = of_txn(&member.node, &txn(request.clone(), times)).await.expect("no fault");
            assert_eq!(bytes / 1_000_000, megabytes, "{request:?}");
        }
        member.end().await;
    }
}
