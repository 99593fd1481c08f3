//! Sends messages to the members, on the streams that they open. Without a stream, each message is a request.
//!
//! Appends have a connection of their own. So a heartbeat never waits behind the bytes of a large entry.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use parking_lot::Mutex;
use proto::raftpb::{Kind, Message};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_stream::wrappers::IntervalStream;

use super::frames::{append_frame, frame};
use super::posts::{Posts, Waiting};

/// Short messages that may wait for one stream. Further ones are lost, as Raft allows.
const MESSAGES_MAX: usize = 4096;
/// Messages with entries that may wait for one stream. Further proposals wait, and further appends are lost.
const LONG_MAX: usize = 256;
/// etcd closes a stream that is silent for five seconds.
const PULSE: Duration = Duration::from_secs(1);

pub(crate) struct Outbox {
    member_id: u64,
    streams: Mutex<HashMap<u64, Queues>>,
    appends: Mutex<HashMap<u64, mpsc::Sender<Bytes>>>,
    posts: Mutex<HashMap<u64, Posts>>,
}

struct Queues {
    messages: mpsc::Sender<Bytes>,
    entries: mpsc::Sender<Bytes>,
}

impl Outbox {
    pub fn new(member_id: u64) -> Self {
        Self { member_id, streams: Mutex::default(), appends: Mutex::default(), posts: Mutex::default() }
    }

    /// The frames for a member. Its earlier stream ends.
    pub fn open(&self, to: u64) -> impl Stream<Item = Bytes> + use<> {
        let (messages, short) = mpsc::channel(MESSAGES_MAX);
        let (entries, long) = mpsc::channel(LONG_MAX);
        let mut streams = self.streams.lock();
        streams.retain(|_, queues| !queues.messages.is_closed());
        streams.insert(to, Queues { messages, entries });
        let idle = pulses(frame(&Message { kind: Kind::Heartbeat.into(), ..Message::default() }));
        stream::unfold((short, long, idle), |(mut short, mut long, mut idle)| async {
            let next = tokio::select! {
                biased;
                Some(message) = short.recv() => Some(message),
                entries = long.recv() => entries,
                pulse = idle.next() => pulse,
            };
            Some((next?, (short, long, idle)))
        })
    }

    /// The frames of the stream for appends. Without it, they share the first stream.
    pub fn open_for_appends(&self, to: u64) -> impl Stream<Item = Bytes> + use<> {
        let (queue, frames) = mpsc::channel(LONG_MAX);
        let mut appends = self.appends.lock();
        appends.retain(|_, queue| !queue.is_closed());
        appends.insert(to, queue);
        stream::unfold((frames, pulses(Bytes::from_static(&[0]))), |(mut frames, mut idle)| async {
            let next = tokio::select! {
                biased;
                frame = frames.recv() => frame,
                pulse = idle.next() => pulse,
            };
            Some((next?, (frames, idle)))
        })
    }

    /// True if this peer has opened its stream, so that it can receive messages.
    pub fn reaches(&self, to: u64) -> bool {
        self.streams.lock().get(&to).is_some_and(|queues| !queues.messages.is_closed())
    }

    /// The messages for a member while it has no stream.
    pub(super) fn posts(&self, to: u64) -> Waiting {
        let (posts, waiting) = Posts::new();
        self.posts.lock().insert(to, posts);
        waiting
    }

    /// Records whether a member answers calls, but cannot connect to this one.
    pub fn set_one_way(&self, to: u64, is_one_way: bool) {
        if let Some(posts) = self.posts.lock().get_mut(&to) {
            posts.takes_proposals = is_one_way;
        }
    }

    /// Ends the streams of all other members, after their waiting messages.
    pub fn retain(&self, stays: impl Fn(u64) -> bool) {
        self.streams.lock().retain(|id, _| stays(*id));
        self.appends.lock().retain(|id, _| stays(*id));
        self.posts.lock().retain(|id, _| stays(*id));
    }

    /// Queues a message. Returns false if it is lost at once.
    pub fn send(&self, kind: Kind, to: u64, message: Message) -> bool {
        let message = self.addressed(kind, to, message);
        if kind == Kind::Append
            && let Some(appends) = self.appends.lock().get(&to).filter(|queue| !queue.is_closed())
        {
            return appends.try_send(append_frame(&message)).is_ok();
        }
        match self.streams.lock().get(&to).filter(|queues| !queues.messages.is_closed()) {
            Some(queues) if kind == Kind::Append => queues.entries.try_send(frame(&message)).is_ok(),
            Some(queues) => queues.messages.try_send(frame(&message)).is_ok(),
            None => self.post(message),
        }
    }

    /// Waits for room, and queues a proposal. Returns false if it has certainly not left this member.
    pub async fn propose(&self, to: u64, message: Message) -> bool {
        let message = self.addressed(Kind::Proposal, to, message);
        let stream = self.streams.lock().get(&to).map(|queues| queues.entries.clone());
        if let Some(stream) = stream
            && let Ok(room) = stream.reserve().await
        {
            room.send(frame(&message));
            return true;
        }
        self.post(message)
    }

    fn post(&self, message: Message) -> bool {
        self.posts.lock().get(&message.to).is_some_and(|posts| posts.push(message))
    }

    fn addressed(&self, kind: Kind, to: u64, message: Message) -> Message {
        Message { kind: kind.into(), to, from: self.member_id, ..message }
    }
}

/// Repeats the bytes that keep an idle stream open.
fn pulses(bytes: Bytes) -> impl Stream<Item = Bytes> + Unpin {
    let mut ticks = tokio::time::interval(PULSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    IntervalStream::new(ticks).map(move |_| bytes.clone())
}

#[cfg(test)]
mod tests {
    use super::super::frames::Frames;
    use super::*;

    /// Regression test: on a narrow link, one large put delayed the heartbeats, and deposed the leader.
    #[tokio::test]
    async fn appends_and_heartbeats_have_different_streams() {
        let outbox = Outbox::new(1);
        let mut messages = Box::pin(outbox.open(2));
        let mut appends = Box::pin(outbox.open_for_appends(2));
        assert!([Kind::Append, Kind::Heartbeat].into_iter().all(|kind| outbox.send(
            kind,
            2,
            Message::default()
        )));
        let mut frames = Frames::default();
        frames.push(&appends.next().await.unwrap());
        assert_eq!(frames.pop_append().unwrap().unwrap().kind(), Kind::Append);
        for _ in 0..2 {
            frames.push(&messages.next().await.unwrap());
            assert_eq!(frames.pop().unwrap().unwrap().kind(), Kind::Heartbeat);
        }
    }
}
