//! Divides a long response of a watch into messages, and reads the events of a postponed one.

use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use node::admission::Connection;
use prost::Message;
use proto::etcdserverpb as pb;
use state::Fault;
use watch::{Division, Postponed, RESPONSE_BYTES_MAX, Store, first_event, first_revision, whole_revisions};

/// The size of the small messages of a postponed response, in bytes. Its fragments are smaller than etcd's, because each
/// stream keeps one in memory, even if its client is slow.
const SMALL_BYTES: usize = 256 << 10;

/// A response with its next events, and the compact revision if some of the events to be read were already compacted.
pub type Read = Result<(Fragments, Option<i64>), Fault>;
pub type Reading = Pin<Box<dyn Future<Output = Read> + Send>>;

/// A response that is sent in fragments if it is too large for one message.
pub struct Fragments {
    /// The response without its events. `fragment` is true after a first part was sent.
    pub response: pb::WatchResponse,
    /// The next events.
    pub events: Bytes,
    /// Reads the events after these.
    pub postponed: Option<Box<Postponed>>,
}

impl Fragments {
    fn is_read(&self) -> bool {
        self.postponed.as_ref().is_none_or(|postponed| postponed.is_read())
    }

    /// True if no part is left.
    pub fn is_sent(&self) -> bool {
        self.events.is_empty() && self.is_read()
    }

    /// The bytes of events that the next part needs. `fragment_bytes` is the size of etcd's fragments.
    pub fn limit(&self, fragment_bytes: usize) -> usize {
        match self.postponed.as_ref().map(|postponed| postponed.division()) {
            None => fragment_bytes,
            Some(Division::EachRevision) => 1,
            Some(Division::Fragments | Division::Small) => fragment_bytes.min(SMALL_BYTES),
            // Only a further byte shows that the response must end.
            Some(Division::Long) => RESPONSE_BYTES_MAX + 1,
        }
    }

    /// True if more events must be read before the next part is complete.
    pub fn needs_events(&self, limit: usize) -> bool {
        self.events.len() < limit && !self.is_read()
    }

    /// Waits for memory, and reads events until there are enough for the next part. The caller books them.
    pub async fn read(mut self, connection: Arc<Connection>, store: Arc<dyn Store>, limit: usize) -> Read {
        let Some(mut postponed) = self.postponed.take() else { return Ok((self, None)) };
        let _turn = match postponed.has_previous() {
            true => Some(connection.unknown_size_turn().await),
            false => None,
        };
        let _memory = connection.take_for_response(postponed.read_bytes(limit)).await;
        let read = move || {
            let mut events = BytesMut::from(&self.events[..]);
            if !postponed.has_previous() {
                // The last revision exceeds the limit. Without space for it, the buffer would double.
                events.reserve(postponed.read_bytes(limit) + postponed.read_bytes(0));
            }
            let compacted = postponed.read(&*store, &mut events, limit)?;
            Ok((Self { events: events.freeze(), postponed: Some(postponed), ..self }, compacted))
        };
        connection.blocking(read).await
    }

    /// The next part. Without fragments, it is a response of its own. A fragment has as many events as stay below `limit`,
    /// but at least one.
    pub fn next(&mut self, limit: usize) -> (pb::WatchResponse, Bytes) {
        if self.postponed.as_ref().is_some_and(|postponed| postponed.division() != Division::Fragments) {
            return self.next_response();
        }
        let is_read = self.is_read();
        let whole = self.response.encoded_len() + self.events.len();
        if !self.response.fragment && is_read && whole < limit {
            return (self.response.clone(), std::mem::take(&mut self.events));
        }
        self.response.fragment = true;
        let fixed = self.response.encoded_len();
        let mut end = 0;
        let mut rest = self.events.clone();
        while !rest.is_empty() {
            let (event, after) = first_event(&rest);
            if end > 0 && fixed + end + event.len() >= limit {
                break;
            }
            end += event.len();
            rest = after;
        }
        let events = self.events.split_to(end);
        let fragment = !self.events.is_empty() || !is_read;
        (pb::WatchResponse { fragment, ..self.response.clone() }, events)
    }

    /// A response with as many revisions as a client accepts, but at least one.
    fn next_response(&mut self) -> (pb::WatchResponse, Bytes) {
        let mut response = self.response.clone();
        let mut taken = whole_revisions(&self.events, i64::MAX, RESPONSE_BYTES_MAX);
        if taken.len == 0 && !self.events.is_empty() {
            taken = first_revision(&self.events);
        }
        let events = self.events.split_to(taken.len);
        // A copy, because the rest would keep the whole buffer in memory.
        self.events = Bytes::copy_from_slice(&self.events);
        if let Some(header) = response.header.as_mut().filter(|_| !self.is_sent()) {
            header.revision = taken.last;
        }
        (response, events)
    }
}
