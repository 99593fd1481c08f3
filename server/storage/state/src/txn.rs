//! Executes puts, deletes and transactions on the key space.
//!
//! A transaction has three steps. First, all compares, including nested ones, are evaluated on the state before the
//! transaction. They decide which branches run. Second, every operation in these branches is checked against the same
//! state. So a transaction is either refused or runs completely. Third, the operations run in order, and each one sees
//! the changes of those before it.

use std::cmp::Ordering;

use bytes::Bytes;
use mutants::Mutant;
use numbering::LeaseId;
use prost::Message;
use proto::command::PrefixLimit;
use proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};
use proto::mvccpb;

use crate::cancel::is_wanted;
use crate::error::Stop;
use crate::mvcc::{Mvcc, Query, Record, Rows, View};
use crate::response_limit::{self, Budget};
use crate::{Fault, KeyRange, Refusal, lease, prefix_quota};

/// A delete writes its key into a record and into the index, and about so many further bytes.
const DELETE_BYTES: usize = 64;

/// The bytes that etcd's quota counts for a record in addition to its key and value.
const RECORD_OVERHEAD: usize = 256;

/// The bytes that a put counts against the storage quota.
pub fn put_cost(request: &pb::PutRequest) -> usize {
    RECORD_OVERHEAD + request.key.len() + request.value.len()
}

/// The bytes that a transaction counts against the storage quota: those of its larger branch. 0: it contains no put.
pub fn cost(request: &pb::TxnRequest) -> usize {
    let branch = |operations: &[pb::RequestOp]| -> usize {
        let costs = operations.iter().map(|operation| match &operation.request {
            Some(Request::RequestPut(request)) => put_cost(request),
            Some(Request::RequestTxn(request)) => cost(request),
            _ => 0,
        });
        costs.sum()
    };
    branch(&request.success).max(branch(&request.failure))
}

/// Whether a view can answer the transaction. A nested transaction counts as a write even if it only reads.
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|operation| matches!(operation.request, Some(Request::RequestRange(_))))
}

/// The response to a transaction that consists only of empty transactions. `None`: it names a key. The header is left
/// empty.
pub fn response_without_keys(request: &pb::TxnRequest) -> Option<pb::TxnResponse> {
    let respond = |operation: &pb::RequestOp| {
        let Some(Request::RequestTxn(nested)) = &operation.request else { return None };
        let response = pb::TxnResponse { header: Some(Default::default()), ..response_without_keys(nested)? };
        Some(pb::ResponseOp { response: Some(Response::ResponseTxn(response)) })
    };
    if !request.compare.is_empty() || request.failure.iter().any(|operation| respond(operation).is_none()) {
        return None;
    }
    let responses = request.success.iter().map(respond).collect::<Option<_>>()?;
    Some(pb::TxnResponse { header: None, succeeded: true, responses })
}

/// Whether any member may answer the transaction from its own state. True for a transaction without operations.
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(
        |operation| matches!(&operation.request, Some(Request::RequestRange(range)) if range.serializable),
    )
}

pub(crate) fn operations_mut(txn: &mut pb::TxnRequest) -> impl Iterator<Item = &mut Request> {
    txn.success.iter_mut().chain(&mut txn.failure).filter_map(|operation| operation.request.as_mut())
}

/// The range requests among these operations.
pub fn ranges(operations: &[pb::RequestOp]) -> impl Iterator<Item = &pb::RangeRequest> {
    operations.iter().filter_map(|operation| match &operation.request {
        Some(Request::RequestRange(request)) => Some(request),
        _ => None,
    })
}

/// The result of a read-only transaction, whose rows are not read yet.
pub struct Selected {
    /// True if all compares of the transaction succeeded.
    pub succeeded: bool,
    /// The header of each range.
    pub header: pb::ResponseHeader,
    /// The rows of each range.
    pub ranges: Vec<Rows>,
}

impl Selected {
    /// Reads the rows. The header of the response is left empty.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn read(self) -> Result<pb::TxnResponse, Fault> {
        let mut responses = Vec::with_capacity(self.ranges.len());
        for mut rows in self.ranges {
            let mut kvs = Vec::with_capacity(rows.len());
            while is_wanted()
                && let Some(chunk) = rows.next_chunk(usize::MAX)?
            {
                for row in chunk {
                    kvs.push(decode(row)?);
                }
            }
            let response =
                pb::RangeResponse { header: Some(self.header), kvs, more: rows.more, count: rows.count };
            responses.push(pb::ResponseOp { response: Some(Response::ResponseRange(response)) });
        }
        Ok(pb::TxnResponse { header: None, succeeded: self.succeeded, responses })
    }
}

/// The decoded answer to a [read-only](is_read_only) transaction, for tests. The header is left empty.
///
/// # Errors
/// Returns the same errors as [`select`].
pub fn read(view: &View, request: &pb::TxnRequest) -> Result<Result<pb::TxnResponse, Refusal>, Fault> {
    match select(view, request)? {
        Ok(selected) => selected.read().map(Ok),
        Err(refusal) => Ok(Err(refusal)),
    }
}

/// Evaluates the compares of a [read-only](is_read_only) transaction, and selects the rows of its ranges.
///
/// # Errors
/// If RocksDB cannot read. The inner `Result` is an error if a range asks for a revision that is compacted or in the
/// future, or if the answer would be too long.
pub fn select(view: &View, request: &pb::TxnRequest) -> Result<Result<Selected, Refusal>, Fault> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !compare_view(view, compare)? {
            succeeded = false;
            break;
        }
    }
    let operations = if succeeded { &request.success } else { &request.failure };
    for request in ranges(operations) {
        if let Err(refusal) = check_revision(request.revision, view.revision(), view.compacted()) {
            return Ok(Err(refusal));
        }
    }
    let mut selected = Vec::with_capacity(operations.len());
    let mut budget = Budget::new();
    for request in ranges(operations) {
        let mut query = query(request)?;
        if selected.is_empty() && operations.len() > 1 && mutants::sometimes(Mutant::TornRead, 10) {
            query.revision = (view.revision() - 3).max(1);
        }
        let rows = match view.range(&query)? {
            Ok(rows) => rows,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if let Err(refusal) = budget.take(rows.encoded_len()) {
            return Ok(Err(refusal));
        }
        selected.push(rows);
    }
    Ok(Ok(Selected { succeeded, header: header(view.revision()).unwrap_or_default(), ranges: selected }))
}

/// The checks that a command asks for, beside those of all commands.
#[derive(Default)]
pub(crate) struct Checks {
    /// See [`crate::response_limit`].
    pub whole_answer: bool,
    /// See [`crate::prefix_quota`].
    pub limits: Vec<PrefixLimit>,
    /// True: the records of the answer count for the checks, but are not read.
    pub drops_records: bool,
}

/// Executes a put.
pub(crate) fn put(
    mvcc: &mut Mvcc,
    leases: &lease::Table,
    mut request: pb::PutRequest,
    checks: &Checks,
) -> Result<pb::PutResponse, Stop> {
    check_put(mvcc, leases, &request)?;
    if !checks.limits.is_empty() {
        prefix_quota::check(mvcc, &checks.limits, &[&request])?;
    }
    request.prev_kv &= !checks.drops_records;
    Ok(execute_put(mvcc, request)?)
}

/// Executes a delete.
pub(crate) fn delete_range(
    mvcc: &mut Mvcc,
    mut request: pb::DeleteRangeRequest,
    checks: &Checks,
) -> Result<pb::DeleteRangeResponse, Stop> {
    if request.prev_kv {
        Budget::of(mvcc, 1).check(mvcc, &Request::RequestDeleteRange(request.clone()))?;
    }
    if checks.whole_answer {
        response_limit::check_whole(mvcc, &response_limit::txn_of_delete(&request), &[true])?;
    }
    request.prev_kv &= !checks.drops_records;
    Ok(execute_delete(mvcc, request)?)
}

fn execute_delete(
    mvcc: &mut Mvcc,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse, Fault> {
    mvcc.observer.delete_executed();
    let mut response = pb::DeleteRangeResponse::default();
    match KeyRange::parse(request.key, request.range_end) {
        KeyRange::Single(key) => {
            if let Some(record) = delete(mvcc, key)? {
                response.deleted = 1;
                if request.prev_kv {
                    response.prev_kvs.push(row(mvcc, &record)?);
                }
            }
        }
        range => {
            let live = mvcc.live(&range)?;
            if request.prev_kv {
                let records = Vec::from_iter(live.iter().map(|(_, record)| *record));
                response.prev_kvs = mvcc.rows(&records)?.into_iter().map(decode).collect::<Result<_, _>>()?;
            }
            response.deleted = live.len() as i64;
            mvcc.batch().reserve(live.iter().map(|(key, _)| 2 * key.len() + DELETE_BYTES).sum());
            for (key, _) in live {
                delete(mvcc, key)?;
            }
        }
    }
    if mutants::on(Mutant::WrongDeleted) && mvcc.revision() % 8 == 0 {
        response.deleted += 1;
    }
    Ok(response)
}

/// Deletes one key and detaches it from its lease.
pub(crate) fn delete(mvcc: &mut Mvcc, key: Bytes) -> Result<Option<Record>, Fault> {
    let record = mvcc.delete(key.clone())?;
    if let Some(record) = &record {
        lease::attach(mvcc.batch(), &key, LeaseId::new(record.lease), LeaseId::NONE);
    }
    Ok(record)
}

/// Executes a transaction.
pub(crate) fn txn(
    mvcc: &mut Mvcc,
    leases: &lease::Table,
    mut request: pb::TxnRequest,
    checks: &Checks,
) -> Result<pb::TxnResponse, Stop> {
    let mut path = Vec::new();
    let ignores = mutants::on(Mutant::IgnoreCompare) && mvcc.revision() % 16 == 0;
    choose_branches(&request, &mut path, &mut |compare| Ok(ignores || compare_staged(mvcc, compare)?))?;
    let mut budget = Budget::of(mvcc, operations(&request));
    check(mvcc, leases, &request, &mut path.iter().copied(), &mut budget)?;
    if checks.whole_answer {
        response_limit::check_whole(mvcc, &request, &path)?;
    }
    if !checks.limits.is_empty() {
        let puts =
            response_limit::on_path(&request, &path).into_iter().filter_map(|operation| match operation {
                Request::RequestPut(put) => Some(put),
                _ => None,
            });
        prefix_quota::check(mvcc, &checks.limits, &puts.collect::<Vec<_>>())?;
    }
    if checks.drops_records {
        response_limit::drop_records(&mut request);
    }
    Ok(execute(mvcc, request, &mut path.into_iter())?)
}

/// Evaluates the compares. Adds to `path` whether each transaction takes its success branch: the outermost first, then
/// the nested ones in that branch, in order.
pub(crate) fn choose_branches(
    request: &pb::TxnRequest,
    path: &mut Vec<bool>,
    holds: &mut impl FnMut(&pb::Compare) -> Result<bool, Fault>,
) -> Result<(), Fault> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !holds(compare)? {
            succeeded = false;
            break;
        }
    }
    path.push(succeeded);
    for operation in if succeeded { &request.success } else { &request.failure } {
        if let Some(Request::RequestTxn(nested)) = &operation.request {
            choose_branches(nested, path, holds)?;
        }
    }
    Ok(())
}

/// Counts the operations in both branches, including those of nested transactions.
fn operations(request: &pb::TxnRequest) -> usize {
    let nested = |operation: &pb::RequestOp| match &operation.request {
        Some(Request::RequestTxn(request)) => operations(request),
        _ => 0,
    };
    request.success.iter().chain(&request.failure).map(|operation| 1 + nested(operation)).sum()
}

fn check(
    mvcc: &mut Mvcc,
    leases: &lease::Table,
    request: &pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
    budget: &mut Budget,
) -> Result<(), Stop> {
    let operations = if next_branch(path) { &request.success } else { &request.failure };
    for operation in operations.iter().filter_map(|operation| operation.request.as_ref()) {
        match operation {
            Request::RequestRange(range) => {
                check_revision(range.revision, mvcc.revision(), mvcc.compacted())?
            }
            Request::RequestPut(put) => check_put(mvcc, leases, put)?,
            Request::RequestTxn(nested) => check(mvcc, leases, nested, path, budget)?,
            Request::RequestDeleteRange(_) => {}
        }
        budget.check(mvcc, operation)?;
    }
    Ok(())
}

fn check_put(mvcc: &mut Mvcc, leases: &lease::Table, request: &pb::PutRequest) -> Result<(), Stop> {
    if request.lease != 0 && !leases.contains(LeaseId::new(request.lease)) {
        return Err(Refusal::LeaseNotFound.into());
    }
    if (request.ignore_value || request.ignore_lease) && mvcc.lookup(&request.key)?.is_none() {
        return Err(Refusal::KeyNotFound.into());
    }
    Ok(())
}

/// As in etcd 3.7, only 0 means the current revision in a transaction. A negative one counts as an old revision.
pub(crate) fn check_revision(asked: i64, current: i64, compacted: i64) -> Result<(), Refusal> {
    if asked > current {
        return Err(Refusal::FutureRevision);
    }
    if asked != 0 && asked < compacted {
        return Err(Refusal::Compacted);
    }
    Ok(())
}

fn execute(
    mvcc: &mut Mvcc,
    request: pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
) -> Result<pb::TxnResponse, Fault> {
    let succeeded = next_branch(path);
    let operations = if succeeded { request.success } else { request.failure };
    let mut responses = Vec::with_capacity(operations.len());
    for operation in operations {
        let response = match operation.request {
            Some(Request::RequestRange(request)) => {
                let mut response = execute_range(mvcc, &request)?;
                response.header = header(mvcc.pending_revision());
                Some(Response::ResponseRange(response))
            }
            Some(Request::RequestPut(request)) => {
                let mut response = execute_put(mvcc, request)?;
                response.header = header(mvcc.pending_revision());
                Some(Response::ResponsePut(response))
            }
            Some(Request::RequestDeleteRange(request)) => {
                let mut response = execute_delete(mvcc, request)?;
                response.header = header(mvcc.pending_revision());
                Some(Response::ResponseDeleteRange(response))
            }
            Some(Request::RequestTxn(request)) => {
                let mut response = execute(mvcc, request, path)?;
                response.header = Some(pb::ResponseHeader::default());
                Some(Response::ResponseTxn(response))
            }
            None => None,
        };
        responses.push(pb::ResponseOp { response });
    }
    Ok(pb::TxnResponse { header: None, succeeded, responses })
}

fn execute_range(mvcc: &mut Mvcc, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Fault> {
    let selection = mvcc.range(&query(request)?)?.map_err(|refusal| Fault::Corrupt {
        what: "transaction",
        detail: format!("a range that was checked is refused: {refusal}"),
    })?;
    let kvs = selection.kvs.into_iter().map(decode).collect::<Result<_, _>>()?;
    Ok(pb::RangeResponse { header: None, kvs, more: selection.more, count: selection.count })
}

fn execute_put(mvcc: &mut Mvcc, request: pb::PutRequest) -> Result<pb::PutResponse, Fault> {
    let pb::PutRequest { key, mut value, mut lease, prev_kv, ignore_value, ignore_lease } = request;
    if ignore_value || ignore_lease {
        // The check found the key. It can only be missing if an earlier delete without an upper bound in the same
        // transaction removed it. Then there is no value or lease to keep.
        let record = mvcc.lookup(&key)?;
        if ignore_lease {
            lease = record.as_ref().map_or(0, |record| record.lease);
        }
        if ignore_value && let Some(record) = &record {
            value = row(mvcc, record)?.value;
        }
    }
    // The first question costs nothing in a server without mutants; the process id needs a system call.
    let is_due =
        |mutant| mutants::on(mutant) && mutants::sometimes(mutant, 50 + u64::from(std::process::id() % 16));
    if is_due(Mutant::OtherValue) || is_due(Mutant::UnnoticedValue) {
        value = Bytes::new();
    }
    let replaced = mvcc.put(key.clone(), value, lease)?;
    let lease_before = replaced.as_ref().map_or(0, |record| record.lease);
    lease::attach(mvcc.batch(), &key, LeaseId::new(lease_before), LeaseId::new(lease));
    let prev_kv = match replaced {
        Some(record) if prev_kv => Some(row(mvcc, &record)?),
        _ => None,
    };
    Ok(pb::PutResponse { header: None, prev_kv })
}

fn compare_staged(mvcc: &mut Mvcc, compare: &pb::Compare) -> Result<bool, Fault> {
    match KeyRange::parse(compare.key.clone(), compare.range_end.clone()) {
        KeyRange::Single(key) => match mvcc.lookup(&key)? {
            Some(record) => holds(mvcc, compare, &record),
            None => Ok(holds_without_keys(compare)),
        },
        range => {
            let all = mvcc.all(&range, |mvcc, record| holds(mvcc, compare, record))?;
            Ok(all.unwrap_or_else(|| holds_without_keys(compare)))
        }
    }
}

fn holds(mvcc: &Mvcc, compare: &pb::Compare, record: &Record) -> Result<bool, Fault> {
    let by_value = compare.target == CompareTarget::Value as i32;
    let value = if by_value { row(mvcc, record)?.value } else { Bytes::new() };
    let subject = Subject {
        version: record.version,
        created: record.created,
        modified: record.modified.main,
        lease: record.lease,
        value,
    };
    Ok(subject.meets(compare))
}

pub(crate) fn compare_view(view: &View, compare: &pb::Compare) -> Result<bool, Fault> {
    let range = KeyRange::parse(compare.key.clone(), compare.range_end.clone());
    compare_rows(view, &Query::all(range), compare)
}

/// Evaluates a compare on the rows of a query for its keys.
pub(crate) fn compare_rows(view: &View, query: &Query, compare: &pb::Compare) -> Result<bool, Fault> {
    let Ok(mut rows) = view.range(query)? else { return Ok(false) };
    if rows.count == 0 {
        return Ok(holds_without_keys(compare));
    }
    while is_wanted()
        && let Some(chunk) = rows.next_chunk(COMPARE_CHUNK)?
    {
        for row in chunk {
            let kv = decode(row)?;
            let subject = Subject {
                version: kv.version,
                created: kv.create_revision,
                modified: kv.mod_revision,
                lease: kv.lease,
                value: kv.value,
            };
            if !subject.meets(compare) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// How many bytes of rows a compare over a range reads at once.
const COMPARE_CHUNK: usize = 1 << 20;

/// A missing key has no value, so a compare of values fails. In all other compares it counts as a key whose fields are
/// 0.
fn holds_without_keys(compare: &pb::Compare) -> bool {
    compare.target != CompareTarget::Value as i32 && Subject::default().meets(compare)
}

/// The fields of a key that a compare can use.
#[derive(Default)]
struct Subject {
    version: i64,
    created: i64,
    modified: i64,
    lease: i64,
    value: Bytes,
}

impl Subject {
    fn meets(&self, compare: &pb::Compare) -> bool {
        // If the request does not contain the operand for its target, the operand is 0 or empty.
        let ordering = match (CompareTarget::try_from(compare.target), &compare.target_union) {
            (Ok(CompareTarget::Version), Some(TargetUnion::Version(n))) => self.version.cmp(n),
            (Ok(CompareTarget::Version), _) => self.version.cmp(&0),
            (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(n))) => self.created.cmp(n),
            (Ok(CompareTarget::Create), _) => self.created.cmp(&0),
            (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(n))) => self.modified.cmp(n),
            (Ok(CompareTarget::Mod), _) => self.modified.cmp(&0),
            (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(n))) => self.lease.cmp(n),
            (Ok(CompareTarget::Lease), _) => self.lease.cmp(&0),
            (Ok(CompareTarget::Value), Some(TargetUnion::Value(value))) => self.value.cmp(value),
            (Ok(CompareTarget::Value), _) => self.value[..].cmp(&[]),
            (Err(_), _) => Ordering::Equal,
        };
        match CompareResult::try_from(compare.result) {
            Ok(CompareResult::Equal) => ordering.is_eq(),
            Ok(CompareResult::NotEqual) => ordering.is_ne(),
            Ok(CompareResult::Greater) => ordering.is_gt(),
            Ok(CompareResult::Less) => ordering.is_lt(),
            Err(_) => true,
        }
    }
}

pub(crate) fn next_branch(path: &mut impl Iterator<Item = bool>) -> bool {
    path.next().expect("the path names a branch for each transaction on it")
}

pub(crate) fn query(request: &pb::RangeRequest) -> Result<Query, Fault> {
    Query::from_request(request).map_err(|invalid| Fault::Corrupt {
        what: "transaction",
        detail: format!("a range that was not checked: {invalid}"),
    })
}

fn row(mvcc: &Mvcc, record: &Record) -> Result<mvccpb::KeyValue, Fault> {
    decode(mvcc.row(record.modified)?)
}

fn decode(row: Bytes) -> Result<mvccpb::KeyValue, Fault> {
    mvccpb::KeyValue::decode(row).map_err(|e| Fault::Corrupt { what: "record", detail: e.to_string() })
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd 3.7: `costPut`, `costTxn`.
    #[test]
    fn a_put_costs_256_bytes_more_than_its_key_and_value() {
        let put = pb::PutRequest { key: "key".into(), value: "value".into(), ..Default::default() };
        assert_eq!(put_cost(&put), 264);
        let puts = |count| {
            let put = pb::RequestOp { request: Some(Request::RequestPut(put.clone())) };
            vec![put; count]
        };
        assert_eq!(cost(&pb::TxnRequest { success: puts(2), failure: puts(3), ..Default::default() }), 792);
    }
}
