//! Membership changes, leadership transfers, compactions and snapshots.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::RangeRequest;

use super::{begin, cluster, cluster_for, has_all, has_recovered, put_some};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_replaced_and_the_cluster_grows_and_shrinks() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    put_some(&cluster, "k", 30).await?;
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0.. {
        let before: Vec<u64> = cluster.member_list().await?.iter().map(|member| member.id).collect();
        let (mut nemesis, fault) = begin("member", seed, &mut cluster).await?;
        let during = cluster.member_list().await?.len();
        ensure!(during == if fault.kind == "member-grow" { 4 } else { 2 }, "{fault:?}: {during} members");
        nemesis.end(&mut cluster).await?;
        let after = cluster.member_list().await?;
        ensure!(after.len() == 3 && after.iter().all(|member| !member.is_learner), "{after:?}");
        let same = after.iter().all(|member| before.contains(&member.id));
        ensure!(same == (fault.kind == "member-grow"), "{before:x?}, then {after:?}");
        has_all(&cluster, "k", 30).await?;
        if fault.kind == "member-grow" {
            // The logs of removed members must be kept too.
            let logs = tempfile::tempdir()?;
            cluster.keep_logs(logs.path())?;
            ensure!(logs.path().join("m3/log.1").metadata()?.len() > 0, "there is no log of member 3");
        }
        kinds.insert(fault.kind);
        if kinds.len() == 2 {
            break;
        }
        ensure!(seed < 20, "only {kinds:?}");
    }
    has_recovered(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    for seed in 0..3 {
        let leader = cluster.leader().await.context("there is a leader")?;
        let (mut nemesis, fault) = begin("transfer", seed, &mut cluster).await?;
        let now = cluster.leader().await;
        ensure!(now != Some(leader), "{fault:?}, but {now:?} leads");
        nemesis.end(&mut cluster).await?;
    }
    has_recovered(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_revisions_are_compacted() -> Result<()> {
    let (_turn, mut cluster) = cluster(3).await?;
    put_some(&cluster, "k", 150).await?;
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0..20 {
        let (mut nemesis, fault) = begin("compact", seed, &mut cluster).await?;
        nemesis.end(&mut cluster).await?;
        let first_compaction = kinds.insert(fault.kind.clone()) && fault.kind == "compact";
        if first_compaction {
            let old = RangeRequest { key: "k/0".into(), revision: 2, ..RangeRequest::default() };
            let answer = cluster.client(0).kv.range(old).await;
            ensure!(answer.is_err_and(|status| status.code() == tonic::Code::OutOfRange), "{fault:?}");
        }
        if kinds.len() == 2 {
            break;
        }
        put_some(&cluster, "k", 110).await?;
    }
    ensure!(kinds.len() == 2, "only {kinds:?}");
    has_all(&cluster, "k", 150).await?;
    has_recovered(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_gets_a_snapshot() -> Result<()> {
    let (_turn, mut cluster) = cluster_for("snapshot").await?;
    put_some(&cluster, "k", 30).await?;
    let (mut nemesis, fault) = begin("snapshot", 1, &mut cluster).await?;
    let revision = cluster.statuses().await[0].1.header.as_ref().map_or(0, |header| header.revision);
    ensure!(revision == 31, "the nemesis changed a key: revision {revision}");
    nemesis.end(&mut cluster).await?;
    let sent = |at: &usize| cluster.member(*at).log().contains("sent database snapshot");
    ensure!(cluster.all().iter().any(sent), "{fault:?}: no member sent a snapshot");
    has_all(&cluster, "k", 30).await?;
    has_recovered(&mut cluster).await
}
