//! Asks the running cluster for the facts that a joining host needs.
//!
//! The peer port tells the cluster's history. Its answer also proves that the members accept this host's peer certificate.

use std::path::PathBuf;

use datadir::Member;
use etcdutl::host::{Host, generation_of};
use futures::future::join_all;
use histories::Pedigree;
use proto::etcdserverpb as pb;
use proto::insight::{Archive, SampleRequest};

use crate::client::{CallError, Client, http_response};
use crate::failure::Failure;
use crate::globals::{DEFAULT_ENDPOINT, Globals, Settings};

/// The facts about a cluster that has a leader.
#[derive(Debug)]
pub(super) struct Survey {
    pub cluster_id: u64,
    pub pedigree: Pedigree,
    /// The number of its last restore.
    pub generation: u64,
    pub members: Vec<Member>,
    /// The members that do not answer the one that was asked.
    pub silent: Vec<u64>,
    pub archive: Archive,
}

/// The ways to both ports of the cluster.
pub(super) struct Connected {
    pub client: Client,
    endpoints: String,
    for_peers: Settings,
}

/// The answer of a peer port to `/members`.
struct Peer {
    cluster_id: Option<u64>,
    members: Vec<Member>,
    /// `None`: it speaks etcd's protocol.
    pedigree: Option<Pedigree>,
}

/// Takes the endpoints and the certificates that the user has not given from the host's settings.
pub(super) async fn connect(host: &Host, globals: Globals) -> Result<Connected, Failure> {
    let flags = &host.config.flags;
    let mut settings = globals.into_settings(&[])?;
    let for_peers = Settings {
        cacert: file(&[&flags.peer_trusted_ca_file]),
        cert: file(&[&flags.peer_client_cert_file, &flags.peer_cert_file]),
        key: file(&[&flags.peer_client_key_file, &flags.peer_key_file]),
        skip_verify: flags.peer_auto_tls && flags.peer_cert_file.is_empty(),
        server_name: None,
        ..settings.clone()
    };
    // This host's member is stopped, so the default is of no use.
    if settings.endpoints == [DEFAULT_ENDPOINT] {
        let urls = host.config.initial_cluster.iter().flat_map(|(_, urls)| urls).map(ToString::to_string);
        let peers = ask_peers(host, &for_peers, urls).await.map_err(|causes| {
            Failure::general(format!(
                "no other member of --initial-cluster in {} answers{causes}\nNothing was changed. Name running members in ETCDCTL_ENDPOINTS.",
                host.files
            ))
        })?;
        let voters = peers.into_iter().flat_map(|peer| peer.members).filter(|member| !member.is_learner);
        settings.endpoints = voters.flat_map(|member| member.client_urls).collect();
        settings.endpoints.sort();
        settings.endpoints.dedup();
    }
    if settings.endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
        settings.cacert = settings.cacert.or(file(&[&flags.trusted_ca_file]));
        if settings.cert.is_none() {
            settings.cert = file(&[&flags.client_cert_file, &flags.cert_file]);
            settings.key = file(&[&flags.client_key_file, &flags.key_file]);
        }
    }
    let endpoints = settings.endpoints.join(",");
    let client = Client::without_login(&settings, &settings.endpoints)?;
    client.log_in(client.deadline()).await.map_err(|error| unanswered(&endpoints, &error))?;
    Ok(Connected { client, endpoints, for_peers })
}

impl Survey {
    pub async fn take(
        host: &Host,
        Connected { client, endpoints, for_peers }: &Connected,
    ) -> Result<Self, Failure> {
        let list = client.member_list(client.deadline(), pb::MemberListRequest { linearizable: true }).await;
        let list = list.map_err(|error| unanswered(endpoints, &error))?;
        let cluster_id = list.header.map_or(0, |header| header.cluster_id);
        let members = Vec::from_iter(list.members.into_iter().map(listed));
        let urls = members.iter().flat_map(|member| member.peer_urls.clone());
        let peers = ask_peers(host, for_peers, urls).await.map_err(|causes| {
            Failure::general(format!(
                "no member answers this host on its peer port{causes}\nNothing was changed. Check the network, and that the certificates in {} belong to this cluster.",
                host.files
            ))
        })?;
        let pedigree = pedigree(&peers, cluster_id, &members)?;
        let request = SampleRequest { depth: 1, ..SampleRequest::default() };
        let sample = client
            .insight(client.deadline(), request)
            .await
            .map_err(|error| unanswered(endpoints, &error))?;
        let health = sample.health.unwrap_or_default();
        Ok(Self {
            cluster_id,
            pedigree,
            generation: generation_of(sample.revision),
            members,
            silent: health.silent_peers.iter().map(|peer| peer.member_id).collect(),
            archive: health.archive.unwrap_or_default(),
        })
    }
}

pub(super) fn listed(member: pb::Member) -> Member {
    let pb::Member { id, name, peer_ur_ls: peer_urls, client_ur_ls: client_urls, is_learner } = member;
    Member { id, peer_urls, is_learner, name, client_urls }
}

/// The history of the present members. A host that has missed a restore answers with the same cluster ID, and other members.
fn pedigree(peers: &[Peer], cluster_id: u64, members: &[Member]) -> Result<Pedigree, Failure> {
    if peers.iter().any(|peer| peer.cluster_id == Some(cluster_id) && peer.pedigree.is_none()) {
        return Err(Failure::general(
            "this cluster still speaks etcd's peer protocol. Nothing was changed. Use `etcdctl member add`, or finish the move first.",
        ));
    }
    let lists_same =
        |peer: &Peer| members.iter().all(|member| peer.members.iter().any(|other| other.id == member.id));
    let current = peers.iter().filter(|peer| peer.cluster_id == Some(cluster_id) && lists_same(peer));
    let mut pedigrees =
        Vec::from_iter(current.filter_map(|peer| peer.pedigree).filter(|it| it.history.is_some()));
    pedigrees.dedup_by_key(|pedigree| pedigree.id());
    match pedigrees[..] {
        [pedigree] => Ok(pedigree),
        _ => Err(Failure::general(
            "the peer ports and the endpoints do not show one cluster. Nothing was changed. Run `etcdctl doctor`, and then repeat this command.",
        )),
    }
}

/// Asks all URLs but the host's own. If none answers, the error has a line for each.
async fn ask_peers(
    host: &Host,
    settings: &Settings,
    urls: impl Iterator<Item = String>,
) -> Result<Vec<Peer>, String> {
    let own = host.config.peer_urls();
    let urls = Vec::from_iter(urls.filter(|url| !own.contains(url)));
    let answers = join_all(urls.iter().map(|url| ask_peer(settings, url))).await;
    let mut peers = Vec::new();
    let mut causes = String::new();
    for (url, answer) in urls.iter().zip(answers) {
        match answer {
            Ok(peer) => peers.push(peer),
            Err(cause) => causes += &format!("\n  {url}: {cause}"),
        }
    }
    if peers.is_empty() { Err(causes) } else { Ok(peers) }
}

async fn ask_peer(settings: &Settings, url: &str) -> Result<Peer, String> {
    let response = http_response(settings, url, "/members").await?;
    if !response.status().is_success() {
        return Err(format!("it answers with the status {}", response.status()));
    }
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let pedigree = header("x-quorate-history").map_or(Ok(Pedigree::ZERO), serde_json::from_str);
    Ok(Peer {
        cluster_id: header("x-etcd-cluster-id").and_then(|id| u64::from_str_radix(id, 16).ok()),
        members: serde_json::from_slice(response.body()).map_err(|error| error.to_string())?,
        pedigree: header("x-quorate-version").and(Some(pedigree.map_err(|error| error.to_string())?)),
    })
}

fn unanswered(endpoints: &str, error: &CallError) -> Failure {
    let advice = match error.is_about_user() || error.is_wrong_login() {
        true => "Give a user with the role root, as in ETCDCTL_USER=root:PASSWORD.",
        false => "The cluster needs a leader, and must accept this host's certificate: run `etcdctl doctor`.",
    };
    Failure::general(format!("cannot ask the cluster at {endpoints}: {error}\nNothing was changed. {advice}"))
}

/// The first path that is set.
fn file(paths: &[&String]) -> Option<PathBuf> {
    paths.iter().find(|path| !path.is_empty()).map(PathBuf::from)
}
