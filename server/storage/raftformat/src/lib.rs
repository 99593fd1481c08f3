//! The content of a member's Raft log: the kinds of entries, votes and memberships.
//!
//! `raftlog` stores them as opaque bytes. The server converts them from and to the types of openraft, and `adoption`
//! writes a new log without openraft. The bytes are durable, so no number may ever get another meaning.

use std::collections::BTreeSet;

use bytes::Bytes;
use datadir::Founding;
use prost::Message;
use state::entry::{EntryBody, NodeRecord};

/// The term in which a restored log begins, as openraft counts. Clients see it as term 2.
pub const RESTORED_TERM: u64 = 1;

/// The tag of an entry that changes nothing. It has no payload.
pub const BLANK: u8 = 0;
/// The tag of an entry with an encoded command.
pub const COMMAND: u8 = 1;
/// The tag of an entry with a [`MembershipRecord`].
pub const MEMBERSHIP: u8 = 2;
/// The tag of an entry with a forwarded command. Before it stand the id of the member that waits for the result, and
/// that member's number for the command: eight bytes each.
pub const FORWARDED: u8 = 3;
/// The number of bytes before a [`FORWARDED`] command.
pub const ORIGIN_LEN: usize = 16;

/// The vote of a member.
#[derive(Clone, PartialEq, Message)]
pub struct VoteRecord {
    /// The term of the election.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The id of the candidate.
    #[prost(uint64, tag = "2")]
    pub voted_for: u64,
    /// True: a quorum has elected the candidate.
    #[prost(bool, tag = "3")]
    pub committed: bool,
}

/// The members of a cluster. The state stores the same bytes.
#[derive(Clone, PartialEq, Message)]
pub struct MembershipRecord {
    /// The voters. During a change there are two sets: the old one and the new one.
    #[prost(message, repeated, tag = "1")]
    pub configs: Vec<VoterSet>,
    /// All members, ascending by id.
    #[prost(message, repeated, tag = "2")]
    pub nodes: Vec<NodeRecord>,
}

/// The members of which a majority is a quorum.
#[derive(Clone, PartialEq, Message)]
pub struct VoterSet {
    /// Their ids, ascending.
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
}

/// Encodes a [`MembershipRecord`]. The nodes may have any order.
pub fn encode_membership(configs: &[BTreeSet<u64>], mut nodes: Vec<state::Node>) -> Bytes {
    nodes.sort_by_key(|node| node.id);
    let record = MembershipRecord {
        configs: configs.iter().map(|voters| VoterSet { voters: voters.iter().copied().collect() }).collect(),
        nodes: nodes.into_iter().map(NodeRecord::from).collect(),
    };
    record.encode_to_vec().into()
}

/// Encodes a [`MembershipRecord`] in which all members but the learners vote, as in etcd.
pub fn encode_roles(nodes: Vec<state::Node>) -> Bytes {
    encode_membership(&[nodes.iter().filter(|node| !node.learner).map(|node| node.id).collect()], nodes)
}

/// The nodes of a cluster's first membership.
pub fn founders(founding: &Founding) -> Vec<state::Node> {
    let nodes = founding.founders.iter().map(|member| state::Node {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        learner: member.is_learner,
    });
    nodes.collect()
}

/// An entry of the log, as the state applies it. `None`: no release writes such an entry.
pub fn to_state(raftlog::Entry { log_id, tag, payload }: raftlog::Entry) -> Option<state::Entry> {
    let body = match tag {
        BLANK => EntryBody::Blank,
        COMMAND => EntryBody::Command(payload),
        FORWARDED if payload.len() >= ORIGIN_LEN => EntryBody::Command(payload.slice(ORIGIN_LEN..)),
        MEMBERSHIP => {
            let nodes = MembershipRecord::decode(payload.clone()).ok()?.nodes.into_iter().map(Into::into);
            EntryBody::Membership { nodes: nodes.collect(), opaque: payload }
        }
        _ => return None,
    };
    Some(state::Entry { log_id: state_id(log_id), body })
}

/// The log's options. The first segment's number is random, so that no client can write a value that looks like a
/// record.
pub fn log_options(owner: u64) -> raftlog::Options {
    let first_segment = rand::random_range(1..1 << 31);
    raftlog::Options { owner, first_segment, ..raftlog::Options::default() }
}

/// The id of a log entry in the state.
pub fn state_id(id: raftlog::LogId) -> state::LogId {
    state::LogId { term: id.term, index: id.position.log_index() }
}

/// The opposite of [`state_id`]. `None`: no entry.
pub fn log_id(id: state::LogId) -> Option<raftlog::LogId> {
    Some(raftlog::LogId { term: id.term, position: id.index.position()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_never_change() {
        let vote = VoteRecord { term: 7, voted_for: 9, committed: true };
        assert_eq!(vote.encode_to_vec(), b"\x08\x07\x10\x09\x18\x01");
        let node = |id, learner| state::Node { id, name: "m".into(), peer_urls: vec!["u".into()], learner };
        let membership = encode_membership(&[BTreeSet::from([3])], vec![node(7, true), node(3, false)]);
        let fields: [&[u8]; 3] = [
            b"\x0a\x03\x0a\x01\x03",
            b"\x12\x08\x08\x03\x12\x01m\x1a\x01u",
            b"\x12\x0a\x08\x07\x12\x01m\x1a\x01u\x20\x01",
        ];
        assert_eq!(membership, fields.concat());
    }
}
