//! Changes the membership, on the leader.
//!
//! Changes run one at a time: each holds a [`Turn`]. The turn begins when this member has applied all earlier changes,
//! including those of an earlier leader or of a client that has given up. So the caller validates its change against the
//! same membership to which the change will be applied.
//!
//! Clients see a new voter in the member list as a voter at once, as in etcd. In openraft it may stay a learner until the
//! leader gives it its vote ([`votes`]).
//!
//! openraft changes several voters in two steps (joint consensus), and older
//! releases do so for one voter too. If the leader was lost between the steps,
//! the next turn first takes the second one.

mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::error::Unavailable;
use mutants::Rule;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Precondition};
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};
use votes::{Readiness, Votes};

use crate::consensus::{Consensus, has_caught_up};
use crate::types::{Change, Indexed, OpenraftNode, StoredMembership, Term, TypeConfig};

type Edit = ChangeMembers<u64, OpenraftNode>;

/// The leader's right to make the next change of the membership.
pub struct Turn<'a> {
    consensus: &'a Consensus,
    /// The leader's term, and the last membership of its log. Each edit fails unless both are still these.
    term: u64,
    members: Arc<StoredMembership>,
    _others_wait: MutexGuard<'a, ()>,
}

impl<'a> Turn<'a> {
    /// Takes the lock for membership changes, completes a half-done joint change, and waits until this member has applied
    /// the last membership entry of its log. This has no timeout: the caller must set one.
    pub(crate) async fn take(consensus: &'a Consensus) -> Result<Self, Unavailable> {
        let lock = consensus.status.membership_turn.lock().await;
        // On openraft's task, because the published membership may be out of date.
        let core = consensus.core();
        let state = core.with_raft_state(|state| {
            (
                state.server_state,
                state.vote_ref().leader_id.term,
                Arc::clone(state.membership_state.effective()),
            )
        });
        let (role, term, members) = state.await.map_err(|_| Unavailable::Stopped)?;
        let mut turn = Self { consensus, term, members, _others_wait: lock };
        if !role.is_leader() || !turn.votes().voting.contains(&consensus.config.member_id) {
            // The role alone is not enough: a leader that has been removed keeps its role for a moment, to inform the
            // others.
            return Err(Unavailable::NoLeader);
        }
        if is_joint(&turn.members) {
            turn.edit(ChangeMembers::AddVoterIds(BTreeSet::new())).await?;
            tracing::info!("completed the last leader's change of the membership");
        }
        if !mutants::breaks(Rule::CheckPendingChanges) {
            consensus.status.wait_applied(turn.members.log_id().log_index()).await?;
        }
        Ok(turn)
    }

    /// Returns when the change is committed, and applied on this member.
    ///
    /// # Errors
    /// [`Unavailable::NoLeader`] if no log has the change. After another error, it may still be committed.
    pub async fn commit(mut self, change: Change) -> Result<(), Unavailable> {
        match change {
            Change::Add(node) => self.add(node).await?,
            Change::Remove(id) => self.remove(id).await?,
            Change::Update { id, peer_urls } => {
                self.edit(self.set_node(id, |node| node.peer_urls = peer_urls)).await?
            }
            Change::Promote(id) => {
                self.give_due_votes(1).await?;
                let listed = self.set_node(id, |node| node.learner = false);
                self.edit(ChangeMembers::Batch(vec![
                    listed,
                    ChangeMembers::AddVoterIds(BTreeSet::from([id])),
                ]))
                .await?;
            }
        }
        // The change is committed, so a failure here is not reported to the client. `give_votes` gives the remaining votes
        // later, on this leader or the next.
        if let Err(error) = self.give_due_votes(0).await {
            tracing::debug!(%error, "no votes given");
        }
        Ok(())
    }

    async fn add(&mut self, node: state::Node) -> Result<(), Unavailable> {
        self.give_due_votes(usize::from(!node.learner)).await?;
        let votes_at_once = !node.learner && self.votes().has_free_vote();
        let nodes = BTreeMap::from([(node.id, node.into())]);
        self.edit(if votes_at_once {
            ChangeMembers::AddVoters(nodes)
        } else {
            ChangeMembers::AddNodes(nodes)
        })
        .await
    }

    async fn remove(&mut self, id: u64) -> Result<(), Unavailable> {
        let limit = self.consensus.config.timeouts.request();
        timeout(limit, self.until_another_votes(id)).await.unwrap_or(Err(Unavailable::TimedOut))?;
        let mut votes = self.votes();
        if !votes.voting.remove(&id) {
            return self.edit(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await;
        }
        let heir = votes.first_waiting(readiness(self.consensus)).filter(|_| votes.has_free_vote());
        let Some(heir) = heir else {
            return self.edit(ChangeMembers::RemoveVoters(BTreeSet::from([id]))).await;
        };
        // One joint change removes the voter and gives a waiting member its vote. Between two separate changes, that member
        // would wait beside an even number of voters, and a majority of the listed voters might not be a quorum.
        votes.voting.insert(heir);
        let passed = self.edit(ChangeMembers::ReplaceAllVoters(votes.voting)).await;
        // `NoLeader` tells the caller that no log has the change. Here the first of the two steps may already be committed,
        // so the error becomes `LeaderChanged`.
        passed
            .map_err(|error| if error == Unavailable::NoLeader { Unavailable::LeaderChanged } else { error })
    }

    /// Before the only voter is removed, a new member must catch up.
    async fn until_another_votes(&mut self, removed: u64) -> Result<(), Unavailable> {
        while self.votes().voting.iter().eq([&removed]) {
            sleep(self.consensus.config.timeouts.linger()).await;
            self.give_due_votes(0).await?;
        }
        Ok(())
    }

    /// Makes each waiting member whose vote is due a voter in openraft, one at a time. `coming` is the number of voters
    /// that the caller's next edit adds to the member list.
    async fn give_due_votes(&mut self, coming: usize) -> Result<(), Unavailable> {
        while let Some(id) = self.votes().next(coming, readiness(self.consensus)) {
            self.edit(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await?;
            tracing::info!(member = format!("{id:x}"), "a new member votes from now on");
        }
        Ok(())
    }

    fn votes(&self) -> Votes {
        Votes::of(self.members.membership())
    }

    fn set_node(&self, id: u64, set: impl FnOnce(&mut OpenraftNode)) -> Edit {
        let mut node = self.members.membership().get_node(&id).cloned();
        node.as_mut().map(set);
        ChangeMembers::SetNodes(node.into_iter().map(|node| (id, node)).collect())
    }

    /// Commits an edit, and waits until this member has applied it.
    async fn edit(&mut self, edit: Edit) -> Result<(), Unavailable> {
        let unchanged = [
            Precondition::LastMembershipLogId { last_membership_log_id: *self.members.log_id() },
            Precondition::CommittedLeaderId { committed_leader_id: Term::new(self.term) },
        ];
        let written = loop {
            match self.consensus.core().change_membership_if(edit.clone(), false, unchanged.clone()).await {
                Ok(written) => break written,
                Err(RaftError::APIError(error)) if is_early(&error) => {
                    sleep(self.consensus.config.timeouts.linger()).await
                }
                Err(RaftError::APIError(error)) => return Err(unavailable(&error)),
                Err(RaftError::Fatal(_)) => return Err(Unavailable::Stopped),
            }
        };
        let members = written.membership.expect("openraft returns the membership of a change");
        self.members = Arc::new(StoredMembership::new(Some(written.log_id), members));
        self.consensus.status.wait_applied(written.log_id.log_index()).await
    }
}

fn unavailable(error: &ClientWriteError<TypeConfig>) -> Unavailable {
    match error {
        // Nothing was appended, so the caller may check its change again.
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::PreconditionFailed(_) => {
            Unavailable::NoLeader
        }
        ClientWriteError::LogEntryDiscarded(_) => Unavailable::LeaderChanged,
        ClientWriteError::ChangeMembershipError(_) => {
            tracing::warn!(%error, "a change of the membership is refused");
            Unavailable::TimedOut
        }
    }
}

/// Whether the change only waits for an earlier one, or for the first commit of the term.
pub(crate) fn is_early(error: &ClientWriteError<TypeConfig>) -> bool {
    use openraft::errors::ChangeMembershipError::{InProgress, UncommittedLeaderLog};
    matches!(error, ClientWriteError::ChangeMembershipError(InProgress(_) | UncommittedLeaderLog(_)))
}

/// True: only the first step of a change of voters was taken.
fn is_joint(members: &StoredMembership) -> bool {
    members.get_joint_config().len() > 1
}

fn readiness(consensus: &Consensus) -> impl Fn(u64) -> Readiness {
    move |id| {
        let answers = || consensus.peers.link(id).is_ok_and(|link| link.probed.lock().active_since.is_some());
        match () {
            () if id == consensus.config.member_id => Readiness::CaughtUp,
            () if !answers() => Readiness::Silent,
            () if has_caught_up(&consensus.core().metrics().borrow_watched(), id) => Readiness::CaughtUp,
            () => Readiness::Answers,
        }
    }
}

/// On the leader: completes the change of an earlier leader, and gives the votes that are due.
pub(crate) async fn give_votes(consensus: Arc<Consensus>) {
    let members = Arc::clone(&consensus.core().metrics().borrow_watched().membership_config);
    if !is_joint(&members) && Votes::of(members.membership()).next(0, readiness(&consensus)).is_none() {
        return;
    }
    let given = async { Turn::take(&consensus).await?.give_due_votes(0).await };
    if let Err(error) = given.await {
        tracing::debug!(%error, "no votes given");
    }
}
