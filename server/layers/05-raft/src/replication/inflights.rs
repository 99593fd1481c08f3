//! Limits the append requests to one peer that are without an answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::transport::link::Link;
use crate::types::TypeConfig;

/// Append requests to one peer that may be without an answer. While the peer writes one to disk, the next is on its
/// way. More would only make the writes smaller.
const APPENDS_IN_FLIGHT: usize = 2;
/// On a long link, further requests follow one after the other, up to this number in a round trip. Otherwise a write would
/// first wait for the round trip of an earlier one.
const DISTANT_APPENDS_IN_FLIGHT: usize = 16;
/// A peer that does not answer gets up to this number. If it is only frozen, the entries wait in its socket, as with etcd, and
/// survive the loss of the other members. The limit rises slowly, so that a peer with a slow disk gets few requests for each sync.
const SILENT_APPENDS_IN_FLIGHT: usize = 256;

/// The requests on one stream.
pub(crate) struct Inflights {
    link: Arc<Link>,
    /// A link counts as long from this round trip on. Each wait of this length for an answer raises the limit by one.
    long: Duration,
    in_flight: AtomicUsize,
    limit: AtomicUsize,
    freed: Notify,
}

impl Inflights {
    pub fn new(link: Arc<Link>, long: Duration) -> Self {
        let limit = AtomicUsize::new(APPENDS_IN_FLIGHT);
        Self { link, long, in_flight: AtomicUsize::new(0), limit, freed: Notify::new() }
    }

    /// Waits until a further request may be sent, and counts it.
    async fn enter(&self) {
        loop {
            let in_flight = self.in_flight.load(Ordering::Relaxed);
            if in_flight < self.limit.load(Ordering::Relaxed) {
                break;
            }
            let round_trip = self.link.probed.lock().usual_round_trip();
            if round_trip >= self.long && in_flight < DISTANT_APPENDS_IN_FLIGHT {
                sleep(round_trip / DISTANT_APPENDS_IN_FLIGHT as u32).await;
                break;
            }
            if in_flight >= SILENT_APPENDS_IN_FLIGHT {
                self.freed.notified().await;
            } else if timeout(self.long, self.freed.notified()).await.is_err() {
                self.limit.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    /// A request was answered.
    pub fn answered(&self) {
        self.limit.store(APPENDS_IN_FLIGHT, Ordering::Relaxed);
        self.leave();
    }

    /// A request needs no answer, or no further one.
    pub fn leave(&self) {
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

#[cfg(test)]
mod tests {
    use net::dial::Dialer;
    use numbering::ClusterId;

    use super::*;
    use crate::transport::peers::Peers;

    const LONG: Duration = Duration::from_millis(10);

    /// The requests that may be sent within this time.
    async fn sent_within(inflights: &Inflights, time: Duration) -> usize {
        let mut sent = 0;
        let send = async {
            loop {
                inflights.enter().await;
                sent += 1;
            }
        };
        timeout(time, send).await.ok();
        sent
    }

    /// Regression: a frozen follower got only two requests, so a cluster that was forced from it lost more writes than with etcd.
    #[tokio::test(start_paused = true)]
    async fn a_silent_peer_gets_further_requests_until_it_answers() {
        let peers = Peers::new(ClusterId::new(9), 7, Dialer::default(), Default::default());
        let inflights = Inflights::new(peers.add(8, "http://localhost:1"), LONG);
        assert_eq!(sent_within(&inflights, LONG / 2).await, APPENDS_IN_FLIGHT);
        assert_eq!(sent_within(&inflights, LONG * 11 / 2).await, 5);

        inflights.answered();
        assert_eq!(sent_within(&inflights, LONG * 3).await, 0, "a slow peer first works off its requests");
        let waiting = APPENDS_IN_FLIGHT + 4;
        assert_eq!(sent_within(&inflights, LONG * 1000).await, SILENT_APPENDS_IN_FLIGHT - waiting);
    }
}
