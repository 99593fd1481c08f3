//! Keeps clients away after a move in place, until a majority of etcd's voters has the data.
//!
//! At first, only the member that continues the cluster votes. It would acknowledge writes that are on one disk.

use datadir::Founding;
use node::Node;

use crate::waiting;

/// The ids of the members that have moved in place. Empty if the cluster began in another way.
pub(crate) fn moved_members(founding: &Founding) -> Vec<u64> {
    if founding.adopted.is_none() || founding.follows_etcd {
        return Vec::new();
    }
    let known = founding.founders.iter().chain(&founding.peers);
    known.map(|member| member.id).chain([founding.identity.member_id]).collect()
}

/// Returns when most of these members vote. Until then, only a member with the data gets a vote. Learners and removed members do not count.
pub(crate) async fn until_majority_votes(node: &Node, moved: &[u64]) {
    let reason = "this member serves no clients until a majority has the data of etcd: if the other members are lost for good, \
                  start it with --force-new-cluster";
    waiting::until(|| most_vote(node, moved), reason).await;
}

fn most_vote(node: &Node, moved: &[u64]) -> bool {
    let members = node.reader().members();
    let listed = members.iter().filter(|member| !member.is_learner && moved.contains(&member.id)).count();
    2 * node.raft().voters().len() > listed || listed == 0
}
