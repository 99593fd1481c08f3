//! The status of consensus for operators: as JSON for `/debug/vars`, and the end of the log.

use numbering::{EtcdTerm, LogIndex, LogPosition};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use serde_json::{Map, Value, json};

use super::Raft;
use crate::types::Indexed;

impl Raft {
    /// The term and the index of the last entry in the log, committed or not.
    pub fn log_end(&self) -> (EtcdTerm, LogIndex) {
        let last = self.consensus().log.state().last;
        last.map(|last| (EtcdTerm::from_consensus(last.term), last.log_index())).unwrap_or_default()
    }

    /// The status in the form of etcd's variable `raft.status`. Ids are hexadecimal. Only the leader knows the progress
    /// of the members.
    pub fn debug_status(&self) -> Value {
        let status = self.status();
        let (role, vote, last) = {
            let metrics = self.consensus().core().metrics();
            let metrics = metrics.borrow_watched();
            let last = metrics.last_log_index.map(|last| LogPosition::new(last).log_index());
            (metrics.state, metrics.vote.leader_id.voted_for, last.unwrap_or_default())
        };
        let mut progress = Map::new();
        if role == ServerState::Leader {
            let own = (status.member_id, last, true);
            let others = self.contacts().into_iter();
            let others =
                others.map(|peer| (peer.id, peer.matched.unwrap_or_default(), peer.active_since.is_some()));
            for (id, matched, active) in others.chain([own]) {
                let state = if active { "StateReplicate" } else { "StateProbe" };
                let of_member = json!({ "match": matched.get(), "next": matched.get() + 1, "state": state });
                progress.insert(format!("{id:x}"), of_member);
            }
        }
        json!({
            "id": format!("{:x}", status.member_id),
            "term": status.term.get(),
            "vote": format!("{vote:x}"),
            "commit": status.committed.get(),
            "lead": format!("{:x}", status.leader),
            "raftState": match role {
                ServerState::Leader => "StateLeader",
                ServerState::Candidate => "StateCandidate",
                _ => "StateFollower",
            },
            "applied": status.applied.get(),
            "progress": progress,
            "leadtransferee": "0",
        })
    }
}
