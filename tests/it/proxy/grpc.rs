//! `etcd grpc-proxy`: forwards gRPC calls, and shares watches and renewals of leases.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tests::{
    Authority, Caller, Client, Cluster, Member, Options, Program, Shape, eventually, free_port, http,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{Proxy, pairs, run, start, text};
use crate::program;

/// A watch stream, with the sender of its requests.
struct Watch {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

/// The request to watch all keys that begin with `k`.
fn create(start_revision: i64) -> RequestUnion {
    let key = "k".into();
    let range_end = "l".into();
    RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        ..Default::default()
    })
}

impl Watch {
    /// Opens a stream with one watch. Returns also the response to its request.
    async fn open(client: &Client, start_revision: i64) -> Result<(Watch, pb::WatchResponse)> {
        let (requests, receiver) = mpsc::channel(4);
        // etcd's proxy responds only after the first request.
        requests.send(pb::WatchRequest { request_union: Some(create(start_revision)) }).await?;
        let responses = client.watch.clone().watch(ReceiverStream::new(receiver)).await?.into_inner();
        let mut watch = Watch { requests, responses };
        let created = watch.next().await?;
        Ok((watch, created))
    }

    async fn send(&self, request: RequestUnion) -> Result<()> {
        Ok(self.requests.send(pb::WatchRequest { request_union: Some(request) }).await?)
    }

    async fn next(&mut self) -> Result<pb::WatchResponse> {
        self.responses.message().await?.context("the stream ended")
    }

    /// The keys, values and revisions of the next events.
    async fn events(&mut self, count: usize) -> Result<Vec<String>> {
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await?;
            events.extend(response.events.into_iter().map(|event| {
                let kv = event.kv.unwrap_or_default();
                format!("{} {:?}={:?} at {}", event.r#type, kv.key, kv.value, kv.mod_revision)
            }));
        }
        Ok(events)
    }
}

/// A response without its header, or the text of the error. The codes of errors differ: etcd's proxy replaces some.
fn shown<T: std::fmt::Debug>(response: Result<tonic::Response<T>, Status>) -> String {
    match response {
        Ok(response) => {
            let text = format!("{:?}", response.into_inner());
            // The header is the first field of all responses, and this the last one in it.
            let (_ids, rest) = text.split_once("raft_term: ").expect("a header");
            rest.trim_start_matches(char::is_numeric).to_owned()
        }
        Err(status) => status.message().to_owned(),
    }
}

fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

/// Puts `k2` if `k1` exists, and otherwise deletes it.
fn txn() -> pb::TxnRequest {
    let exists = pb::Compare {
        key: "k1".into(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    };
    let delete = pb::DeleteRangeRequest { key: "k2".into(), ..Default::default() };
    pb::TxnRequest {
        compare: vec![exists],
        success: vec![pb::RequestOp { request: Some(Request::RequestPut(put("k2", "txn"))) }],
        failure: vec![pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }],
    }
}

/// Calls most kinds of methods, and returns their responses.
async fn responses(client: &mut Client) -> Result<Vec<String>> {
    let mut shown_responses = Vec::new();
    let mut add = |response: String| shown_responses.push(response);
    let all = || pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    add(shown(client.kv.put(put("k1", "one")).await));
    add(shown(client.kv.put(pb::PutRequest { prev_kv: true, ..put("k1", "two") }).await));
    add(shown(client.kv.put(put("", "no key")).await));
    add(shown(client.kv.txn(txn()).await));
    add(shown(client.kv.range(all()).await));
    add(shown(client.kv.range(pb::RangeRequest { revision: 99, ..all() }).await));
    add(shown(client.kv.range(pb::RangeRequest { serializable: true, limit: 1, ..all() }).await));
    add(shown(client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 1000, id: 7 }).await));
    add(shown(client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 1000, id: 7 }).await));
    add(shown(client.kv.put(pb::PutRequest { lease: 7, ..put("k3", "leased") }).await));
    // etcd's proxy responds only while the client can send more.
    let renewals = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 }).chain(tokio_stream::pending());
    let mut renewed = client.lease.lease_keep_alive(renewals).await?.into_inner();
    let renewed = renewed.message().await?.context("a response to the renewal")?;
    add(format!("lease {} has {} s", renewed.id, renewed.ttl));
    let lease =
        client.lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true }).await?.into_inner();
    add(format!("{:?}", lease.keys));
    add(shown(client.lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await));
    add(shown(client.lease.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await));
    add(shown(client.cluster.member_remove(pb::MemberRemoveRequest { id: 1 }).await));
    add(shown(client.auth.user_get(pb::AuthUserGetRequest { name: "nobody".to_owned() }).await));
    let (mut watch, created) = Watch::open(client, 2).await?;
    add(format!("watch {}", created.watch_id));
    watch.events(5).await?.into_iter().for_each(&mut add);
    watch.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await?;
    add(format!("canceled: {}", watch.next().await?.canceled));
    add(shown(client.kv.compact(pb::CompactionRequest { revision: 4, physical: false }).await));
    add(shown(client.kv.range(pb::RangeRequest { revision: 2, ..all() }).await));
    watch.send(create(2)).await?;
    ensure!(watch.next().await?.created, "no response to the second watch");
    add(format!("compacted at {}", watch.next().await?.compact_revision));
    Ok(shown_responses)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_answered_as_through_etcds_proxy() -> Result<()> {
    let member = Member::start(program()).await?;
    let direct = responses(&mut member.connect().await?).await?;
    let with_namespace = ((program(), program()), "--namespace=n/");
    for (pair, flag) in pairs().into_iter().map(|pair| (pair, "--namespace=")).chain([with_namespace]) {
        let name = format!("{} in front of {}", pair.0.path().display(), pair.1.path().display());
        let (proxy, _member) = start(pair, "grpc-proxy", &[flag]).await?;
        assert_eq!(responses(&mut proxy.connect().await?).await?, direct, "{name} {flag}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_namespace_holds_for_locks_and_elections() -> Result<()> {
    let (proxy, member) = start((program(), program()), "grpc-proxy", &["--namespace=n/"]).await?;
    let mut client = proxy.connect().await?;
    let direct = member.connect().await?;
    client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 1000, id: 7 }).await?;
    let mut locks = LockClient::new(client.channel.clone());
    let held = locks.lock(LockRequest { name: "lock".into(), lease: 7 }).await?.into_inner();
    assert_eq!(held.key, "lock/7");
    assert!(client.get("lock/7").await?.is_some() && direct.get("n/lock/7").await?.is_some());
    locks.unlock(UnlockRequest { key: held.key }).await?;
    assert!(direct.get("n/lock/7").await?.is_none());
    let mut elections = ElectionClient::new(client.channel.clone());
    let campaign = CampaignRequest { name: "e".into(), lease: 7, value: "v".into() };
    let leader = elections.campaign(campaign).await?.into_inner().leader.context("a leader")?;
    assert_eq!((&leader.name[..], &leader.key[..]), (&b"e"[..], &b"e/7"[..]));
    assert!(direct.get("n/e/7").await?.is_some());
    let mut observed = elections.observe(LeaderRequest { name: "e".into() }).await?.into_inner();
    assert_eq!(observed.message().await?.and_then(|leader| leader.kv).context("a leader")?.key, "e/7");
    Ok(())
}

/// Waits until there is this number of watches on a member.
async fn wait_for_watches(member: &Member, count: usize) -> Result<()> {
    eventually(&format!("{count} watches"), || async {
        let (_, _, metrics) = http(member.client_port(), "GET", "/metrics")?;
        let watches =
            metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
        ensure!(watches == Some(&count.to_string()), "{watches:?}");
        Ok(())
    })
    .await
}

/// Regression: the proxy kept a watch open after its `grpc-timeout`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_at_its_deadline() -> Result<()> {
    let (proxy, mut member) = start((program(), program()), "grpc-proxy", &[]).await?;
    let client = proxy.connect().await?;
    let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(create(0)) });
    let mut request = tonic::Request::new(requests.chain(tokio_stream::pending()));
    request.set_timeout(std::time::Duration::from_secs(3));
    let mut responses = client.watch.clone().watch(request).await?.into_inner();
    ensure!(responses.message().await?.is_some_and(|response| response.created));
    let end = tokio::time::timeout(std::time::Duration::from_secs(60), responses.message()).await?;
    assert_eq!(end.expect_err("the deadline").code(), tonic::Code::DeadlineExceeded);
    member.terminate().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_watches_share_one_on_the_member() -> Result<()> {
    let (proxy, mut member) = start((program(), program()), "grpc-proxy", &[]).await?;
    let client = proxy.connect().await?;
    client.put("k0", "before").await?;
    let mut watches = Vec::new();
    for start_revision in [0, 0, 3, 0] {
        let (watch, created) = Watch::open(&client, start_revision).await?;
        assert_eq!((created.watch_id, created.header.context("a header")?.revision), (0, 2));
        watches.push(watch);
    }
    wait_for_watches(&member, 1).await?;
    let (_, _, metrics) = http(proxy.port, "GET", "/proxy/metrics")?;
    assert!(metrics.contains("etcd_grpc_proxy_watchers_coalescing_total 3"), "{metrics}");
    // One that needs old events does not delay the others.
    let (mut late, _) = Watch::open(&client, 2).await?;
    assert_eq!(late.events(1).await?, ["0 b\"k0\"=b\"before\" at 2"]);
    wait_for_watches(&member, 1).await?;
    watches.push(late);

    // The watches continue when the member is back, and miss nothing.
    client.put("k1", "one").await?;
    member.kill().await?;
    member.start_again().await?;
    member.connect().await?.put("k2", "two").await?;
    for watch in &mut watches {
        assert_eq!(watch.events(2).await?, ["0 b\"k1\"=b\"one\" at 3", "0 b\"k2\"=b\"two\" at 4"]);
    }
    // Each stream can ask for its progress.
    watches[0].send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await?;
    let progress = watches[0].next().await?;
    assert_eq!((progress.watch_id, progress.header.context("a header")?.revision), (0, 4));
    drop(watches);
    wait_for_watches(&member, 0).await
}

/// A renewal waited for a member that did not answer, and all later renewals of the lease waited for this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_member_does_not_block_renewals() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(program(), 3)).await?;
    let endpoints = cluster.endpoints().join(",");
    let proxy = Proxy::start(&program(), "grpc-proxy", &endpoints, &[]).await?;
    let client = proxy.connect().await?;
    let grant = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = client.lease.clone().lease_grant(grant).await?.into_inner().id;
    let leader = cluster.leader().await?;
    let silent = cluster.others(&[leader])[0];
    cluster[silent].pause()?;
    // Requests go to the members in turn.
    for _ in 0..3 {
        let request = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: lease }]);
        let mut responses = client.lease.clone().lease_keep_alive(request).await?.into_inner();
        let response = responses.message().await?.context("a response")?;
        ensure!(response.ttl == 600, "{response:?}");
    }
    cluster[silent].resume()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registered_proxies_are_the_members_for_clients() -> Result<()> {
    let member = Member::start(program()).await?;
    let mut programs = vec![program(), program()];
    programs.extend(Program::etcd_or_skip());
    let mut proxies = Vec::new();
    let mut addresses = Vec::new();
    for program in programs {
        let flags = ["--resolver-prefix=proxies", "--resolver-ttl=60"];
        let proxy = Proxy::start(&program, "grpc-proxy", &member.client_url(), &flags).await?;
        addresses.push(format!("127.0.0.1:{}", proxy.port));
        proxies.push(proxy);
    }
    addresses.sort();
    for proxy in &proxies {
        let client = proxy.connect().await?;
        eventually("all proxies", || async {
            let members = client.members(true).await?.members;
            let mut urls: Vec<_> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
            urls.sort();
            ensure!(urls == addresses, "{urls:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_can_use_tls_and_tokens_pass() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let tls = authority.issue("server")?;
    let nameless = authority.issue("")?;
    let mut options = Options::new(program()).arg("--bcrypt-cost=4");
    options.tls = Some(tls.clone());
    let member = Member::start_with(options).await?;
    let files =
        [&tls.cert, &tls.key, &tls.ca, &nameless.cert, &nameless.key, &nameless.ca].map(|path| text(path));
    let names = ["--cert-file", "--key-file", "--trusted-ca-file", "--cert", "--key", "--cacert"];
    let mut flags: Vec<&str> = names.iter().zip(&files).flat_map(|(name, file)| [*name, file]).collect();
    let metrics = format!("http://127.0.0.1:{}", free_port());
    flags.extend(["--metrics-addr", &metrics]);
    let proxy = Proxy::start(&program(), "grpc-proxy", &member.client_url(), &flags).await?;
    // The member could take all clients for the user with this name.
    let named = run(&program(), &format!("grpc-proxy start --cert {} --key {}", files[0], files[1]))?;
    assert!(
        String::from_utf8_lossy(&named.stderr).contains("cert has non empty Common Name (server)"),
        "{named:?}"
    );
    let mut client = Client::connect(&format!("https://localhost:{}", proxy.port), Some(&tls)).await?;
    client.put("k", "v").await?;
    let port = metrics.rsplit(':').next().context("a port")?.parse()?;
    assert_eq!(http(port, "GET", "/health")?.2, r#"{"health":"true","reason":""}"#);
    assert_eq!(http(port, "GET", "/nothing")?.0, 404);

    let name = "root".to_owned();
    let password = "secret".to_owned();
    client
        .auth
        .user_add(pb::AuthUserAddRequest { name: name.clone(), password, ..Default::default() })
        .await?;
    client.auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    client.auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let root = client.log_in("root", "secret").await?;
    let request = || pb::RangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(client.kv.range(root.request(request())).await?.into_inner().count, 1);
    let refused = client.kv.range(Caller::nobody().request(request())).await.expect_err("no token");
    assert_eq!(refused.message(), "etcdserver: user name is empty");
    assert_eq!(http(port, "GET", "/health")?.2, r#"{"health":"true","reason":""}"#, "the proxy has no login");
    Ok(())
}

/// Regression: the proxy could not list the members, and cancelled watches whose token had ended with a member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_and_watches_survive_with_users() -> Result<()> {
    let options = Options::new(program()).arg("--bcrypt-cost=4");
    let mut member = Member::start_with(options).await?;
    let root = crate::calls::enable_auth(&member.connect().await?).await?;
    let by_name = format!("http://localhost:{}", member.client_port());
    let flags = ["--endpoints-auto-sync-interval=100ms", "--namespace=n/"];
    let proxy = Proxy::start(&program(), "grpc-proxy", &by_name, &flags).await?;
    let mut client = proxy.connect().await?;
    client.kv.put(root.request(put("k", "v"))).await?;
    proxy.wait_for("updated the endpoints").await?;
    let url = format!("http://127.0.0.1:{}", proxy.port);
    let sample = crate::raw::call(&url, "/quorate.Insight/Sample", &(), &[]).await?;
    assert_eq!(sample.code(), tonic::Code::Unimplemented, "it would show other namespaces");

    let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(create(0)) });
    let mut responses = client.watch.watch(root.request(requests)).await?.into_inner();
    ensure!(responses.message().await?.is_some_and(|response| !response.canceled));
    member.terminate().await?;
    member.start_again().await?;
    let ended = responses.message().await.expect_err("a client opens a new stream after this error");
    assert_eq!(ended.code(), tonic::Code::Unavailable);
    Ok(())
}
