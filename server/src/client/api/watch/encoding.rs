//! Encodes the items of a watch stream's queue as responses, and adds them to the next piece of the body.
//!
//! The events are already encoded. This module adds the header, the watch id and the gRPC prefix.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use prost::Message;
use proto::etcdserverpb as pb;

use super::Responses;
use super::fragments::{Fragments, Read};
use crate::client::api::message::{PREFIX_LEN, put_prefix};
use crate::client::api::status::ANSWER_BYTES_MAX;
use crate::node::{Failure, Invalid, Node, read_failure};
use crate::watch::{Item, first_revision};

/// The size of fragments of a [`crate::watch::Batch`], in bytes. It is smaller than etcd's, because each stream keeps a fragment in
/// memory, even if its client is slow.
const BATCH_FRAGMENT_BYTES: usize = 256 << 10;
/// Events with more bytes than this are not copied into a piece, but sent after it.
pub(super) const COPY_BYTES_MAX: usize = 8 << 10;
/// The largest response, in bytes. A larger one ends the stream, as in etcd.
const RESPONSE_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { ANSWER_BYTES_MAX };
/// The watch id of a response that belongs to no watch.
const NO_WATCH: i64 = -1;

/// Creates the headers of responses.
pub(super) enum Headers {
    Node(Node),
    #[cfg(test)]
    Fixed(pb::ResponseHeader),
}

impl Headers {
    /// The end of a stream that needs a damaged block. After the code `Unavailable`, a client goes on at another member.
    fn at_damage(&self) -> Failure {
        match self {
            Self::Node(node) if !node.raft().fence().is_alone() => {
                let text = "etcdserver: the data of this member is damaged".to_owned();
                Failure::Relayed { code: tonic::Code::Unavailable, text }
            }
            _ => state::Refusal::Corrupt.into(),
        }
    }

    fn at(&self, revision: i64) -> pb::ResponseHeader {
        match self {
            Self::Node(node) => node.header(revision),
            #[cfg(test)]
            Self::Fixed(header) => pb::ResponseHeader { revision, ..*header },
        }
    }
}

impl<R> Responses<R> {
    /// Adds the next fragment of a response, or starts to read its events.
    pub(super) fn put_fragment(&mut self, mut rest: Fragments) {
        let limit = match &rest.batch {
            Some(batch) if batch.is_separate() => 1,
            Some(_) => self.fragment_bytes.min(BATCH_FRAGMENT_BYTES),
            None => self.fragment_bytes,
        };
        if rest.needs_events(limit) {
            self.reading =
                Some(Box::pin(rest.read(Arc::clone(&self.connection), self.stream.store(), limit)));
            return;
        }
        self.stream.part_sent();
        let goes_on = rest.response.fragment;
        let (response, events) = rest.next(limit);
        // A compaction may have deleted all events of the response. Without events, it would be a progress report.
        if goes_on || !events.is_empty() {
            self.put(&response, events);
        }
        if !rest.is_sent() {
            self.rest = Some(rest);
        } else if let Some(batch) = rest.batch {
            self.stream.sent(&batch);
        }
    }

    /// Continues a response after more of its events were read.
    pub(super) fn events_read(&mut self, read: Read) {
        self.reading = None;
        match read {
            Ok((rest, None)) => self.rest = Some(rest),
            Ok((rest, Some(compact_revision))) => {
                if let Some(batch) = &rest.batch {
                    self.stream.compacted(batch);
                }
                self.put_item(Item::Compacted { id: rest.response.watch_id, compact_revision });
            }
            Err(fault) if fault.is_bad_block() => self.put_item(Item::Unreadable),
            Err(fault) => self.end = Some(read_failure(fault)),
        }
    }

    pub(super) fn put_item(&mut self, item: Item) {
        self.memory.responded(&item);
        let header = |revision| Some(self.headers.at(revision));
        let none = pb::WatchResponse::default();
        let (response, events) = match item {
            Item::Created { id, revision } => {
                let header = header(revision);
                (pb::WatchResponse { header, watch_id: id, created: true, ..none }, Bytes::new())
            }
            Item::Refused { revision, reason } => {
                let response = pb::WatchResponse {
                    header: header(revision),
                    watch_id: NO_WATCH,
                    created: true,
                    canceled: true,
                    cancel_reason: reason,
                    ..none
                };
                (response, Bytes::new())
            }
            Item::Canceled { id, revision } => {
                let header = header(revision);
                (pb::WatchResponse { header, watch_id: id, canceled: true, ..none }, Bytes::new())
            }
            Item::Compacted { id, compact_revision } => {
                let header = header(0);
                let response =
                    pb::WatchResponse { header, watch_id: id, canceled: true, compact_revision, ..none };
                (response, Bytes::new())
            }
            Item::Unreadable => return self.end = Some(self.headers.at_damage()),
            Item::Progress { id, revision } => {
                (pb::WatchResponse { header: header(revision), watch_id: id, ..none }, Bytes::new())
            }
            Item::Events { id, mut revision, first, separate, fragment, count, mut events } => {
                if separate
                    && count > 1
                    && let (own, len) = first_revision(&events)
                    && len < events.len()
                {
                    let events = events.split_off(len);
                    self.later =
                        Some(Item::Events { id, revision, first, separate, fragment, count, events });
                    revision = own;
                }
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                if fragment {
                    self.rest = Some(Fragments { response, events, batch: None });
                    return;
                }
                (response, events)
            }
            Item::Batch { batch, .. } if !self.stream.wants(&batch) => return,
            Item::Batch { id, revision, batch } => {
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                self.rest = Some(Fragments { response, events: Bytes::new(), batch: Some(batch) });
                return;
            }
        };
        self.put(&response, events);
    }

    /// Adds a response. Its last field, `events`, is already encoded.
    fn put(&mut self, response: &pb::WatchResponse, events: Bytes) {
        let len = response.encoded_len();
        let size = (len + events.len()) as u64;
        if size > RESPONSE_BYTES_MAX {
            self.end = Some(Invalid::AnswerTooLong(size).into());
            return;
        }
        let copied = if events.len() > COPY_BYTES_MAX { 0 } else { events.len() };
        self.piece.reserve(PREFIX_LEN + len + copied);
        put_prefix(&mut self.piece, len + events.len());
        response.encode(&mut self.piece).expect("a growing buffer takes every message");
        if copied == events.len() {
            self.piece.put_slice(&events);
        } else {
            self.big = Some(events);
        }
    }
}
