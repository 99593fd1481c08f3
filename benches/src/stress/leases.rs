//! Many leases, each with one key, end in the same second.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use tests::Client;
use tokio::time::{sleep, sleep_until};
use tonic::transport::Channel;

use super::{QUIET, Recorder};
use crate::cases::{TXN_PUTS, put_all};
use crate::load::{closed_loop, connect};

/// The number of leases in the trial that shows how fast the member grants leases. They do not expire.
const TRIAL: u64 = 40_000;
/// The scenario waits this long for the keys to be deleted.
const EXPIRY_MAX: Duration = Duration::from_secs(60);
const PREFIX: &str = "expires/";

pub(super) async fn run(recorder: &Recorder, url: &str, leases: u64) -> Result<()> {
    let channels = connect(url, 10).await?;
    recorder.phase("grant");
    let began = Instant::now();
    grant(&channels, "trial/", 0..TRIAL, began + Duration::from_hours(24)).await?;
    let end = Instant::now() + began.elapsed().mul_f64(1.3 * leases as f64 / TRIAL as f64) + QUIET;
    grant(&channels, PREFIX, TRIAL..TRIAL + leases, end).await?;
    recorder.phase("quiet");
    sleep_until(end.into()).await;

    recorder.phase("expiry");
    let client = Client::on(channels[0].clone());
    // A count of all keys would be a further load for etcd. So the keys are counted only after the last one is gone.
    let last = format!("{PREFIX}{:09}", TRIAL + leases - 1);
    while end.elapsed() < EXPIRY_MAX
        && (client.get(last.as_str()).await?.is_some() || client.count(PREFIX).await? > 0)
    {
        sleep(Duration::from_secs(1)).await;
    }
    let left = client.count(PREFIX).await?;
    recorder.note(format!("{left} of {leases} keys are left after {:.0} s", end.elapsed().as_secs_f64()));
    Ok(())
}

/// Grants leases that end within the second after `end`, and attaches a key to each one.
async fn grant(channels: &[Channel], prefix: &'static str, numbers: Range<u64>, end: Instant) -> Result<()> {
    let clients: Vec<_> = channels.iter().cloned().map(Client::on).collect();
    closed_loop(clients.len(), (numbers.end - numbers.start).div_ceil(TXN_PUTS), move |at, batch| {
        let mut client = clients[at].clone();
        let first = numbers.start + batch * TXN_PUTS;
        let numbers = first..numbers.end.min(first + TXN_PUTS);
        async move {
            let ttl = end.saturating_duration_since(Instant::now()).as_secs().cast_signed() + 1;
            ensure!(ttl > 2, "the grants took much longer than in the trial");
            let puts = numbers.map(|number| {
                let mut leases = client.lease.clone();
                async move {
                    let lease =
                        leases.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }).await?.into_inner().id;
                    let key = format!("{prefix}{number:09}").into();
                    anyhow::Ok(pb::PutRequest { key, lease, ..Default::default() })
                }
            });
            let puts = try_join_all(puts).await?;
            client.kv.txn(put_all(puts)).await?;
            Ok(())
        }
    })
    .await?;
    Ok(())
}
