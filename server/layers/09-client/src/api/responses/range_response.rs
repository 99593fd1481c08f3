//! Encodes the response to a range. Rows are copied as they are stored.
//!
//! A `RangeResponse` has a header, the rows, and two numbers at the end. The total length of the rows is known before the first
//! one is read, so the prefix with the length of the message can be sent first. A small response is sent in one piece. A large
//! one is read and sent in several pieces, as fast as the client receives them: a list of any length needs memory for only one piece.

use bytes::{BufMut, Bytes, BytesMut};
use node::{Failure, Node, Permit, read_failure};
use proto::etcdserverpb as pb;
use state::Fault;
use state::mvcc::Rows;

use super::cost;
use super::parts::{CHUNK, Parts};
use super::read_thread::{self, Thread};
use crate::api::call::interceptor::Answer;
use crate::api::wire::body::reply_with;
use crate::api::wire::message::{PREFIX_LEN, put_prefix};

// Fields of a RangeResponse.
const HEADER: u32 = 1;
const MORE: u32 = 3;
const COUNT: u32 = 4;

/// The parts of a `RangeResponse` before and after the rows.
pub struct Frame {
    head: Bytes,
    tail: Bytes,
}

impl Frame {
    /// Encodes the header, which precedes the rows, and the fields `more` and `count`, which follow them.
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

/// Reads the values of the rows on `thread`, and returns the response. `memory` was taken for the rows and the response.
pub async fn respond(
    node: &Node,
    frame: Frame,
    rows: Rows,
    thread: Thread,
    memory: Option<Permit>,
) -> Answer {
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
    let message = match thread {
        Thread::Connection => {
            read_thread::read_values(node.connection(), rows, Rows::are_cached, build).await?
        }
        Thread::Blocking => Box::pin(node.connection().blocking(move || build(rows))).await?,
    };
    Ok(reply_with(message, memory))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::mvccpb;

    use super::*;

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
}
