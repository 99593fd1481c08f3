//! Converts the votes and entries of openraft to their bytes in the log, and back. [`raftformat`] defines the bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use prost::Message;
use raftformat::{BLANK, COMMAND, FORWARDED, MEMBERSHIP, MembershipRecord, ORIGIN_LEN, VoteRecord};

use crate::types::{Command, Membership, OpenraftEntry, OpenraftNode, Vote, new_log_id, position_of};

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    let leader = vote.leader_id();
    let record =
        VoteRecord { term: leader.term, voted_for: leader.voted_for, committed: vote.is_committed() };
    record.encode_to_vec().into()
}

pub(crate) fn decode_vote(bytes: &[u8]) -> io::Result<Vote> {
    let record = VoteRecord::decode(bytes).map_err(|error| invalid("vote", &error))?;
    let mut vote = Vote::new(record.term, record.voted_for);
    vote.committed = record.committed;
    Ok(vote)
}

pub(crate) fn encode_membership(membership: &Membership) -> Bytes {
    raftformat::encode_membership(membership.get_joint_config(), nodes(membership))
}

pub(crate) fn decode_membership(bytes: &[u8]) -> io::Result<Membership> {
    let record = MembershipRecord::decode(bytes).map_err(|error| invalid("membership", &error))?;
    let configs: Vec<BTreeSet<u64>> =
        record.configs.into_iter().map(|set| set.voters.into_iter().collect()).collect();
    let nodes: BTreeMap<u64, OpenraftNode> =
        record.nodes.into_iter().map(state::Node::from).map(|node| (node.id, node.into())).collect();
    if configs.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(configs, nodes).map_err(|error| invalid("membership", &error))
}

/// An entry as the log stores it.
pub(crate) fn encode_entry(entry: OpenraftEntry) -> raftlog::Entry {
    let log_id = raftlog::LogId { term: entry.log_id.leader_id.term, position: position_of(&entry.log_id) };
    let (tag, payload) = match entry.payload {
        EntryPayload::Blank => (BLANK, Bytes::new()),
        EntryPayload::Normal(Command { is_forwarded, payload }) => {
            (if is_forwarded { FORWARDED } else { COMMAND }, payload)
        }
        EntryPayload::Membership(membership) => (MEMBERSHIP, encode_membership(&membership)),
    };
    raftlog::Entry { log_id, tag, payload }
}

pub(crate) fn decode_entry(entry: raftlog::Entry) -> io::Result<OpenraftEntry> {
    let payload = match entry.tag {
        BLANK => EntryPayload::Blank,
        COMMAND => EntryPayload::Normal(Command::new(None, entry.payload)),
        FORWARDED if entry.payload.len() >= ORIGIN_LEN => {
            EntryPayload::Normal(Command { is_forwarded: true, payload: entry.payload })
        }
        MEMBERSHIP => EntryPayload::Membership(decode_membership(&entry.payload)?),
        tag => return Err(invalid("entry", &format!("unknown kind {tag}, written by a newer version"))),
    };
    Ok(OpenraftEntry { log_id: new_log_id(entry.log_id.term, entry.log_id.position), payload })
}

/// Converts a committed entry for the state machine.
pub(crate) fn state_entry(entry: OpenraftEntry) -> state::Entry {
    let log_id = crate::types::state_log_id(&entry.log_id);
    let body = match entry.payload {
        EntryPayload::Blank => state::EntryBody::Blank,
        EntryPayload::Normal(command) => state::EntryBody::Command(command.into_bytes()),
        EntryPayload::Membership(membership) => {
            state::EntryBody::Membership { opaque: encode_membership(&membership), nodes: nodes(&membership) }
        }
    };
    state::Entry { log_id, body }
}

/// The members of a membership, as clients see them. A new voter counts as a voter, even while it waits for its vote.
pub(crate) fn nodes(membership: &Membership) -> Vec<state::Node> {
    let nodes = membership.nodes().map(|(id, node)| state::Node {
        id: *id,
        name: node.name.clone(),
        peer_urls: node.peer_urls.clone(),
        learner: node.learner,
    });
    nodes.collect()
}

fn invalid(what: &str, detail: &dyn std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what} in the raft log: {detail}"))
}

#[cfg(test)]
mod tests {
    use numbering::LogPosition;

    use super::*;
    use crate::types::Origin;

    #[test]
    fn votes_and_memberships_read_back() {
        let vote = Vote::new_committed(7, 9);
        assert_eq!(decode_vote(&encode_vote(&vote)).expect("a vote"), vote);

        let node = |name: &str, learner| OpenraftNode {
            name: name.into(),
            peer_urls: vec!["http://a:2380".into()],
            learner,
        };
        let nodes = BTreeMap::from([(1, node("a", false)), (2, node("b", false)), (3, node("c", true))]);
        let membership = Membership::new(vec![BTreeSet::from([1])], nodes).expect("valid");
        assert_eq!(decode_membership(&encode_membership(&membership)).expect("a membership"), membership);
        let learners: Vec<u64> =
            super::nodes(&membership).iter().filter(|node| node.learner).map(|node| node.id).collect();
        assert_eq!(learners, [3], "a new voter is not a learner");
    }

    #[test]
    fn commands_keep_their_origin() {
        for origin in [None, Some(Origin { member_id: u64::MAX, number: 1 })] {
            let command = Command::new(origin, "put".into());
            assert_eq!((command.origin(), command.clone().into_bytes()), (origin, "put".into()));
            let payload = EntryPayload::Normal(command);
            let entry = OpenraftEntry { log_id: new_log_id(3, LogPosition::new(4)), payload };
            assert_eq!(decode_entry(encode_entry(entry.clone())).expect("an entry"), entry);
        }
    }
}
