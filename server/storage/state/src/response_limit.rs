//! The limit for the length of an answer. A command whose answer would exceed it is refused before it writes.
//!
//! There are two counts, because an entry must have the same result in every build:
//!
//!  1. Every command: the records that each operation would return from the state before the command.
//!  2. Also, for a command with `checks_whole_answer`: the whole answer. Each operation sees the changes of those
//!     before it, and the headers count.

use proto::etcdserverpb::{self as pb, request_op::Request};

use crate::error::Stop;
use crate::mvcc::{Forecast, Mvcc, Query, View};
use crate::{Fault, KeyRange, Refusal, txn};

/// The largest message that a Go gRPC server can send. Clients are not prepared for larger ones.
pub const BYTES_MAX: usize = i32::MAX as usize;

/// No answer, and no answer to an operation, has more bytes beside its records: a header, counts, tags and lengths.
pub const ENVELOPE_BYTES_MAX: usize = 48;

/// A transaction with the same answer as a delete.
pub fn txn_of_delete(request: &pb::DeleteRangeRequest) -> pb::TxnRequest {
    let operation = pb::RequestOp { request: Some(Request::RequestDeleteRange(request.clone())) };
    pb::TxnRequest { success: vec![operation], ..Default::default() }
}

/// Makes a transaction return no records. Its writes stay the same.
pub(crate) fn drop_records(txn: &mut pb::TxnRequest) {
    for operation in txn::operations_mut(txn) {
        match operation {
            // Its revision can still make the transaction fail.
            Request::RequestRange(range) => {
                let key = range.key.clone();
                let revision = range.revision;
                *range = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
            }
            Request::RequestPut(put) => put.prev_kv = false,
            Request::RequestDeleteRange(delete) => delete.prev_kv = false,
            Request::RequestTxn(nested) => drop_records(nested),
        }
    }
}

/// False if the answer cannot be too long while no record has more than this many bytes.
pub fn may_be_too_long(request: &pb::TxnRequest, record_bytes_max: usize) -> bool {
    len_max(request, record_bytes_max, usize::MAX) > BYTES_MAX
}

/// False if the answer cannot be too long in a state with this many bytes in use.
pub fn may_be_too_long_in(request: &pb::TxnRequest, bytes_in_use: i64) -> bool {
    let all = usize::try_from(bytes_in_use).unwrap_or(0) + txn::cost(request);
    len_max(request, all, all) > BYTES_MAX
}

/// The length of the whole answer, if the transaction were applied right after the view. It is too high by at most
/// [`ENVELOPE_BYTES_MAX`] for the answer and for each operation. Above [`BYTES_MAX`], the count stops early.
///
/// # Errors
/// If RocksDB cannot read. The inner `Result` is an error if a range asks for a revision that is compacted or in the
/// future.
pub fn len_after(view: &View, request: &pb::TxnRequest) -> Result<Result<usize, Refusal>, Fault> {
    let mut path = Vec::new();
    txn::choose_branches(request, &mut path, &mut |compare| txn::compare_view(view, compare))?;
    let operations = on_path(request, &path);
    for operation in &operations {
        if let Request::RequestRange(range) = operation
            && let Err(refusal) = txn::check_revision(range.revision, view.revision(), view.compacted())
        {
            return Ok(Err(refusal));
        }
    }
    whole_len(Forecast::after(view), &operations).map(Ok)
}

/// The second count. `path` has the branches that the transaction takes.
pub(crate) fn check_whole(mvcc: &mut Mvcc, request: &pb::TxnRequest, path: &[bool]) -> Result<(), Stop> {
    // As in `Budget::of`, a member skips the count only where the count would accept the command.
    if may_be_too_long_in(request, mvcc.bytes_in_use())
        && whole_len(Forecast::of_current(mvcc), &on_path(request, path))? > BYTES_MAX
    {
        return Err(Refusal::AnswerTooLong.into());
    }
    Ok(())
}

/// The first count: the number of bytes by which the records in the answer may still grow.
pub(crate) struct Budget {
    left: usize,
    /// False: the records cannot be too long, so nothing is counted.
    counts: bool,
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self { left: BYTES_MAX, counts: true }
    }

    /// The budget for an answer to this many operations. The answer to one operation has no more bytes than all records
    /// together. `bytes_in_use` may differ between members, but they still decide alike: a member skips the count only
    /// where the count would accept the command.
    pub(crate) fn of(mvcc: &mut Mvcc, operations: usize) -> Self {
        let longest = (operations as i64).saturating_mul(mvcc.bytes_in_use());
        Self { counts: longest > BYTES_MAX as i64, ..Self::new() }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<(), Refusal> {
        self.left = self.left.checked_sub(len).ok_or(Refusal::AnswerTooLong)?;
        Ok(())
    }

    /// Counts the records that an operation returns, but not those of nested operations.
    pub(crate) fn check(&mut self, mvcc: &mut Mvcc, operation: &Request) -> Result<(), Stop> {
        if self.counts
            && let Some(query) = returned(operation)?
        {
            self.take(Forecast::of_current(mvcc).answer_len(&query, self.left)?)?;
        }
        Ok(())
    }
}

/// The query for the records that an operation returns. `None`: it returns none itself.
pub(crate) fn returned(operation: &Request) -> Result<Option<Query>, Fault> {
    Ok(match operation {
        Request::RequestRange(range) => Some(txn::query(range)?),
        Request::RequestPut(put) => put.prev_kv.then(|| Query::all(KeyRange::Single(put.key.clone()))),
        Request::RequestDeleteRange(delete) => delete.prev_kv.then(|| Query::all(keys(delete))),
        Request::RequestTxn(_) => None,
    })
}

pub(crate) fn keys(delete: &pb::DeleteRangeRequest) -> KeyRange {
    KeyRange::parse(delete.key.clone(), delete.range_end.clone())
}

/// A limit for the length of the answer, from those of one record and of all records together. Both branches count.
fn len_max(request: &pb::TxnRequest, record_max: usize, all_max: usize) -> usize {
    let records = |range_end: &[u8], limit: i64| match usize::try_from(limit) {
        _ if range_end.is_empty() => record_max,
        Ok(limit @ 1..) => limit.saturating_mul(record_max).min(all_max),
        _ => all_max,
    };
    let lens = request.success.iter().chain(&request.failure).map(|operation| match &operation.request {
        Some(Request::RequestRange(range)) if !range.count_only => records(&range.range_end, range.limit),
        Some(Request::RequestPut(put)) if put.prev_kv => record_max,
        Some(Request::RequestDeleteRange(delete)) if delete.prev_kv => records(&delete.range_end, 0),
        Some(Request::RequestTxn(nested)) => len_max(nested, record_max, all_max),
        _ => 0,
    });
    lens.fold(ENVELOPE_BYTES_MAX, |sum, len| sum.saturating_add(len).saturating_add(ENVELOPE_BYTES_MAX))
}

/// The operations that run, in their order. A nested transaction comes before its own operations.
pub(crate) fn on_path<'a>(request: &'a pb::TxnRequest, path: &[bool]) -> Vec<&'a Request> {
    let mut path = path.iter().copied();
    let mut branch = |txn: &'a pb::TxnRequest| {
        let operations = if txn::next_branch(&mut path) { &txn.success } else { &txn.failure };
        operations.iter().rev().filter_map(|operation| operation.request.as_ref())
    };
    let mut open: Vec<_> = branch(request).collect();
    let mut operations = Vec::new();
    while let Some(operation) = open.pop() {
        operations.push(operation);
        if let Request::RequestTxn(nested) = operation {
            open.extend(branch(nested));
        }
    }
    operations
}

fn whole_len(mut forecast: Forecast<'_>, operations: &[&Request]) -> Result<usize, Fault> {
    let mut len = (1 + operations.len()) * ENVELOPE_BYTES_MAX;
    for (at, operation) in operations.iter().enumerate() {
        if let Some(query) = returned(operation)? {
            len += forecast.answer_len(&query, BYTES_MAX.saturating_sub(len))?;
        }
        match operation {
            _ if len > BYTES_MAX || at + 1 == operations.len() => break,
            Request::RequestPut(put) => forecast.put(put)?,
            Request::RequestDeleteRange(delete) => forecast.delete(&keys(delete))?,
            Request::RequestRange(_) | Request::RequestTxn(_) => {}
        }
    }
    Ok(len)
}
