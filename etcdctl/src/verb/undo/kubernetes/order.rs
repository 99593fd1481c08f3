//! Decides from their owners, namespaces and definitions which objects can come back, and in which order.
//!
//! The garbage collector deletes an object as soon as it finds none of its owners.

use std::collections::HashSet;

use bytes::Bytes;
use k8s::Owner;

use crate::verb::undo::rule::Rule;

/// Objects of an earlier stage come first, unless they wait for an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Kubernetes deletes the Secret with the token of a missing ServiceAccount.
    Accounts,
    Plain,
    /// Their owners are unknown.
    Encrypted,
    /// A Namespace or a definition. Without it, no controller can create a rival of an object.
    Container,
    /// The operator creates it later, with a new UID.
    Manifest,
}

/// An object that could come back.
#[derive(Debug)]
pub struct Node {
    pub key: Bytes,
    pub uid: Option<String>,
    /// Its owners that do not exist.
    pub owners: Vec<Owner>,
    pub has_live_owner: bool,
    /// The keys of its Namespace and its definition, unless they exist.
    pub containers: Vec<Bytes>,
    pub stage: Stage,
}

impl Node {
    /// Returns true if the garbage collector would delete the object, unless one of its owners comes back.
    pub fn needs_owner(&self) -> bool {
        !self.has_live_owner && !self.owners.is_empty()
    }
}

/// The positions of the objects that will have all that they need, in the order in which they must be written.
pub fn order(nodes: &[Node]) -> Vec<usize> {
    let mut waiting = admitted(nodes);
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        let unwritten = kept_uids(nodes, &waiting);
        let waits = |at: usize| nodes[at].owners.iter().any(|owner| unwritten.contains(owner.uid.as_str()));
        let rank = |at: usize| match nodes[at].stage {
            Stage::Container if !Rule::NamespaceLast.holds() => (false, Stage::Accounts),
            stage => (Rule::OwnersFirst.holds() && waits(at), stage),
        };
        // In a cycle of owners, all objects wait, and so have the same rank.
        let lowest = waiting.iter().map(|at| rank(*at)).min();
        let (next, later): (Vec<usize>, Vec<usize>) =
            waiting.iter().partition(|at| Some(rank(**at)) == lowest);
        ordered.extend(next);
        waiting = later;
    }
    ordered
}

fn admitted(nodes: &[Node]) -> Vec<usize> {
    let mut admitted: Vec<usize> = Vec::new();
    loop {
        let uids = kept_uids(nodes, &admitted);
        let keys: HashSet<&Bytes> = admitted.iter().map(|at| &nodes[*at].key).collect();
        let is_admitted = |at: &usize| {
            let node = &nodes[*at];
            let has_owner =
                !node.needs_owner() || node.owners.iter().any(|owner| uids.contains(owner.uid.as_str()));
            let has_containers = node.containers.iter().all(|key| keys.contains(key));
            (has_owner || !Rule::NeedsOwner.holds()) && (has_containers || !Rule::NeedsContainer.holds())
        };
        let more: Vec<usize> = (0..nodes.len()).filter(is_admitted).collect();
        if more.len() == admitted.len() {
            return admitted;
        }
        admitted = more;
    }
}

/// The UIDs that these objects have again when they are back.
fn kept_uids<'a>(nodes: &'a [Node], positions: &[usize]) -> HashSet<&'a str> {
    let written = positions.iter().map(|at| &nodes[*at]).filter(|node| node.stage != Stage::Manifest);
    written.filter_map(|node| node.uid.as_deref()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(uid: &str, owners: &str, stage: Stage) -> Node {
        let owner = |uid: &str| Owner { uid: uid.to_owned(), ..Owner::default() };
        let owners = owners.split_whitespace().map(owner).collect();
        let key = Bytes::from(uid.to_owned());
        Node { key, uid: Some(uid.to_owned()), owners, has_live_owner: false, containers: Vec::new(), stage }
    }

    #[test]
    fn owners_come_first_and_the_namespace_only_before_its_own_dependents() {
        let nodes = [
            node("of-namespace", "namespace", Stage::Plain),
            node("namespace", "", Stage::Container),
            node("secret", "", Stage::Encrypted),
            node("grandchild", "gone child", Stage::Plain),
            node("child", "parent", Stage::Accounts),
            node("parent", "", Stage::Plain),
            node("orphan", "gone", Stage::Plain),
            node("service", "", Stage::Manifest),
            node("of-service", "service", Stage::Plain),
        ];
        let uids: Vec<_> = order(&nodes).into_iter().filter_map(|at| nodes[at].uid.as_deref()).collect();
        assert_eq!(uids, ["parent", "child", "grandchild", "secret", "namespace", "of-namespace", "service"]);
    }

    #[test]
    fn a_cycle_of_owners_ends() {
        let nodes =
            [node("root", "", Stage::Plain), node("a", "root b", Stage::Plain), node("b", "a", Stage::Plain)];
        assert_eq!(order(&nodes), [0, 1, 2]);
    }
}
