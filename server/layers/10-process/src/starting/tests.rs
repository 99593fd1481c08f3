//! Starts from real flags, against the peer port of a made-up cluster.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::pin::Pin;

use datadir::url::Url;
use datadir::{Identity, Places};
use net::listen::Listener;
use net::timed::Limits;
use node::peers::service::PeerService;
use proto::etcdserverpb as pb;
use proto::peer::peer_server::PeerServer;
use raft::transport::http::Cluster;
use raft::transport::listen::{DeferredService, serve};
use start::{Peer, Vacancy};
use tokio::sync::watch::Sender;

use super::*;

const OWN: &str = "http://127.0.0.1:1";

fn config(line: &str) -> Config {
    let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    config::load(&args, &BTreeMap::new()).expect(line)
}

/// Starts on a missing directory. After a refusal, that must still be missing.
async fn start(line: &str) -> Result<Founding, String> {
    let root = tempfile::tempdir().unwrap();
    let dir = DataDir::lock(Places::in_data_dir(&root.path().join("data"))).unwrap();
    let ready = until_ready(&config(line), &dir, &Dialer::default(), &PeerHttp::default()).await;
    drop(dir);
    assert_eq!(root.path().join("data").exists(), ready.is_ok(), "{line}");
    ready.map(|ready| ready.founding).map_err(|error| format!("{error:#}"))
}

#[tokio::test]
async fn a_new_cluster_has_etcds_ids() {
    let founding = start("").await.unwrap();
    assert_eq!(founding.identity.member_id, 0x8e9e_05c5_2164_694d);
    assert_eq!(founding.founders[0].name, "default");
    let founding = start("--name=a --initial-advertise-peer-urls=http://127.0.0.1:23800").await.unwrap();
    let expected = Identity { cluster_id: 0x0482_76a8_f75b_6a87, member_id: 0x2e12_59d4_15f2_a040 };
    assert_eq!(founding.identity, expected);
}

/// Each member computes the ids by itself.
#[tokio::test]
async fn all_members_compute_the_same_ids() {
    let all = "a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3";
    let mut foundings = Vec::new();
    for (name, port) in [("a", 1), ("b", 2), ("c", 3)] {
        let line = format!(
            "--name={name} --initial-cluster={all} --initial-advertise-peer-urls=http://127.0.0.1:{port}"
        );
        foundings.push(start(&line).await.unwrap());
    }
    assert_eq!(foundings[0].founders, foundings[1].founders);
    assert_eq!(foundings[0].identity.cluster_id, foundings[2].identity.cluster_id);
    assert_ne!(foundings[0].identity.member_id, foundings[2].identity.member_id);
}

#[tokio::test]
async fn wrong_flags_are_refused() {
    for (line, text) in [
        (
            "--name=b --initial-cluster=a=http://127.0.0.1:1",
            "couldn't find local name \"b\" in the initial cluster configuration",
        ),
        (
            "--name=a --initial-cluster=a=http://127.0.0.1:1",
            "--initial-cluster has a=http://127.0.0.1:1 but missing from --initial-advertise-peer-urls=http://localhost:2380 (resolved urls: \"http://localhost:2380\" != \"http://127.0.0.1:1\")",
        ),
        (
            "--name=a --initial-cluster=a=http://127.0.0.1:1 --initial-advertise-peer-urls=http://127.0.0.1:1,http://127.0.0.1:2",
            "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from --initial-cluster=a=http://127.0.0.1:1",
        ),
        (
            "--initial-cluster=default=http://localhost:2380,b=http://localhost:2380",
            "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url",
        ),
        (
            "--initial-cluster-state=existing --initial-cluster=default=http://localhost:2380,b=http://127.0.0.1:2",
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; the warnings above name the causes; if all members have lost their data, see /usr/share/quorate/server/docs/runbooks.md#no-member-runs; a new cluster needs --initial-cluster-state=new",
        ),
        (
            "--initial-cluster-state=existing",
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; the warnings above name the causes; if all members have lost their data, see /usr/share/quorate/server/docs/runbooks.md#no-member-runs; a new cluster needs --initial-cluster-state=new",
        ),
    ] {
        assert_eq!(start(line).await.unwrap_err(), text, "{line}");
    }
}

/// A cluster with these members, for the peer port.
struct TestCluster {
    members: Vec<pb::Member>,
    is_downgrading: bool,
}

impl Cluster for TestCluster {
    fn id(&self) -> u64 {
        0xc1
    }
    fn members(&self) -> Vec<pb::Member> {
        self.members.clone()
    }
    fn version(&self) -> Option<String> {
        Some("3.7.0".to_owned())
    }
    fn storage_version(&self) -> Option<String> {
        self.version()
    }
    fn downgrade_enabled(&self) -> Pin<Box<dyn Future<Output = Result<bool, String>> + Send + '_>> {
        Box::pin(async { Ok(self.is_downgrading) })
    }
}

fn member(id: u64, url: &str, started: bool) -> pb::Member {
    pb::Member {
        id,
        name: if started { "m".to_owned() } else { String::new() },
        peer_ur_ls: vec![url.to_owned()],
        client_ur_ls: if started { vec!["http://127.0.0.1:9".to_owned()] } else { Vec::new() },
        is_learner: false,
    }
}

/// Opens a peer port. Returns its URL. The port closes when the sender is dropped.
fn peer_port(http: &PeerHttp) -> (String, Sender<bool>) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let (stop, stopping) = tokio::sync::watch::channel(false);
    let sockets = vec![(Listener::Tcp(socket), Url::parse(&url).unwrap())];
    let service = DeferredService::<PeerServer<PeerService>>::default();
    serve(sockets, None, &service, http.clone(), Limits::new(&config("")), stopping).unwrap();
    (url, stop)
}

async fn join(is_downgrading: bool) -> Result<Founding, String> {
    let http = PeerHttp::default();
    let (url, _stop) = peer_port(&http);
    http.set(TestCluster { members: vec![member(7, &url, true), member(8, OWN, false)], is_downgrading });
    start(&format!(
        "--name=new --initial-cluster-state=existing --initial-advertise-peer-urls={OWN} --initial-cluster=old={url},new={OWN}"
    ))
    .await
}

#[tokio::test]
async fn a_member_joins_under_the_ids_of_the_running_cluster() {
    assert_eq!(join(false).await.unwrap().identity, Identity { cluster_id: 0xc1, member_id: 8 });
}

/// Only members of the target version may join during a downgrade.
#[tokio::test]
async fn a_member_of_the_old_version_does_not_join_during_a_downgrade() {
    assert_eq!(join(true).await.unwrap_err(), "incompatible with current running cluster");
}

#[tokio::test]
async fn a_census_finds_each_vacancy_as_it_was_announced() {
    for vacancy in [
        None,
        Some(Vacancy { offer: Some(0xc1), is_automatic: true }),
        Some(Vacancy { offer: Some(0xc1), is_automatic: false }),
        Some(Vacancy { offer: None, is_automatic: true }),
    ] {
        let http = PeerHttp::default();
        let (url, _stop) = peer_port(&http);
        census::announce(vacancy, &http);
        let expected = vacancy.map_or(Peer::Silent("the member is starting".to_owned()), Peer::Waiting);
        assert_eq!(census::of_one(&[url], &Dialer::default()).await, expected);
    }
}
