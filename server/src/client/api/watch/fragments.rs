//! Divides a long response of a watch into messages, and reads the events of a batch.

use std::pin::Pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use prost::Message;
use proto::etcdserverpb as pb;
use state::Fault;

use crate::node::admission::Connection;
use crate::watch::store::Store;
use crate::watch::{Batch, first_event};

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
    pub batch: Option<Box<Batch>>,
}

impl Fragments {
    fn is_read(&self) -> bool {
        self.batch.as_ref().is_none_or(|batch| batch.is_read())
    }

    /// True if no part is left.
    pub fn is_sent(&self) -> bool {
        self.events.is_empty() && self.is_read()
    }

    /// True if more events must be read before the next part is complete.
    pub fn needs_events(&self, limit: usize) -> bool {
        self.events.len() < limit && !self.is_read()
    }

    /// Waits for memory, and reads events until there are enough for the next part. The caller books them.
    pub async fn read(mut self, connection: Arc<Connection>, store: Arc<dyn Store>, limit: usize) -> Read {
        let Some(mut batch) = self.batch.take() else { return Ok((self, None)) };
        let _turn = match batch.has_previous() {
            true => Some(connection.unknown_size_turn().await),
            false => None,
        };
        let _memory = connection.take_for_response(batch.read_bytes(limit)).await;
        let read = move || {
            let mut events = BytesMut::from(&self.events[..]);
            let compacted = batch.read(&*store, &mut events, limit)?;
            Ok((Self { events: events.freeze(), batch: Some(batch), ..self }, compacted))
        };
        connection.blocking(read).await
    }

    /// The next part: all events if they are smaller than `limit` or the client accepts no fragments. Otherwise as many
    /// events as stay below `limit`, but at least one.
    pub fn next(&mut self, limit: usize) -> (pb::WatchResponse, Bytes) {
        let is_read = self.is_read();
        let whole = self.response.encoded_len() + self.events.len();
        let is_whole = self.batch.as_ref().is_some_and(|batch| !batch.allows_fragments());
        if is_whole || !self.response.fragment && is_read && whole < limit {
            let mut response = self.response.clone();
            if let (Some(header), Some(batch), false) = (&mut response.header, &self.batch, is_read) {
                header.revision = batch.last_read();
            }
            return (response, std::mem::take(&mut self.events));
        }
        self.response.fragment = true;
        let fixed = self.response.encoded_len();
        let (mut end, mut rest) = (0, self.events.clone());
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
}
