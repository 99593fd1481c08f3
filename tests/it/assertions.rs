//! Deliberate bugs trip the server's own assertions, without any checker.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tests::{Member, Options, Program};

use crate::cluster::watcher;
use crate::script::grant;

/// Each mutant, and the text of the assertion that it trips.
const TRIPPED: [(&str, &str); 9] = [
    ("skip-fsync", "only after the sync"),
    ("acknowledge-before-fsync", "only after the sync"),
    ("repeat-command", "an entry takes at most one revision"),
    ("apply-twice", "is applied a second time"),
    ("revision-back", "a record is newer than the one that it replaces"),
    ("lease-leaves-keys", "no key outlives its lease"),
    ("drop-event", "each revision has an event"),
    ("repeat-event", "each revision once, whole and in order"),
    ("torn-revision", "each revision once, whole and in order"),
];
const LEASE: i64 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a server with the feature `mutants` and debug assertions, named by ASSERTING_ETCD_BIN"]
async fn mutants_trip_assertions() -> Result<()> {
    let program = std::env::var_os("ASSERTING_ETCD_BIN").context("ASSERTING_ETCD_BIN is not set")?;
    let options = Options::new(Program::at(program.into(), true));
    work(&mut Member::prepare(options.clone())?).await.context("without a mutant")?;
    for (mutant, assertion) in TRIPPED {
        let mut options = options.clone();
        options.env.push(("QUORATE_MUTANT".into(), mutant.into()));
        let mut member = Member::prepare(options)?;
        let worked =
            tokio::time::timeout(Duration::from_secs(120), work(&mut member)).await.context(mutant)?;
        worked.err().with_context(|| format!("{mutant} passes"))?;
        ensure!(member.log().contains(assertion), "{mutant}: {}", member.log_tail());
    }
    Ok(())
}

/// Writes under a watch, revokes a lease with a key, compacts, restarts and writes again.
async fn work(member: &mut Member) -> Result<()> {
    member.start_again().await?;
    let mut client = member.connect().await?;
    let _watch = watcher::open(&client, "k", 0, tonic::Request::new).await?;
    grant(&client, &[LEASE]).await?;
    let put = |key: &'static str| pb::RequestOp {
        request: Some(Request::RequestPut(pb::PutRequest {
            key: key.into(),
            lease: LEASE,
            ..Default::default()
        })),
    };
    client.kv.txn(pb::TxnRequest { success: vec![put("k1"), put("k2")], ..Default::default() }).await?;
    client.lease.lease_revoke(pb::LeaseRevokeRequest { id: LEASE }).await?;
    for _ in 0..400 {
        client.put("k", "v").await?;
    }
    client.kv.compact(pb::CompactionRequest { revision: 10, physical: true }).await?;
    member.terminate().await?;
    member.start_again().await?;
    member.connect().await?.put("k", "v").await?;
    Ok(())
}
