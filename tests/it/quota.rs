//! The storage quota and its NOSPACE alarm.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, CompactionRequest, DeleteRangeRequest, StatusRequest};
use proto::v3electionpb::CampaignRequest;
use tests::{Client, Cluster, Member, Options, Program, Shape, eventually};
use tonic::Code;

use crate::{program, raw};

const NOSPACE: i32 = 1;
const FULL: &str = "etcdserver: mvcc: database space exceeded";

async fn alarms(client: &Client) -> Result<Vec<AlarmMember>> {
    let get = AlarmRequest { action: 0, member_id: 0, alarm: 0 };
    Ok(client.maintenance.clone().alarm(get).await?.into_inner().alarms)
}

/// Regression test: requests that were refused as too large still counted towards the quota. Many of them raised the
/// alarm in an empty cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_are_too_large_take_no_space() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--quota-backend-bytes=16777216")).await?;
    let client = member.connect().await?;
    let puts: Vec<_> = (0..40)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.put("k", vec![b'x'; 1_900_000]).await })
        })
        .collect();
    for put in puts {
        let refused = put.await?.expect_err("more than a request may have");
        ensure!(refused.code() == Code::InvalidArgument, "{refused}");
    }
    ensure!(alarms(&client).await?.is_empty(), "{:?}", alarms(&client).await?);
    client.put("k", "v").await?;
    Ok(())
}

fn etcdctl(member: &Member, words: &str) -> Result<String> {
    let mut command = Command::new(Program::etcdctl());
    let output = command.args(words.split(' ')).arg("--endpoints").arg(member.client_url()).output()?;
    ensure!(output.status.success(), "{words}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// An operator raises the quota of a full cluster while it runs. The new quota stays after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_can_be_raised_without_a_restart() -> Result<()> {
    let mut member = Member::start_with(Options::new(program()).arg("--quota-backend-bytes=1048576")).await?;
    let client = member.connect().await?;
    let refused = client.put("k", vec![b'x'; 1_400_000]).await.expect_err("more than the quota");
    ensure!(refused.message() == FULL, "{refused}");
    let text = tokio::task::block_in_place(|| {
        etcdctl(&member, "quota set 1GiB")?;
        etcdctl(&member, "alarm disarm")?;
        etcdctl(&member, "quota status")
    })?;
    ensure!(text.contains(" of 1.1 GB in use"), "{text}");
    client.put("k", vec![b'x'; 1_400_000]).await?;
    member.kill().await?;
    member.start_again().await?;
    let status = member.connect().await?.maintenance.status(StatusRequest {}).await?.into_inner();
    ensure!(status.db_size_quota == 1 << 30, "{status:?}");
    Ok(())
}

/// Regression test: the alarm stayed while the member that had raised it was down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_alarm_ends_without_the_member_that_raised_it() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut cluster = Cluster::start(Shape::new(program(), 3).arg("--quota-backend-bytes=1048576")).await?;
    let client = cluster.client(0);
    eventually("the quota is reached", || async {
        let refused = client.put("k", vec![b'x'; 1_400_000]).await.expect_err("more than the quota");
        ensure!(refused.message() == FULL && !alarms(&client).await?.is_empty(), "{refused}");
        Ok(())
    })
    .await?;
    cluster[0].kill().await?;
    // The database is empty. The alarm ends after it has had space for a minute.
    tokio::time::sleep(Duration::from_secs(55)).await;
    let client = cluster.client(1);
    eventually("writes succeed again", || async { Ok(client.put("k", "v").await?) }).await?;
    Ok(())
}

/// Regression test: the names of elections were not limited.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_prefix_refuses_puts_and_campaigns() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let member = Member::start_with(Options::new(program()).arg("--prefix-quotas=/t/*/=1000")).await?;
    let client = member.connect().await?;
    client.put("/t/a/1", [b'x'; 900]).await?;
    let refused = client.put("/t/a/2", [b'x'; 900]).await.expect_err("the prefix is full");
    ensure!(refused.code() == Code::ResourceExhausted && refused.message().contains("/t/a/"), "{refused}");
    client.put("/t/b/1", [b'x'; 900]).await?;
    let campaign = CampaignRequest { name: "/t/a/e".into(), lease: 0, value: vec![b'x'; 900].into() };
    let connection = raw::Connection::open(&member.client_url()).await?;
    let status = connection.begin("/v3electionpb.Election/Campaign", &campaign, &[]).await?.finish().await?;
    ensure!(status.message().contains("/t/a/"), "{status}");
    Ok(())
}

/// Regression test: each member limited only its own clients and its first 1,000 tenants, by sizes that were not current.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_keep_the_limits_of_any_member_exactly() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(Shape::new(program(), 3)).await?;
    cluster[0].options_mut().args.push("--prefix-quotas=/t/*/=10000".to_owned());
    cluster.start_all().await?;
    let is_full =
        |status: &tonic::Status| status.message().contains("would exceed their quota of 10000 bytes");
    for client in cluster.clients() {
        eventually("the member knows the limit", || async {
            ensure!(
                client
                    .put(format!("/t/probe/{}", rand::random::<u64>()), [0; 20_000])
                    .await
                    .is_err_and(|status| is_full(&status))
            );
            Ok(())
        })
        .await?;
    }
    let put =
        async |at: usize, (key, len): (String, usize)| cluster.client(at % 3).put(key, vec![0; len]).await;
    for result in join_all((0..1100).map(|tenant| put(0, (format!("/t/{tenant}/k"), 0)))).await {
        result?;
    }
    // Each of these needs 1,000 bytes.
    let burst = join_all((100..200).map(|at| put(at, (format!("/t/last/{at}"), 989)))).await;
    let stored: Vec<_> = (100..).zip(&burst).filter(|(_, result)| result.is_ok()).map(|(at, _)| at).collect();
    ensure!(
        stored.len() == 10 && burst.iter().all(|result| result.as_ref().err().is_none_or(is_full)),
        "{burst:?}"
    );
    // Kubernetes adds a timestamp to an object before it deletes it.
    let marked = format!("/t/last/{}", stored[0]);
    put(1, (marked.clone(), 1089)).await?;
    let delete = proto::etcdserverpb::DeleteRangeRequest { key: marked.into(), ..Default::default() };
    cluster.client(1).kv.delete_range(delete).await?;
    put(2, ("/t/last/new".to_owned(), 989)).await?;

    cluster[0].terminate().await?;
    cluster[0].options_mut().args.clear();
    cluster[0].start_again().await?;
    eventually("the limit ends with its flag", || async {
        Ok(cluster.client(2).put("/t/last/big", [0; 20_000]).await?)
    })
    .await?;
    cluster.finish().await
}

/// Regression test: a member raised no alarm when writes through other members exceeded its quota.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_through_other_members_raise_the_alarm() -> Result<()> {
    let mut cluster = Cluster::prepare(Shape::new(program(), 3)).await?;
    cluster[0].options_mut().args.push("--quota-backend-bytes=1048576".to_owned());
    for at in 0..3 {
        cluster[at].spawn()?;
    }
    cluster.ready().await?;
    let small = cluster.client(0);
    let large = cluster.client(1);
    eventually("a small put fits", || async { Ok(small.put("k", "v").await?) }).await?;
    ensure!(alarms(&small).await?.is_empty(), "nothing is wrong yet");
    eventually("a large put", || async {
        match large.put("k", vec![b'x'; 1_400_000]).await {
            Err(error) if error.message() != FULL => Err(error.into()),
            _ => Ok(()),
        }
    })
    .await?;
    eventually("an alarm", || async {
        ensure!(!alarms(&large).await?.is_empty(), "there is none");
        Ok(())
    })
    .await?;
    let alarm = AlarmMember { member_id: cluster.id(0).await?, alarm: NOSPACE };
    ensure!(alarms(&large).await? == [alarm], "{:?}", alarms(&large).await?);
    for client in cluster.clients() {
        eventually("a refusal", || async {
            let Err(refused) = client.put("k", "v").await else { bail!("it is taken") };
            ensure!(refused.message() == FULL, "{refused}");
            Ok(())
        })
        .await?;
    }

    // After space was freed and the alarm was disarmed, there is no new alarm.
    let delete = DeleteRangeRequest { key: "k".into(), ..DeleteRangeRequest::default() };
    let revision = eventually("a delete", || async {
        let deleted = large.kv.clone().delete_range(delete.clone()).await?.into_inner();
        Ok(deleted.header.unwrap_or_default().revision)
    })
    .await?;
    let compaction = CompactionRequest { revision, physical: true };
    eventually("a compaction", || async {
        match small.kv.clone().compact(compaction).await {
            Err(error) if !error.message().contains("compacted") => Err(error.into()),
            _ => Ok(()),
        }
    })
    .await?;
    let disarm = AlarmRequest { action: 2, member_id: alarm.member_id, alarm: NOSPACE };
    eventually("no alarm", || async { Ok(small.maintenance.clone().alarm(disarm).await?) }).await?;
    eventually("a put", || async { Ok(small.put("k", "v").await?) }).await?;
    ensure!(alarms(&small).await?.is_empty(), "{:?}", alarms(&small).await?);
    cluster.finish().await
}
