//! Answers range requests. Rows are copied as they are stored.
//!
//! A `RangeResponse` has a header, the rows, and two numbers at the end. The rows
//! are stored in their encoded form. Their total length is known before the first
//! one is read, so the prefix with the length of the message can be sent first. A
//! short response is sent in one piece. A long one is read and sent in several
//! pieces, as fast as the client receives them: a list of any length needs memory
//! for only one piece.

use bytes::{BufMut, Bytes, BytesMut};
use http::Response;
use mutants::Mutant;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use state::auth::Access;
use state::mvcc::{Query, Rows, View};
use state::{Fault, KeyRange};

use crate::client::api::call::interceptor::Answer;
use crate::client::api::call::timing::READING;
use crate::client::api::responses::cost;
use crate::client::api::responses::parts::{CHUNK, Parts};
use crate::client::api::responses::read_thread;
use crate::client::api::wire::body::{Body, reply_with};
use crate::client::api::wire::message::{PREFIX_LEN, put_prefix};
use crate::client::api::wire::status::check_answer_len;
use crate::node::insight::INSIGHT;
use crate::node::{Failure, Invalid, Node, Permit, read_failure};
use crate::observe::metrics::METRICS;
use crate::observe::spans;

/// Up to this many rows are a [`short_read`]. Longer reads always use another thread than the connection.
const INLINE_ROWS: i64 = 128;

// Fields of a RangeResponse.
const HEADER: u32 = 1;
const MORE: u32 = 3;
const COUNT: u32 = 4;

/// Counts the read, and returns a view for it: serializable or linearizable.
pub async fn view_for(node: &Node, query: &Query, serializable: bool) -> Result<View, Failure> {
    METRICS.storage.ranges.inc();
    INSIGHT.read(query.range.start());
    node.view(serializable, |users, caller| users.check_keys(caller, Access::Read, &query.range)).await
}

/// Reads a range, and returns the response.
pub async fn read(node: &Node, mut query: Query, serializable: bool) -> Answer {
    let view = view_for(node, &query, serializable).await?;
    if !serializable && query.revision <= 0 {
        node.hub().prompt(&node.connection().listeners, query.range.start(), view.revision());
    }
    let header = node.header(mutate(&mut query, serializable, view.revision()));
    let short = is_short(&view, &query)?;
    let estimate = if short {
        0
    } else if cost::sorts_the_past(&view, &query) {
        let view = view.clone();
        let query = query.clone();
        Box::pin(node.connection().blocking(move || cost::of_range(&view, &query))).await?
    } else {
        cost::of_range(&view, &query)?
    };
    let mut memory = node.connection().take_for_response(estimate).await;
    let part = spans::part("read");
    let reading = READING.start();
    let rows = move || Ok(view.range(&query)?.map(|rows| (cost::of_rows(&query, &rows), rows)));
    let rows = if short { rows() } else { Box::pin(node.connection().blocking(rows)).await };
    let (bytes, rows) = reading.end(rows.map_err(read_failure).and_then(|rows| Ok(rows?)))?;
    drop(part);
    let frame = Frame::new(&header, rows.more, rows.count);
    check_answer_len(frame.len(rows.encoded_len()))?;
    match &mut memory {
        Some(memory) => memory.resize(bytes),
        None => memory = node.connection().take_for_response(bytes).await,
    }
    respond(node, frame, rows, short, memory).await
}

/// Reads the first key of a range, linearizably.
pub async fn first(node: &Node, query: Query) -> Result<(pb::ResponseHeader, Option<KeyValue>), Failure> {
    let view = view_for(node, &query, false).await?;
    let header = node.header(view.revision());
    let reading = READING.start();
    let short = is_short(&view, &query)?;
    let read = move || view.range(&Query { limit: 1, ..query });
    let rows = if short { read() } else { Box::pin(node.connection().blocking(read)).await };
    let rows = reading.end(rows.map_err(read_failure).and_then(|rows| Ok(rows?)))?;
    let _memory = node.connection().take_for_response(rows.encoded_len()).await;
    let kv = first_of(rows).map_err(read_failure)?;
    Ok((header, kv))
}

fn first_of(mut rows: Rows) -> Result<Option<KeyValue>, Fault> {
    let row = rows.next_chunk(1)?.and_then(|rows| rows.into_iter().next());
    let corrupt = |error: prost::DecodeError| Fault::Corrupt { what: "row", detail: error.to_string() };
    row.map(KeyValue::decode).transpose().map_err(corrupt)
}

/// A mutant makes some requests read an old revision. Returns the revision for the header.
fn mutate(query: &mut Query, serializable: bool, now: i64) -> i64 {
    let old = (now - 3).max(1);
    match serializable {
        _ if query.revision != 0 => now,
        true if mutants::sometimes(Mutant::OldSerializable, 4) => {
            query.revision = old;
            old
        }
        false if mutants::sometimes(Mutant::StaleRead, 20) => {
            query.revision = old;
            now
        }
        _ => now,
    }
}

/// Parses a request.
///
/// # Errors
/// The first rule that the request breaks.
pub fn parse(request: &pb::RangeRequest) -> Result<Query, Failure> {
    Query::from_request(request).map_err(|invalid| Invalid::Request(invalid).into())
}

/// Whether the read is short for any content of the store. `now` is the revision of the view.
pub fn is_surely_short(query: &Query, now: i64) -> bool {
    let few = (1..=INLINE_ROWS).contains(&query.limit) && !query.reads_all_keys();
    matches!(query.range, KeyRange::Single(_)) || (query.count_only || few) && !is_past(query, now)
}

/// Whether the query reads an old revision. To count keys at an old revision, each index page that has changed since
/// must be read, perhaps from disk.
pub fn is_past(query: &Query, now: i64) -> bool {
    (1..now).contains(&query.revision)
}

/// Whether a range can be read on this thread. If the request does not show it, the keys are counted first, which is
/// cheap at the newest revision.
fn is_short(view: &View, query: &Query) -> Result<bool, Failure> {
    if is_surely_short(query, view.revision()) {
        return Ok(true);
    }
    if is_past(query, view.revision()) {
        return Ok(false);
    }
    let count = Query { count_only: true, ..query.clone() };
    let rows = view.range(&count).map_err(read_failure)??;
    Ok(rows.count <= INLINE_ROWS)
}

/// The parts of a `RangeResponse` before and after the rows.
pub struct Frame {
    head: Bytes,
    tail: Bytes,
}

impl Frame {
    /// The parts for this header and these numbers.
    pub fn new(header: &pb::ResponseHeader, more: bool, count: i64) -> Self {
        let mut head = BytesMut::with_capacity(64);
        prost::encoding::message::encode(HEADER, header, &mut head);
        let mut tail = BytesMut::with_capacity(16);
        if more {
            prost::encoding::bool::encode(MORE, &more, &mut tail);
        }
        if count != 0 {
            prost::encoding::int64::encode(COUNT, &count, &mut tail);
        }
        Self { head: head.freeze(), tail: tail.freeze() }
    }

    /// Empty parts: no header and no numbers.
    pub fn none() -> Self {
        Self { head: Bytes::new(), tail: Bytes::new() }
    }

    /// The length of the message, if the rows have this length.
    pub fn len(&self, rows: usize) -> usize {
        self.head.len() + rows + self.tail.len()
    }

    /// Appends the message with these rows to a long response.
    pub fn add(self, parts: &mut Parts, rows: Rows) {
        parts.add_bytes(self.head);
        parts.add_rows(rows);
        parts.add_bytes(self.tail);
    }

    /// Writes the whole message without the gRPC prefix. Returns its last key.
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn fill(&self, into: &mut BytesMut, rows: &mut Rows) -> Result<Option<Bytes>, Fault> {
        into.put_slice(&self.head);
        let mut last = None;
        while let Some(key) = rows.put_chunk(into, CHUNK)? {
            last = Some(key);
        }
        into.put_slice(&self.tail);
        Ok(last)
    }
}

/// `memory` was taken for the rows and the response.
async fn respond(
    node: &Node,
    frame: Frame,
    rows: Rows,
    short: bool,
    memory: Option<Permit>,
) -> Result<Response<Body>, Failure> {
    let len = frame.len(rows.encoded_len());
    if len > cost::PIECE_MAX {
        let mut parts = Parts::default();
        frame.add(&mut parts, rows);
        return Ok(parts.respond(node, memory));
    }
    let build = move |mut rows: Rows| -> Result<Bytes, Failure> {
        let mut bytes = BytesMut::with_capacity(PREFIX_LEN + len);
        put_prefix(&mut bytes, len);
        frame.fill(&mut bytes, &mut rows).map_err(read_failure)?;
        debug_assert_eq!(bytes.len(), PREFIX_LEN + len, "the rows have the announced length");
        Ok(bytes.freeze())
    };
    let message = match short {
        true => read_thread::run(node.connection(), rows, Rows::are_cached, build).await?,
        false => Box::pin(node.connection().blocking(move || build(rows))).await?,
    };
    Ok(reply_with(message, memory))
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use http_body_util::BodyExt;
    use proto::command::command::Op;
    use proto::mvccpb;

    use state::mvcc::{Sort, Target};

    use super::*;
    use crate::node::Encoded;
    use crate::node::test_member::TestMember;

    #[test]
    fn a_response_from_parts_equals_the_encoded_message() {
        let header = pb::ResponseHeader { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 };
        let kvs: Vec<_> = (0..3)
            .map(|n| mvccpb::KeyValue {
                key: format!("key{n}").into(),
                value: vec![b'v'; 200 * n].into(),
                version: 1,
                ..Default::default()
            })
            .collect();
        let rows = pb::RangeResponse { kvs: kvs.clone(), ..Default::default() }.encode_to_vec();
        for (more, count) in [(false, 0), (true, 0), (false, 3), (true, 300)] {
            let frame = Frame::new(&header, more, count);
            let mut bytes = BytesMut::new();
            bytes.put_slice(&frame.head);
            bytes.put_slice(&rows);
            bytes.put_slice(&frame.tail);
            let response = pb::RangeResponse { header: Some(header), kvs: kvs.clone(), more, count };
            assert_eq!(bytes, response.encode_to_vec());
            assert_eq!(bytes.len(), frame.len(rows.len()));
        }
    }

    #[test]
    fn sorting_and_filters_read_all_keys() {
        let ten = Query { limit: 10, ..Query::all(KeyRange::parse("a".into(), "b".into())) };
        assert!(is_surely_short(&ten, 9));
        assert!(!is_surely_short(&Query { limit: 0, ..ten.clone() }, 9));
        let sort = Sort { target: Target::Mod, ..Sort::default() };
        assert!(!is_surely_short(&Query { sort, ..ten.clone() }, 9));
        assert!(!is_surely_short(&Query { min_mod: 3, ..ten }, 9));
        assert!(is_surely_short(&Query::all(KeyRange::Single("a".into())), 9));
    }

    /// Regression: a count at an old revision read each page that had changed since, on a thread that serves clients.
    #[test]
    fn counting_at_an_old_revision_may_take_long() {
        let count = Query { count_only: true, ..Query::all(KeyRange::parse("a".into(), "b".into())) };
        let at = |revision| Query { revision, ..count.clone() };
        assert!(is_surely_short(&at(0), 9) && is_surely_short(&at(9), 9));
        assert!(!is_surely_short(&at(8), 9));
        assert!(!is_surely_short(&Query { count_only: false, limit: 1, ..at(8) }, 9));
        assert!(is_surely_short(&Query { range: KeyRange::Single("a".into()), ..at(8) }, 9), "of one key");
    }

    /// A client may begin a watch after the revision in the header. If the rows had another revision, it would miss a
    /// change or get one twice.
    #[tokio::test]
    async fn the_header_has_the_revision_of_the_rows() {
        let member = TestMember::with_learner().await;
        let query = Query::all(KeyRange::Single("k".into()));
        let mut read = Box::pin(read(&member.node, query, false));
        assert!(poll!(&mut read).is_pending());
        let put = Op::Put(pb::PutRequest { key: "k".into(), ..Default::default() });
        member.node.propose(Encoded::new(put)).await.expect("applied");
        let body = read.await.expect("a view").into_body().collect().await.expect("a message").to_bytes();
        let response = pb::RangeResponse::decode(&body[PREFIX_LEN..]).expect("a response");
        assert_eq!(response.kvs[0].mod_revision, 2);
        assert_eq!(response.header.expect("a header").revision, 2);
        member.end().await;
    }
}
