//! Measures the latency of puts during a compaction and during a defragmentation.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{CompactionRequest, DefragmentRequest, RangeRequest};
use tests::{Member, Options};

use crate::cases::{Data, load};
use crate::cluster::{Writers, percentile};
use crate::load::connect;

/// How long puts are measured before the compaction.
const BASELINE: Duration = Duration::from_secs(5);
/// How long puts are measured from the request to defragment, at least.
const DEFRAGMENTATION: Duration = Duration::from_secs(10);

/// The measurements of a compaction, and of the defragmentation after it.
#[derive(Debug, Clone, Copy)]
pub struct Compaction {
    /// From the request until all superseded records were deleted.
    pub took: Duration,
    /// The 99th percentile of puts before the compaction, in microseconds.
    pub before_us: f64,
    /// The same during the compaction.
    pub meanwhile_us: f64,
    /// The longest put before the compaction, in microseconds.
    pub worst_before_us: f64,
    /// The longest put during the compaction, in microseconds.
    pub worst_us: f64,
    /// The 99th percentile of puts during the defragmentation, in microseconds.
    pub defragmentation_us: f64,
    /// The longest put during the defragmentation, in microseconds.
    pub worst_defragmentation_us: f64,
}

/// Writes the data twice, and compacts the first of the two versions away while `clients` clients put. Then defragments.
///
/// # Errors
/// When a put, the compaction or the defragmentation fails.
pub async fn compaction(options: Options, data: Data, clients: usize) -> Result<Compaction> {
    let mut member = Member::start_with(options).await?;
    let channels = connect(&member.client_url(), clients.clamp(1, 50)).await?;
    load(&channels, data).await?;
    load(&channels, data).await?;
    let mut client = KvClient::new(channels[0].clone());
    let header =
        client.range(RangeRequest { key: "x".into(), ..Default::default() }).await?.into_inner().header;
    let revision = header.context("no header")?.revision;

    let writers = Writers::start(&channels, clients);
    tokio::time::sleep(BASELINE).await;
    let mut before = writers.take();
    let began = Instant::now();
    client.compact(CompactionRequest { revision, physical: true }).await?;
    let took = began.elapsed();
    let mut meanwhile = writers.take();
    let began = Instant::now();
    MaintenanceClient::new(channels[0].clone()).defragment(DefragmentRequest {}).await?;
    tokio::time::sleep(DEFRAGMENTATION.saturating_sub(began.elapsed())).await;
    let mut defragmentation = writers.take();
    writers.finish().await?;
    member.kill().await?;
    Ok(Compaction {
        took,
        before_us: percentile(&mut before, 0.99),
        meanwhile_us: percentile(&mut meanwhile, 0.99),
        worst_before_us: percentile(&mut before, 1.0),
        worst_us: percentile(&mut meanwhile, 1.0),
        defragmentation_us: percentile(&mut defragmentation, 0.99),
        worst_defragmentation_us: percentile(&mut defragmentation, 1.0),
    })
}
