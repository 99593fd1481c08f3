//! Entries without effect, which make the log grow whatever clients do.

use anyhow::{Result, ensure};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use tests::Client;

/// Writes an entry with a value of this size. It is a transaction whose condition never holds, so it changes nothing.
pub async fn fill(client: &Client, bytes: usize) -> Result<()> {
    let key = "filler";
    let never = Compare {
        key: key.into(),
        result: CompareResult::Less.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    };
    let put = PutRequest { key: key.into(), value: vec![b'x'; bytes].into(), ..PutRequest::default() };
    let put = RequestOp { request: Some(Request::RequestPut(put)) };
    let txn = TxnRequest { compare: vec![never], success: vec![put], failure: Vec::new() };
    let answer = client.kv.clone().txn(txn).await?.into_inner();
    ensure!(!answer.succeeded, "a key has a creation revision below 0");
    Ok(())
}

/// Writes an entry with a key of this size. It deletes a key that does not exist, so a member with a full disk accepts it too.
pub async fn fill_by_delete(client: &Client, bytes: usize) -> Result<()> {
    let request = DeleteRangeRequest { key: vec![b'x'; bytes].into(), ..DeleteRangeRequest::default() };
    let answer = client.kv.clone().delete_range(request).await?.into_inner();
    ensure!(answer.deleted == 0, "the key of a filler exists");
    Ok(())
}
