//! Regular checks while a member runs: the leader, the fence, the disk, the length of the log, and new members that may get
//! a vote.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use numbering::LogIndex;
use observe::metrics::METRICS;
use openraft::async_runtime::WatchReceiver;
use tokio::task::{JoinHandle, JoinSet};

use crate::consensus::{Consensus, Openraft};
use crate::grpc::service::Service;
use crate::requests::membership;
use crate::types::{Indexed, StoredMembership, is_quorum};

/// The longest pause between two checks. With a long heartbeat interval, the log must still be purged in time.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Runs the checks. Returns when openraft has ended, with the reason.
pub(super) async fn supervise(Service { consensus, elections, receive, lent, .. }: &Service) -> String {
    let Consensus { status, peers, ancestry, .. } = &**consensus;
    let raft = &consensus.core();
    let me = peers.member_id();
    // The loop wakes when the vote changes. It does not wait on openraft's other channels, which change with each append.
    let mut votes = raft.watch_vote_progress();
    let metrics = raft.metrics();
    let mut campaign = JoinSet::new();
    let mut disk_hung = false;
    let mut configuration = String::new();
    let mut giving_votes: Option<JoinHandle<()>> = None;
    loop {
        let members = Arc::clone(&metrics.borrow_watched().membership_config);
        let now = describe_configuration(&members);
        if now != configuration {
            tracing::info!("{me:x} switched to configuration {now}");
            configuration = now;
            // A member without peers needs no heartbeats. openraft's heartbeat timer would only wake it for nothing.
            raft.runtime_config().heartbeat(!is_alone(&members, me));
        }
        let others_serve =
            members.voter_ids().any(|id| id != me && !peers.cannot_call(id) && !peers.is_fenced(id));
        let is_outnumbered = ancestry
            .is_outnumbered(|strangers| is_quorum(members.membership(), |id| !strangers.contains(&id)));
        status.fence.check(
            is_alone(&members, me),
            status.fingerprints.diverged() || is_outnumbered,
            others_serve,
        );
        let next_step = elections.step(&mut campaign).min(PAUSE_MAX);
        // The only member has no election to watch, once it leads.
        let pause = tokio::time::sleep(status.read_index_alone().map_or(next_step, |_| PAUSE_MAX));
        if let Err(error) = &metrics.borrow_watched().running_state {
            return format!("raft: {error}");
        }
        if status.leader().id == me && !consensus.transport().is_mixed() {
            if status.read_index_alone().is_none() && is_alone(&members, me) {
                check_alone(consensus, raft).await;
            }
            if giving_votes.as_ref().is_none_or(JoinHandle::is_finished) {
                giving_votes = Some(tokio::spawn(membership::give_votes(Arc::clone(consensus))));
            }
        }
        log_hanging_disk(consensus, &mut disk_hung);
        check_log(consensus, raft).await;
        consensus.snapshots.prune();
        lent.prune();
        receive.prune();
        tokio::select! {
            changed = votes.changed() => if changed.is_err() {
                return "raft: its core has ended".into();
            },
            () = status.check_again.notified() => {}
            () = pause => {}
        }
    }
}

/// If this member is the only one, records this with a read index. Then reads need no call of openraft.
async fn check_alone(consensus: &Consensus, raft: &Openraft) {
    let id = consensus.config.member_id;
    let status = Arc::clone(&consensus.status);
    // On openraft's task, because the published membership may be out of date.
    let checked = raft.with_raft_state(move |state| {
        let term = state.vote_ref().leader_id.term;
        let committed = state.local_committed().filter(|committed| committed.leader_id.term == term);
        if let Some(committed) = committed
            && is_alone(state.membership_state.effective(), id)
        {
            status.set_alone(committed.log_index());
        }
    });
    // If openraft has ended, `supervise` reports it.
    checked.await.ok();
}

/// Purges a log that is too long. If necessary, the state is flushed to disk first.
async fn check_log(consensus: &Consensus, raft: &Openraft) {
    METRICS.own.log_bytes.set(i64::try_from(consensus.retention.log_bytes()).unwrap_or(i64::MAX));
    // Purge nothing while a recovery may need old entries. A repair installs another member's state, and then applies the
    // entries that follow it. The salvage of a damaged state needs the entries that follow the salvaged state.
    if consensus.retention.is_held() || consensus.status.fence.is_stuck() {
        return;
    }
    let (covered, purged) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.snapshot.log_index(), metrics.purged.log_index())
    };
    // A flush makes only applied entries purgeable. If the unapplied entries alone exceed the log's size limit, the log is
    // still too long after a flush, and each check would flush again. In that case, flush only once more than
    // `snapshot_count` entries have been applied since the last flush.
    let applied = consensus.status.status().applied;
    let flush_helps =
        !consensus.retention.is_too_long(applied) || applied > covered + consensus.config.snapshot_count;
    let flushes = consensus.retention.is_too_long(covered) && flush_helps;
    let flushed = if flushes { raft.trigger().snapshot().await } else { Ok(()) };
    let shared = last_shared(consensus, raft, purged);
    let purgeable = consensus.retention.purgeable(covered, consensus.status.archived(), shared);
    debug_assert!(purgeable <= covered, "the log keeps each entry whose effects are not on disk");
    let purged = match purgeable.position() {
        Some(last) if purgeable > purged => raft.trigger().purge_log(last.get()).await,
        _ => Ok(()),
    };
    if let Err(error) = flushed.and(purged) {
        tracing::debug!(%error, "the raft log is not purged");
    }
}

/// The last entry that all voters have, as far as they can catch up from a log that begins after `purged`. Each member asks, because
/// any may lead next. A voter that has not answered since this member's start may lack any entry.
fn last_shared(consensus: &Consensus, raft: &Openraft, purged: LogIndex) -> LogIndex {
    // etcd does not tell its index.
    if consensus.transport().is_mixed() {
        return LogIndex::MAX;
    }
    let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
    let probed = consensus.peers.probed();
    let voters = members.voter_ids().filter_map(|id| probed.get(&id));
    let ends = voters.map(|probed| probed.last.map_or(purged, |answer| answer.committed));
    ends.filter(|end| *end >= purged).min().unwrap_or(LogIndex::MAX)
}

/// Logs when the disk begins to hang, and when it answers again.
fn log_hanging_disk(consensus: &Consensus, hung: &mut bool) {
    let hangs = consensus.status.disk_hangs();
    match (std::mem::replace(hung, hangs), hangs) {
        (false, true) => tracing::error!(
            wal_dir = %consensus.config.wal_dir.display(),
            "the disk of the raft log hangs: until it answers, this member stores no writes"
        ),
        (true, false) => tracing::info!("the disk of the raft log answers again"),
        _ => {}
    }
}

/// Whether this member is the only one, without any learners.
fn is_alone(membership: &StoredMembership, me: u64) -> bool {
    membership.nodes().map(|(id, _)| *id).eq([me])
}

/// The voters and learners, in the format of etcd's log. During a change of voters: the new and the old voters.
fn describe_configuration(membership: &StoredMembership) -> String {
    let ids = |ids: &mut dyn Iterator<Item = u64>| {
        let ids: Vec<String> = ids.map(|id| format!("{id:x}")).collect();
        format!("({})", ids.join(" "))
    };
    let voters: Vec<String> =
        membership.get_joint_config().iter().rev().map(|voters| ids(&mut voters.iter().copied())).collect();
    let mut text = format!("voters={}", if voters.is_empty() { "()".into() } else { voters.join("&&") });
    let members: BTreeSet<u64> = membership.voter_ids().collect();
    let learners = ids(&mut membership.nodes().map(|(id, _)| *id).filter(|id| !members.contains(id)));
    if learners != "()" {
        text += &format!(" learners={learners}");
    }
    text
}
