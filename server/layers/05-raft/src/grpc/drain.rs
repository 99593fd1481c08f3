//! Lets a follower take the entries that have arrived before their connection ended.
//!
//! The server drops the responses with the connection, and openraft then reads no further request. A follower that was frozen has
//! many requests left at that moment, and they may be the last copy of acknowledged writes. For Raft, they are only late messages.

use std::task::{Poll, ready};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// A stream that has not ended yet.
struct Unfinished<T: 'static> {
    stream: Option<BoxStream<'static, T>>,
    limit: Duration,
}

/// The same items. If the result is dropped before its end, a task reads the rest, for at most `limit`.
pub(super) fn drained_when_dropped<T: 'static>(
    stream: BoxStream<'static, T>,
    limit: Duration,
) -> impl Stream<Item = T> {
    let mut unfinished = Unfinished { stream: Some(stream), limit };
    futures::stream::poll_fn(move |context| {
        // The closure must own the whole value.
        let unfinished = &mut unfinished;
        let Some(stream) = &mut unfinished.stream else { return Poll::Ready(None) };
        let item = ready!(stream.poll_next_unpin(context));
        if item.is_none() {
            unfinished.stream = None;
        }
        Poll::Ready(item)
    })
}

impl<T> Drop for Unfinished<T> {
    fn drop(&mut self) {
        // Without a runtime, the member has stopped.
        if let (Some(stream), Ok(runtime)) = (self.stream.take(), Handle::try_current()) {
            let limit = self.limit;
            runtime.spawn(async move { timeout(limit, stream.count()).await });
        }
    }
}
