//! Limits the append requests to one peer that are without an answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::transport::link::Link;
use crate::types::TypeConfig;

/// Append requests to one peer that may be without an answer. While the peer writes one to disk, the next is on its
/// way. More would only make the writes smaller.
const APPENDS_IN_FLIGHT: usize = 2;
/// On a long link, further requests follow one after the other, up to this number in a round trip. Otherwise a write would
/// first wait for the round trip of an earlier one.
const DISTANT_APPENDS_IN_FLIGHT: usize = 16;

/// The requests on one stream.
pub(crate) struct Inflights {
    link: Arc<Link>,
    /// A link counts as long from this round trip on.
    long: Duration,
    in_flight: AtomicUsize,
    freed: Notify,
}

impl Inflights {
    pub fn new(link: Arc<Link>, long: Duration) -> Self {
        Self { link, long, in_flight: AtomicUsize::new(0), freed: Notify::new() }
    }

    /// Waits until a further request may be sent, and counts it.
    async fn enter(&self) {
        loop {
            let in_flight = self.in_flight.load(Ordering::Relaxed);
            if in_flight < APPENDS_IN_FLIGHT {
                break;
            }
            let round_trip = self.link.probed.lock().usual_round_trip();
            if round_trip >= self.long && in_flight < DISTANT_APPENDS_IN_FLIGHT {
                sleep(round_trip / DISTANT_APPENDS_IN_FLIGHT as u32).await;
                break;
            }
            self.freed.notified().await;
        }
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// A request was answered, or needs no answer.
    pub fn answered(&self) {
        // A peer may send more answers than it was asked for.
        self.in_flight.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_sub(1)).ok();
        self.freed.notify_one();
    }
}

/// Takes the next request only when there is room. Meanwhile further entries join it.
pub(crate) fn limit_in_flight(
    input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    inflights: Arc<Inflights>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static {
    futures::stream::unfold((input, inflights), |(mut input, inflights)| async move {
        inflights.enter().await;
        let request = input.next().await?;
        Some((request, (input, inflights)))
    })
}
