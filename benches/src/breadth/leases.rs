//! The operations of the service `Lease`, and those of locks and elections, which need leases.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::v3electionpb::{self as election, election_client::ElectionClient};
use proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use tests::{Caller, Client, eventually};
use tokio_stream::wrappers::ReceiverStream;

use super::check::expect;
use super::operation::Interface::GrpcProxy;
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe, several};

/// Longer than any measurement, in seconds.
pub(super) const TTL: i64 = 3600;

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("LeaseGrant and LeaseRevoke beside N leases", 500, Stays, grant_and_revoke)
            .also_through(GrpcProxy),
        // etcd's gRPC proxy can leave a quickly repeated keep-alive without a response, so it has no case here.
        operation!("LeaseKeepAlive beside N leases", 500, Stays, keep_alive),
        operation!("LeaseLeases of N leases", 500, Grows, list),
        operation!("LeaseTimeToLive of a lease with N keys", 1_000, Stays, |p, n| time_to_live(p, n, false)),
        operation!("LeaseTimeToLive with its N keys", 1_000, Grows, |p, n| time_to_live(p, n, true)),
        operation!("LeaseRevoke with N keys", 3_000, Grows, revoke),
        operation!("N leases expire", 100, Grows, expire),
        operation!("Lock and Unlock by N clients at once", 20, Grows, lock).also_through(GrpcProxy),
        operation!("Campaign, Proclaim and Resign by N clients at once", 20, Grows, campaign),
        // The leader is the oldest candidate, and the keys are not in that order.
        operation!("Leader of an election with N candidates", 20, Scans, leader),
        operation!("Observe: a Proclaim for N clients", 10, Grows, observe),
    ]
}

/// Grants the leases 1 to `leases`.
pub(super) async fn grant(probe: &Probe, leases: u64, ttl: i64) -> Result<()> {
    let grant = async |number: u64| {
        let request = pb::LeaseGrantRequest { id: number.cast_signed() + 1, ttl };
        Ok(probe.client.lease.clone().lease_grant(request).await?)
    };
    several(leases, grant).await
}

/// The revocation fails unless the lease was granted.
async fn grant_and_revoke(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    let both = async |client: &mut Client| {
        let id = client.lease.lease_grant(pb::LeaseGrantRequest { id: 0, ttl: TTL }).await?.get_ref().id;
        client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await?;
        Ok(())
    };
    probe.repeated(both).await
}

async fn keep_alive(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    probe.repeated(async |client| renew(client, &Caller::nobody(), 1).await).await
}

/// Renews a lease on a new stream, which stays open until the response has come.
pub(super) async fn renew(client: &mut Client, caller: &Caller, id: i64) -> Result<()> {
    // A full channel is impossible, because it gets one request.
    let (requests, receiver) = tokio::sync::mpsc::channel(1);
    requests.try_send(pb::LeaseKeepAliveRequest { id })?;
    let stream = caller.request(ReceiverStream::new(receiver));
    let mut responses = client.lease.lease_keep_alive(stream).await?.into_inner();
    let response = responses.message().await?.context("the stream has ended")?;
    ensure!(response.ttl > 0, "the lease has expired");
    Ok(())
}

async fn expect_leases(probe: &Probe, leases: u64) -> Result<()> {
    let response = probe.client.lease.clone().lease_leases(pb::LeaseLeasesRequest {}).await?;
    expect("leases", response.get_ref().leases.len(), leases)
}

async fn list(probe: &Probe, leases: u64) -> Result<Cost> {
    grant(probe, leases, TTL).await?;
    probe.repeated(async |_| expect_leases(probe, leases).await).await
}

/// Grants lease 1, and attaches keys to it.
async fn attach(probe: &Probe, keys: u64) -> Result<()> {
    grant(probe, 1, TTL).await?;
    probe.fill_with(0..keys, |number| pb::PutRequest { lease: 1, ..probe.put(number) }).await
}

async fn time_to_live(probe: &Probe, attached: u64, keys: bool) -> Result<Cost> {
    attach(probe, attached).await?;
    let request = pb::LeaseTimeToLiveRequest { id: 1, keys };
    let ask = async |client: &mut Client| {
        let response = client.lease.lease_time_to_live(request).await?.into_inner();
        ensure!(response.ttl > 0, "the lease has expired");
        expect("keys", response.keys.len(), if keys { attached } else { 0 })
    };
    probe.repeated(ask).await
}

async fn revoke(probe: &Probe, keys: u64) -> Result<Cost> {
    attach(probe, keys).await?;
    let mut client = probe.client.lease.clone();
    let revoke = async { Ok(client.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).await.map(drop)?) };
    let cost = probe.once(revoke).await?;
    probe.expect_keys(0).await?;
    Ok(cost)
}

async fn expire(probe: &Probe, leases: u64) -> Result<Cost> {
    let last = pb::LeaseTimeToLiveRequest { id: leases.cast_signed(), keys: false };
    let expired = async {
        grant(probe, leases, 1).await?;
        while probe.client.lease.clone().lease_time_to_live(last).await?.get_ref().ttl >= 0 {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        eventually("all leases are revoked", || expect_leases(probe, 0)).await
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
    let cost = probe.once(async { try_join_all(turns).await.map(drop) }).await?;
    expect("owners of the lock", probe.client.count("lock/").await?, 0)?;
    Ok(cost)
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

/// Fails unless the leader has this value.
fn expect_value(leader: Option<election::LeaderResponse>, value: &str) -> Result<()> {
    let leader = leader.and_then(|leader| leader.kv).context("there is no leader")?;
    ensure!(leader.value == value, "the leader has another value: {leader:?}");
    Ok(())
}

async fn campaign(probe: &Probe, clients: u64) -> Result<Cost> {
    grant(probe, clients, TTL).await?;
    let turns = (1..=clients.cast_signed()).map(async |lease| {
        let mut client = ElectionClient::new(probe.client.channel.clone());
        let proclaim = win(&probe.client, lease).await?;
        client.proclaim(proclaim.clone()).await?;
        anyhow::Ok(client.resign(election::ResignRequest { leader: proclaim.leader }).await?)
    });
    let cost = probe.once(async { try_join_all(turns).await.map(drop) }).await?;
    expect("candidates", probe.client.count("election/").await?, 0)?;
    Ok(cost)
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
        probe
            .repeated(async |_| expect_value(Some(client.leader(of_election()).await?.into_inner()), "v"))
            .await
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
        let leaders = try_join_all(observers.iter_mut().map(|observer| observer.message())).await?;
        leaders.into_iter().try_for_each(|leader| expect_value(leader, "w"))
    };
    probe.repeated(proclaimed).await
}
