//! Basic functions of a single member: start and stop, status, quota, automatic compaction.

use std::os::unix::process::ExitStatusExt;

use anyhow::Result;
use proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, MemberListRequest, StatusRequest,
};
use tests::{Member, Options};
use tonic::Code;

use crate::program;

/// Regression: the member left a core file, with stored values in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sigquit_ends_a_member_with_a_status() -> Result<()> {
    let mut member = Member::start(program()).await?;
    member.signal(rustix::process::Signal::QUIT)?;
    assert_eq!(member.wait_exit(std::time::Duration::from_secs(60)).await?.code(), Some(2));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_sigterm_and_sigkill() -> Result<()> {
    let mut member = Member::start(program()).await?;
    let first = member.connect().await?.put("a", "1").await?;
    assert_eq!(first.revision, 2, "the first write of an empty store is revision 2");
    let status = member.terminate().await?;
    assert_eq!(status.signal(), Some(15), "a member that was told to stop ends by that signal, as etcd does");
    member.start_again().await?;
    let second = member.connect().await?.put("b", "2").await?;
    assert_eq!((second.revision, second.cluster_id), (3, first.cluster_id));
    assert_eq!(second.member_id, first.member_id);
    member.kill().await?;
    member.start_again().await?;
    let client = member.connect().await?;
    for (key, value) in [("a", "1"), ("b", "2")] {
        assert_eq!(client.get(key).await?.expect("a key that was acknowledged").value, value);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_list_and_status_describe_a_single_member() -> Result<()> {
    let member = Member::start(program()).await?;
    let client = member.connect().await?;
    let members =
        client.cluster.clone().member_list(MemberListRequest { linearizable: true }).await?.into_inner();
    let [only] = &members.members[..] else { panic!("one member is {:?}", members.members) };
    assert_eq!(only.name, "m");
    assert_eq!(only.client_ur_ls, [member.client_url()]);
    let status = client.maintenance.clone().status(StatusRequest {}).await?.into_inner();
    assert_eq!(status.leader, only.id);
    assert!(status.version.starts_with("3.7."), "{}", status.version);
    assert!(status.db_size >= status.db_size_in_use && status.db_size_in_use > 0, "{status:?}");
    Ok(())
}

/// The member refuses writes when the quota is exceeded. It accepts them again after space was freed and the alarm was
/// disarmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_stops_writers_until_space_is_freed() -> Result<()> {
    let member = Member::start_with(Options::new(program()).arg("--quota-backend-bytes=16777216")).await?;
    let client = member.connect().await?;
    let value = vec![b'x'; 512 * 1024];
    let mut last = 0;
    let refused = loop {
        match client.put("same", value.clone()).await {
            Ok(header) => last = header.revision,
            Err(status) => break status,
        }
        assert!(last < 1_000, "16 MiB hold less than {last} half MiB");
    };
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    let get = AlarmRequest { action: 0, member_id: 0, alarm: 0 };
    let alarms = client.maintenance.clone().alarm(get).await?.into_inner().alarms;
    let [alarm] = &alarms[..] else { panic!("the alarm is {alarms:?}") };
    assert_eq!(alarm.alarm, 1);
    assert_eq!(client.get("same").await?.expect("reads go on").value.len(), value.len());

    client.kv.clone().compact(CompactionRequest { revision: last, physical: true }).await?;
    client.maintenance.clone().defragment(DefragmentRequest {}).await?;
    let disarm = AlarmRequest { action: 2, member_id: alarm.member_id, alarm: 1 };
    for attempt in 0.. {
        client.maintenance.clone().alarm(disarm).await?;
        match client.put("other", "1").await {
            Ok(_) => break,
            // The freed space may be available only after a moment.
            Err(status) => assert!(attempt < 200, "still refused: {status}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Regression: the response came at once, so a script that then looked at the disk still saw the old files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_defragmentation_has_ended_when_its_response_arrives() -> Result<()> {
    let member = Member::start(program()).await?;
    let mut client = member.connect().await?;
    for round in 1..=3 {
        for number in 0..20 {
            client.put(format!("k{number}"), vec![b'x'; 512 * 1024]).await?;
        }
        client.maintenance.defragment(DefragmentRequest {}).await?;
        assert_eq!(member.metric("etcd_disk_backend_defrag_duration_seconds_count")?, f64::from(round));
    }
    Ok(())
}

/// The member itself compacts revisions that are older than the retention time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_compaction_removes_old_revisions() -> Result<()> {
    let options =
        Options::new(program()).arg("--auto-compaction-mode=periodic").arg("--auto-compaction-retention=1s");
    let member = Member::start_with(options).await?;
    let client = member.connect().await?;
    for attempt in 0.. {
        client.put("a", attempt.to_string()).await?;
        let past = proto::etcdserverpb::RangeRequest { key: "a".into(), revision: 2, ..Default::default() };
        match client.kv.clone().range(past).await {
            Ok(_) => assert!(attempt < 300, "nothing was compacted in 30 s"),
            Err(status) => {
                assert_eq!(status.message(), "etcdserver: mvcc: required revision has been compacted");
                return Ok(());
            }
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Regression test: a request with more than 16 KB of metadata failed. Proxies add metadata, and tokens are long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_may_have_64_kib_of_metadata() -> Result<()> {
    let member = Member::start(program()).await?;
    let mut request = tonic::Request::new(StatusRequest {});
    for number in 0..8 {
        let name = tonic::metadata::AsciiMetadataKey::from_bytes(format!("x-much-{number}").as_bytes())?;
        request.metadata_mut().insert(name, "x".repeat(8 << 10).parse()?);
    }
    member.connect().await?.maintenance.clone().status(request).await?;
    Ok(())
}
