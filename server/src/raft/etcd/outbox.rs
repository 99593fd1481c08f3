//! Sends messages to the members, on the streams that they open.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use proto::raftpb::{Kind, Message};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::IntervalStream;

use super::frames::frame;

/// Short messages that may wait for one stream. Further ones are lost, as Raft allows.
const MESSAGES_MAX: usize = 4096;
/// Proposals that may wait for one stream. Further ones stay with their clients' requests.
const PROPOSALS_MAX: usize = 64;
/// etcd closes a stream that is silent for five seconds.
const PULSE: Duration = Duration::from_secs(1);

pub(super) struct Outbox {
    member_id: u64,
    streams: Mutex<HashMap<u64, Queues>>,
}

struct Queues {
    messages: mpsc::Sender<Bytes>,
    proposals: mpsc::Sender<Bytes>,
}

impl Outbox {
    pub fn new(member_id: u64) -> Self {
        Self { member_id, streams: Mutex::default() }
    }

    /// The frames for a member. Its earlier stream ends.
    pub fn open(&self, to: u64) -> impl Stream<Item = Bytes> + use<> {
        let ((messages, short), (proposals, long)) =
            (mpsc::channel(MESSAGES_MAX), mpsc::channel(PROPOSALS_MAX));
        let mut streams = self.streams.lock();
        streams.retain(|_, queues| !queues.messages.is_closed());
        streams.insert(to, Queues { messages, proposals });
        let idle = pulses(frame(&Message { kind: Kind::Heartbeat.into(), ..Message::default() }));
        stream::unfold((short, long, idle), |(mut short, mut long, mut idle)| async {
            let next = tokio::select! {
                biased;
                message = short.recv() => message,
                proposal = long.recv() => proposal,
                pulse = idle.next() => pulse,
            };
            Some((next?, (short, long, idle)))
        })
    }

    /// True if this peer has opened its stream, so that it can receive messages.
    pub fn reaches(&self, to: u64) -> bool {
        self.streams.lock().get(&to).is_some_and(|queues| !queues.messages.is_closed())
    }

    /// Queues a short message. Returns false if it is lost at once.
    pub fn send(&self, kind: Kind, to: u64, message: Message) -> bool {
        let frame = self.frame(kind, to, message);
        self.streams.lock().get(&to).is_some_and(|queues| queues.messages.try_send(frame).is_ok())
    }

    /// Waits for room, and queues a proposal. Returns false if it has certainly not left this member.
    pub async fn propose(&self, to: u64, message: Message) -> bool {
        let Some(queue) = self.streams.lock().get(&to).map(|queues| queues.proposals.clone()) else {
            return false;
        };
        queue.reserve().await.map(|room| room.send(self.frame(Kind::Proposal, to, message))).is_ok()
    }

    fn frame(&self, kind: Kind, to: u64, message: Message) -> Bytes {
        frame(&Message { kind: kind.into(), to, from: self.member_id, ..message })
    }
}

/// Repeats the bytes that keep an idle stream open.
pub(super) fn pulses(bytes: Bytes) -> impl Stream<Item = Bytes> + Unpin {
    let mut ticks = tokio::time::interval(PULSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    IntervalStream::new(ticks).map(move |_| bytes.clone())
}
