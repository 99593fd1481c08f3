//! Threads that encode, encrypt and send the messages to other members, except whole states (`--replication-threads`).
//!
//! They get finished messages. All decisions stay on the raft thread.

use std::io;
use std::pin::pin;

use base::threads;
use futures::{Stream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

/// The threads, which end with this value. By default there are none.
#[derive(Default)]
pub(crate) struct Senders {
    runtimes: Vec<Handle>,
    _alive: watch::Sender<()>,
}

impl Senders {
    /// # Errors
    /// When the system refuses a thread.
    pub fn start(count: usize) -> io::Result<Self> {
        let alive = watch::Sender::new(());
        let runtimes = (0..count).map(|number| {
            let runtime = threads::runtime("send-dns", threads::BLOCKING_MAX)?;
            let mut ended = alive.subscribe();
            let handle = runtime.handle().clone();
            let run = move || runtime.block_on(ended.changed());
            std::thread::Builder::new().name(format!("send-{number}")).spawn(run).map(|_| handle)
        });
        Ok(Self { runtimes: runtimes.collect::<io::Result<_>>()?, _alive: alive })
    }

    /// The runtime for the peer at this position among all peers. `None`: the raft thread sends.
    pub fn runtime(&self, position: usize) -> Option<&Handle> {
        self.runtimes.get(position.checked_rem(self.runtimes.len())?)
    }

    /// The same messages, for one of the threads. The caller's thread still makes them.
    pub fn relay<T: Send + 'static, S: Stream<Item = T> + Send + 'static>(
        &self,
        messages: S,
    ) -> impl Stream<Item = T> + Send + use<T, S> {
        if self.runtimes.is_empty() {
            return messages.left_stream();
        }
        // When it is full, the next message is not made yet, and further entries join it.
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut messages = pin!(messages.take_until(sender.closed()));
            while let Ok(place) = sender.reserve().await
                && let Some(message) = messages.next().await
            {
                place.send(message);
            }
        });
        ReceiverStream::new(receiver).right_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::thread::current;

    use super::*;

    #[tokio::test]
    async fn messages_are_made_on_the_callers_thread_until_the_connection_drops_them() {
        let senders = Senders::start(2).unwrap();
        let (open, closed) = tokio::sync::oneshot::channel::<()>();
        let messages = futures::stream::iter(0..3).chain(futures::stream::pending()).map(move |number| {
            let _open = &open;
            (number, current().id())
        });
        let sent = senders.relay(messages).take(3).inspect(|_| assert_eq!(current().name(), Some("send-1")));
        let sent: Vec<_> = senders.runtime(3).unwrap().spawn(sent.collect()).await.unwrap();
        assert_eq!(sent, [0, 1, 2].map(|number| (number, current().id())));
        assert!(closed.await.is_err());
    }
}
