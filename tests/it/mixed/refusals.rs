//! The learner stops or refuses with the cause, and etcd goes on.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use prost::Message as _;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::raftpb::{self, Entry, Kind, Message, request::Body};

use super::*;

/// Posts to a peer port as a member of this cluster. Returns the whole response.
pub fn post(to: &Member, cluster_id: u64, path: &str, body: &[u8]) -> Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", to.peer_port()))?;
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: m\r\nConnection: close\r\nX-Etcd-Cluster-ID: {cluster_id:x}\r\n\
         X-Server-Version: 3.7.3\r\nX-Min-Cluster-Version: 3.0.0\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat())?;
    Ok(std::io::read_to_string(stream).unwrap_or_default())
}

pub async fn fails_with(member: &mut Member, text: &str) -> Result<()> {
    let status = member.wait_exit(EXIT_TIME).await?;
    ensure!(
        status.code() == Some(1) && member.log().contains(text),
        "{status}, {text}:\n{}",
        member.log_tail()
    );
    Ok(())
}

/// While etcd is down, the learner gets other data for the first entry of etcd's next term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_etcd_lacks_stops_only_the_learner() -> Result<()> {
    let request = |body| raftpb::Request { header: Some(Default::default()), body }.encode_to_vec();
    let cases = [
        (
            request(Some(Body::Put(pb::PutRequest { key: "x".into(), ..Default::default() }))),
            "differs from etcd's at revision 3",
        ),
        (request(None), "a request that etcd 3.7 does not know"),
    ];
    let run = async |(data, cause): (Vec<u8>, &str)| {
        let Some(shape) = etcds(1) else { return Ok(()) };
        let mut cluster = pair(shape, &[SERVES]).await?;
        let header = cluster.client(1).put("k", "v").await?;
        let pb::StatusResponse { leader, raft_index: index, raft_term: log_term, .. } =
            cluster.client(1).status().await?;
        cluster[0].terminate().await?;
        let term = log_term + 1;
        let commit = index + 1;
        let entries = vec![Entry { kind: 0, term, index: commit, data: data.into(), release: None }];
        let kind = Kind::Append.into();
        let to = header.member_id;
        let from = leader;
        let append = Message { kind, to, from, term, log_term, index, entries, commit, ..Default::default() };
        post(&cluster[1], header.cluster_id, "/raft", &append.encode_to_vec())?;
        cluster[0].start_again().await?;
        let elected = cluster[0].connect().await?.put("k", "v").await?.raft_term;
        // If etcd gets the learner's response before its election, it skips that term. Then the logs differ visibly.
        let differs = cause.starts_with("differs");
        let cause = if differs && elected > term { "log differs from this member's" } else { cause };
        fails_with(&mut cluster[1], cause).await?;
        // The other entries can stop the member before they are on its disk. etcd then sends its own.
        if differs {
            cluster[1].spawn()?;
            fails_with(&mut cluster[1], cause).await?;
        }
        cluster[0].connect().await?.put("k", "no alarm").await?;
        cluster.finish().await
    };
    futures::future::try_join_all(cases.map(run)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_change_nothing() -> Result<()> {
    let Some(shape) = etcds(1) else { return Ok(()) };
    let cluster = pair(shape, &[SERVES]).await?;
    let mut client = cluster.client(1);
    let pb::ResponseHeader { cluster_id, member_id, .. } = client.put("k", "v").await?;
    let snapshot =
        Message { kind: Kind::Snapshot.into(), to: member_id, ..Default::default() }.encode_to_vec();
    let database = std::fs::read(cluster[0].data_dir().join("member/snap/db"))?;
    let cut_off = [&snapshot.len().to_be_bytes(), &snapshot[..], &database[..9000]].concat();
    for (cluster_id, path, body, cause) in [
        (cluster_id ^ 1, "/raft", &[][..], "cluster ID mismatch"),
        (cluster_id, "/raft", &[0xff], "400 Bad Request"),
        (cluster_id, "/raft/snapshot", &[0x7f; 8], "is too large"),
        (cluster_id, "/raft/snapshot", &cut_off, "cut off"),
    ] {
        let response = post(&cluster[1], cluster_id, path, body)?;
        ensure!(response.contains(cause), "{cause}: {response}");
    }

    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
    let put = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    let operations = [Operation::RequestDeleteRange(delete), Operation::RequestPut(put)];
    let success = operations.map(|one| pb::RequestOp { request: Some(one) }).into();
    let id = cluster.id(0).await?;
    for refusal in [
        client.kv.txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap_err(),
        client.maintenance.alarm(pb::AlarmRequest { action: 1, member_id, alarm: 9 }).await.unwrap_err(),
        client.cluster.member_remove(pb::MemberRemoveRequest { id }).await.unwrap_err(),
        client
            .cluster
            .member_update(pb::MemberUpdateRequest { id: member_id, peer_ur_ls: vec!["x".into()] })
            .await
            .unwrap_err(),
    ] {
        ensure!(refusal.message().contains("whose members would crash"), "{refusal}");
    }
    let mut quota = proto::insight::quota_client::QuotaClient::new(client.channel.clone());
    let refusal = quota.set_quota(proto::insight::SetQuotaRequest { bytes: 1 << 30 }).await.unwrap_err();
    ensure!(refusal.message().contains("lacks this feature"), "{refusal}");
    // The key `a`, and a `range_end` that is present but empty.
    let path = "/etcdserverpb.KV/DeleteRange".to_owned();
    crate::undecoded::call(&client, &tests::Caller::nobody(), path, b"\x0a\x01a\x12\x00".to_vec().into())
        .await?;
    ensure!(cluster.client(0).get("k").await?.is_some());
    agrees(&cluster, 1).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfit_releases_are_refused_before_the_first_start() -> Result<()> {
    for (release, is_learner, cause) in [
        ("3.4.37", true, "follows only 3.5, 3.6 and 3.7"),
        ("3.8.0", true, "follows only 3.5, 3.6 and 3.7"),
        ("3.5.9", false, "upgrade all members to 3.5.20"),
    ] {
        let etcd = TcpListener::bind("127.0.0.1:0")?;
        let mut member =
            Member::prepare(Options::new(Program::ours()).arg("--initial-cluster-state=existing"))?;
        let url = format!("http://{}", etcd.local_addr()?);
        let own = member.peer_url();
        member.options_mut().initial_cluster = Some(format!("e={url},m={own}"));
        let members = serde_json::json!([{ "id": 1, "peerURLs": [url] }, { "id": 2, "peerURLs": [own], "isLearner": is_learner }]);
        std::thread::spawn(move || {
            for (stream, body) in etcd.incoming().zip([members, serde_json::json!({ "etcdserver": release })])
            {
                let mut stream = stream.unwrap();
                assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
                write!(stream, "HTTP/1.0 200 OK\r\nX-Etcd-Cluster-ID: 1\r\n\r\n{body}").unwrap();
            }
        });
        member.spawn()?;
        fails_with(&mut member, cause).await?;
        ensure!(!member.data_dir().join("member/quorate-format").exists());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_that_differ_from_etcds_are_named() -> Result<()> {
    let Some(shape) = etcds(1) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    cluster.add_learner(Program::ours(), &["--election-timeout=50000"]).await?;
    cluster[1].options_mut().args.push("--initial-cluster-state=new".to_owned());
    cluster[1].spawn()?;
    fails_with(&mut cluster[1], "the other members run etcd").await?;
    cluster[1].options_mut().args.pop();
    cluster[1].start_again().await?;
    cluster.client(0).lease.lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 70 }).await?;
    cluster[1].logs("70 seconds on the leader, and 75 here").await?;
    cluster.finish().await
}

/// Regression test: one peer with an unknown release stopped all our members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_with_an_unknown_release_is_ignored() -> Result<()> {
    let Some(shape) = etcds(2) else { return Ok(()) };
    let mut cluster = Cluster::start(shape).await?;
    super::replacing::swap(&mut cluster[1]).await?;
    let peer = TcpListener::bind("127.0.0.1:0")?;
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![format!("http://{}", peer.local_addr()?)], is_learner: true };
    std::thread::spawn(move || {
        for mut stream in peer.incoming().flatten() {
            if stream.read(&mut [0; 4096]).is_ok() {
                stream.write_all(b"HTTP/1.0 200 OK\r\nX-Server-Version: 3.8.0\r\n\r\n").ok();
            }
        }
    });
    cluster.client(0).cluster.member_add(request).await?;
    cluster[1].logs("follows only 3.5, 3.6 and 3.7").await?;
    agrees(&cluster, 1).await?;
    cluster.hide_logs();
    Ok(())
}
