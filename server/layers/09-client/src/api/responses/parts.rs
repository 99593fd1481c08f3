//! Sends a long message in pieces, as fast as the client receives them. Rows are read only for the next piece.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::StreamExt;
use http::Response;
use node::admission::Connection;
use node::reads::long_read::PAUSE_MAX;
use node::{Invalid, Node, Permit, read_failure};
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use proto::mvccpb::KeyValue;
use state::Fault;
use state::mvcc::Rows;
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tonic::Status;

use super::cost::ROW_BYTES;
use crate::api::wire::body::{Body, Pieces, stream};
use crate::api::wire::message::{PREFIX_LEN, put_prefix};

/// The size of a piece, in bytes. Together with its last row, it usually fits into two writes of the connection.
pub const CHUNK: usize = 464 << 10;

/// The numbers of the fields that may be long.
pub mod field {
    /// In a `RangeResponse`.
    pub const KVS: u32 = 2;
    /// In a `DeleteRangeResponse`.
    pub const PREV_KVS: u32 = 3;
    /// In a `TxnResponse`.
    pub const RESPONSES: u32 = 3;
    /// In a `ResponseOp`.
    pub const RANGE: u32 = 1;
    /// In a `ResponseOp`.
    pub const DELETE_RANGE: u32 = 3;
    /// In a `ResponseOp`.
    pub const TXN: u32 = 4;
}

/// The parts of a message that are not sent yet.
#[derive(Default)]
pub struct Parts {
    parts: VecDeque<Part>,
    /// The length of the whole message.
    len: usize,
    /// The memory of the parts that are read already, in bytes.
    kept_bytes: usize,
}

enum Part {
    Encoded(Bytes),
    /// The field `kvs` of a `RangeResponse`.
    Rows(Box<Rows>),
    /// A repeated field with this number.
    Records(u32, std::vec::IntoIter<KeyValue>),
}

impl Parts {
    /// Begins with the fields of a message.
    pub fn of(message: &impl Message) -> Self {
        let mut parts = Self::default();
        parts.add_bytes(message.encode_to_vec().into());
        parts
    }

    /// Appends encoded fields.
    pub fn add_bytes(&mut self, bytes: Bytes) {
        self.len += bytes.len();
        self.kept_bytes += bytes.len();
        self.parts.extend((!bytes.is_empty()).then_some(Part::Encoded(bytes)));
    }

    /// Appends the rows of a `RangeResponse`.
    pub fn add_rows(&mut self, rows: Rows) {
        self.len += rows.encoded_len();
        self.parts.push_back(Part::Rows(Box::new(rows)));
    }

    /// Appends a repeated field.
    pub fn add_records(&mut self, field: u32, records: Vec<KeyValue>) {
        let len = message::encoded_len_repeated(field, &records);
        self.len += len;
        self.kept_bytes += len + records.len() * ROW_BYTES;
        self.parts.push_back(Part::Records(field, records.into_iter()));
    }

    /// Appends a field that contains another message.
    pub fn add_message(&mut self, field: u32, message: Parts) {
        let mut head = BytesMut::new();
        encode_key(field, WireType::LengthDelimited, &mut head);
        encode_varint(message.len as u64, &mut head);
        self.add_bytes(head.freeze());
        self.len += message.len;
        self.kept_bytes += message.kept_bytes;
        self.parts.extend(message.parts);
    }

    /// The memory of the parts that are read already, in bytes.
    pub fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// True if the message can be built without a read from the database: see [`Rows::are_cached`].
    pub fn are_cached(&self) -> bool {
        self.parts.iter().all(|part| !matches!(part, Part::Rows(rows) if !rows.are_cached()))
    }

    /// The length of the message.
    pub fn encoded_len(&self) -> usize {
        self.len
    }

    /// Returns a response that sends this message in pieces. Its body holds the permit `memory`.
    pub fn respond(self, node: &Node, memory: Option<Permit>) -> Response<Body> {
        let mut prefix = BytesMut::with_capacity(PREFIX_LEN);
        put_prefix(&mut prefix, self.len);
        let connection = Arc::clone(node.connection());
        let rest = futures::stream::try_unfold(Some(Expiring::new(self, PAUSE_MAX)), move |rest| {
            next_piece(rest, Arc::clone(&connection))
        });
        let pieces = futures::stream::once(std::future::ready(Ok(prefix.freeze()))).chain(rest);
        stream(Pieces::new(pieces)).map(|body| body.keeping(memory))
    }

    /// The whole message, with the gRPC prefix.
    ///
    /// # Errors
    /// When the rows cannot be read.
    pub fn whole(mut self) -> Result<Bytes, Fault> {
        let mut bytes = BytesMut::with_capacity(PREFIX_LEN + self.len);
        put_prefix(&mut bytes, self.len);
        self.take(bytes, usize::MAX)
    }

    /// Encodes parts from the front of the queue into `bytes`, until `bytes` has at least `len / 2` bytes or no part is
    /// left. The last part or row may take `bytes` beyond `len`.
    fn take(&mut self, mut bytes: BytesMut, len: usize) -> Result<Bytes, Fault> {
        while bytes.len() < len / 2
            && let Some(part) = self.parts.front_mut()
        {
            let left = len - bytes.len();
            match part {
                Part::Encoded(encoded) => bytes.put_slice(encoded),
                Part::Rows(rows) => {
                    if rows.put_chunk(&mut bytes, left)?.is_some() {
                        continue;
                    }
                }
                Part::Records(field, records) => {
                    if let Some(record) = records.next() {
                        message::encode(*field, &record, &mut bytes);
                        continue;
                    }
                }
            }
            self.parts.pop_front();
        }
        Ok(bytes.freeze())
    }
}

/// The next piece, and the parts after it. `None` at the end.
async fn next_piece(
    rest: Option<Expiring<Parts>>,
    connection: Arc<Connection>,
) -> Result<Option<(Bytes, Option<Expiring<Parts>>)>, Status> {
    let Some(rest) = rest else { return Ok(None) };
    let mut parts = rest.take().ok_or(Invalid::NotTaken)?;
    let (piece, parts) = connection.piece(move || (parts.take(BytesMut::new(), CHUNK), parts)).await;
    let piece = piece.map_err(read_failure)?;
    let rest = (!parts.parts.is_empty()).then(|| Expiring::new(parts, PAUSE_MAX));
    Ok((!piece.is_empty()).then_some((piece, rest)))
}

/// Holds the unsent parts while the client receives the previous piece. Their rows hold a view, and a view keeps compacted
/// data on disk. A client that stops reading would keep that data for ever, so a timer drops the parts.
struct Expiring<T> {
    content: Arc<Mutex<Option<T>>>,
    expiry: AbortHandle,
}

impl<T: Send + 'static> Expiring<T> {
    fn new(content: T, time: Duration) -> Self {
        let content = Arc::new(Mutex::new(Some(content)));
        let held = Arc::clone(&content);
        let expiry = tokio::spawn(async move {
            sleep(time).await;
            drop(held.lock().take());
        });
        Self { content, expiry: expiry.abort_handle() }
    }

    /// Returns the value. `None`: the time limit has passed.
    fn take(self) -> Option<T> {
        self.content.lock().take()
    }
}

impl<T> Drop for Expiring<T> {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: if a client did not read its response, the data in it stayed on disk for ever, even after a
    /// compaction.
    #[tokio::test(start_paused = true)]
    async fn a_value_is_dropped_after_the_time_limit() {
        assert_eq!(Expiring::new(7, PAUSE_MAX).take(), Some(7));
        let content = Arc::new(());
        let expiring = Expiring::new(Arc::clone(&content), PAUSE_MAX);
        sleep(2 * PAUSE_MAX).await;
        assert_eq!(Arc::strong_count(&content), 1);
        assert_eq!(expiring.take(), None);
    }
}
