//! A lone member with damage keeps all that still works, and tells the truth about the rest.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, compare, request_op::Request};
use tests::{Member, eventually, http};
use tonic::Code;

use super::rules::ours;
use super::tables::{self, Block};
use super::writes::{PREFIX, Writes};
use super::{FINDING, defragment, kill_at_rest};
use crate::snapshot::stream;

/// A stopped member. The first block of its records has the values of the first keys.
async fn stopped() -> Result<(Member, Writes)> {
    let mut member = Member::start_with(ours()).await?;
    let mut writes = Writes::default();
    let client = member.connect().await?;
    writes.put(&client, 0..1).await?;
    writes.put(&client, 1..200).await?;
    member.terminate().await?;
    Ok((member, writes))
}

/// Writes the key `compared`, after a look at the first value.
pub fn needs_first_value() -> pb::TxnRequest {
    let compare = pb::Compare {
        target: compare::CompareTarget::Value.into(),
        result: compare::CompareResult::NotEqual.into(),
        key: format!("{PREFIX}00000").into(),
        target_union: Some(compare::TargetUnion::Value("other".into())),
        ..Default::default()
    };
    let put = pb::PutRequest { key: "compared".into(), ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
    pb::TxnRequest { compare: vec![compare], success, failure: vec![] }
}

fn is_refused<T>(answer: Result<T, tonic::Status>) -> Result<()> {
    let status = answer.err().context("it is served")?;
    ensure!(status.code() == Code::DataLoss, "{status}");
    Ok(())
}

/// Regression: the member logged the transaction, and then ended at each start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_needs_a_damaged_block_is_not_logged() -> Result<()> {
    let (mut member, _) = stopped().await?;
    tables::flip(&member.data_dir(), "rev", Block::Data)?;
    for _ in 0..2 {
        member.start_again().await?;
        let mut client = member.connect().await?;
        is_refused(client.kv.txn(needs_first_value()).await)?;
        let key = format!("{PREFIX}00000").into();
        is_refused(client.kv.put(pb::PutRequest { key, ignore_value: true, ..Default::default() }).await)?;
        is_refused(client.maintenance.defragment(pb::DefragmentRequest {}).await)?;
        client.put("other", "").await?;
        ensure!(client.get("other").await?.is_some() && client.get("compared").await?.is_none());
        let (status, _, body) = http(member.client_port(), "GET", "/health")?;
        ensure!(status == 503 && body.contains("DAMAGED DATA"), "{body}");
        ensure!(
            http(member.client_port(), "GET", "/health?serializable=true")?.0 == 200,
            "a probe would restart it"
        );
        member.kill().await?;
    }
    Ok(())
}

/// The transaction is acknowledged, and the block goes bad before the state has its result.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_logged_entry_is_never_skipped() -> Result<()> {
    let (mut member, _) = stopped().await?;
    member.start_again().await?;
    member.connect().await?.kv.txn(needs_first_value()).await?;
    kill_at_rest(&mut member).await?;
    tables::flip(&member.data_dir(), "rev", Block::Data)?;
    for _ in 0..2 {
        member.spawn()?;
        member.logs(FINDING).await?;
        member.logs("etcdutl snapshot salvage").await?;
        let read = || async { Ok(member.connect().await?.get_serializable(format!("{PREFIX}00199")).await?) };
        ensure!(eventually("a serializable read", read).await?.is_some());
        let client = member.connect().await?;
        is_refused(client.put("other", "").await)?;
        is_refused(client.get("compared").await)?;
        ensure!(stream(&client).await.is_err(), "its snapshot would lack a write");
        member.kill().await?;
    }
    // The bit is right again, as after a fault of a cable.
    tables::flip(&member.data_dir(), "rev", Block::Data)?;
    member.start_again().await?;
    ensure!(member.connect().await?.get("compared").await?.is_some(), "the entry is lost");
    Ok(())
}

/// Regression: the call succeeded, although the damage had stopped the run.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defragmentation_that_finds_damage_fails() -> Result<()> {
    let (mut member, _) = stopped().await?;
    tables::flip(&member.data_dir(), "rev", Block::Data)?;
    // With this flag, the run reads each file of the records.
    member.options_mut().args.push("--compress-state".to_owned());
    member.start_again().await?;
    let mut client = member.connect().await?;
    is_refused(client.maintenance.defragment(pb::DefragmentRequest {}).await)
}

/// Regression: the export read the rows that a compaction had deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_works_once_no_live_record_is_damaged() -> Result<()> {
    let (mut member, mut writes) = stopped().await?;
    member.start_again().await?;
    defragment(&member).await?;
    member.terminate().await?;
    tables::flip(&member.data_dir(), "rev", Block::Data)?;
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(stream(&client).await.is_err());
    writes.put(&client, 0..100).await?;
    let revision = client.put("last", "").await?.revision;
    client.kv.clone().compact(pb::CompactionRequest { revision, physical: true }).await?;

    let mut restored = Member::prepare(ours())?;
    let file = member.dir().join("snapshot");
    std::fs::write(&file, stream(&client).await?)?;
    ensure!(restored.restore(&tests::Program::etcdutl(), &file).output()?.status.success());
    restored.start_again().await?;
    writes.are_served_by(&restored.connect().await?).await
}
