//! Lease expiry: the leader revokes expired leases, and records the remaining time of the others.
//!
//! Each proposal is valid only for the term in which the leader made it. A replaced
//! leader does not know the keep-alives that its successor has answered. Each
//! revocation names the grant that it ends: a client may have granted the same
//! id again, in an entry that this member has not applied yet.
//!
//! Nobody can renew a lease without a quorum. So each change of the leadership ends the current round, and the
//! deadlines start again, even if the same member leads in the same term afterwards.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base::shutdown::stopped;
use base::ticks;
use futures::StreamExt;
use mutants::{Mutant, Rule};
use node::lessor::keep_alive::propose_checkpoints;
use node::{Encoded, Failure, Node};
use numbering::EtcdTerm;
use observe::metrics::METRICS;
use proto::command::{Command, command::Op};
use proto::etcdserverpb as pb;
use state::Refusal;
use tokio::sync::watch;
use tracing::{debug, warn};

/// The interval between two checks for expired leases.
const ROUND: Duration = Duration::from_millis(500);
/// Revocations started in one round.
const REVOKES_PER_ROUND: usize = 500;
/// Revocations that may wait for the log at once.
const REVOKES_IN_FLIGHT: usize = 128;
/// Leases in one checkpoint command.
const CHECKPOINTS_PER_COMMAND: usize = 1_000;

/// Starts the deadlines when this member becomes leader, and revokes expired leases while it leads.
pub async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    let mut changes = node.raft().status_watch();
    let mut led_in = None;
    loop {
        let status = *changes.borrow_and_update();
        let leads = status.leader == node.member_id();
        if !leads && led_in.is_some() && mutants::on(Mutant::EndAfterLead) {
            std::process::exit(1);
        }
        let keeps_deadlines = mutants::breaks(Rule::RecountLeases) && led_in == Some(status.term)
            || mutants::on(Mutant::OldLeaderRevokes) && !leads;
        if !keeps_deadlines {
            // This also wakes the waiting keep-alives, so that they look for the leader again.
            node.lessor().demote();
        }
        let working = async {
            if leads && !keeps_deadlines {
                start_deadlines(&node, status.term).await;
            }
            expire(&node, status.term).await;
        };
        tokio::select! {
            biased;
            () = stopped(&mut stop) => return,
            changed = changes.changed() => if changed.is_err() { return },
            () = working, if leads || mutants::on(Mutant::OldLeaderRevokes) => {}
        }
        led_in = leads.then_some(status.term).or(led_in);
    }
}

/// Deadlines start only after all committed entries are applied. After a restart, the log may contain checkpoints that are
/// not applied yet.
async fn start_deadlines(node: &Node, term: EtcdTerm) {
    while node.linearizable_view().await.is_err() {
        node.lessor().demote();
        tokio::time::sleep(ROUND).await;
    }
    node.lessor().promote(term, node.settings().timeouts.election);
}

/// Runs one round after the other, as the leader of this term. Never returns.
async fn expire(node: &Node, term: EtcdTerm) {
    let mut ticks = ticks::every(ROUND);
    loop {
        ticks.tick().await;
        // A fenced leader may have wrong leases. It hands over soon.
        if node.status().is_fenced {
            continue;
        }
        // If a full round of revocations succeeded, more leases may have expired, so the next round starts at once. After a
        // smaller round, or a failure, it waits for the next tick.
        if revoke_expired(node, term).await >= REVOKES_PER_ROUND {
            ticks.reset_immediately();
        }
        if node.settings().lease_checkpoint {
            checkpoint(node, term).await;
        }
    }
}

/// Revokes up to [`REVOKES_PER_ROUND`] expired leases. Returns the number of leases that have ended.
async fn revoke_expired(node: &Node, term: EtcdTerm) -> usize {
    let retry = node.settings().request_timeout();
    let expired = node.lessor().expired(REVOKES_PER_ROUND, retry);
    // A quorum must confirm that this member still leads; the linearizable read does that. A replaced leader does not know
    // the keep-alives that its successor has answered, so a lease that looks expired here may be alive.
    let leads = !expired.is_empty() && node.linearizable_view().await.is_ok() && node.is_leader();
    if !leads && (expired.is_empty() || !mutants::on(Mutant::OldLeaderRevokes)) {
        return 0;
    }
    node.lessor().set_revoking(&expired);
    let ended = &AtomicUsize::new(0);
    futures::stream::iter(expired)
        .for_each_concurrent(REVOKES_IN_FLIGHT, |(id, granted_at)| async move {
            let revocation = Op::LeaseRevoke(pb::LeaseRevokeRequest { id: id.get() });
            let revocation = Encoded::from(Command {
                op: Some(revocation),
                lease_granted_at: granted_at.get(),
                ..Default::default()
            });
            let revoked = if mutants::on(Mutant::OldLeaderRevokes) {
                node.propose(revocation).await
            } else {
                node.propose_in_term(term, revocation).await
            };
            match revoked {
                Ok(_) | Err(Failure::Refusal(Refusal::LeaseNotFound)) => {
                    ended.fetch_add(1, Ordering::Relaxed);
                    METRICS.server.lease_expired.inc();
                    debug!(lease_id = id.get(), "lease expired");
                }
                Err(failure) if node.status().term != term => {
                    debug!(lease_id = id.get(), %failure, "a lease is left to the next leader");
                }
                Err(failure) => warn!(lease_id = id.get(), %failure, "failed to revoke lease"),
            }
        })
        .await;
    ended.load(Ordering::Relaxed)
}

async fn checkpoint(node: &Node, term: EtcdTerm) {
    let due = node.lessor().checkpoints(CHECKPOINTS_PER_COMMAND);
    if due.is_empty() {
        return;
    }
    let checkpoints = due
        .into_iter()
        .map(|(id, remaining_ttl)| pb::LeaseCheckpoint { id: id.get(), remaining_ttl })
        .collect();
    match propose_checkpoints(node, term, checkpoints).await {
        Ok(()) => debug!("checkpointed leases"),
        // Without a checkpoint, leases only live longer than necessary.
        Err(failure) => warn!(%failure, "failed to checkpoint leases"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use node::test_member::TestMember;
    use numbering::LeaseId;
    use state::Lease;

    use super::*;

    fn grant(id: i64) -> Encoded {
        Encoded::new(Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 }))
    }

    /// A client revoked an expired lease and granted its id again. The leader had not applied that yet, and revoked the
    /// new lease.
    #[tokio::test]
    async fn an_expired_lease_is_revoked_and_its_successor_is_not() {
        let member = TestMember::leading(|_| {}).await;
        let node = &member.node;
        let lessor = member.node.lessor();
        lessor.promote(node.status().term, Duration::ZERO);
        node.propose(grant(5)).await.expect("granted");
        let lease = node.reader().leases()[0];
        for (granted_at, left) in [(lease.granted_at - 1, 1), (lease.granted_at, 0)] {
            lessor.replace([Lease { ttl: 0, granted_at, ..lease }]);
            revoke_expired(node, node.status().term).await;
            assert_eq!(node.reader().leases().len(), left);
        }
        member.end().await;
    }

    /// The new leader does not know the latest keep-alives that the old leader answered.
    #[tokio::test]
    async fn a_new_leader_extends_each_lease_by_an_election_timeout() {
        let member =
            TestMember::leading(|settings| settings.timeouts.election = Duration::from_secs(1000)).await;
        let node = &member.node;
        for id in [1, 2] {
            node.propose(grant(id)).await.expect("granted");
        }
        let (stop, stopping) = watch::channel(false);
        let running = tokio::spawn(run(node.clone(), stopping));
        loop {
            let changed = node.lessor().changed();
            if node.lessor().renew_now(LeaseId::new(2), node.status().term).is_some() {
                break;
            }
            changed.await;
        }
        let time = node.lessor().time_to_live(LeaseId::new(1)).expect("it was granted");
        assert!(time.remaining > 1000, "{time:?}");
        stop.send_replace(true);
        running.await.expect("no panic");
        member.end().await;
    }
}
