//! Finds read indexes. A read index is a log index that covers all writes acknowledged before the request for it. A read
//! is linearizable if it takes its view after the member has applied that index.
//!
//! All waiting requests share one round. The leader takes its commit index, and asks a quorum whether it still leads
//! ([`crate::replication::heartbeats`]). Other members ask the leader.
//!
//! A read index is always committed. So every member that stays in the cluster reaches it, also without further writes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::error::Unavailable;
use mutants::Simulated;
use numbering::LogPosition;
use openraft::ServerState;
use tokio::time::{sleep, timeout};

use crate::consensus::Consensus;
use crate::requests::{ReadRequest, Requests};
use crate::status::Leader;
use crate::types::{Indexed, Read, new_log_id};

/// The number of reads in a round from which the member may count as busy: see `BUSY_ROUND`.
const BUSY_READS: usize = 3;
/// If a round had at least `BUSY_READS` reads and took at least this long, the CPUs count as busy. The next round is then
/// delayed by the duration of this one, at most by [`LINGER_MAX`], so that more reads share it.
const BUSY_ROUND: Duration = Duration::from_micros(400);
/// The longest delay between two rounds. It is fixed and small, because the delay only saves CPU time, and adds to the
/// latency of the waiting reads.
const LINGER_MAX: Duration = Duration::from_millis(3);

/// Answers requests for a read index. Requests that arrive during a round share the next one. It begins when the current
/// round ends, or beside it if the current one is slow.
pub(crate) async fn read_all(requests: Arc<Requests>, consensus: Arc<Consensus>) {
    let timeouts = consensus.peers.timeouts();
    while let Some(waiting) = requests.next_reads().await {
        let began = Instant::now();
        let many_reads = waiting.len() >= BUSY_READS;
        let mut round = Box::pin(serve_batch(waiting, Arc::clone(&consensus)));
        if timeout(timeouts.linger(), &mut round).await.is_err() {
            tokio::spawn(round);
        } else if many_reads && began.elapsed() >= BUSY_ROUND {
            sleep(began.elapsed().min(LINGER_MAX)).await;
        }
    }
}

/// Runs one round. It fails as soon as the leader changes, so that the callers can ask the next one.
async fn serve_batch(mut waiting: Vec<ReadRequest>, consensus: Arc<Consensus>) {
    let mut changes = consensus.status.watch();
    let Leader { id: leader, term } = consensus.status.leader();
    let leads = leader == consensus.peers.member_id();
    // A request that another member has forwarded is not forwarded again. That member learns the leader instead.
    if leader != 0 && !leads {
        for read in waiting.extract_if(.., |read| read.from_member) {
            read.answer.send(Err(Unavailable::NotLeader { leader }));
        }
    }
    if waiting.is_empty() {
        return;
    }
    let index = async {
        match leader {
            0 => Err(Unavailable::NoLeader),
            _ if leads => read_index_here(&consensus, term).await,
            _ => consensus.transport().read_index(leader).await,
        }
    };
    let result = tokio::select! {
        biased;
        index = index => index,
        _ = changes.changed() => Err(Unavailable::NoLeader),
        () = sleep(consensus.peers.timeouts().request()) => Err(Unavailable::TimedOut),
    };
    for read in waiting {
        read.answer.send(result);
    }
}

/// The read index of this member as the leader of `term`.
async fn read_index_here(consensus: &Consensus, term: u64) -> Read {
    // openraft may be restarted or stopped during this call. The call then fails with `NoLeader`, and the callers ask the
    // new instance, or learn that the member stops.
    let core = consensus.core();
    let state = core.with_raft_state(|state| {
        let membership = Arc::clone(state.membership_state.effective());
        (state.server_state, *state.vote_ref(), state.local_committed().copied(), membership)
    });
    let (role, vote, committed, membership) = state.await.map_err(|_| Unavailable::NoLeader)?;
    if role != ServerState::Leader || vote.leader_id().term != term {
        return Err(Unavailable::NoLeader);
    }
    // Another member may have been elected and have committed writes, without this member knowing it. A quorum that still
    // accepts this vote proves that this had not happened when the round began.
    consensus.heartbeats.confirm(&consensus.transports, &vote, membership.membership()).await;
    // The commit index of a new leader may be behind writes that the previous leader has acknowledged. It covers them once
    // an entry of the new term is committed. Until then, the read waits below. Log ids compare by term first, so `floor`
    // is the lowest id in this term.
    let floor = Some(new_log_id(term, LogPosition::FIRST));
    if let Some(committed) = committed.filter(|_| committed >= floor) {
        return Ok(committed.log_index());
    }
    if mutants::simulated(Simulated::UncommittedReadIndex) {
        let last = core.with_raft_state(|state| state.log_ids.last().copied()).await;
        return Ok(last.ok().flatten().log_index());
    }
    let mut commits = core.watch_commit_progress();
    let committed = commits.wait_until(|committed| *committed >= floor);
    let committed = committed.await.map_err(|_| Unavailable::NoLeader)?;
    Ok(committed.log_index())
}
