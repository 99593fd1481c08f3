//! Downgrades by one minor version, with the requests and responses of etcd.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::downgrade_request::DowngradeAction as Action;
use tests::{Client, Cluster, Member, http};
use tonic::{Code, Response, Status};

use crate::script::{Session, eventually, run_script, three_members};

fn request(action: i32, version: &str) -> pb::DowngradeRequest {
    pb::DowngradeRequest { action, version: version.to_owned() }
}

async fn ask(
    client: &Client,
    action: impl Into<i32>,
    version: &str,
) -> Result<Response<pb::DowngradeResponse>, Status> {
    client.maintenance.clone().downgrade(request(action.into(), version)).await
}

/// The cluster version and the storage version in `/version`.
fn versions(member: &Member, port: u16) -> Result<String> {
    let (_, _, body) = http(port, "GET", "/version")?;
    let rest = body.split_once("\"etcdcluster\"").with_context(|| format!("{}: {body}", member.name()))?;
    Ok(format!("cluster{}", rest.1))
}

/// Waits until both ports of a member show this cluster version and storage version.
async fn wait_for_versions(member: &Member, version: &str) -> Result<String> {
    eventually(&format!("the cluster is {version}"), async || {
        let here = versions(member, member.client_port())?;
        let peers = versions(member, member.peer_port())?;
        let all = here.matches(version).count() == 2 && here == peers;
        Ok(all.then_some(here))
    })
    .await
}

/// Writes the storage version and the state of the downgrade that `Status` returns.
async fn write_status(session: &mut Session) -> Result<()> {
    let status = session.client.status().await?;
    let storage = status.storage_version;
    let downgrade = status.downgrade_info;
    session.write(format!("status: storage {storage:?}, {downgrade:?}"));
    Ok(())
}

async fn write_enabled(session: &mut Session) -> Result<()> {
    let (status, head, body) = http(session.member.peer_port(), "GET", "/downgrade/enabled")?;
    let kind = head.lines().find(|line| line.to_ascii_lowercase().starts_with("content-type:"));
    let kind = kind.unwrap_or_default().to_ascii_lowercase();
    session.write(format!("/downgrade/enabled: {status} {kind} {body}"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_about_downgrades_are_etcds() -> Result<()> {
    run_script("downgrade", include_str!("testdata/downgrade.txt"), &[], async |session: &mut Session| {
        wait_for_versions(&session.member, "3.7.0").await?;
        write_status(session).await?;
        write_enabled(session).await?;
        for version in [
            "3.6",
            "3.6.0",
            "3.6.9",
            "03.6",
            "3.6.0-rc.1",
            "3.5",
            "3.7",
            "3.8",
            "2.6",
            "3",
            "v3.6",
            "",
            "3.6-rc",
        ] {
            let answer = ask(&session.client, Action::Validate, version).await;
            session.write_response(&format!("validate {version:?}"), answer);
        }
        for version in ["3.5.0", "x"] {
            let answer = ask(&session.client, Action::Enable, version).await;
            session.write_response(&format!("enable {version:?}"), answer);
        }
        let answer = ask(&session.client, Action::Cancel, "").await;
        session.write_response("cancel, with nothing to cancel", answer);
        let answer = ask(&session.client, 7, "3.6").await;
        session.write_response("an unknown action", answer);
        write_status(session).await?;

        session.write("-- enabled");
        let answer = ask(&session.client, Action::Enable, "3.6").await;
        session.write_response("enable \"3.6\"", answer);
        let versions = wait_for_versions(&session.member, "3.6.0").await?;
        session.write(versions);
        write_status(session).await?;
        write_enabled(session).await?;
        for version in ["3.6", "3.5"] {
            for action in [Action::Validate, Action::Enable] {
                let answer = ask(&session.client, action, version).await;
                session.write_response(&format!("{action:?} {version:?}"), answer);
            }
        }
        session.client.put("k", "v").await?;

        for kill in [false, true] {
            session.write(format!("-- started again, killed: {kill}"));
            match kill {
                true => session.member.kill().await?,
                false => drop(session.member.terminate().await?),
            }
            session.member.start_again().await?;
            session.client = session.member.connect().await?;
            let versions = wait_for_versions(&session.member, "3.6.0").await?;
            session.write(versions);
            write_status(session).await?;
            write_enabled(session).await?;
            ensure!(session.client.get("k").await?.is_some(), "a key was lost");
        }

        session.write("-- cancelled: the version is 3.7 again");
        let answer = ask(&session.client, Action::Cancel, "").await;
        let answer = answer.map(|answer| Response::new(answer.into_inner().version));
        session.write_response("cancel", answer);
        let versions = wait_for_versions(&session.member, "3.7.0").await?;
        session.write(versions);
        write_status(session).await?;
        write_enabled(session).await
    })
    .await
}

/// The leader ends a downgrade once all members run the target version. The members here never do, so the downgrade
/// stays enabled, although the leader checks every 100 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_reaches_all_members_and_keeps_newer_ones_out() -> Result<()> {
    let mut cluster = Cluster::start(three_members().arg("--downgrade-check-time=100ms")).await?;
    let leader = cluster.leader().await?;
    let follower = cluster.others(&[leader])[0];
    for at in 0..3 {
        wait_for_versions(&cluster[at], "3.7.0").await?;
    }
    eventually("enabled", async || match ask(&cluster.client(follower), Action::Enable, "3.6").await {
        Err(status) if status.code() == Code::Unavailable => Ok(None),
        enabled => Ok(Some(enabled?)),
    })
    .await?;
    let again = ask(&cluster.client(leader), Action::Enable, "3.6.0").await.err().context("twice")?;
    ensure!(
        [Code::FailedPrecondition, Code::InvalidArgument].contains(&again.code()),
        "under way, or, once the cluster has gone down, to the version that it has: {again:?}"
    );
    for at in 0..3 {
        wait_for_versions(&cluster[at], "3.6.0").await?;
        let status = cluster.client(at).status().await?;
        let expected = pb::DowngradeInfo { enabled: true, target_version: "3.6.0".to_owned() };
        ensure!(status.downgrade_info == Some(expected), "{status:?}");
    }

    cluster[leader].kill().await?;
    cluster.leader_among(&cluster.others(&[leader])).await?;
    cluster[leader].start_again().await?;
    let heir = cluster.ready().await?;
    let new = cluster.create_member().await?;
    cluster.add(new, true, heir).await?;
    cluster[new].spawn()?;
    let ended = cluster[new].wait_exit(Duration::from_secs(60)).await?;
    let log = cluster[new].log();
    ensure!(!ended.success() && log.contains("incompatible with current running cluster"), "{ended}: {log}");

    // The server logs an error of a cancel, but does not return it. So this repeats the cancel until it takes effect.
    eventually("cancelled", async || {
        ask(&cluster.client(heir), Action::Cancel, "").await?;
        let downgrade = cluster.client(heir).status().await?.downgrade_info;
        Ok((downgrade == Some(pb::DowngradeInfo::default())).then_some(()))
    })
    .await?;
    cluster[new].start_again().await?;
    cluster.ready().await?;
    for at in 0..4 {
        wait_for_versions(&cluster[at], "3.7.0").await?;
        let status = cluster.client(at).status().await?;
        ensure!(status.downgrade_info == Some(pb::DowngradeInfo::default()), "{status:?}");
    }
    cluster.finish().await
}
