//! The operations of the service `KV`.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, request_op::Request};
use tests::Client;

use super::check::expect;
use super::operation::Interface::GrpcProxy;
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe, all_keys};
use crate::cases::put_all;

/// The keys of a page, as Kubernetes asks for them.
const PAGE: u64 = 500;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("Put of N bytes", 1_000, Grows, put_bytes).also_through_proxies(),
        operation!("Put beside N keys", 5_000, Stays, put_beside).small_budget(20_000),
        operation!("Range of one key beside N keys", 5_000, Stays, get_beside)
            .also_through_proxies()
            .large_values(200),
        operation!("Range of one key with N versions, the oldest", 500, Stays, oldest_version),
        operation!("Range of N keys", 1_000, Grows, |p, n| range(p, n, all_keys()))
            .large_values(500)
            .also_through_proxies(),
        operation!("Range of N keys, keys_only", 1_000, Grows, |p, n| range(p, n, names()))
            .large_values(500)
            .small_budget(20_000),
        operation!("Range of N deleted keys, keys_only at an old revision", 1_000, Grows, old_names)
            .large_values(500),
        operation!("Range of 500 of N keys", 5_000, Stays, |p, n| range(p, n, page())),
        operation!("Range of 500 of N keys, at an old revision", 5_000, Stays, old_page),
        operation!("Range of N often changed keys, in 10 pages at an old revision", 100, Grows, old_pages),
        operation!("Range of 500 keys behind N deleted keys", 5_000, Stays, page_behind_deleted),
        operation!("Range that counts N keys", 5_000, Stays, |p, n| range(p, n, count())),
        operation!("Range of N keys, sorted by value", 1_000, Grows, |p, n| range(p, n, sorted()))
            .large_values(500),
        operation!("RangeStream of N keys", 1_000, Grows, range_stream).large_values(500),
        operation!("DeleteRange of N keys", 3_000, Grows, |p, n| delete(p, n, false)).large_values(500),
        operation!("DeleteRange of N keys, with prev_kv", 3_000, Grows, |p, n| delete(p, n, true))
            .large_values(500),
        operation!("Txn with N puts", 10, Grows, |p, n| txn(p, n, only_put))
            .also_through(GrpcProxy)
            .large_values(5),
        operation!("Txn with N puts and N gets", 10, Grows, |p, n| txn(p, n, put_and_get)),
        operation!("Txn with N puts and N short ranges", 10, Grows, |p, n| txn(p, n, put_and_range)),
        operation!("Txn with N nested transactions", 10, Grows, |p, n| txn(p, n, nested)),
        operation!("Txn with N puts and N deletes", 10, Grows, |p, n| txn(p, n, put_and_delete)),
        operation!("Txn that compares N keys", 1_000, Grows, compare).large_values(500),
        operation!("Compact of N records", 5_000, Grows, |p, n| compact(p, n, n))
            .large_values(300)
            .small_budget(30_000),
        operation!("Compact of 4,000 records beside N keys", 5_000, Stays, |p, n| compact(p, n, 4_000)),
    ]
}

/// Sends a put, and fails unless it has made a new revision.
async fn put_again(client: &mut Client, put: pb::PutRequest, revision: &mut i64) -> Result<()> {
    let header = client.kv.put(put).await?.into_inner().header.context("no header")?;
    ensure!(header.revision > *revision, "the put has made no revision");
    *revision = header.revision;
    Ok(())
}

async fn put_bytes(probe: &Probe, len: u64) -> Result<Cost> {
    let mut revision = probe.revision().await?;
    let put = async |client: &mut Client| {
        let value = probe.draw.value_of_len(revision.cast_unsigned(), len as usize);
        put_again(client, pb::PutRequest { value, ..probe.put(0) }, &mut revision).await
    };
    probe.repeated(put).await
}

async fn put_beside(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let mut revision = probe.revision().await?;
    let put = async |client: &mut Client| {
        let number = probe.draw.random(revision.cast_unsigned()) % keys;
        put_again(client, probe.put(number), &mut revision).await
    };
    probe.repeated(put).await
}

async fn get_beside(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let mut calls = 0;
    let get = async |client: &mut Client| {
        calls += 1;
        let number = probe.draw.random(calls) % keys;
        let found = client.get(probe.key(number)).await?.context("the key is missing")?;
        ensure!(found.value == probe.draw.value(number), "the value is wrong");
        Ok(())
    };
    probe.repeated(get).await
}

fn page() -> pb::RangeRequest {
    pb::RangeRequest { limit: PAGE.cast_signed(), ..all_keys() }
}

fn names() -> pb::RangeRequest {
    pb::RangeRequest { keys_only: true, ..all_keys() }
}

fn count() -> pb::RangeRequest {
    pb::RangeRequest { count_only: true, ..all_keys() }
}

fn sorted() -> pb::RangeRequest {
    let sort_target = pb::range_request::SortTarget::Value.into();
    pb::RangeRequest { sort_target, sort_order: pb::range_request::SortOrder::Descend.into(), ..all_keys() }
}

async fn range(probe: &Probe, keys: u64, request: pb::RangeRequest) -> Result<Cost> {
    probe.fill(0..keys).await?;
    read(probe, keys, request).await
}

/// Measures a request whose range has this many keys.
async fn read(probe: &Probe, keys: u64, request: pb::RangeRequest) -> Result<Cost> {
    probe.repeated(async |_| checked_range(probe, keys, &request).await).await
}

/// Sends a request whose range has this many keys, and checks the response.
async fn checked_range(probe: &Probe, keys: u64, request: &pb::RangeRequest) -> Result<()> {
    let response = probe.client.kv.clone().range(request.clone()).await?.into_inner();
    expect("keys in the range", response.count, keys)?;
    let returned = match request.limit {
        _ if request.count_only => 0,
        0 => keys,
        limit => keys.min(limit.cast_unsigned()),
    };
    expect("returned keys", response.kvs.len(), returned)?;
    let value_len = if request.keys_only { 0 } else { probe.draw.value_len };
    ensure!(response.kvs.iter().all(|kv| kv.value.len() == value_len), "a value has the wrong length");
    if request.revision > 0 {
        ensure!(response.kvs.iter().all(|kv| kv.mod_revision <= request.revision), "a value is too new");
    }
    if request.sort_target() == pb::range_request::SortTarget::Value {
        ensure!(response.kvs.is_sorted_by(|a, b| a.value >= b.value), "the values are not sorted");
    }
    Ok(())
}

async fn oldest_version(probe: &Probe, versions: u64) -> Result<Cost> {
    probe.write_history(versions, |_| 0).await?;
    read(probe, 1, pb::RangeRequest { key: probe.key(0), revision: 2, ..Default::default() }).await
}

/// The names of deleted keys, as `etcdctl undo` lists them.
async fn old_names(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let revision = probe.revision().await?;
    probe.delete_all(keys, false).await?;
    // This moves the values from the write buffers to the files.
    probe.client.maintenance.clone().defragment(pb::DefragmentRequest {}).await?;
    read(probe, keys, pb::RangeRequest { revision, ..names() }).await
}

/// A later page of a list, after some keys have changed.
async fn old_page(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let revision = probe.revision().await?;
    probe.write_history(100, |number| number * keys / 100).await?;
    read(probe, keys, pb::RangeRequest { revision, ..page() }).await
}

/// A whole list, after each key has changed 80 times. Our index keeps only 64 versions in the row of a key.
async fn old_pages(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let revision = probe.revision().await?;
    for _ in 0..80 {
        probe.fill(0..keys).await?;
    }
    let limit = keys.div_ceil(10);
    let list = async |_: &mut Client| {
        for first in (0..keys).step_by(limit as usize) {
            let page = pb::RangeRequest {
                key: probe.key(first),
                limit: limit.cast_signed(),
                revision,
                ..all_keys()
            };
            checked_range(probe, keys - first, &page).await?;
        }
        Ok(())
    };
    probe.repeated(list).await
}

async fn page_behind_deleted(probe: &Probe, deleted: u64) -> Result<Cost> {
    probe.fill(0..deleted).await?;
    probe.delete_all(deleted, false).await?;
    probe.fill(deleted..deleted + PAGE).await?;
    read(probe, PAGE, page()).await
}

async fn range_stream(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let list = async |client: &mut Client| {
        let mut pieces = client.kv.range_stream(all_keys()).await?.into_inner();
        let mut returned = 0;
        while let Some(piece) = pieces.message().await? {
            returned += piece.range_response.map_or(0, |response| response.kvs.len());
        }
        expect("returned keys", returned, keys)
    };
    probe.repeated(list).await
}

async fn delete(probe: &Probe, keys: u64, prev_kv: bool) -> Result<Cost> {
    probe.fill(0..keys).await?;
    probe.once(probe.delete_all(keys, prev_kv)).await
}

fn put(probe: &Probe, number: u64) -> Request {
    Request::RequestPut(probe.put(2 * number))
}

fn only_put(probe: &Probe, number: u64) -> Vec<Request> {
    vec![put(probe, number)]
}

fn put_and_get(probe: &Probe, number: u64) -> Vec<Request> {
    let get = pb::RangeRequest { key: probe.key(2 * number), ..Default::default() };
    vec![put(probe, number), Request::RequestRange(get)]
}

fn put_and_range(probe: &Probe, number: u64) -> Vec<Request> {
    let range = pb::RangeRequest {
        key: probe.key(2 * number),
        range_end: probe.key(2 * number + 1),
        ..Default::default()
    };
    vec![put(probe, number), Request::RequestRange(range)]
}

fn put_and_delete(probe: &Probe, number: u64) -> Vec<Request> {
    let delete = pb::DeleteRangeRequest {
        key: probe.key(2 * number + 1),
        range_end: probe.key(2 * number + 2),
        prev_kv: true,
    };
    vec![put(probe, number), Request::RequestDeleteRange(delete)]
}

fn nested(probe: &Probe, number: u64) -> Vec<Request> {
    vec![Request::RequestTxn(put_all([probe.put(number)]))]
}

/// A transaction with the operations for each number below `size`. Each number puts one key.
async fn txn(probe: &Probe, size: u64, operations: fn(&Probe, u64) -> Vec<Request>) -> Result<Cost> {
    let requests = (0..size).flat_map(|number| operations(probe, number));
    let success = requests.map(|request| pb::RequestOp { request: Some(request) }).collect();
    let cost = succeed(probe, pb::TxnRequest { success, ..Default::default() }).await?;
    probe.expect_keys(size).await?;
    Ok(cost)
}

async fn compare(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    let exist = pb::Compare {
        key,
        range_end,
        result: pb::compare::CompareResult::Greater.into(),
        ..Default::default()
    };
    let put = pb::PutRequest { key: "other".into(), ..Default::default() };
    succeed(probe, pb::TxnRequest { compare: vec![exist], ..put_all([put]) }).await
}

/// Measures a transaction whose comparisons hold.
async fn succeed(probe: &Probe, request: pb::TxnRequest) -> Result<Cost> {
    let txn = async |client: &mut Client| {
        let response = client.kv.txn(request.clone()).await?.into_inner();
        ensure!(response.succeeded, "a comparison has failed");
        expect("responses", response.responses.len(), request.success.len() as u64)
    };
    probe.repeated(txn).await
}

/// Measures a compaction that follows an earlier one.
async fn compact(probe: &Probe, keys: u64, superseded: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    probe.compact().await?;
    probe.fill(0..superseded).await?;
    let cost = probe.once(probe.compact()).await?;
    probe.expect_compacted().await?;
    probe.expect_keys(keys.max(superseded)).await?;
    Ok(cost)
}
