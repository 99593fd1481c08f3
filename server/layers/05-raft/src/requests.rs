//! Queues for proposals and for requests for a read index.
//!
//! A task takes all waiting requests of a queue at once. On the leader, the proposals become one append, and the reads
//! share one read index ([`crate::requests::reads`]). Other members send them to the leader together.

pub(super) mod begin;
mod group_commit;
pub(super) mod membership;
mod queue;
pub(super) mod reads;

use std::future::Future;
use std::sync::Arc;

use base::error::Unavailable;
use bytes::Bytes;
use mutants::Mutant;
use numbering::LogIndex;
use openraft::errors::{ClientWriteError, ForwardToLeader};
use proto::peer as pb;
use state::Reply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::consensus::Consensus;
use crate::requests::group_commit::GroupCommit;
use crate::requests::queue::Queue;
use crate::status::Leader;
use crate::types::{Command, Indexed, Origin, Read, ResultSender, Term, TypeConfig, Written};

/// Proposals that may wait in the queue. Further ones are refused.
const PROPOSALS_MAX: usize = 65_536;
/// Bytes of commands that may be queued, being written or being applied. Further commands wait outside the queue, and
/// are dropped when their clients give up.
const BYTES_MAX: usize = 512 << 20;
/// A message to the leader is sent once its commands have this many bytes …
const FORWARD_BYTES: usize = 1 << 20;
/// … or once it has this many commands.
const FORWARD_PROPOSALS: usize = 1024;

struct Proposal {
    command: Bytes,
    from: Proposer,
    /// The command's part of [`BYTES_MAX`], until the command is applied or sent to the leader.
    permit: OwnedSemaphorePermit,
}

/// The source of a proposal.
enum Proposer {
    /// A client of this member.
    Client(oneshot::Sender<Written>),
    /// This member itself, as the leader of a term.
    Leader { term: u64, answer: oneshot::Sender<Written> },
    /// Another member, which sent the command to the leader of a term. It is told only of a refusal.
    Member { origin: Origin, term: u64, refused: Box<dyn FnOnce(Unavailable) + Send> },
}

pub(super) struct ReadRequest {
    pub answer: ResultSender<Read>,
    /// True: another member asks, so the request is not forwarded again.
    pub from_member: bool,
}

pub(crate) struct Requests {
    proposals: Queue<Proposal>,
    reads: Queue<ReadRequest>,
    /// The free part of [`BYTES_MAX`].
    free_bytes: Arc<Semaphore>,
}

impl Default for Requests {
    fn default() -> Self {
        let free_bytes = Arc::new(Semaphore::new(BYTES_MAX));
        Self { proposals: Queue::default(), reads: Queue::default(), free_bytes }
    }
}

impl Requests {
    /// Queues a command. If [`BYTES_MAX`] has room, this call queues it, even if the future is never polled. Otherwise
    /// the future first waits for room. The future returns the reply once this member has applied the command.
    pub fn propose(
        self: &Arc<Self>,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Unavailable>> + Send + use<> {
        let (answer, receiver) = oneshot::channel();
        self.queue(command, Proposer::Client(answer), receiver)
    }

    /// Like [`Requests::propose`], but valid only while this member leads in `term`.
    pub fn propose_in(
        self: &Arc<Self>,
        term: u64,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Unavailable>> + Send + use<> {
        let (answer, receiver) = oneshot::channel();
        self.queue(command, Proposer::Leader { term, answer }, receiver)
    }

    fn queue(
        self: &Arc<Self>,
        command: Bytes,
        from: Proposer,
        answer: oneshot::Receiver<Written>,
    ) -> impl Future<Output = Result<Reply, Unavailable>> + Send + use<> {
        let bytes = command.len().min(BYTES_MAX) as u32;
        let queued = match Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes) {
            Ok(permit) => Ok(self.push(Proposal { command, from, permit })),
            Err(_full) => Err((Arc::clone(self), command, from)),
        };
        async move {
            match queued {
                Ok(queued) => queued?,
                Err((requests, command, from)) => {
                    let permit = Arc::clone(&requests.free_bytes).acquire_many_owned(bytes).await;
                    let permit = permit.map_err(|_closed| Unavailable::Stopped)?;
                    requests.push(Proposal { command, from, permit })?;
                }
            }
            reply(answer).await
        }
    }

    fn push(&self, proposal: Proposal) -> Result<(), Unavailable> {
        self.proposals.push(proposal, PROPOSALS_MAX).map_err(|(error, _)| error)
    }

    /// Queues a command that another member sent to the leader of `term`. `refused` is called if this leader does not
    /// commit the command.
    pub fn propose_for_member(
        &self,
        command: Bytes,
        origin: Origin,
        term: u64,
        refused: impl FnOnce(Unavailable) + Send + 'static,
    ) {
        let bytes = command.len().min(BYTES_MAX) as u32;
        let Ok(permit) = Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes) else {
            return refused(Unavailable::TooManyRequests);
        };
        let from = Proposer::Member { origin, term, refused: Box::new(refused) };
        if let Err((error, proposal)) = self.proposals.push(Proposal { command, from, permit }, PROPOSALS_MAX)
        {
            proposal.from.refuse(error);
        }
    }

    pub fn read_index(&self) -> impl Future<Output = Read> + Send + use<> {
        let (answer, receiver) = oneshot::channel();
        if mutants::on(Mutant::ReadWithoutIndex) {
            return futures::future::Either::Left(std::future::ready(Ok(LogIndex::NONE)));
        }
        let queued = self
            .reads
            .push(ReadRequest { answer: ResultSender::Channel(answer), from_member: false }, usize::MAX);
        let index = async move {
            queued.map_err(|(error, _)| error)?;
            receiver.await.unwrap_or(Err(Unavailable::Stopped))
        };
        futures::future::Either::Right(index)
    }

    /// Like [`Requests::read_index`], but for another member, so the request is not forwarded again.
    pub fn read_index_for_member(&self, answer: impl FnOnce(Read) + Send + 'static) {
        let answer = ResultSender::Callback(Box::new(answer));
        if let Err((error, read)) = self.reads.push(ReadRequest { answer, from_member: true }, usize::MAX) {
            read.answer.send(Err(error));
        }
    }

    /// Waits for requests for a read index, and takes all of them. `None`: the queue is closed.
    pub(super) async fn next_reads(&self) -> Option<Vec<ReadRequest>> {
        self.reads.wait_for(1).await.then(|| self.reads.take())
    }

    pub fn close(&self) {
        self.free_bytes.close();
        self.proposals.close();
        self.reads.close();
    }
}

impl Proposer {
    fn refuse(self, error: Unavailable) {
        match self {
            // The dropped sender makes `reply` return `Unavailable::Stopped`.
            Self::Client(answer) | Self::Leader { answer, .. } => drop(answer),
            Self::Member { refused, .. } => refused(error),
        }
    }
}

/// Gives proposals to openraft, which appends all waiting ones at once, or sends them to the leader.
pub(super) async fn propose_all(requests: Arc<Requests>, consensus: Arc<Consensus>) {
    let mut group_commit = GroupCommit::new(consensus.config.group_interval, Instant::now());
    while requests.proposals.wait_for(1).await {
        let mut proposals = next_group(&requests.proposals, &mut group_commit, &consensus).await;
        let leader = consensus.status.leader();
        if leader.id != 0 && leader.id != consensus.peers.member_id() {
            // Another member leads. Only the proposals of this member's clients are forwarded. The other proposals are
            // bound to the leader of one term, so they stay here and are refused below or by openraft.
            let here = proposals.extract_if(.., |proposal| matches!(proposal.from, Proposer::Client(_)));
            let here = here.filter_map(|Proposal { command, from, permit }| match from {
                Proposer::Client(answer) => Some((command, answer, permit)),
                Proposer::Leader { .. } | Proposer::Member { .. } => None,
            });
            forward_all(&consensus, leader, here);
        }
        let Leader { id: leader, term } = consensus.status.leader();
        for Proposal { command, from, permit } in proposals {
            let (term, origin, answer) = match from {
                // No leader is known. The send fails only if the proposer has stopped waiting, so its result is ignored.
                Proposer::Client(answer) | Proposer::Leader { answer, .. } if leader == 0 => {
                    drop(answer.send(Err(ClientWriteError::ForwardToLeader(ForwardToLeader::empty()))));
                    continue;
                }
                Proposer::Member { refused, .. } if leader == 0 => {
                    refused(Unavailable::NoLeader);
                    continue;
                }
                // A client's proposal is valid in any term. It still gets the current term, because openraft puts
                // proposals into one append only if they name the same term.
                Proposer::Client(answer) => (term, None, ResultSender::ProposalChannel(answer, permit)),
                Proposer::Leader { term, answer } => {
                    (term, None, ResultSender::ProposalChannel(answer, permit))
                }
                Proposer::Member { origin, term, refused } => {
                    let answer = move |written: Written| {
                        drop(permit);
                        if let Err(error) = written {
                            refused(write_error(error));
                        }
                    };
                    (term, Some(origin), ResultSender::Callback(Box::new(answer)))
                }
            };
            let core = consensus.core();
            let command = Command::new(origin, command);
            // An error drops the sender of the result, so the client gets `Unavailable::Stopped`.
            if let Err(error) = core.write(command).with_leader(Term::new(term)).responder(answer).await {
                tracing::debug!(%error, "a proposal was dropped, because the raft core has ended");
                return;
            }
        }
    }
}

/// Takes the next group of proposals. The leader may first pause, to let the group grow. A follower never pauses: its
/// proposals would wait here, and then again in the leader's queue.
async fn next_group(
    queue: &Queue<Proposal>,
    group_commit: &mut GroupCommit,
    consensus: &Consensus,
) -> Vec<Proposal> {
    let Consensus { status, peers, log, .. } = consensus;
    if status.leader().id != peers.member_id() {
        return queue.take();
    }
    let due = group_commit.due(status.core_wait.usual());
    // Without a pause, set no timer: even with a deadline in the past, tokio's timer may wait for its next millisecond.
    if Instant::now() < due.time {
        timeout_at(due.time, queue.wait_for(due.size)).await.ok();
    }
    let group = queue.take();
    let last = log.state().last.log_index();
    // Estimate the number of concurrent writers: this group, plus the log's uncommitted entries. Entries that are
    // committed but not applied here do not count. A follower may have applied such an entry and responded already, and
    // its client may have its next write in this group. That client would count twice.
    group_commit.record(group.len() + last.since(status.status().committed) as usize, Instant::now());
    group
}

/// Sends proposals to the leader, in messages of moderate size. If no answer comes, the clients continue to wait,
/// because the leader's log may contain their commands.
fn forward_all(
    consensus: &Consensus,
    Leader { id: leader, term }: Leader,
    proposals: impl Iterator<Item = (Bytes, oneshot::Sender<Written>, OwnedSemaphorePermit)>,
) {
    let mut message = pb::ProposeRequest { proposals: Vec::new(), term };
    let mut bytes = 0;
    let mut permits = Vec::new();
    for (command, answer, permit) in proposals {
        bytes += command.len();
        permits.push(permit);
        let number = consensus.status.forwarded.register(term, answer);
        message.proposals.push(pb::Proposal { number, command });
        if bytes >= FORWARD_BYTES || message.proposals.len() >= FORWARD_PROPOSALS {
            bytes = 0;
            let rest = pb::ProposeRequest { proposals: Vec::new(), term };
            forward(consensus, leader, std::mem::replace(&mut message, rest), std::mem::take(&mut permits));
        }
    }
    if !message.proposals.is_empty() {
        forward(consensus, leader, message, permits);
    }
}

fn forward(
    consensus: &Consensus,
    leader: u64,
    message: pb::ProposeRequest,
    permits: Vec<OwnedSemaphorePermit>,
) {
    let numbers: Vec<u64> = message.proposals.iter().map(|proposal| proposal.number).collect();
    if let Err(status) = consensus.transport().forward(leader, message, permits) {
        tracing::debug!(leader, %status, "proposals were not sent");
        for number in numbers {
            let refused = pb::Refused::NoLeader.into();
            consensus.status.forwarded.refused(pb::Refusal { number, refused });
        }
    }
}

/// Waits for the result of a proposal.
pub(super) async fn reply(answer: oneshot::Receiver<Written>) -> Result<Reply, Unavailable> {
    match answer.await {
        Ok(Ok(written)) => Ok(written.data),
        Ok(Err(error)) => Err(write_error(error)),
        Err(_) => Err(Unavailable::Stopped),
    }
}

fn write_error(error: ClientWriteError<TypeConfig>) -> Unavailable {
    match error {
        ClientWriteError::ForwardToLeader(forward) => not_leader(&forward),
        ClientWriteError::LogEntryDiscarded(_) => Unavailable::LeaderChanged,
        // Possible only for membership changes, and for writes with a precondition.
        ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
            Unavailable::TimedOut
        }
    }
}

fn not_leader(forward: &ForwardToLeader<TypeConfig>) -> Unavailable {
    forward.leader_id.map_or(Unavailable::NoLeader, |leader| Unavailable::NotLeader { leader })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_raft::{self, MEMBER};

    /// While the disk was slow, commands filled the memory although their clients had given up long ago.
    #[tokio::test]
    async fn commands_beyond_the_memory_limit_are_not_queued() {
        let requests = Arc::new(Requests::default());
        let queued = || requests.proposals.len();
        // Nothing writes to this memory, so the system never allocates it.
        let large = Bytes::from(vec![0; BYTES_MAX / 8]);
        for _ in 0..8 {
            drop(requests.propose(large.clone()));
        }
        assert_eq!(queued(), 8, "even if the future is not polled");
        let mut next = Box::pin(requests.propose(large.clone()));
        assert!(futures::poll!(&mut next).is_pending());
        drop(requests.propose(large));
        assert_eq!(queued(), 8);
        let mut taken = requests.proposals.take();
        drop(taken.pop());
        assert!(futures::poll!(&mut next).is_pending());
        assert_eq!(queued(), 1, "it got the memory of the finished command");
    }

    /// While a leader read nothing, each message to it released its memory permits, and a thousand messages waited.
    #[tokio::test]
    async fn commands_keep_their_memory_permit_until_they_are_sent() {
        // The system accepts the connection, but no process reads from it.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", silent.local_addr().expect("bound"));
        let (member, _dir) = test_raft::without_leader();
        let consensus = member.consensus();
        // Not a member, so that the membership does not change its URL.
        let leader = MEMBER + 7;
        consensus.peers.add(leader, &url);
        let permits = Arc::new(Semaphore::new(3));
        let large = Bytes::from(vec![0; FORWARD_BYTES]);
        let proposals = (0..3).map(|_| {
            let permit = Arc::clone(&permits).try_acquire_owned().expect("a permit is free");
            (large.clone(), oneshot::channel().0, permit)
        });
        forward_all(consensus, Leader { id: leader, term: 1 }, proposals);
        assert!(permits.available_permits() < 3);
        drop(silent);
        drop(permits.acquire_many(3).await.expect("all of it is free again"));
        member.shutdown().await;
    }

    /// A follower read up to its own committed index, and missed the last writes.
    #[tokio::test]
    async fn a_follower_does_not_read_without_the_leader() {
        let (member, _dir) = test_raft::without_leader();
        // The member notices repeatedly that this leader does not exist.
        for _ in 0..20 {
            member.consensus().status.set_leader(Leader { id: MEMBER + 1, term: 1 });
            assert_eq!(member.read_index().await, Err(Unavailable::NoLeader));
        }
        member.shutdown().await;
    }
}
