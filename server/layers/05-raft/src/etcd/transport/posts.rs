//! Sends each message as a request of its own, to a member that has opened no stream.
//!
//! A request takes a whole round trip. While a read waits, the leader repeats its heartbeat much more often than that. So
//! heartbeats and their answers have a short queue of their own, and cannot crowd out other messages. Requests for the read
//! index are as frequent, and have their own queue too. Only the newest one is sent, because its answer serves the earlier ones.

use futures::future::join_all;
use http::Request;
use prost::Message as _;
use proto::raftpb::{Kind, Message};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{sleep, timeout};

use crate::etcd::Etcd;
use crate::transport::link::Link;

/// Messages that may wait for one member, as in etcd. Further ones are lost.
const WAITING_MAX: usize = 64;
/// Requests to one member at the same time, as in etcd. A heartbeat and a read come on top.
const REQUESTS_MAX: usize = 4;

/// The queues for one member.
pub(super) struct Posts {
    heartbeats: mpsc::Sender<Message>,
    reads: mpsc::Sender<Message>,
    others: mpsc::Sender<Message>,
    /// True if the member runs, but opens no stream. Otherwise a proposal would probably be lost, while it could still go to the next
    /// leader.
    pub takes_proposals: bool,
}

/// The other ends of these queues.
pub(super) struct Waiting {
    heartbeats: Mutex<mpsc::Receiver<Message>>,
    reads: Mutex<mpsc::Receiver<Message>>,
    others: Mutex<mpsc::Receiver<Message>>,
}

impl Posts {
    pub fn new() -> (Self, Waiting) {
        let (heartbeats, waiting_heartbeats) = mpsc::channel(1);
        let (reads, waiting_reads) = mpsc::channel(WAITING_MAX);
        let (others, waiting_others) = mpsc::channel(WAITING_MAX);
        let waiting = Waiting {
            heartbeats: waiting_heartbeats.into(),
            reads: waiting_reads.into(),
            others: waiting_others.into(),
        };
        (Self { heartbeats, reads, others, takes_proposals: false }, waiting)
    }

    /// Queues a message. Returns false if it is lost at once.
    pub fn push(&self, message: Message) -> bool {
        // Half of the queue stays free for the answers to the leader.
        let has_room_for_proposal = self.takes_proposals && self.others.capacity() > WAITING_MAX / 2;
        match message.kind() {
            Kind::Heartbeat | Kind::HeartbeatResponse => self.heartbeats.try_send(message).is_ok(),
            Kind::ReadIndex => self.reads.try_send(message).is_ok(),
            Kind::Proposal if !has_room_for_proposal => false,
            _ => self.others.try_send(message).is_ok(),
        }
    }
}

impl Etcd {
    /// Sends the messages for a member, until it is removed.
    pub(super) async fn post(&self, link: &Link) {
        let Waiting { heartbeats, reads, others } = self.outbox.posts(link.id);
        let queues = std::iter::repeat_n(&others, REQUESTS_MAX).chain([&heartbeats, &reads]);
        join_all(queues.map(|queue| self.post_in_turn(link, queue))).await;
    }

    /// Sends messages of this queue, one at a time.
    async fn post_in_turn(&self, link: &Link, queue: &Mutex<mpsc::Receiver<Message>>) {
        let timeouts = self.peers.timeouts();
        while let Some(message) = next(queue).await {
            let call = self.client.call(link, Request::post("/raft"), message.encode_to_vec().into());
            if matches!(timeout(timeouts.request(), call).await, Ok(Ok(_))) {
                continue;
            }
            // The probes report the failure.
            sleep(timeouts.retry_pause()).await;
            // The waiting messages are old by now. Another sender keeps the lock only while none waits.
            if let Ok(mut waiting) = queue.try_lock() {
                while waiting.try_recv().is_ok() {}
            }
        }
    }
}

/// Waits for a message of this queue. Skips each request for the read index that a newer one follows.
async fn next(queue: &Mutex<mpsc::Receiver<Message>>) -> Option<Message> {
    let mut queue = queue.lock().await;
    let mut message = queue.recv().await?;
    while message.kind() == Kind::ReadIndex
        && let Ok(newer) = queue.try_recv()
    {
        message = newer;
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the answers to heartbeats filled the queue, so no write and no read of a follower reached its leader. Many
    /// reads did the same to writes.
    #[test]
    fn heartbeats_and_reads_leave_room_for_other_messages() {
        let (mut posts, _waiting) = Posts::new();
        posts.takes_proposals = true;
        let push = |kind: Kind| posts.push(Message { kind: kind.into(), ..Message::default() });
        let room = |kind| (0..1_000).take_while(|_| push(kind)).count();
        let kinds = [Kind::HeartbeatResponse, Kind::ReadIndex, Kind::Proposal, Kind::AppendResponse];
        assert_eq!(kinds.map(room), [1, 64, 32, 32]);
    }

    #[tokio::test]
    async fn only_requests_for_the_read_index_are_skipped() {
        let (posts, waiting) = Posts::new();
        for term in [1, 2, 3] {
            for kind in [Kind::ReadIndex, Kind::AppendResponse] {
                assert!(posts.push(Message { kind: kind.into(), term, ..Message::default() }));
            }
        }
        assert_eq!(next(&waiting.reads).await.expect("a read").term, 3);
        assert_eq!(next(&waiting.others).await.expect("an answer").term, 1);
    }
}
