//! Determines the id of a new member, and the members of its cluster. Later starts read them from the data directory.
//!
//! ```text
//!   --initial-cluster-state=new        computes the ids from --initial-cluster, and asks the other members only
//!                                      whether this one has run before
//!   --initial-cluster-state=existing   gets the ids from another member: `/members`
//! ```

use std::time::Duration;

use config::Config;
use config::value::ClusterState;
use config::version::Version;
use datadir::url::Url;
use datadir::{Founding, Identity, Member, Named, check_duplicates, new_cluster, own_urls};
use diagnosis::GUIDES;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use net::dial::Dialer;
use numbering::{EtcdTerm, LogIndex};
use observe::repeats::Repeats;
use raft::etcd;
use raft::transport::http::{CLUSTER_ID, DOWNGRADE, FORCED, LOG_END, MEMBER_ID, MEMBERS, PROGRAM, SERVING};
use serde::Deserialize;
use tokio::time::timeout;
use tracing::{debug, warn};

/// The advice when `--initial-cluster` does not match the members of the running cluster.
const LIST_ADVICE: &str =
    "; --initial-cluster must have the members that `etcdctl member list` shows, and no others";
/// How long a member that joins a running cluster waits for the list of members, at least.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a new member asks the others for the list of members.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asking {
    WhetherItHasRun,
    ToJoin,
}

/// Creates a new cluster or joins a running one. The errors have etcd's text if etcd has the same error.
pub async fn create_or_join(config: &Config, members: &Named, dialer: &Dialer) -> Result<Founding, String> {
    own_urls(members, &config.flags.name)?;
    match config.flags.initial_cluster_state {
        ClusterState::New => create(config, members, dialer).await,
        ClusterState::Existing => join(config, members, dialer).await,
    }
}

/// The ids of a new cluster with these members.
pub(super) fn new_founding(config: &Config, members: &Named) -> Result<Founding, String> {
    let flags = &config.flags;
    new_cluster(members, &flags.name, &flags.initial_cluster_token, &flags.initial_advertise_peer_urls.0)
}

async fn create(config: &Config, members: &Named, dialer: &Dialer) -> Result<Founding, String> {
    let founding = new_founding(config, members)?;
    let own = founding.identity.member_id;
    let Ok(known) = fetch_members(members, &config.flags.name, dialer, Asking::WhetherItHasRun).await else {
        return Ok(founding);
    };
    if known.members.iter().any(|member| member.id == own && !member.client_urls.is_empty()) {
        return Err(bootstrapped(own, config));
    }
    if !known.quorate {
        return Err("the other members run etcd: run `etcdctl member add --learner`, and start this member with --initial-cluster-state=existing".to_owned());
    }
    let has_served = known.members.iter().any(|member| !member.client_urls.is_empty());
    if has_served && known.cluster_id == founding.identity.cluster_id {
        // The members may have changed since the cluster began. So this founder writes no first entry, and waits for the leader.
        let peers = known.members.into_iter().filter(|member| member.id != own).collect();
        return Ok(Founding { founders: Vec::new(), peers, ..founding });
    }
    Ok(founding)
}

async fn join(config: &Config, members: &Named, dialer: &Dialer) -> Result<Founding, String> {
    let flags = &config.flags;
    check_duplicates(members)?;
    let known = fetch_members(members, &flags.name, dialer, Asking::ToJoin)
        .await
        .map_err(|reason| {
            format!("cannot fetch cluster info from peer urls: {reason}; the warnings above name the causes; if all members have lost their data, see {GUIDES}/server/docs/runbooks.md#no-member-runs; a new cluster needs --initial-cluster-state=new")
        })?;
    let member_id = match_members(members, &known.members, &flags.name).map_err(|reason| {
        format!("error validating peerURLs {}: {reason}{LIST_ADVICE}", go_format(&known))
    })?;
    // This member has run before, but has lost its votes with its data. It could vote twice in one term.
    if known.members.iter().any(|member| member.id == member_id && !member.client_urls.is_empty()) {
        return Err(bootstrapped(member_id, config));
    }
    let follows_etcd = !known.quorate;
    if follows_etcd {
        let checked = etcd::check_cluster(&known.members, member_id, flags.max_learners, dialer).await;
        checked.map_err(|error| error.to_string())?;
    }
    let peers: Vec<Member> = known.members.into_iter().filter(|member| member.id != member_id).collect();
    if !follows_etcd && !compatible(&peers, dialer, config.request_timeout()).await {
        return Err("incompatible with current running cluster".to_owned());
    }
    let learners = peers.iter().filter(|member| member.is_learner).count();
    if i64::try_from(learners).unwrap_or(i64::MAX) > flags.max_learners {
        return Err("membership: too many learner members in cluster".to_owned());
    }
    let identity = Identity { cluster_id: known.cluster_id, member_id };
    Ok(Founding { identity, founders: Vec::new(), peers, adopted: None, follows_etcd })
}

/// The error for a member that has run before, but has an empty data directory.
fn bootstrapped(member_id: u64, config: &Config) -> String {
    format!(
        "member {member_id:x} has already been bootstrapped, but {} has no data: first check --data-dir, and that its disk is mounted; a member that lost its data directory must be removed from the cluster and added as a new one: see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member",
        config.data_dir.display()
    )
}

/// A running cluster, as one of its members describes it.
#[derive(Debug)]
pub(super) struct RunningCluster {
    pub(super) cluster_id: u64,
    /// The id of the member that has answered, if it tells it.
    pub(super) member_id: Option<u64>,
    pub(super) members: Vec<Member>,
    /// Whether the cluster speaks Quorate's peer protocol, not etcd's.
    pub(super) quorate: bool,
    /// True if the member serves clients, or is about to. Only a member with `--auto-membership` reports this.
    pub(super) is_serving: bool,
    /// True if the member runs with `--force-new-cluster`.
    pub(super) is_forced: bool,
    /// The term and the index of the last entry in the member's log, if it tells them.
    pub(super) log_end: Option<(EtcdTerm, LogIndex)>,
}

impl RunningCluster {
    /// Returns false if the cluster lists this member, and has never seen it run. Each member publishes its client URLs at its
    /// first start, and a restore removes them.
    pub(super) fn has_seen_run(&self, member_id: u64) -> bool {
        let listed = self.members.iter().find(|member| member.id == member_id);
        listed.is_none_or(|member| !member.client_urls.is_empty())
    }
}

/// Asks all other members at the same time for the list of members. Returns the first answer.
async fn fetch_members(
    members: &Named,
    own_name: &str,
    dialer: &Dialer,
    asking: Asking,
) -> Result<RunningCluster, String> {
    let time_limit = match asking {
        // A host that is not up yet delays the start by this time.
        Asking::WhetherItHasRun => dialer.request_time().min(JOIN_TIMEOUT),
        Asking::ToJoin => dialer.request_time().max(JOIN_TIMEOUT),
    };
    let others = members.iter().filter(|(name, _)| name != own_name).flat_map(|(_, urls)| urls);
    let mut answers: FuturesUnordered<_> = others
        .map(|url| async move { (url, timeout(time_limit, fetch_members_from(url.as_str(), dialer)).await) })
        .collect();
    while let Some((url, answer)) = answers.next().await {
        let reason = match answer {
            Ok(Ok(known)) => return Ok(known),
            Ok(Err(reason)) => format!("{reason:#}"),
            Err(_elapsed) => "no answer in time".to_owned(),
        };
        // The other members of a new cluster often do not run yet. That is no reason for a warning.
        match asking == Asking::WhetherItHasRun {
            true => debug!(address = %url, error = reason, "failed to get cluster response"),
            false => {
                warn!(address = %format!("{url}{MEMBERS}"), error = reason, "failed to get cluster response")
            }
        }
    }
    Err("could not retrieve cluster information from the given URLs".to_owned())
}

/// Asks the member with this peer URL for the list of members.
pub(super) async fn fetch_members_from(url: &str, dialer: &Dialer) -> anyhow::Result<RunningCluster> {
    let got = dialer.get(url, MEMBERS).await?;
    anyhow::ensure!(got.status().is_success(), "{}", got.status());
    let header = |name| got.headers().get(name).and_then(|value| value.to_str().ok());
    let id = |name| header(name).and_then(|id| u64::from_str_radix(id, 16).ok());
    let member_id = id(MEMBER_ID);
    let cluster_id = id(CLUSTER_ID).ok_or_else(|| anyhow::anyhow!("no cluster id in the answer"))?;
    let mut members: Vec<Member> = serde_json::from_slice(got.body())?;
    anyhow::ensure!(!members.is_empty(), "the answer lists no members");
    members.sort_by_key(|member| member.id);
    let quorate = header(PROGRAM).is_some();
    let is_serving = header(SERVING).is_some();
    let is_forced = header(FORCED).is_some();
    let log_end = header(LOG_END).and_then(|end| end.split_once(' '));
    let log_end = log_end.and_then(|(term, index)| {
        Some((EtcdTerm::new(term.parse().ok()?), LogIndex::new(index.parse().ok()?)))
    });
    Ok(RunningCluster { cluster_id, member_id, members, quorate, is_serving, is_forced, log_end })
}

/// Matches each member of the running cluster with a configured one. Returns this member's id.
fn match_members(configured: &Named, existing: &[Member], own_name: &str) -> Result<u64, String> {
    if configured.len() != existing.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut own = None;
    let mut rest: Vec<&(String, Vec<Url>)> = configured.iter().collect();
    for member in existing {
        let mut reason = String::new();
        let at = rest.iter().position(|(_, urls)| match check_equal(&member.peer_urls, urls) {
            Ok(()) => true,
            Err(error) => {
                reason = error;
                false
            }
        });
        let Some(at) = at else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({:x}, [{}]), last resolver error ({reason})",
                member.id,
                member.peer_urls.join(" ")
            ));
        };
        if rest.swap_remove(at).0 == own_name {
            own = Some(member.id);
        }
    }
    Ok(own.expect("each configured member was matched, and this one is configured"))
}

/// Checks that two lists contain the same URLs, with the same text or the same address.
fn check_equal(existing: &[String], configured: &[Url]) -> Result<(), String> {
    let texts: Vec<&str> = configured.iter().map(Url::as_str).collect();
    let quoted = |urls: &[&str]| {
        let urls: Vec<String> = urls.iter().map(|url| format!("{url:?}")).collect();
        format!("[{}]", urls.join(" "))
    };
    let existing_texts: Vec<&str> = existing.iter().map(String::as_str).collect();
    if existing.len() != configured.len() {
        return Err(format!("len({}) != len({})", quoted(&existing_texts), quoted(&texts)));
    }
    let mut urls = existing
        .iter()
        .map(|url| Url::parse(url).map_err(|_| format!("failed to parse string to URL: {url:?}")))
        .collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    for url in &urls {
        if !configured.iter().any(|other| url.has_address_of(other)) {
            let other = texts.first().copied().unwrap_or_default();
            return Err(format!("resolved urls: {:?} != {other:?}", url.as_str()));
        }
    }
    Ok(())
}

/// The cluster in the format in which Go prints etcd's `RaftCluster`.
fn go_format(known: &RunningCluster) -> String {
    let members: Vec<String> = known
        .members
        .iter()
        .map(|member| {
            format!(
                "&{{ID:{:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
                member.id,
                member.peer_urls.join(" "),
                member.is_learner,
                member.name,
                member.client_urls.join(" ")
            )
        })
        .collect();
    format!("{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", known.cluster_id, members.join(" "))
}

#[derive(Deserialize)]
struct Versions {
    etcdcluster: String,
}

/// Whether this member supports the version of the cluster. At least one peer must report a supported version, and none
/// an unsupported one.
///
/// During a downgrade only members of the target version may join, and only while the version of the cluster is still
/// one minor version above theirs (etcd 3.7: `allowedVersionRange`).
pub(super) async fn compatible(peers: &[Member], dialer: &Dialer, time_limit: Duration) -> bool {
    let own = Version::own();
    let next = Version { minor: own.minor + 1, ..own };
    let supported = match downgrade_enabled(peers, dialer, time_limit).await {
        true => next..=next,
        false => Version::FIRST..=own,
    };
    let mut answers: FuturesUnordered<_> = peers
        .iter()
        .map(|peer| async move {
            (peer.id, timeout(time_limit, cluster_version(peer, dialer)).await.ok().flatten())
        })
        .collect();
    let mut found = false;
    while let Some((id, version)) = answers.next().await {
        match version {
            None => warn!("remote-member-id" = format!("{id:x}"), "failed to get version"),
            Some(version) if supported.contains(&version) => found = true,
            Some(version) => {
                warn!(
                    "remote-member-id" = format!("{id:x}"),
                    "remote-member-cluster-version" = %version,
                    "cluster version of remote member is not compatible"
                );
                return false;
            }
        }
    }
    found
}

/// Whether a downgrade of the cluster is enabled. The first peer that answers decides; without an answer it is not.
async fn downgrade_enabled(peers: &[Member], dialer: &Dialer, time_limit: Duration) -> bool {
    // The answer needs a leader, and `--auto-membership` asks until there is one.
    static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
    for url in peers.iter().flat_map(|peer| &peer.peer_urls) {
        match timeout(time_limit, dialer.get(url, DOWNGRADE)).await {
            Ok(Ok(got)) if got.status().is_success() && *got.body() == "true" => return true,
            Ok(Ok(got)) if got.status().is_success() && *got.body() == "false" => return false,
            _ if LOGGED.allow(url) => {
                warn!(address = %format!("{url}{DOWNGRADE}"), "failed to get downgrade enabled status")
            }
            _ => {}
        }
    }
    false
}

async fn cluster_version(peer: &Member, dialer: &Dialer) -> Option<Version> {
    for url in &peer.peer_urls {
        match dialer.get(url, "/version").await {
            Ok(got) => {
                let versions: Versions = serde_json::from_slice(got.body()).ok()?;
                return Version::parse(&versions.etcdcluster);
            }
            Err(error) => {
                warn!(address = %format!("{url}/version"), error = %format!("{error:#}"), "failed to reach the peer URL");
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::TcpListener;
    use std::pin::Pin;

    use net::listen::Listener;
    use net::timed::Limits;
    use node::peers::service::PeerService;
    use proto::etcdserverpb as pb;
    use raft::transport::http::{Cluster, PeerHttp};
    use raft::transport::listen::{DeferredService, serve};

    use super::*;

    fn config(line: &str) -> Config {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        config::load(&args, &BTreeMap::new()).expect(line)
    }

    async fn start(line: &str) -> Result<Founding, String> {
        let config = config(line);
        create_or_join(&config, &config.initial_cluster, &Dialer::default()).await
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

    /// Serves the peer port of one member. Returns its URL. The port closes when the sender is dropped.
    fn serve_cluster(
        members: impl FnOnce(&str) -> Vec<pb::Member>,
    ) -> (String, tokio::sync::watch::Sender<bool>) {
        serve_cluster_with(false, members)
    }

    fn serve_cluster_with(
        is_downgrading: bool,
        members: impl FnOnce(&str) -> Vec<pb::Member>,
    ) -> (String, tokio::sync::watch::Sender<bool>) {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        let http = PeerHttp::default();
        http.set(TestCluster { members: members(&url), is_downgrading });
        let (stop, stopping) = tokio::sync::watch::channel(false);
        let sockets = vec![(Listener::Tcp(socket), Url::parse(&url).unwrap())];
        serve(
            sockets,
            None,
            &DeferredService::<proto::peer::peer_server::PeerServer<PeerService>>::default(),
            http,
            Limits::new(&config("")),
            stopping,
        )
        .unwrap();
        (url, stop)
    }

    const OWN: &str = "http://127.0.0.1:1";

    #[tokio::test]
    async fn a_member_joins_under_the_ids_of_the_running_cluster() {
        let (url, _stop) = serve_cluster(|url| vec![member(7, url, true), member(8, OWN, false)]);
        let line = format!(
            "--name=new --initial-cluster-state=existing --initial-advertise-peer-urls={OWN} --initial-cluster=old={url},new={OWN}"
        );
        let founding = start(&line).await.unwrap();
        assert_eq!(founding.identity, Identity { cluster_id: 0xc1, member_id: 8 });
        assert_eq!(founding.founders, []);
        assert_eq!(founding.peers, [raft::transport::http::listed(member(7, &url, true))]);
    }

    /// Only members of the target version may join during a downgrade.
    #[tokio::test]
    async fn a_member_of_the_old_version_does_not_join_during_a_downgrade() {
        let (url, _stop) = serve_cluster_with(true, |url| vec![member(7, url, true), member(8, OWN, false)]);
        let line = format!(
            "--name=new --initial-cluster-state=existing --initial-advertise-peer-urls={OWN} --initial-cluster=old={url},new={OWN}"
        );
        assert_eq!(start(&line).await.unwrap_err(), "incompatible with current running cluster");
    }

    #[tokio::test]
    async fn a_member_that_does_not_fit_the_running_cluster_is_refused() {
        let (url, _stop) =
            serve_cluster(|url| vec![member(7, url, true), member(8, "http://127.0.0.1:2", false)]);
        let shown = format!(
            "{{ClusterID:c1 Members:[&{{ID:7 RaftAttributes:{{PeerURLs:[{url}] IsLearner:false}} Attributes:{{Name:m ClientURLs:[http://127.0.0.1:9]}}}} &{{ID:8 RaftAttributes:{{PeerURLs:[http://127.0.0.1:2] IsLearner:false}} Attributes:{{Name: ClientURLs:[]}}}}] RemovedMemberIDs:[]}}"
        );
        let common = format!(
            "--name=new --initial-cluster-state=existing --initial-advertise-peer-urls={OWN} --initial-cluster=old={url},new={OWN}"
        );
        assert_eq!(
            start(&format!("{common},more=http://127.0.0.1:3")).await.unwrap_err(),
            format!("error validating peerURLs {shown}: member count is unequal{LIST_ADVICE}")
        );
        assert_eq!(
            start(&common).await.unwrap_err(),
            format!(
                "error validating peerURLs {shown}: PeerURLs: no match found for existing member (8, [http://127.0.0.1:2]), last resolver error (resolved urls: \"http://127.0.0.1:2\" != \"http://127.0.0.1:1\"){LIST_ADVICE}"
            )
        );
    }

    /// A member that lost its disk could vote twice in one term.
    #[tokio::test]
    async fn a_member_that_has_run_before_does_not_start_with_an_empty_directory() {
        let own = datadir::ids::member_id(&[OWN.to_owned()], "etcd-cluster", None);
        let (url, _stop) = serve_cluster(|url| vec![member(7, url, true), member(own, OWN, true)]);
        let line =
            format!("--name=new --initial-advertise-peer-urls={OWN} --initial-cluster=old={url},new={OWN}");
        assert_eq!(start(&line).await.unwrap_err(), bootstrapped(own, &config(&line)));
        let (url, _stop) = serve_cluster(|url| vec![member(7, url, true), member(own, OWN, false)]);
        let line =
            format!("--name=new --initial-advertise-peer-urls={OWN} --initial-cluster=old={url},new={OWN}");
        assert_eq!(start(&line).await.unwrap().identity.member_id, own);
    }
}
