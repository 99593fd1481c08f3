//! A differential fuzzer: etcd gets random requests, and our member beside it must go on, with the same data.
//!
//! `SEED` chooses the requests, and `ODD_REQUESTS` their number. The stage `odd-requests` sends 100,000 to each of several releases.

mod generator;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use futures::FutureExt as _;
use prost::Message;
use rand::prelude::*;
use tests::Caller;

use self::generator::{Generator, USERS, bytes, number};
use super::*;
use crate::cluster::move_leader;

/// The requests between two comparisons.
const ROUND: usize = 250;

/// The beginning of every response.
#[derive(Message)]
struct Headed {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::ResponseHeader>,
}

async fn call(
    client: &Client,
    caller: &Caller,
    method: &str,
    message: Vec<u8>,
) -> Result<bytes::Bytes, tonic::Status> {
    crate::undecoded::call(client, caller, format!("/etcdserverpb.{method}"), message.into()).await
}

/// Nobody, if the login fails.
async fn log_in(client: &Client, name: &[u8]) -> Caller {
    let response =
        call(client, &Caller::nobody(), "Auth/Authenticate", [bytes(1, name), bytes(2, b"pw")].concat())
            .await;
    let response = response.ok().and_then(|response| pb::AuthenticateResponse::decode(response).ok());
    response.map_or_else(Caller::nobody, |response| Caller::with_token(response.token))
}

/// The keys with their history, the leases, and the users and roles. Each accepted change of those raises the auth revision.
async fn data(client: &Client, revision: i64) -> Result<String> {
    let root = log_in(client, b"root").await;
    let mut client = client.clone();
    client.kv.range(root.request(pb::RangeRequest { key: "k".into(), ..Default::default() })).await?;
    let hash = client.maintenance.hash_kv(root.request(pb::HashKvRequest { revision })).await?.into_inner();
    let leases =
        client.lease.lease_leases(root.request(pb::LeaseLeasesRequest {})).await?.into_inner().leases;
    let leases: BTreeSet<i64> = leases.iter().map(|lease| lease.id).collect();
    let auth = client.auth.auth_status(root.request(pb::AuthStatusRequest {})).await?.into_inner();
    let mut text = format!(
        "{:?}",
        (hash.header.map(|header| header.revision), hash.hash, leases, auth.enabled, auth.auth_revision)
    );
    for role in ["large", "small"] {
        let found = client.auth.role_get(root.request(pb::AuthRoleGetRequest { role: role.into() })).await;
        text += &format!("\n{:?}", found.ok().map(|found| found.into_inner().perm));
    }
    Ok(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_stops_a_member_or_makes_it_differ() -> Result<()> {
    let Some(shape) = etcds(1) else { return Ok(()) };
    let seed = seeds::first();
    let requests = std::env::var("ODD_REQUESTS").map_or(Ok(4000), |count| count.parse())?;
    let shape = Shape { election_ms: 5000, ..shape }.arg("--bcrypt-cost=4");
    let mut cluster = pair(shape, &[SERVES, "--data-check-interval=0"]).await?;
    let etcd = cluster.client(0);
    let ours = cluster.client(1);
    let release = etcd.status().await?.version;
    // Older releases allow only a learner.
    let patch = release.strip_prefix("3.5.").map(str::parse::<u32>).transpose()?;
    if patch.is_none_or(|patch| patch >= 20) {
        let id = cluster.id(1).await?;
        eventually("a promotion", || async {
            Ok(etcd.clone().cluster.member_promote(pb::MemberPromoteRequest { id }).await?)
        })
        .await?;
        move_leader(&mut cluster, (seed % 2) as usize).await?;
    }
    for (method, second) in [("Auth/UserAdd", "pw"), ("Auth/RoleAdd", ""), ("Auth/UserGrantRole", "root")] {
        call(&etcd, &Caller::nobody(), method, [bytes(1, b"root"), bytes(2, second.as_bytes())].concat())
            .await?;
    }
    let mut generator = Generator {
        random: StdRng::seed_from_u64(seed),
        is_3_7: release.starts_with("3.7"),
        revision: 1,
        txn_revisions: BTreeSet::new(),
        keeps: false,
    };
    let mut outcomes = BTreeMap::<String, usize>::new();
    for round in 0..requests / ROUND {
        let has_users = round % 8 >= 2;
        let has_alarms = round % 2 == 1;
        if !has_users {
            call(&etcd, &log_in(&etcd, b"root").await, "Auth/AuthDisable", Vec::new()).await?;
        }
        // With some seeds, no random request raises NOSPACE.
        if has_alarms && !has_users {
            let nospace = pb::AlarmRequest { action: 1, member_id: 1, alarm: pb::AlarmType::Nospace.into() };
            etcd.clone().maintenance.alarm(nospace).await?;
        }
        let mut callers = vec![log_in(&etcd, b"root").await, Caller::nobody()];
        for user in USERS {
            callers.push(log_in(&etcd, user).await);
        }
        let calls: Vec<_> = (0..ROUND)
            .map(|_| {
                let (method, message, needs_root) = generator.request(has_users, has_alarms);
                let is_root = needs_root && generator.random.random_bool(0.9);
                call(
                    &etcd,
                    &callers[if is_root { 0 } else { generator.random.random_range(0..callers.len()) }],
                    method,
                    message,
                )
                .map(move |response| (method, response))
            })
            .collect();
        for (method, response) in stream::iter(calls).buffered(16).collect::<Vec<_>>().await {
            let header = response
                .map(|response| Headed::decode(response).unwrap_or_default().header.unwrap_or_default());
            if let Ok(header) = &header {
                let revision = header.revision as u64;
                generator.revision = generator.revision.max(revision);
                if method == "KV/Txn" {
                    generator.txn_revisions.insert(revision);
                }
            }
            let outcome = header
                .map_or_else(|status| status.message().chars().take(40).collect(), |_| "accepted".to_owned());
            *outcomes.entry(outcome).or_default() += 1;
        }
        let place = format!("etcd {release}, SEED={seed}, round {round}");
        ensure!(cluster[0].runs() && cluster[1].runs(), "{place}: a member has stopped");
        let root = log_in(&etcd, b"root").await;
        for (member, alarm) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            call(
                &etcd,
                &root,
                "Maintenance/Alarm",
                [number(1, 2), number(2, member), number(3, alarm)].concat(),
            )
            .await?;
        }
        // For a revision to which it has compacted, also 0, etcd returns the hash of that compaction.
        let put = call(&etcd, &root, "KV/Put", bytes(1, b"k")).await?;
        let revision = Headed::decode(put)?.header.unwrap_or_default().revision;
        // A short lease may end in between.
        let compared = eventually("the same data", || async {
            let expected = data(&etcd, revision).await?;
            let found = data(&ours, revision).await?;
            ensure!(expected == found, "etcd has {expected}\nours has {found}");
            Ok(())
        });
        compared.await.context(place)?;
    }
    println!("etcd {release}, SEED={seed}: {outcomes:#?}");
    for expected in ["accepted", "permission denied", "user name is empty", "database space"] {
        ensure!(
            outcomes.keys().any(|outcome| outcome.contains(expected)),
            "no request had the result {expected:?}"
        );
    }
    call(&etcd, &log_in(&etcd, b"root").await, "Auth/AuthDisable", Vec::new()).await?;
    cluster.finish().await
}
