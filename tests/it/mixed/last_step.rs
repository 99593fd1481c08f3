//! After the last step of a move, all members have the same data, and knew that before it.

use anyhow::Context;
use proto::authpb::Permission;
use proto::insight::adoption_client::AdoptionClient;
use proto::insight::{FinishAdoptionRequest, STILL_COMPARING};
use tests::Caller;

use super::refusals::fails_with;
use super::replacing::{ctl, swap};
use super::*;
use crate::archive::archived;
use crate::cluster::move_leader;

/// Replaces some bytes in the database of an etcd, and then that etcd by Quorate.
async fn swap_with_change(member: &mut Member, old: &[u8], new: &[u8]) -> Result<()> {
    member.terminate().await?;
    let path = member.data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&path)?;
    let places: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(old)).collect();
    ensure!(!places.is_empty());
    places.into_iter().for_each(|at| bytes[at..at + new.len()].copy_from_slice(new));
    std::fs::write(path, bytes)?;
    member.change_program(Program::ours())?;
    member.spawn()
}

async fn passes_the_data_check(cluster: &Cluster, rounds: usize) -> Result<()> {
    for round in 1..=rounds {
        eventually("a round of the data check", || async {
            let logs: String = (0..cluster.len()).map(|at| cluster[at].log()).collect();
            ensure!(!logs.contains("stored data"), "the data check has found a difference");
            ensure!(logs.matches("finished a round of the data check").count() >= round);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Regression test: etcd 3.4 gave each member another hash of a password. After the last step, the data check raised CORRUPT.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_hashes_of_a_password_become_equal() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--bcrypt-cost=4")).await?;
    ctl(&cluster[0], "user add old:pw")?;
    for (at, variant) in [b"$2a$", b"$2b$", b"$2y$"].into_iter().enumerate() {
        ctl(&cluster[at], "user get old")?;
        cluster[at].options_mut().args.push("--data-check-interval=1s".into());
        swap_with_change(&mut cluster[at], b"$2a$04$", variant).await?;
        cluster[at].ready().await?;
    }
    eventually("the last step", || async { ctl(&cluster[0], "finish-adoption --yes") }).await?;
    passes_the_data_check(&cluster, 1).await?;
    cluster.finish().await
}

/// Regression test: nothing compared the member that was replaced last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_value_is_noticed_and_keeps_the_way_back_open() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    cluster.client(2).put("price", "GOOD-VALUE").await?;
    for at in 0..2 {
        swap(&mut cluster[at]).await?;
    }
    cluster[2].options_mut().args.push("--feature-gates=InitialCorruptCheck=true".into());
    swap_with_change(&mut cluster[2], b"GOOD-VALUE", b"EVIL").await?;
    fails_with(&mut cluster[2], "found data inconsistency with peers").await?;
    cluster[2].options_mut().args.pop();
    cluster[2].start_again().await?;
    cluster[2].logs("differs from the other voters'").await?;
    let expected =
        format!("different keys: member {:x} {:?} against", cluster.id(2).await?, cluster[2].name());
    eventually("the refusal", || async {
        let refusal = ctl(&cluster[0], "finish-adoption --yes").unwrap_err().to_string();
        ensure!(refusal.contains(&expected), "{refusal}");
        Ok(())
    })
    .await?;
    ensure!((0..3).all(|at| !cluster[at].data_dir().join("member/snap/state/etcd/sealed").exists()));
    cluster.remove(cluster.id(2).await?, 0).await?;
    eventually("the last step", || async { ctl(&cluster[0], "finish-adoption --yes") }).await?;
    cluster.hide_logs();
    Ok(())
}

/// Lets root call a member, with a new login.
async fn as_root(client: &Client) -> Result<(Client, Caller)> {
    Ok((client.clone(), client.log_in("root", "pw").await?))
}

/// Gives roles many permissions, among them several for the same key, and attaches keys to leases.
async fn use_users_and_leases(client: &Client, round: usize) -> Result<()> {
    let (mut client, root) = as_root(client).await?;
    let lease = client
        .lease
        .lease_grant(root.request(pb::LeaseGrantRequest { id: 0, ttl: 3600 }))
        .await?
        .into_inner()
        .id;
    let key = format!("/app{}", round % 7).into();
    let range_end = ["", "/b", "/c"][round % 3].into();
    let perm = Some(Permission { perm_type: (round / 21 % 3) as i32, key, range_end });
    client
        .auth
        .role_grant_permission(root.request(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm }))
        .await?;
    client
        .kv
        .put(root.request(pb::PutRequest {
            key: format!("/app/{round}").into(),
            lease,
            ..Default::default()
        }))
        .await?;
    Ok(())
}

/// `ETCD_UPGRADES` has the programs of etcd 3.4, 3.5 and 3.6.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs three releases of etcd: the stage `releases` runs it"]
async fn a_cluster_that_began_with_etcd_3_4_moves_there_back_and_there_again() -> Result<()> {
    let programs = std::env::var_os("ETCD_UPGRADES").context("ETCD_UPGRADES is not set")?;
    let programs: Vec<_> = std::env::split_paths(&programs).map(|path| Program::at(path, false)).collect();
    let mut cluster =
        Cluster::start(Shape::new(programs[0].clone(), 3).with_tls().arg("--bcrypt-cost=4")).await?;
    let mut auth = cluster.client(0).auth;
    for name in ["root", "app"].map(String::from) {
        auth.user_add(pb::AuthUserAddRequest {
            name: name.clone(),
            password: "pw".into(),
            ..Default::default()
        })
        .await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await?;
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    for round in 0..21 {
        use_users_and_leases(&cluster.client(0), round).await?;
    }
    let clients = cluster.clients();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let load = tokio::spawn(async move {
        let mut written = Vec::new();
        for round in (21..).take_while(|_| !*stopped.borrow()) {
            let done = tokio::time::timeout(
                Duration::from_secs(1),
                use_users_and_leases(&clients[round % 3], round),
            )
            .await;
            written.extend(matches!(done, Ok(Ok(()))).then_some(round));
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        written
    });
    for (program, version) in [(&programs[1], "3.5"), (&programs[2], "3.6")]
        .into_iter()
        .map(|(program, version)| (program.clone(), Some(version)))
        .chain([(Program::ours(), None), (programs[2].clone(), None), (Program::ours(), None)])
    {
        for at in 0..3 {
            cluster[at].terminate().await?;
            cluster[at].options_mut().env.push(("ETCD_DATA_CHECK_INTERVAL".into(), "1s".into()));
            cluster[at].change_program(program.clone())?;
            cluster[at].start_again().await?;
        }
        for at in (0..3).filter(|_| version.is_some()) {
            cluster[at].logs(&format!(r#""cluster-version":"{}""#, version.unwrap())).await?;
        }
    }
    eventually("the last step", || async {
        let (client, root) = as_root(&cluster.client(0)).await?;
        let finished = AdoptionClient::new(client.channel)
            .finish_adoption(root.request(FinishAdoptionRequest { dry_run: false }))
            .await;
        assert!(finished.as_ref().err().is_none_or(|refusal| refusal.message().ends_with(STILL_COMPARING)
            || !refusal.message().contains("different")));
        Ok(finished?)
    })
    .await?;
    passes_the_data_check(&cluster, 3).await?;
    stop.send_replace(true);
    let written = load.await?;
    let (mut client, root) = as_root(&cluster.client(1)).await?;
    println!("{} rounds of writes were acknowledged", written.len());
    ensure!(!written.is_empty() && client.log_in("app", "pw").await.is_ok());
    for round in written {
        let request = pb::RangeRequest { key: format!("/app/{round}").into(), ..Default::default() };
        ensure!(client.kv.range(root.request(request)).await?.get_ref().count == 1, "round {round} is lost");
    }
    client.auth.auth_disable(root.request(pb::AuthDisableRequest {})).await?;
    cluster.finish().await
}

/// Regression test: the leader's damaged hash replaced the two right ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_majority_decides_the_hash_of_a_password() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape.arg("--bcrypt-cost=4")).await?;
    ctl(&cluster[0], "user add root:pw")?;
    ctl(&cluster[0], "user grant-role root root")?;
    swap_with_change(&mut cluster[0], b"$2a$04$", b"$2a$05$").await?;
    cluster[0].ready().await?;
    for at in 1..3 {
        swap(&mut cluster[at]).await?;
    }
    move_leader(&mut cluster, 0).await?;
    eventually("the last step", || async { ctl(&cluster[0], "finish-adoption --yes") }).await?;
    ctl(&cluster[0], "auth enable")?;
    for at in 0..3 {
        eventually("a login", || async { ctl(&cluster[at], "--user=root:pw get k") }).await?;
    }
    cluster.hide_logs();
    Ok(())
}

/// Regression test: the uploads of a follower ended with the step, and a member without its state counted as mixed again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_goes_on_and_a_lost_state_is_repaired() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    let archive = cluster.dir().join("archive");
    std::fs::create_dir(&archive)?;
    for at in 0..3 {
        swap(&mut cluster[at]).await?;
    }
    cluster[1].terminate().await?;
    cluster[1].options_mut().args.push(format!("--archive=file://{}", archive.display()));
    cluster[1].start_again().await?;
    move_leader(&mut cluster, 0).await?;
    let put = async |cluster: &Cluster| {
        eventually("a put", || async { Ok(cluster.client(2).put("k", "").await?.revision) }).await
    };
    let before = archived(&archive, 1, put(&cluster).await?).await?;
    put(&cluster).await?;
    eventually("the last step", || async { ctl(&cluster[0], "finish-adoption --yes") }).await?;
    let after = archived(&archive, 1, put(&cluster).await?).await?;
    ensure!(after.len() == 1 && (&after[0].0, after[0].1) == (&before[0].0, before[0].1), "{after:?}");

    cluster[2].terminate().await?;
    std::fs::remove_dir_all(cluster[2].data_dir().join("member/snap/state"))?;
    crate::damage::request_repair(&cluster[2])?;
    cluster[2].spawn()?;
    put(&cluster).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failure_says_if_the_way_back_is_closed() -> Result<()> {
    let Some(shape) = etcds(3) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    for at in 0..3 {
        swap(&mut cluster[at]).await?;
    }
    move_leader(&mut cluster, 0).await?;
    // Member 2 cannot write its mark.
    let obstacle = cluster[2].data_dir().join("member/snap/state/etcd/sealed");
    std::fs::create_dir_all(obstacle.join("folder"))?;
    eventually("the failure", || async {
        let failure = ctl(&cluster[0], "finish-adoption --yes").err().context("it has finished")?.to_string();
        ensure!(failure.contains("the way back to etcd is closed"), "{failure}");
        Ok(())
    })
    .await?;
    std::fs::remove_dir_all(obstacle)?;
    eventually("the last step", || async { ctl(&cluster[0], "finish-adoption --yes") }).await?;
    cluster.finish().await
}
