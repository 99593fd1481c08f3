//! The operations of the service `Lease`, and those of locks and elections, which need leases.

use anyhow::{Context, Result};
use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::v3electionpb::{self as election, election_client::ElectionClient};
use proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use tests::{Client, eventually};

use super::{Cost, Operation, Probe, of_len, operation, several};

/// Longer than any measurement, in seconds.
const TTL: i64 = 3600;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("LeaseGrant and LeaseRevoke beside N leases", 5_000, Stays, grant_and_revoke),
        operation!("LeaseKeepAlive beside N leases", 5_000, Stays, keep_alive),
        operation!("LeaseLeases of N leases", 5_000, Grows, list),
        operation!("LeaseTimeToLive of a lease with N keys", 10_000, Stays, |p, n| time_to_live(p, n, false)),
        operation!("LeaseTimeToLive with its N keys", 10_000, Grows, |p, n| time_to_live(p, n, true)),
        operation!("LeaseRevoke with N keys", 30_000, Grows, revoke),
        operation!("N leases expire", 1_000, Grows, expire),
        operation!("Lock and Unlock by N clients at once", 200, Grows, lock),
        operation!("Campaign, Proclaim and Resign by N clients at once", 200, Grows, campaign),
        // The leader is the oldest candidate, and the keys are not in that order.
        operation!("Leader of an election with N candidates", 200, Scans, leader),
        operation!("Observe: a Proclaim for N clients", 100, Grows, observe),
    ]
}

/// Grants the leases 1 to `leases`.
async fn grant(probe: &Probe, leases: u64, ttl: i64) -> Result<()> {
    let grant = async |number: u64| {
        let request = pb::LeaseGrantRequest { id: number.cast_signed() + 1, ttl };
        Ok(probe.client.lease.clone().lease_grant(request).await?)
    };
    several(leases, grant).await
}

async fn grant_and_revoke(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    let both = async |client: &mut Client| {
        let id = client.lease.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: TTL }).await?.get_ref().id;
        Ok(client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await?)
    };
    probe.repeated(both).await
}

async fn keep_alive(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    let renew = async |client: &mut Client| {
        let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 1 });
        Ok(client.lease.lease_keep_alive(request).await?.into_inner().message().await?)
    };
    probe.repeated(renew).await
}

async fn list(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    probe.repeated(async |client| Ok(client.lease.lease_leases(pb::LeaseLeasesRequest {}).await?)).await
}

/// Grants lease 1, and attaches keys to it.
async fn attach(probe: &Probe, keys: u64) -> Result<()> {
    grant(probe, 1, TTL).await?;
    probe.fill(0..keys, &pb::PutRequest { lease: 1, ..of_len(10) }).await
}

async fn time_to_live(probe: &Probe, attached: u64, keys: bool) -> Result<Cost> {
    attach(probe, attached).await?;
    let request = pb::LeaseTimeToLiveRequest { id: 1, keys };
    probe.repeated(async |client| Ok(client.lease.lease_time_to_live(request).await?)).await
}

async fn revoke(probe: &Probe, keys: u64) -> Result<Cost> {
    attach(probe, keys).await?;
    let mut client = probe.client.lease.clone();
    probe.once(async { Ok(client.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.map(drop)?) }).await
}

async fn expire(probe: &Probe, leases: u64) -> Result<Cost> {
    let last = pb::LeaseTimeToLiveRequest { id: leases.cast_signed(), keys: false };
    let expired = async {
        grant(probe, leases, 2).await?;
        while probe.client.lease.clone().lease_time_to_live(last).await?.get_ref().ttl >= 0 {
            tokio::time::sleep(super::IDLE).await;
        }
        Ok(())
    };
    probe.once(expired).await
}

async fn lock(probe: &Probe, clients: u64) -> Result<Cost> {
    grant(probe, clients, TTL).await?;
    let turns = (1..=clients.cast_signed()).map(async |lease| {
        let mut client = LockClient::new(probe.client.channel.clone());
        let key = client.lock(LockRequest { name: "lock".into(), lease }).await?.into_inner().key;
        anyhow::Ok(client.unlock(UnlockRequest { key }).await?)
    });
    probe.once(async { try_join_all(turns).await.map(drop) }).await
}

/// Waits until a lease has won the election. Returns the request with which the winner proclaims.
async fn win(client: &Client, lease: i64) -> Result<election::ProclaimRequest> {
    let request = election::CampaignRequest { name: "election".into(), lease, value: "v".into() };
    let won = ElectionClient::new(client.channel.clone()).campaign(request).await?;
    Ok(election::ProclaimRequest { leader: won.into_inner().leader, value: "w".into() })
}

fn of_election() -> election::LeaderRequest {
    election::LeaderRequest { name: "election".into() }
}

async fn campaign(probe: &Probe, clients: u64) -> Result<Cost> {
    grant(probe, clients, TTL).await?;
    let turns = (1..=clients.cast_signed()).map(async |lease| {
        let mut client = ElectionClient::new(probe.client.channel.clone());
        let proclaim = win(&probe.client, lease).await?;
        client.proclaim(proclaim.clone()).await?;
        anyhow::Ok(client.resign(election::ResignRequest { leader: proclaim.leader }).await?)
    });
    probe.once(async { try_join_all(turns).await.map(drop) }).await
}

async fn leader(probe: &Probe, candidates: u64) -> Result<Cost> {
    grant(probe, candidates, TTL).await?;
    let campaigns = try_join_all((1..=candidates.cast_signed()).map(|lease| win(&probe.client, lease)));
    let mut client = ElectionClient::new(probe.client.channel.clone());
    let asked = async {
        let all = async || {
            let count = probe.client.count("election/").await?;
            (count == candidates.cast_signed()).then_some(()).context("a candidate is missing")
        };
        eventually("all candidates campaign", all).await?;
        probe.repeated(async |_| Ok(client.leader(of_election()).await?)).await
    };
    tokio::select! {
        ended = campaigns => ended.and_then(|_| anyhow::bail!("all candidates have won")),
        cost = asked => cost,
    }
}

async fn observe(probe: &Probe, clients: u64) -> Result<Cost> {
    grant(probe, 1, TTL).await?;
    let proclaim = win(&probe.client, 1).await?;
    let mut client = ElectionClient::new(probe.client.channel.clone());
    let mut observers = Vec::new();
    for _ in 0..clients {
        let mut observer = client.observe(of_election()).await?.into_inner();
        observer.message().await?;
        observers.push(observer);
    }
    let proclaimed = async |_: &mut Client| {
        client.proclaim(proclaim.clone()).await?;
        Ok(try_join_all(observers.iter_mut().map(|observer| observer.message())).await?)
    };
    probe.repeated(proclaimed).await
}
