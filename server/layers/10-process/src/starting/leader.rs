//! The calls of a starting member to the leader: for a new id, and to give up the old one.

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use config::Config;
use datadir::{Founding, Identity, Member};
use histories::{Call, Claim, Origin, Pedigree};
use net::dial::Dialer;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::peer::peer_client::PeerClient;
use proto::peer::{CallRequest, Method, RetireRequest};
use proto::refusal::NOT_LEADER;
use raft::headers_of;
use raft::transport::http::listed;
use start::{Application, Cluster};
use tokio::time::timeout;
use tracing::{info, warn};

use super::versions;

/// Joins the first cluster of the application that takes this member.
///
/// # Errors
/// The reason of the last cluster.
pub(super) async fn apply(
    application: &Application,
    config: &Config,
    dialer: &Dialer,
) -> anyhow::Result<Founding> {
    let mut joined = Err(anyhow!("no cluster"));
    for cluster in &application.clusters {
        joined = join(cluster, application, config, dialer).await;
        if joined.is_ok() {
            break;
        }
    }
    joined
}

/// Asks the leader to remove a member whose log is damaged.
///
/// # Errors
/// If no leader answers, or it refuses.
pub(super) async fn retire(
    request: RetireRequest,
    cluster_id: u64,
    among: &[Member],
    config: &Config,
    dialer: &Dialer,
) -> anyhow::Result<()> {
    // The checksums in the request tell more than a history.
    let pedigree = Pedigree::newcomer(Origin::Unknown);
    let leader = Leader { cluster_id, pedigree, among, dialer, limit: config.request_timeout() };
    leader.call(Method::MemberRetire, request).await.context("the others do not remove it")
}

/// Joins the cluster, in place of any member with the same URL.
async fn join(
    cluster: &Cluster,
    application: &Application,
    config: &Config,
    dialer: &Dialer,
) -> anyhow::Result<Founding> {
    let Application { urls, is_learner, was_removed, .. } = application.clone();
    let (former, others): (Vec<Member>, Vec<Member>) =
        cluster.members.iter().cloned().partition(|member| urls.iter().any(|url| member.has_url(url)));
    let leader = Leader {
        cluster_id: cluster.id,
        pedigree: cluster.pedigree,
        among: &others,
        dialer,
        limit: config.request_timeout(),
    };
    let hold = pb::LeaseTimeToLiveRequest { id: proto::peer::hold_lease(&config.flags.name), keys: false };
    let hold: pb::LeaseTimeToLiveResponse =
        leader.call(Method::LeaseTimeToLive, hold).await.context("cannot join")?;
    // The pod of a member that `etcdctl member keep` holds off is about to be deleted, which could then cost the quorum.
    // A backup can contain the lease, but a member on a new volume is not about to be deleted.
    ensure!(
        hold.ttl < 0 || !was_removed,
        "`etcdctl member keep` has removed it in the last {} seconds",
        hold.granted_ttl
    );
    ensure!(
        versions::compatible(&others, dialer, config.request_timeout()).await,
        "the cluster has no version that this member supports"
    );
    for Member { id, .. } in former {
        let removed =
            leader.call::<pb::MemberRemoveResponse>(Method::MemberRemove, pb::MemberRemoveRequest { id });
        removed.await.with_context(|| format!("cannot remove its former member {id:x}"))?;
        warn!(
            "removed-member-id" = format!("{id:x}"),
            "removed the member that had this URL: its data is not here"
        );
    }
    let request = pb::MemberAddRequest { peer_ur_ls: urls, is_learner };
    // Configured members join in turn. But other learners, such as replicas, may never make room.
    let mut learners = others.iter().filter(|member| member.is_learner).peekable();
    let has_only_replicas = learners.peek().is_some() && !learners.any(|it| is_configured(it, config));
    // A new voter raises the quorum only when it has caught up.
    let method = if is_learner { Method::MemberAdd } else { Method::MemberAddUnchecked };
    let mut added = leader.call(method, request.clone()).await;
    if added.is_err() && is_learner && has_only_replicas {
        added = leader.call(Method::MemberJoin, request).await;
    }
    let added: pb::MemberAddResponse = added.context("cannot join")?;
    let member_id = added.member.context("the leader named no member")?.id;
    info!("joined the running cluster as a {}", if is_learner { "learner" } else { "voter" });
    let peers = added.members.into_iter().filter(|member| member.id != member_id).map(listed).collect();
    let identity = Identity { cluster_id: cluster.id, member_id };
    Ok(Founding::of_joiner(identity, peers, cluster.pedigree))
}

fn is_configured(member: &Member, config: &Config) -> bool {
    config.initial_cluster.iter().flat_map(|(_, urls)| urls).any(|url| member.has_url(url.as_str()))
}

/// The leader of a cluster to which this member does not belong yet.
struct Leader<'a> {
    cluster_id: u64,
    /// The history that it must have, if this names one.
    pedigree: Pedigree,
    among: &'a [Member],
    dialer: &'a Dialer,
    /// The time limit for the call to one member.
    limit: Duration,
}

impl Leader<'_> {
    /// Calls one member after the other, until one leads or passes the call on.
    async fn call<A: Message + Default>(&self, method: Method, request: impl Message) -> anyhow::Result<A> {
        let call = CallRequest { method: method.into(), body: request.encode_to_vec().into() };
        for (member, url) in self.among.iter().flat_map(|one| one.peer_urls.iter().map(move |url| (one, url)))
        {
            let mut request = tonic::Request::new(call.clone());
            *request.metadata_mut() = headers_of(Call {
                cluster_id: self.cluster_id,
                from: 0,
                to: member.id,
                url: url.clone(),
                client_url: String::new(),
                claim: Claim { pedigree: self.pedigree, ..Claim::MISSING },
            });
            let mut client = PeerClient::new(self.dialer.channel(url)?);
            let Ok(Ok(answer)) = timeout(self.limit, client.call(request)).await else { continue };
            match answer.into_inner() {
                answer if answer.code == 0 => return Ok(A::decode(answer.body)?),
                answer if answer.message == NOT_LEADER => {}
                answer => bail!("{}", answer.message),
            }
        }
        bail!("the cluster has no leader, or this member cannot connect to its members")
    }
}
