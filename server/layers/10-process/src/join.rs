//! A member without data asks the leader for a new id.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use config::Config;
use datadir::{Founding, Identity, Member};
use net::dial::Dialer;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::peer::peer_client::PeerClient;
use proto::peer::{CallRequest, Method};
use proto::refusal::NOT_LEADER;
use raft::transport::http::listed;
use raft::{CLUSTER_HEADER, FROM_HEADER, TO_HEADER};
use tokio::time::timeout;
use tracing::{info, warn};

use super::bootstrap::{self, RunningCluster};

/// The member that joins.
pub(super) struct Joiner {
    pub urls: Vec<String>,
    /// False: it joins as a voter.
    pub is_learner: bool,
    /// True if its directory has the files of a removed member.
    pub was_removed: bool,
}

/// Joins the cluster, in place of any member with the same URL.
pub(super) async fn join(
    config: &Config,
    cluster: &RunningCluster,
    dialer: &Dialer,
    Joiner { urls, is_learner, was_removed }: Joiner,
) -> anyhow::Result<Founding> {
    ensure!(
        cluster.quorate,
        "the other members run etcd: start without --auto-membership, after `etcdctl member add --learner`"
    );
    let (former, others): (Vec<Member>, Vec<Member>) =
        cluster.members.iter().cloned().partition(|member| urls.iter().any(|url| member.has_url(url)));
    let leader =
        Leader { cluster_id: cluster.cluster_id, among: &others, dialer, limit: config.request_timeout() };
    let hold = pb::LeaseTimeToLiveRequest { id: proto::peer::hold_lease(&config.flags.name), keys: false };
    let hold: pb::LeaseTimeToLiveResponse =
        leader.call(Method::LeaseTimeToLive, hold).await.context("cannot join")?;
    // A backup can contain the lease, but a member on a new volume is not about to be deleted.
    ensure!(
        hold.ttl < 0 || !was_removed,
        "`etcdctl member keep` has removed it in the last {} seconds",
        hold.granted_ttl
    );
    ensure!(
        bootstrap::compatible(&others, dialer, config.request_timeout()).await,
        "the cluster has no version that this member supports"
    );
    for Member { id, peer_urls, .. } in former {
        // This process lists no members yet. So an answer comes from another one, whose settings were copied.
        for url in peer_urls {
            let answer = timeout(dialer.request_time(), bootstrap::fetch_members_from(&url, dialer)).await;
            ensure!(!matches!(answer, Ok(Ok(_))), "a running member has this member's URL {url}");
        }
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
    let configured = || config.initial_cluster.iter().flat_map(|(_, urls)| urls);
    let is_configured = |member: &Member| configured().any(|url| member.has_url(url.as_str()));
    let mut learners = others.iter().filter(|member| member.is_learner).peekable();
    let has_only_replicas = learners.peek().is_some() && !learners.any(is_configured);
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
    let identity = Identity { cluster_id: cluster.cluster_id, member_id };
    Ok(Founding { identity, founders: Vec::new(), peers, adopted: None, follows_etcd: false })
}

/// The leader of a cluster to which this member does not belong yet.
pub(super) struct Leader<'a> {
    pub cluster_id: u64,
    pub among: &'a [Member],
    pub dialer: &'a Dialer,
    /// The time limit for the call to one member.
    pub limit: Duration,
}

impl Leader<'_> {
    /// Calls one member after the other, until one leads or passes the call on.
    pub async fn call<A: Message + Default>(
        &self,
        method: Method,
        request: impl Message,
    ) -> anyhow::Result<A> {
        let call = CallRequest { method: method.into(), body: request.encode_to_vec().into() };
        for (member, url) in self.among.iter().flat_map(|one| one.peer_urls.iter().map(move |url| (one, url)))
        {
            let mut request = tonic::Request::new(call.clone());
            for (name, id) in [(CLUSTER_HEADER, self.cluster_id), (FROM_HEADER, 0), (TO_HEADER, member.id)] {
                request.metadata_mut().insert(name, format!("{id:x}").parse()?);
            }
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
