//! The operations of the service `KV`.

use anyhow::Result;
use proto::etcdserverpb::{self as pb, request_op::Request};

use super::{Cost, Operation, Probe, all_keys, key, of_len, operation};
use crate::cases::put_all;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("Put of N bytes", 10_000, Grows, put_bytes),
        operation!("Put beside N keys", 50_000, Stays, put_beside),
        operation!("Range of one key beside N keys", 50_000, Stays, |p, n| range(p, n, one_key())),
        operation!("Range of one key with N versions, the oldest", 5_000, Stays, oldest_version),
        operation!("Range of N keys", 10_000, Grows, |p, n| range(p, n, all_keys())),
        operation!("Range of 500 of N keys", 50_000, Stays, |p, n| range(p, n, page())),
        operation!("Range of 500 of N keys, at an old revision", 50_000, Stays, old_page),
        operation!("Range of 500 keys behind N deleted keys", 50_000, Stays, page_behind_deleted),
        operation!("Range that counts N keys", 50_000, Stays, |p, n| range(p, n, count())),
        operation!("Range of N keys, sorted by value", 10_000, Grows, |p, n| range(p, n, sorted())),
        operation!("RangeStream of N keys", 10_000, Grows, range_stream),
        operation!("DeleteRange of N keys", 30_000, Grows, |p, n| delete(p, n, false)),
        operation!("DeleteRange of N keys, with prev_kv", 30_000, Grows, |p, n| delete(p, n, true)),
        operation!("Txn with N puts", 100, Grows, |p, n| txn(p, n, |n| vec![put(n)])),
        operation!("Txn with N puts and N gets", 100, Grows, |p, n| txn(p, n, |n| vec![put(n), get(n)])),
        operation!("Txn with N puts and N short ranges", 100, Grows, |p, n| txn(p, n, put_and_range)),
        operation!("Txn with N nested transactions", 100, Grows, |p, n| txn(p, n, nested)),
        operation!("Txn with N puts and N deletes", 100, Grows, |p, n| txn(p, n, put_and_delete)),
        operation!("Txn that compares N keys", 10_000, Grows, compare),
        operation!("Compact of N records", 50_000, Grows, |p, n| compact(p, n, n)),
        operation!("Compact of 10,000 records beside N keys", 50_000, Stays, |p, n| compact(p, n, 10_000)),
    ]
}

async fn put_bytes(probe: &Probe, len: u64) -> Result<Cost> {
    let put = pb::PutRequest { key: key(0), ..of_len(len as usize) };
    probe.repeated(async |client| Ok(client.kv.put(put.clone()).await?)).await
}

async fn put_beside(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    probe.repeated(async |client| Ok(client.put(key(rand::random_range(0..keys)), "v").await?)).await
}

fn one_key() -> pb::RangeRequest {
    pb::RangeRequest { key: key(7), ..Default::default() }
}

fn page() -> pb::RangeRequest {
    pb::RangeRequest { limit: 500, ..all_keys() }
}

fn count() -> pb::RangeRequest {
    pb::RangeRequest { count_only: true, ..all_keys() }
}

fn sorted() -> pb::RangeRequest {
    let sort_target = pb::range_request::SortTarget::Value.into();
    pb::RangeRequest { sort_target, sort_order: pb::range_request::SortOrder::Descend.into(), ..all_keys() }
}

async fn range(probe: &Probe, keys: u64, request: pb::RangeRequest) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    read(probe, request).await
}

async fn read(probe: &Probe, request: pb::RangeRequest) -> Result<Cost> {
    probe.repeated(async |client| Ok(client.kv.range(request.clone()).await?)).await
}

async fn oldest_version(probe: &Probe, versions: u64) -> Result<Cost> {
    probe.write_history(versions, |_| key(7)).await?;
    read(probe, pb::RangeRequest { revision: 2, ..one_key() }).await
}

/// A later page of a list, after some keys have changed.
async fn old_page(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    let revision = probe.revision().await?;
    probe.write_history(100, |number| key(number * keys / 100)).await?;
    read(probe, pb::RangeRequest { revision, ..page() }).await
}

async fn page_behind_deleted(probe: &Probe, deleted: u64) -> Result<Cost> {
    probe.fill(0..deleted, &of_len(100)).await?;
    probe.delete_all(false).await?;
    probe.fill(deleted..deleted + 500, &of_len(100)).await?;
    read(probe, page()).await
}

async fn range_stream(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    let list = async |client: &mut tests::Client| {
        let mut pieces = client.kv.range_stream(all_keys()).await?.into_inner();
        while pieces.message().await?.is_some() {}
        Ok(())
    };
    probe.repeated(list).await
}

async fn delete(probe: &Probe, keys: u64, prev_kv: bool) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    probe.once(probe.delete_all(prev_kv)).await
}

fn put(number: u64) -> Request {
    Request::RequestPut(pb::PutRequest { key: key(2 * number), ..of_len(10) })
}

fn get(number: u64) -> Request {
    Request::RequestRange(pb::RangeRequest { key: key(2 * number), ..Default::default() })
}

fn put_and_range(number: u64) -> Vec<Request> {
    let range =
        pb::RangeRequest { key: key(2 * number), range_end: key(2 * number + 1), ..Default::default() };
    vec![put(number), Request::RequestRange(range)]
}

fn put_and_delete(number: u64) -> Vec<Request> {
    let delete =
        pb::DeleteRangeRequest { key: key(2 * number + 1), range_end: key(2 * number + 2), prev_kv: true };
    vec![put(number), Request::RequestDeleteRange(delete)]
}

fn nested(number: u64) -> Vec<Request> {
    vec![Request::RequestTxn(put_all([pb::PutRequest { key: key(number), ..of_len(10) }]))]
}

/// A transaction with the operations for each number below `size`.
async fn txn(probe: &Probe, size: u64, operations: fn(u64) -> Vec<Request>) -> Result<Cost> {
    let success = (0..size).flat_map(operations).map(|request| pb::RequestOp { request: Some(request) });
    let request = pb::TxnRequest { success: success.collect(), ..Default::default() };
    probe.repeated(async |client| Ok(client.kv.txn(request.clone()).await?)).await
}

async fn compare(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys, &of_len(100)).await?;
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    let exist = pb::Compare {
        key,
        range_end,
        result: pb::compare::CompareResult::Greater.into(),
        ..Default::default()
    };
    let put = pb::PutRequest { key: "other".into(), ..of_len(10) };
    let request = pb::TxnRequest { compare: vec![exist], ..put_all([put]) };
    probe.repeated(async |client| Ok(client.kv.txn(request.clone()).await?)).await
}

/// Measures a compaction that follows an earlier one.
async fn compact(probe: &Probe, keys: u64, superseded: u64) -> Result<Cost> {
    let compact = async || {
        let request = pb::CompactionRequest { revision: probe.revision().await?, physical: true };
        Ok(probe.client.kv.clone().compact(request).await.map(drop)?)
    };
    probe.fill(0..keys, &of_len(100)).await?;
    compact().await?;
    probe.fill(0..superseded, &of_len(100)).await?;
    probe.once(compact()).await
}
