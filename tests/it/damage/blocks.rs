//! Damage in a member of a cluster is found in each kind of block, and is never reported as something else.

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tests::{Options, eventually, files};
use tonic::Code;

use super::rules::{ours, three_with};
use super::tables::{self, Block};
use super::writes::{PREFIX, Writes};
use super::{FINDING, REPAIRED, defragment, ends_with};
use crate::cluster::divergence::set_check_interval;
use crate::doctor::examine;
use crate::mutant::rules;

/// Regression: no check read the filters. So nobody noticed the damage until all members had restarted.
async fn a_damaged_filter_is_found_without_a_read(options: Options) -> Result<()> {
    let mut cluster = three_with(options, "--max-repairs-per-day=3").await?;
    let mut writes = Writes::default();
    writes.put(&cluster.client(0), 0..300).await?;
    writes.are_served_by(&cluster.client(2)).await?;
    defragment(&cluster[2]).await?;
    cluster[2].terminate().await?;
    set_check_interval(&mut cluster[2], "1s");
    cluster[2].start_again().await?;
    tables::flip(&cluster[2].data_dir(), "idx", Block::Filter)?;
    cluster[2].logs(FINDING).await?;
    cluster[2].logs(REPAIRED).await?;
    writes.put(&cluster.client(2), 0..300).await?;
    writes.are_served_by(&cluster.client(2)).await?;
    cluster.finish().await
}

rules! {
    VerifyFilters: a_damaged_filter_is_found_without_a_read,
}

/// Regression: RocksDB refused all writes after the failed merge, and the member ended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_merge_meets_a_damaged_block_repairs_itself_without_a_restart() -> Result<()> {
    let mut cluster = three_with(ours().arg("--db-marker=text"), "--max-repairs-per-day=3").await?;
    let mut writes = Writes::default();
    // Each stop flushes a file of the index. The eighth one begins a merge of all.
    for turn in 0..7 {
        writes.put(&cluster.client(2), 0..300).await?;
        cluster[2].terminate().await?;
        if turn == 6 {
            tables::flip(&cluster[2].data_dir(), "idx", Block::Data)?;
        }
        cluster[2].start_again().await?;
    }
    let client = cluster.client(0);
    eventually("the repair", || async {
        crate::cluster::catch_up::fill(std::slice::from_ref(&client), 0, 500, 10).await?;
        client.put("zz", "").await?;
        ensure!(cluster[2].log().contains(REPAIRED), "{}", cluster[2].log_tail());
        Ok(())
    })
    .await?;
    eventually("it serves", || async { writes.are_served_by(&cluster.client(2)).await }).await?;
    cluster.finish().await
}

/// Regression: the watcher heard that its revision was compacted, so it gave up events that the other members had.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_is_sent_to_another_member() -> Result<()> {
    let mut cluster = three_with(ours(), "--max-repairs-per-day=0").await?;
    Writes::default().put(&cluster.client(2), 0..300).await?;
    cluster[2].terminate().await?;
    tables::flip(&cluster[2].data_dir(), "rev", Block::Data)?;
    cluster[2].start_again().await?;
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: "l".into(),
        start_revision: 1,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = cluster.client(2).watch.watch(requests).await?.into_inner();
    loop {
        match responses.next().await.context("the stream ends without an error")? {
            Ok(response) => ensure!(response.created && !response.canceled, "{response:?}"),
            // The fence also closes the connection. gRPC's libraries report that as `Unavailable`, but tonic does not.
            Err(status) if std::error::Error::source(&status).is_some() => break,
            Err(status) => break ensure!(status.code() == Code::Unavailable, "{status}"),
        }
    }
    cluster.hide_logs();
    Ok(())
}

/// To heal by itself would be unsafe: the two have forgotten their votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_followers_on_old_images_name_the_step_that_works() -> Result<()> {
    const STEP: &str = "--force-new-cluster";
    let mut cluster = three_with(ours(), "--election-timeout=5000").await?;
    let mut writes = Writes::default();
    for at in [1, 2] {
        cluster[at].terminate().await?;
        files::copy(&cluster[at].data_dir(), &cluster[at].dir().join("image"))?;
        cluster[at].start_again().await?;
    }
    writes.put(&cluster.client(0), 0..50).await?;
    for at in [1, 2] {
        writes.are_served_by(&cluster.client(at)).await?;
    }
    for at in [1, 2] {
        cluster[at].kill().await?;
        files::copy(&cluster[at].dir().join("image"), &cluster[at].data_dir())?;
    }
    for at in [1, 2] {
        cluster[at].spawn()?;
        ends_with(&mut cluster[at], STEP).await?;
    }
    eventually("the doctor's advice", || async {
        let report = examine(&cluster.endpoints().join(","), &[])?.report.to_string();
        ensure!(report.contains(STEP), "{report}");
        Ok(())
    })
    .await?;
    cluster[0].terminate().await?;
    cluster[0].options_mut().args.push(STEP.into());
    cluster[0].start_again().await?;
    writes.put(&cluster.client(0), 50..60).await?;
    cluster.hide_logs();
    writes.are_served_by(&cluster.client(0)).await
}
