//! The cluster as the peer port describes it to joining members and tools.

use std::future::Future;
use std::pin::Pin;

use datadir::{Founding, Identity, Member as PeerMember};
use histories::Pedigree;
use node::Node;
use numbering::{EtcdTerm, LogIndex};
use proto::etcdserverpb as pb;
use raft::transport::http::{Cluster, EtcdRoutes};
use snapshot::directory::Position;

use super::adoption;

/// The data of the cluster for HTTP requests on the peer port.
#[derive(Clone)]
pub(super) struct PeerView {
    pub(super) node: Node,
    /// The members to report until the state contains some.
    initial_members: Vec<PeerMember>,
    /// The end of etcd's log, if the cluster continued one of etcd.
    adopted: Option<Position>,
}

impl PeerView {
    pub(super) fn new(node: &Node, founding: Founding) -> Self {
        let initial_members = if founding.founders.is_empty() { founding.peers } else { founding.founders };
        Self { initial_members, adopted: founding.adopted, ..Self::of(&node.for_thread()) }
    }

    /// A view with only the facts in the member's state.
    pub(super) fn of(node: &Node) -> Self {
        Self { node: node.clone(), initial_members: Vec::new(), adopted: None }
    }
}

impl Cluster for PeerView {
    fn id(&self) -> u64 {
        self.node.cluster_id()
    }

    fn member_id(&self) -> Option<u64> {
        Some(self.node.member_id())
    }

    fn pedigree(&self) -> Pedigree {
        self.node.raft().ancestry().pedigree()
    }

    fn gives_way(&self) -> bool {
        self.node.raft().ancestry().gives_way()
    }

    fn members(&self) -> Vec<pb::Member> {
        let members = self.node.reader().members();
        if !members.is_empty() {
            return members;
        }
        let raft = self.node.raft();
        if raft.fence().is_stuck() {
            // The damaged state has the client URLs. Without one, a voter on an empty disk would start under its old id.
            let listed = |node: state::Node| pb::Member {
                client_ur_ls: raft
                    .voters()
                    .contains(&node.id)
                    .then(|| "unknown".to_owned())
                    .into_iter()
                    .collect(),
                id: node.id,
                name: node.name,
                peer_ur_ls: node.peer_urls,
                is_learner: node.learner,
            };
            return raft.nodes().into_iter().map(listed).collect();
        }
        let initial = self.initial_members.iter().cloned();
        initial
            .map(|member| pb::Member {
                id: member.id,
                name: member.name,
                peer_ur_ls: member.peer_urls,
                client_ur_ls: member.client_urls,
                is_learner: member.is_learner,
            })
            .collect()
    }

    fn version(&self) -> Option<String> {
        self.node.reader().cluster_version()
    }

    fn storage_version(&self) -> Option<String> {
        self.node.storage_version()
    }

    fn downgrade_enabled(&self) -> Pin<Box<dyn Future<Output = Result<bool, String>> + Send + '_>> {
        Box::pin(async {
            let read = self.node.linearizable_view().await;
            read.map_err(|failure| tonic::Status::from(failure).message().to_owned())?;
            Ok(self.node.reader().downgrade().enabled)
        })
    }

    fn is_unused(&self) -> bool {
        // A member publishes its URLs before it serves clients. A restored member has no such URLs, but it has keys.
        !self.node.raft().is_mixed()
            && self.members().iter().all(|member| member.client_ur_ls.is_empty())
            && self.node.serializable_view().revision() == 1
    }

    fn log_end(&self) -> Option<(EtcdTerm, LogIndex)> {
        Some(self.node.raft().log_end())
    }

    fn etcd(&self) -> Option<&dyn EtcdRoutes> {
        self.node.further_routes()
    }

    fn adoption(&self) -> Option<String> {
        let identity = Identity { cluster_id: self.node.cluster_id(), member_id: self.node.member_id() };
        let end = self.adopted?;
        // The leader may give a vote to a member that has not joined yet. Only one that has published its URLs has run.
        let members = self.members();
        let has_run =
            |id: &u64| members.iter().any(|member| member.id == *id && !member.client_ur_ls.is_empty());
        let voters = self.node.raft().voters().into_iter().filter(has_run);
        Some(adoption::running_report(identity, end, voters.collect()))
    }
}
