//! Runs openraft in a mixed cluster, and gives it the members after each applied change.
//!
//! openraft takes its members from the state at its start, and later only from its own kind of entries. So a follower restarts
//! openraft in the process. A leader would lose its term that way: it appends such an entry, which `changes.rs` conceals.
//! Only a leader that is removed, hands over or has lost its quorum restarts too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base::shutdown::fatal;
use datadir::mixed::FINISHED;
use numbering::LogIndex;
use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::follower::Follower;
use super::{Etcd, Stage, snapshot};
use crate::consensus::Consensus;
use crate::election::Elections;
use crate::requests::membership;
use crate::storage::log_store::{LogStore, last_log_id};
use crate::storage::state_machine::StateMachine;
use crate::transport::roster::Fact;
use crate::types::{Indexed, OpenraftNode, SnapshotMeta, peer_urls};

impl Etcd {
    /// Starts openraft with the applied members.
    pub(crate) async fn start_openraft(
        self: &Arc<Self>,
        consensus: &Consensus,
        machine: &mut StateMachine,
    ) -> anyhow::Result<()> {
        let database = self.backlog.borrow().database.as_ref().map(snapshot::meta).transpose()?;
        let position = machine.restart_with(self.clone(), database).await?;
        self.log.hint_committed(self.changes.proven());
        self.status.set_committed(self.log.committed().log_index());
        self.changes.forget_concealed();
        self.use_members(&position);
        consensus.start_openraft(machine.clone()).await
    }

    /// Records that openraft has the members of this position.
    fn use_members(&self, SnapshotMeta { last_log_id, last_membership: members }: &SnapshotMeta) {
        let index = last_log_id.log_index();
        self.changes.took_effect(index);
        let own = members.membership().get_node(&self.peers.member_id());
        self.status.set_learner(own.is_none_or(|own| own.learner));
        // Until the state has this member, the peers from its first start are newer.
        if own.is_some() {
            self.peers.learn(Fact::Applied(index, peer_urls(members.membership())));
            self.programs.lock().retain(|id, _| members.membership().get_node(id).is_some());
        }
        self.outbox.retain(|id| !self.settings.reader.removed(id));
    }

    /// Takes part in the cluster. `supervise` runs beside each openraft, and returns its fault. This returns when the adoption
    /// is finished, and openraft runs without the adapter.
    pub(crate) async fn run<F: Future<Output = String>>(
        self: &Arc<Self>,
        consensus: &Consensus,
        elections: &Elections,
        mut machine: StateMachine,
        supervise: impl Fn() -> F,
    ) -> anyhow::Result<()> {
        // The replay at the start may have applied the last step.
        if machine.applier().position().await?.is_native {
            self.advance(Stage::Finishing);
        }
        let connections = tokio::spawn(Arc::clone(self).connect());
        let feeding = Arc::clone(self).feed(machine.applier().clone());
        // The feed ends with this call, because it keeps the apply thread alive.
        let mut feed = JoinSet::new();
        feed.spawn(async { feeding.await.unwrap_or_else(|error| fatal(&error)) });
        let mut follower = Follower::new(Arc::clone(self), consensus, elections);
        while *self.stage.borrow() < Stage::Finishing {
            tokio::select! {
                fault = supervise() => fatal(&fault),
                followed = follower.run() => followed?,
            }
            if *self.stage.borrow() < Stage::Finishing {
                let _turn = self.turn.write().await;
                if !self.change_as_leader(consensus, &machine).await? {
                    self.stop_openraft().await?;
                    self.start_openraft(consensus, &mut machine).await?;
                }
            }
        }
        drop(follower);
        self.advance(Stage::Switching);
        let fed = feed.join_next().await.expect("the set has the feed")?;
        self.record(FINISHED, String::new()).await?;
        let _turn = self.turn.write().await;
        self.switch(consensus, machine, fed).await?;
        self.advance(Stage::Finished);
        tracing::info!("the adoption is finished: this member speaks Quorate's peer protocol");
        // Proposals may still be on their way.
        let grace = sleep(self.peers.timeouts().request());
        tokio::spawn(async move {
            grace.await;
            connections.abort();
        });
        Ok(())
    }

    /// Gives the applied members to the running openraft. Returns false if it must restart: it does not go on as the leader.
    async fn change_as_leader(&self, consensus: &Consensus, machine: &StateMachine) -> anyhow::Result<bool> {
        self.settle().await?;
        let core = self.core();
        let state = core.with_raft_state(|state| {
            (state.server_state, *state.vote_ref(), Arc::clone(state.membership_state.effective()))
        });
        let (role, vote, old) = state.await?;
        if !role.is_leader() || self.is_importing() || !self.changes.allow_campaign() {
            return Ok(false);
        }
        // A removed member gets no further message, and a removed leader sends none.
        self.heartbeats.send_empty(&consensus.transports, &vote, old.nodes().map(|(id, _)| *id));
        let position = machine.position().await?;
        let new = &position.last_membership;
        let voters: BTreeSet<u64> = new.voter_ids().collect();
        let old_voters = old.voter_ids().collect();
        // For several voters, openraft would append two entries.
        if !voters.contains(&self.peers.member_id()) || voters.symmetric_difference(&old_voters).count() > 1 {
            return Ok(false);
        }
        if new.membership() != old.membership() {
            let nodes = new.nodes().map(|(id, node)| (*id, node.clone())).collect();
            let change = ChangeMembers::Batch(vec![
                ChangeMembers::ReplaceAllVoters(voters),
                ChangeMembers::ReplaceAllNodes(nodes),
            ]);
            if !self.append_concealed(change).await {
                return Ok(false);
            }
        }
        self.use_members(&position);
        Ok(true)
    }

    /// Returns whether openraft has appended the change. A new leader may first need its followers' answers.
    async fn append_concealed(&self, change: ChangeMembers<u64, OpenraftNode>) -> bool {
        let mut changes = self.changes.watch();
        let timeouts = self.peers.timeouts();
        let began = Instant::now();
        self.changes.expect_concealed();
        loop {
            let core = self.core();
            let refusal = tokio::select! {
                biased;
                _appended = changes.changed() => return true,
                result = core.change_membership(change.clone(), false) => result.err().and_then(RaftError::into_api_error),
            };
            let is_early = match refusal {
                Some(ClientWriteError::ForwardToLeader(refusal)) => {
                    refusal.reason == ForwardReason::LeaseExpired
                }
                refusal => refusal.is_some_and(|refusal| membership::is_early(&refusal)),
            };
            if !is_early || began.elapsed() > timeouts.election {
                return false;
            }
            sleep(timeouts.linger()).await;
        }
    }

    /// Changes to Quorate's protocol. The state has got the entries up to `fed`. If the next one is
    /// the committed last step, a leader needs no restart.
    async fn switch(
        self: &Arc<Self>,
        consensus: &Consensus,
        mut machine: StateMachine,
        fed: LogIndex,
    ) -> anyhow::Result<()> {
        let etcd = Arc::clone(self);
        let transports = Arc::clone(&consensus.transports);
        let core = self.core();
        let keeps_leading = core.with_raft_state(move |state| {
            let last_step = state.membership_state.committed().log_id().log_index() == fed + 1;
            state.server_state.is_leader() && last_step
        });
        if keeps_leading.await? {
            // openraft applies no entry meanwhile.
            let ended = core.with_state_machine(move |machine| {
                transports.switch_to_own();
                Box::pin(async move { etcd.end_feed(machine, fed).await })
            });
            return Ok(ended.await??);
        }
        self.stop_openraft().await?;
        machine.restart();
        consensus.start_openraft(machine).await?;
        transports.switch_to_own();
        Ok(())
    }

    /// Returns when a change is applied, a second one proves that it is committed, a concealed entry may be lost, or the
    /// adoption ends. The caller appends nothing meanwhile.
    pub(super) async fn change_is_due(&self) {
        let mut changes = self.changes.watch();
        while !self.changes.are_members_outdated()
            && self.changes.proven().is_none_or(|proven| proven.log_index() <= self.status.status().committed)
        {
            let first = self.changes.first().map(|first| first.log_index());
            tokio::select! {
                _ = self.status.wait_applied(first.unwrap_or_default()), if first.is_some() => return,
                () = self.reached(Stage::Finishing) => return,
                _ = changes.changed() => {}
            }
        }
    }

    /// Waits until the log has all entries that openraft has accepted.
    pub(super) async fn settle(&self) -> anyhow::Result<()> {
        while self.core().with_raft_state(|state| state.log_ids.last().copied()).await?
            != last_log_id(&self.log)
        {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    async fn stop_openraft(&self) -> anyhow::Result<()> {
        self.settle().await?;
        self.core().shutdown().await?;
        // The next openraft counts the whole log as synced.
        Ok(LogStore::new(self.log.clone(), Arc::clone(&self.status)).sync().await?)
    }
}
