//! The operations of the services `Maintenance` and `Cluster`.

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tests::Client;

use super::check::{expect, expect_values};
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe};

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("Status, Alarm and MemberList beside N keys", 3_000, Stays, status),
        operation!("Hash of N keys", 3_000, Grows, hash).large_values(500),
        operation!("HashKV of N keys", 3_000, Grows, hash_kv).large_values(500),
        operation!(
            "HashKV of 100 keys, just after a compaction of N records",
            5_000,
            Scans,
            hash_after_compaction
        )
        .large_values(500),
        operation!("Snapshot of N keys", 3_000, Grows, snapshot).large_values(500),
        operation!("Defragment of N keys", 3_000, Grows, defragment).large_values(500),
    ]
}

async fn status(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let ask = async |client: &mut Client| {
        ensure!(client.status().await?.leader != 0, "there is no leader");
        let alarms = client.maintenance.alarm(pb::AlarmRequest::default()).await?.into_inner().alarms;
        expect("alarms", alarms.len(), 0)?;
        expect("members", client.members(true).await?.members.len(), 1)
    };
    probe.repeated(ask).await
}

async fn hash(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let hash = async |client: &mut Client| {
        let response = client.maintenance.hash(pb::HashRequest {}).await?.into_inner();
        ensure!(response.hash != 0, "there is no hash");
        Ok(())
    };
    probe.repeated(hash).await
}

/// Asks for the hash of the history, which must reach this revision.
async fn checked_hash_kv(probe: &Probe, revision: i64) -> Result<()> {
    let response = probe.client.hash_kv(0).await?;
    ensure!(response.hash != 0 && response.hash_revision == revision, "wrong for {revision}: {response:?}");
    Ok(())
}

async fn hash_kv(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let revision = probe.revision().await?;
    probe.repeated(async |_| checked_hash_kv(probe, revision).await).await
}

/// A store may still have the markers of the deleted records.
async fn hash_after_compaction(probe: &Probe, records: u64) -> Result<Cost> {
    probe.fill(0..records).await?;
    probe.delete_all(records, false).await?;
    probe.fill(0..100).await?;
    // Otherwise the member could clean up while it waits for its turn.
    probe.turn.take().await;
    probe.compact().await?;
    probe.fill(0..1).await?;
    let revision = probe.revision().await?;
    probe.repeated(async |_| checked_hash_kv(probe, revision).await).await
}

async fn snapshot(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let save = async |client: &mut Client| {
        let mut pieces = client.maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
        let mut bytes = 0;
        while let Some(piece) = pieces.message().await? {
            bytes += piece.blob.len();
        }
        expect_values(bytes, keys, probe.draw.value_len)
    };
    probe.repeated(save).await
}

async fn defragment(probe: &Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let mut client = probe.client.maintenance.clone();
    let cost = probe.once(async { Ok(client.defragment(pb::DefragmentRequest {}).await.map(drop)?) }).await?;
    probe.expect_keys(keys).await?;
    Ok(cost)
}
