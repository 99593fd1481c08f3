//! Makes the reads of a command before it is logged.
//!
//! A logged command must be applied. If it needs a damaged block, a member without peers can apply nothing more. So such a
//! member refuses the command if these reads fail.

use numbering::LeaseId;
use proto::command::command::Op;
use proto::command::{Limited, limited::Write};
use proto::etcdserverpb::compare::CompareTarget;
use proto::etcdserverpb::{self as pb, request_op::Request};

use crate::mvcc::Rows;
use crate::{Fault, KeyRange, Query, Reader, View, response_limit, txn};

/// Returns true if a command needs a stored value for its result, or returns one after its changes. Other commands read
/// only the index, or return values only if they change nothing.
pub fn reads_values(op: &Op) -> bool {
    match op {
        Op::Put(put) => put.ignore_value || put.prev_kv,
        Op::DeleteRange(delete) => delete.prev_kv,
        Op::Txn(request) => txn_reads_values(request),
        _ => false,
    }
}

fn txn_reads_values(request: &pb::TxnRequest) -> bool {
    let reads = |operation: &pb::RequestOp, counts_ranges: bool| match &operation.request {
        Some(Request::RequestRange(_)) => counts_ranges,
        Some(Request::RequestPut(put)) => put.ignore_value || put.prev_kv,
        Some(Request::RequestDeleteRange(delete)) => delete.prev_kv,
        Some(Request::RequestTxn(nested)) => txn_reads_values(nested),
        None => false,
    };
    request.compare.iter().any(|compare| compare.target == CompareTarget::Value as i32)
        || request.success.iter().any(|operation| reads(operation, true))
        || request.failure.iter().any(|operation| reads(operation, false))
}

/// Reads the rows that a command needs in the current state.
///
/// # Errors
/// If RocksDB cannot read.
pub fn rehearse(reader: &Reader, op: Op) -> Result<(), Fault> {
    let view = reader.view();
    let request = match op {
        Op::Put(put) | Op::Limited(Limited { write: Some(Write::Put(put)), .. }) => Request::RequestPut(put),
        Op::Txn(txn) | Op::Limited(Limited { write: Some(Write::Txn(txn)), .. }) => Request::RequestTxn(txn),
        Op::DeleteRange(delete) => Request::RequestDeleteRange(delete),
        Op::LeaseRevoke(lease) => {
            let mut keys = reader.lease_keys(LeaseId::new(lease.id))?.into_iter();
            return keys.try_for_each(|key| view.read_index_for_change(&KeyRange::Single(key)));
        }
        _ => return Ok(()),
    };
    read_for_result(&view, &request)?;
    let Request::RequestTxn(request) = &request else { return read_for_response(&view, &request) };
    let mut path = Vec::new();
    txn::choose_branches(request, &mut path, &mut |compare| holds(&view, compare))?;
    response_limit::on_path(request, &path)
        .into_iter()
        .try_for_each(|operation| read_for_response(&view, operation))
}

/// This covers both branches: another command may come first, and change the choice.
fn read_for_result(view: &View, request: &Request) -> Result<(), Fault> {
    match request {
        Request::RequestRange(range) => view.read_index_for_change(&KeyRange::Single(range.key.clone())),
        Request::RequestPut(put) => {
            let key = KeyRange::Single(put.key.clone());
            view.read_index_for_change(&key)?;
            if put.ignore_value { read_rows(view, &Query::all(key)) } else { Ok(()) }
        }
        Request::RequestDeleteRange(delete) => view.read_index_for_change(&response_limit::keys(delete)),
        Request::RequestTxn(request) => {
            for compare in &request.compare {
                view.read_index_for_change(&KeyRange::parse(compare.key.clone(), compare.range_end.clone()))?;
                holds(view, compare)?;
            }
            let operations = request.success.iter().chain(&request.failure);
            operations.filter_map(|it| it.request.as_ref()).try_for_each(|it| read_for_result(view, it))
        }
    }
}

fn read_for_response(view: &View, request: &Request) -> Result<(), Fault> {
    response_limit::returned(request)?.map_or(Ok(()), |query| read_rows(view, &query))
}

/// Like the writer, this reads values only for a compare of values.
fn holds(view: &View, compare: &pb::Compare) -> Result<bool, Fault> {
    let query = Query::all(KeyRange::parse(compare.key.clone(), compare.range_end.clone()));
    let keys_only = compare.target != CompareTarget::Value as i32;
    txn::compare_rows(view, &Query { keys_only, ..query }, compare)
}

fn read_rows(view: &View, query: &Query) -> Result<(), Fault> {
    view.range(query)?.map_or(Ok(()), Rows::read_all)
}
