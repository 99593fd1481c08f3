//! Learners that serve clients.

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, stream};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tests::{Cluster, Program, Shape};

use super::{REQUEST_MAX, within};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_serve_current_data_and_hold_up_no_write() -> Result<()> {
    let shape = Shape::new(Program::ours(), 1).arg("--max-learners=2").arg("--strict-reconfig-check=false");
    let mut cluster = Cluster::start(shape.with_tls().without_turn()).await?;
    let mut watches = Vec::new();
    for at in 1..3 {
        cluster.add_learner(Program::ours(), &["--serve-as-learner"]).await?;
        cluster[at].start_again().await?;
        let create = WatchCreateRequest { key: "key".into(), start_revision: 1, ..Default::default() };
        let requests =
            stream::iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
        watches.push(cluster.client(at).watch.watch(requests.chain(stream::pending())).await?.into_inner());
    }
    (1..3).try_for_each(|at| cluster[at].pause())?;
    // More than the buffers of their connections.
    for _ in 0..20 {
        cluster.client(0).put("large", vec![7; 1 << 20]).await?;
    }
    let revision = cluster.client(0).put("key", "new").await?.revision;
    for (at, mut watch) in (1..).zip(watches) {
        cluster[at].resume()?;
        let read =
            tests::eventually("an answer", || async { Ok(cluster.client(at).get("key").await?) }).await?;
        ensure!(read.context("a stale read")?.mod_revision == revision);
        ensure!(within(REQUEST_MAX, watch.message()).await?.context("a response")?.created);
        ensure!(within(REQUEST_MAX, watch.message()).await?.context("a response")?.events.len() == 1);
    }
    cluster.finish().await
}
