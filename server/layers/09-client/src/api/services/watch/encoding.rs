//! Encodes the items of a watch stream's queue as responses, and adds them to the next piece of the body.
//!
//! The events are already encoded. This module adds the header, the watch id and the gRPC prefix.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use node::grpc_status::ANSWER_BYTES_MAX;
use node::{Failure, Invalid, Node, read_failure};
use prost::Message;
use proto::etcdserverpb as pb;
use watch::{Item, first_revision};

use super::Responses;
use super::fragments::{Fragments, Read};
use crate::api::wire::message::{PREFIX_LEN, put_prefix};

/// Events with more bytes than this are not copied into a piece, but sent after it.
pub(super) const COPY_BYTES_MAX: usize = if cfg!(test) { 1000 } else { 8 << 10 };
/// The largest response, in bytes. A larger one ends the stream, as in etcd.
const MESSAGE_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { ANSWER_BYTES_MAX };
/// The usual bytes of a message before its events.
const HEAD_BYTES: usize = PREFIX_LEN + 48;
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
        let limit = rest.limit(self.fragment_bytes);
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
        } else if let Some(postponed) = rest.postponed {
            self.stream.sent(&postponed);
        }
    }

    /// Continues a response after more of its events were read.
    pub(super) fn events_read(&mut self, read: Read) {
        self.reading = None;
        match read {
            Ok((rest, None)) => self.rest = Some(rest),
            Ok((rest, Some(compact_revision))) => {
                if let Some(postponed) = &rest.postponed {
                    self.stream.compacted(postponed);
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
                    && let own = first_revision(&events)
                    && own.len < events.len()
                {
                    let events = events.split_off(own.len);
                    self.later =
                        Some(Item::Events { id, revision, first, separate, fragment, count, events });
                    revision = own.last;
                }
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                if fragment {
                    self.rest = Some(Fragments { response, events, postponed: None });
                    return;
                }
                (response, events)
            }
            Item::History { id, revision, fragment, parts, .. } => {
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                if fragment {
                    self.rest = Some(Fragments { response, events: parts.concat().into(), postponed: None });
                } else if self.put_head(&response, parts.iter().map(Bytes::len).sum()) {
                    self.parts = parts.into();
                }
                return;
            }
            Item::Postponed { response, .. } if !self.stream.wants(&response) => return,
            Item::Postponed { id, revision, response: postponed } => {
                let response = pb::WatchResponse { header: header(revision), watch_id: id, ..none };
                self.rest = Some(Fragments { response, events: Bytes::new(), postponed: Some(postponed) });
                return;
            }
        };
        self.put(&response, events);
    }

    /// Adds a response. Its last field, `events`, is already encoded.
    fn put(&mut self, response: &pb::WatchResponse, events: Bytes) {
        let copied = if events.len() > COPY_BYTES_MAX { 0 } else { events.len() };
        self.piece.reserve(HEAD_BYTES + copied);
        if self.put_head(response, events.len()) {
            self.put_events(events);
        }
    }

    /// Adds the beginning of a response whose events have this many bytes. False if it is too long: the stream then ends.
    fn put_head(&mut self, response: &pb::WatchResponse, events_len: usize) -> bool {
        let len = response.encoded_len() + events_len;
        if len as u64 > MESSAGE_BYTES_MAX {
            self.end = Some(Invalid::AnswerTooLong(len as u64).into());
            return false;
        }
        put_prefix(&mut self.piece, len);
        response.encode_raw(&mut self.piece);
        true
    }

    /// Adds events of the response that has begun.
    pub(super) fn put_events(&mut self, events: Bytes) {
        if events.len() > COPY_BYTES_MAX {
            self.big = Some(events);
        } else {
            self.piece.put_slice(&events);
        }
    }
}
