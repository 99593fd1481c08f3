//! Each forged message makes openraft take a step that it does not take otherwise.

use openraft::raft::{AppendEntriesRequest, VoteRequest};

use super::*;
use crate::consensus::{Openraft, forged};
use crate::storage::log_store::last_log_id;
use crate::types::{NOBODY, Vote};

/// Runs a test on the only voter, which leads. Our own timer starts no election meanwhile.
fn with_leader(test: impl AsyncFnOnce(&Raft, Openraft)) {
    let dir = tempfile::tempdir().expect("a folder");
    let timeouts = Timeouts { election: Duration::from_secs(600), ..Timeouts::default() };
    block_on(async {
        let config = RaftConfig { timeouts, ..config(dir.path()) };
        let raft = start_machine(config, Memory::default(), Sink::default()).expect("starts");
        wait_for_leadership(&raft).await;
        test(&raft, raft.consensus().core()).await;
        raft.shutdown().await;
    });
}

/// Makes the member a follower of another one, in term 5.
async fn follow(core: &Openraft) -> Vote {
    let vote = Vote::new_committed(5, 8);
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    core.append_entries(heartbeat).await.expect("openraft runs").expect("the vote is higher");
    vote
}

async fn term(core: &Openraft) -> u64 {
    core.with_raft_state(|state| state.vote_ref().leader_id.term).await.expect("openraft runs")
}

#[test]
fn a_follower_campaigns_only_after_a_transfer_to_nobody() {
    with_leader(async |_, core| {
        let vote = follow(&core).await;
        core.trigger().elect(true).await.expect("openraft runs");
        assert_eq!(term(&core).await, 5, "the lease holds");
        forged::end_lease(&core, vote).await.expect("openraft runs");
        core.trigger().elect(true).await.expect("openraft runs");
        assert_eq!(term(&core).await, 6);
    });
}

#[test]
fn a_follower_grants_only_a_vote_that_looks_like_a_transfer() {
    with_leader(async |raft, core| {
        let own = follow(&core).await;
        let vote = Vote::new(6, 9);
        let last = last_log_id(&raft.consensus().log);
        assert!(!core.vote(VoteRequest::new(vote, last)).await.expect("openraft runs").vote_granted);
        let granted = async |last| {
            forged::vote_despite_lease(&core, own, vote, last).await.expect("openraft runs").vote_granted
        };
        assert!(!granted(None).await, "the candidate's log still counts");
        assert!(granted(last).await);
    });
}

#[test]
fn a_leader_steps_down_only_for_a_vote_for_nobody() {
    with_leader(async |raft, core| {
        let own = raft.consensus().status.vote();
        let later = own.leader_id.term + 1;
        core.trigger().elect(false).await.expect("openraft runs");
        assert_eq!(term(&core).await, own.leader_id.term, "a leader ignores the call");
        let answer = forged::step_down(&core, own, later, last_log_id(&raft.consensus().log)).await;
        assert_eq!(answer.expect("openraft runs").vote, Vote::new(later, NOBODY));
        assert!(core.with_raft_state(|state| state.server_state.is_follower()).await.expect("openraft runs"));
    });
}
