//! Proposals that this member forwarded to the leader.
//!
//! The log entry contains this member's id, and its number for the proposal.
//! All members apply the entry. This member takes the reply from its own apply
//! thread. So replies are never sent between members, and a client finds its
//! own write here.
//!
//! A forwarded proposal is valid only for the leader of one term. When this
//! member applies an entry of a later term, its older proposals that are not
//! applied yet are lost. They may be proposed again.

use std::collections::HashMap;

use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::raft::ClientWriteResponse;
use parking_lot::Mutex;
use proto::peer as pb;
use state::Reply;
use tokio::sync::oneshot;

use crate::types::{Written, openraft_log_id};

/// The smallest value of `sweep_at`.
const SWEEP_MIN: usize = 1024;

/// The proposals that wait for their result, by number.
pub(crate) struct Forwarded(Mutex<Waiters>);

struct Waiters {
    next: u64,
    answers: HashMap<u64, Waiter>,
    /// When the map has this many waiters, `register` removes the waiters whose clients have stopped waiting.
    sweep_at: usize,
    /// No waiter has an earlier term.
    term_min: u64,
}

struct Waiter {
    term: u64,
    answer: oneshot::Sender<Written>,
}

impl Default for Forwarded {
    fn default() -> Self {
        // Random, because the log may contain proposals from before a restart. A new proposal must not get their
        // replies.
        let next = rand::random();
        Self(Mutex::new(Waiters { next, answers: HashMap::new(), sweep_at: SWEEP_MIN, term_min: 0 }))
    }
}

impl Forwarded {
    /// Sets the number of the next proposal.
    pub fn count_from(&self, number: u64) {
        self.0.lock().next = number;
    }

    /// Registers a proposal that will be sent to the leader of `term`. Returns its number.
    pub fn register(&self, term: u64, answer: oneshot::Sender<Written>) -> u64 {
        let mut waiting = self.0.lock();
        let number = waiting.next;
        waiting.next = number.wrapping_add(1);
        if waiting.answers.len() >= waiting.sweep_at {
            waiting.answers.retain(|_, waiter| !waiter.answer.is_closed());
            waiting.sweep_at = SWEEP_MIN.max(2 * waiting.answers.len());
        }
        waiting.term_min = waiting.term_min.min(term);
        waiting.answers.insert(number, Waiter { term, answer });
        number
    }

    /// The leader refused the proposal. Tells the waiter whether it may propose again: not if a log may contain the
    /// entry.
    pub fn refused(&self, refusal: pb::Refusal) {
        let error = match refusal.refused() {
            pb::Refused::NoLeader | pb::Refused::NotLeader | pb::Refused::TooMany => {
                ClientWriteError::ForwardToLeader(ForwardToLeader::empty())
            }
            _ => ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty()),
        };
        if let Some(waiter) = self.0.lock().answers.remove(&refusal.number) {
            waiter.answer.send(Err(error)).ok();
        }
    }

    /// Returns true if a request waits for this proposal. Otherwise [`Forwarded::applied`] will drop the reply, so the state
    /// machine need not read the records for it.
    pub fn waits_for(&self, number: u64) -> bool {
        self.0.lock().answers.contains_key(&number)
    }

    /// This member has applied the entry. Gives the reply to the waiter.
    pub fn applied(&self, number: u64, log_id: state::LogId, reply: Reply) {
        let waiter = self.0.lock().answers.remove(&number);
        if let Some(waiter) = waiter {
            let log_id = openraft_log_id(log_id).expect("an applied entry has an index");
            waiter.answer.send(Ok(ClientWriteResponse { log_id, data: reply, membership: None })).ok();
        }
    }

    /// This member has applied an entry of `term`. Terms never fall within the log, so a proposal for an earlier term
    /// that is not applied yet never will be. Its waiter gets an error after which it may propose again. The caller must
    /// first deliver the replies of all earlier entries: otherwise an applied command would be proposed a second time.
    pub fn term_begins(&self, term: u64) {
        let mut waiting = self.0.lock();
        if waiting.term_min >= term {
            return;
        }
        waiting.term_min = term;
        for (_, waiter) in waiting.answers.extract_if(|_, waiter| waiter.term < term) {
            let lost = ClientWriteError::ForwardToLeader(ForwardToLeader::empty());
            waiter.answer.send(Err(lost)).ok();
        }
    }

    /// The state was replaced, so this member skips entries. The waiting proposals may or may not be among them. Their
    /// waiters get an error after which they do not propose again, because that could apply a command twice.
    pub fn entries_skipped(&self) {
        for (_, waiter) in self.0.lock().answers.drain() {
            let unknown = ClientWriteError::LogEntryDiscarded(ForwardToLeader::empty());
            waiter.answer.send(Err(unknown)).ok();
        }
    }

    /// The apply thread has ended.
    pub fn stop(&self) {
        self.0.lock().answers.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;
    use std::time::Duration;

    use base::error::Unavailable;
    use futures::poll;
    use prost::Message as _;
    use proto::command::{Command, command::Op};
    use proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::test_raft::{self, MEMBER};

    /// Lost proposals are proposed again. If one was not really lost, its command is applied twice.
    #[test]
    fn a_proposal_is_lost_once_a_later_term_begins() {
        let forwarded = Forwarded::default();
        let (answer, mut receiver) = oneshot::channel();
        forwarded.register(3, answer);
        for term in [2, 3] {
            forwarded.term_begins(term);
            assert_eq!(receiver.try_recv().err(), Some(oneshot::error::TryRecvError::Empty), "term {term}");
        }
        forwarded.term_begins(4);
        assert!(matches!(receiver.try_recv(), Ok(Err(ClientWriteError::ForwardToLeader(_)))));
    }

    /// A state from another member skips entries, perhaps with the proposal among them. If the member proposed it
    /// again, the command could be applied twice.
    #[tokio::test]
    async fn a_skipped_proposal_is_not_proposed_again() {
        let (member, _dir) = test_raft::without_leader();
        let raft = member.consensus();
        // This leader takes the connection, and never answers. After a refused connection, no log could have the proposal.
        let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let leader = MEMBER + 3;
        raft.peers.add(leader, &format!("http://{}", port.local_addr().expect("an address")));
        let put = Command::from(Op::Put(PutRequest { key: "k".into(), ..Default::default() }));
        let propose = || Box::pin(member.propose(put.encode_to_vec().into()));
        let mut proposal = propose();
        let next = || raft.status.forwarded.0.lock().next;
        let number = next();
        let failure = loop {
            // The member notices repeatedly that this leader does not exist.
            raft.status.set_leader(crate::status::Leader { id: leader, term: 1 });
            raft.status.forwarded.entries_skipped();
            match poll!(&mut proposal) {
                // It met a moment without a leader, and was not sent.
                Poll::Ready(_) if next() == number => proposal = propose(),
                Poll::Ready(applied) => break applied.expect_err("no member applies it"),
                Poll::Pending => {}
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        assert_eq!(failure, Unavailable::LeaderChanged);
        assert_eq!(next(), number.wrapping_add(1), "it was sent once");
        drop(proposal);
        member.shutdown().await;
    }

    /// The log still contains proposals of the previous process. If a number were used again, a new proposal would get
    /// the reply of an old one.
    #[test]
    fn numbers_are_not_used_again_after_a_restart() {
        let first_number = || Forwarded::default().register(3, oneshot::channel().0);
        assert_ne!(first_number(), first_number());
    }
}
