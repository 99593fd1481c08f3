//! The doctor when members fail, with users: a login by password then fails too.

use anyhow::{Result, ensure};
use proto::etcdserverpb::PutRequest;
use serde_json::Value;
use tests::{Cluster, LinkFaults, Shape, eventually, http};

use super::examine;
use crate::program;
use crate::ui::{enable_auth, put_as_root};

/// A cluster with users, and its leader.
async fn with_users(shape: Shape) -> Result<(Cluster, usize)> {
    let mut cluster = Cluster::start(shape.arg("--bcrypt-cost=4")).await?;
    let leader = cluster.leader().await?;
    enable_auth(&cluster.client(leader)).await?;
    Ok((cluster, leader))
}

/// The usual end compares the members without a login.
async fn end(mut cluster: Cluster) -> Result<()> {
    for at in 0..cluster.len() {
        if cluster[at].runs() {
            cluster[at].kill().await?;
        }
    }
    cluster.finish().await
}

/// Waits until the doctor's report at this member passes a check.
async fn until_report(cluster: &Cluster, at: usize, check: impl Fn(&Value, &str) -> bool) -> Result<()> {
    let mut flags = vec!["--user=root:secret".to_owned()];
    if let Some(tls) = &cluster[at].options().tls {
        let files = [("cacert", &tls.ca), ("cert", &tls.cert), ("key", &tls.key)];
        flags.extend(files.map(|(name, path)| format!("--{name}={}", path.display())));
    }
    eventually("the doctor's report", || async {
        let report = examine(&cluster[at].client_url(), &flags)?.report;
        ensure!(check(&report, &report["findings"].to_string()), "{report:#}");
        Ok(())
    })
    .await
}

/// Regression: operators had to compare the logs by hand.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_the_newest_log_also_of_members_that_wait_for_a_majority() -> Result<()> {
    let (mut cluster, leader) = with_users(Shape::new(program(), 5).with_tls()).await?;
    // The survivor is a follower. A leader would send its entries to the lagging member.
    let [lagging, survivor, third, fourth] = cluster.others(&[leader])[..] else {
        unreachable!("five members")
    };
    cluster[lagging].terminate().await?;
    for _ in 0..20 {
        eventually("a put", || async { put_as_root(&cluster.client(survivor), "v".into()).await }).await?;
    }
    for at in [third, fourth, leader] {
        cluster[at].kill().await?;
    }
    cluster[lagging].spawn()?;
    let newest = format!("m{survivor}");
    let names_it = |report: &Value, findings: &str| {
        report["newest_log"] == newest
            && findings.contains(&format!("from {newest} with --force-new-cluster"))
    };
    until_report(&cluster, lagging, names_it).await?;
    cluster[survivor].kill().await?;
    cluster[survivor].spawn()?;
    until_report(&cluster, lagging, names_it).await?;

    // A member that hangs may have the newest log.
    cluster[survivor].pause()?;
    until_report(&cluster, lagging, |report, findings| {
        report["newest_log"].is_null()
            && findings.contains("It hangs")
            && !findings.contains("force-new-cluster")
    })
    .await?;
    end(cluster).await
}

/// Regression: the doctor found no fault, and reported different versions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_gets_no_entries_does_not_serve() -> Result<()> {
    let (cluster, leader) = with_users(Shape::new(program(), 3).with_network()).await?;
    let follower = cluster.others(&[leader])[0];
    cluster.network().set(
        leader,
        follower,
        LinkFaults { drops_large_packets: true, ..LinkFaults::default() },
    );
    put_as_root(&cluster.client(leader), (0..50_000).map(|_| rand::random()).collect()).await?;
    for asked in [leader, follower] {
        until_report(&cluster, asked, |report, findings| {
            let first = &report["findings"][0];
            let is_named = first["severity"] == "fault" && first["member"] == format!("m{follower}");
            is_named && findings.contains("does not serve") && !findings.contains("different versions")
        })
        .await?;
    }
    end(cluster).await
}

/// Regression: reads passed and nobody lagged, so the cluster was healthy although each write failed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_entries_reach_nobody_is_a_fault() -> Result<()> {
    let (cluster, leader) = with_users(Shape::new(program(), 3).with_network()).await?;
    let client = cluster.client(leader);
    let root = client.log_in("root", "secret").await?;
    for follower in cluster.others(&[leader]) {
        cluster.network().set(
            leader,
            follower,
            LinkFaults { drops_large_packets: true, ..LinkFaults::default() },
        );
    }
    let value = (0..50_000).map(|_| rand::random::<u8>()).collect();
    let put = PutRequest { key: "k".into(), value, ..Default::default() };
    client.kv.clone().put(root.request(put)).await.expect_err("no follower gets the entry");
    until_report(&cluster, leader, |_, findings| findings.contains("so the writes of all members fail"))
        .await?;
    end(cluster).await
}

/// The report must be no way around a login, and the member's start must look like etcd's to all other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_gives_only_its_report_and_only_to_root() -> Result<()> {
    let (mut cluster, leader) = with_users(Shape::new(program(), 3)).await?;
    for at in 0..3 {
        cluster[at].terminate().await?;
    }
    cluster[leader].spawn()?;
    let port = cluster[leader].client_port();
    eventually("the report needs a login", || async {
        ensure!(tokio::task::block_in_place(|| http(port, "GET", "/quorate/report"))?.0 == 401);
        Ok(())
    })
    .await?;
    // The second request has the mark of the report, too.
    let early = ["/version", "/version?quorate/report"]
        .map(|path| std::thread::spawn(move || http(port, "GET", path)));
    until_report(&cluster, leader, |report, _| report["newest_log"] == format!("m{leader}")).await?;
    ensure!(early.iter().all(|request| !request.is_finished()), "a request has ended before the start");
    for at in cluster.others(&[leader]) {
        cluster[at].spawn()?;
    }
    for request in early {
        ensure!(tokio::task::block_in_place(|| request.join().expect("no panic"))?.0 == 200);
    }
    end(cluster).await
}
