//! Streams a range in several messages, called chunks.
//!
//! All chunks are read at the same revision. The first one has a few keys. The
//! next ones have more or fewer, to approach a target size in bytes. Only the last
//! chunk has the header and the numbers. If the revision is compacted meanwhile,
//! the stream ends with an error.

use bytes::{Bytes, BytesMut};
use futures::Stream;
use node::admission::SHORT_BYTES;
use node::{Failure, Invalid, Node, Permit, read_failure};
use observe::spans::Part;
use proto::etcdserverpb as pb;
use state::mvcc::{Query, ReadAhead, Rows};
use state::{Fault, KeyRange, Refusal};
use tonic::Status;

use super::range::{parse, view_for};
use crate::api::call::interceptor::{Answer, CheckedStream};
use crate::api::call::trace;
use crate::api::responses::range_response::Frame;
use crate::api::wire::body::{Pieces, stream};
use crate::api::wire::message::{PREFIX_LEN, put_prefix};

/// The number of keys in the first chunk.
const FIRST_CHUNK: i64 = 10;
/// If a chunk is more than this many times larger than the target, it is read again with fewer keys. This happens when
/// large rows follow many small ones.
const TARGETS_MAX: usize = 32;

/// Reads a range, and streams it.
pub async fn stream_chunks(request: pb::RangeRequest, checked: CheckedStream) -> Answer {
    let node = checked.node();
    let mut query = parse(&request)?;
    check(&request)?;
    let part = trace::range("range_streaming", &request);
    let view = view_for(node, &query, request.serializable).await?;
    let header = node.header(view.revision());
    if query.revision <= 0 {
        query.revision = header.revision;
    }
    let limit = if query.limit > 0 { query.limit } else { i64::MAX };
    let chunks = Chunks {
        node: node.clone(),
        header,
        target: node.settings().request_bytes_max,
        estimate: 0,
        limit,
        size: FIRST_CHUNK.min(limit),
        sent: 0,
        left: None,
        read_ahead: ReadAhead::new(query.clone(), limit as usize).into(),
        query,
        _part: part,
    };
    // The first chunk is read before the response begins. So a revision that cannot be read is an error of the call.
    let (first, rest) = chunks.next().await?;
    Ok(stream(checked.over(Pieces::new(messages(first, rest)))))
}

/// Refuses sorting and filters, which only a range without a stream supports.
fn check(request: &pb::RangeRequest) -> Result<(), Invalid> {
    // A stream is in ascending order of keys anyway, so a request may ask for this order. A sort target without an
    // order is also allowed, as in etcd 3.7, which then sorts each chunk by itself.
    let by_key = request.sort_target == 0 && request.sort_order == 1;
    if request.sort_order != 0 && !by_key {
        return Err(Invalid::StreamSortOrder);
    }
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if bounds.iter().any(|bound| *bound != 0) {
        return Err(Invalid::StreamRevisionFilter);
    }
    Ok(())
}

/// The state of a stream between two chunks.
struct Chunks {
    node: Node,
    header: pb::ResponseHeader,
    /// The target size of a chunk, in bytes.
    target: usize,
    /// The expected size of the next chunk, in bytes.
    estimate: usize,
    /// The maximum number of keys in the whole stream.
    limit: i64,
    /// The number of keys in the next chunk.
    size: i64,
    sent: i64,
    /// The keys in the rest of the range. To count them again, each chunk would read all index pages that have changed.
    left: Option<u64>,
    read_ahead: Option<Box<ReadAhead>>,
    /// The rest of the range.
    query: Query,
    /// The span of the range. It ends with the last chunk.
    _part: Part,
}

/// The result of a read.
enum Chunk {
    Last(Bytes),
    /// The rest of the range follows.
    More(Bytes, KeyRange),
    /// The chunk needs more memory than its estimate. No value was read.
    Underestimated,
}

/// An encoded chunk, and its memory until the body books it.
type Message = (Bytes, Option<Permit>);

impl Chunks {
    /// Waits for memory, and reads the next chunk. Returns `None` with the last one.
    async fn next(mut self) -> Result<(Message, Option<Self>), Failure> {
        let connection = std::sync::Arc::clone(self.node.connection());
        loop {
            let memory = connection.take_for_response(self.estimate).await;
            let chunk;
            (chunk, self) = connection.piece(move || (self.read(), self)).await;
            match chunk.map_err(read_failure)?? {
                Chunk::Underestimated => {}
                Chunk::Last(message) => return Ok(((message, memory), None)),
                Chunk::More(message, rest) => {
                    let size = next_size(self.size, self.estimate, self.target).min(self.limit - self.sent);
                    // An eighth more, because the rows differ in size.
                    self.estimate = self.estimate.div_ceil(self.size as usize) * size as usize / 8 * 9;
                    self.query.range = rest;
                    self.size = size;
                    return Ok(((message, memory), Some(self)));
                }
            }
        }
    }

    /// Reads the next chunk, and sets the estimate to its real size.
    fn read(&mut self) -> Result<Result<Chunk, Refusal>, Fault> {
        // Each chunk uses a new view. So a revision that has been compacted since is refused.
        let view = self.node.serializable_view();
        let mut rows = loop {
            let rows =
                match view.counted_range(&Query { limit: self.size, ..self.query.clone() }, self.left)? {
                    Ok(rows) => rows,
                    Err(refusal) => return Ok(Err(refusal)),
                };
            if rows.len() <= 1 || rows.encoded_len() / TARGETS_MAX <= self.target {
                break rows;
            }
            self.size = rows.len() as i64 / 2;
        };
        if std::mem::replace(&mut self.estimate, rows.encoded_len()).max(SHORT_BYTES) < rows.encoded_len() {
            return Ok(Ok(Chunk::Underestimated));
        }
        let before = self.sent;
        self.sent += rows.len() as i64;
        let count = before + rows.count;
        let more = rows.more;
        rows = rows.part_of(count.min(self.limit));
        rows.read_ahead = self.read_ahead.take();
        if more && self.sent < self.limit {
            let (message, last_key) = message(&Frame::none(), &mut rows)?;
            self.left = Some((count - self.sent) as u64);
            self.read_ahead = rows.read_ahead;
            let rest = after(&self.query.range, last_key);
            return Ok(Ok(Chunk::More(message, rest)));
        }
        // A response without keys has only a header.
        let (message, _) = message(&Frame::new(&self.header, more, count), &mut rows)?;
        Ok(Ok(Chunk::Last(message)))
    }
}

/// The part of a range after a key.
fn after(range: &KeyRange, key: Bytes) -> KeyRange {
    let mut start = BytesMut::with_capacity(key.len() + 1);
    start.extend_from_slice(&key);
    start.extend_from_slice(&[0]);
    let start = start.freeze();
    match range {
        KeyRange::Single(only) => KeyRange::Span { start, end: only.clone() },
        KeyRange::Span { end, .. } => KeyRange::Span { start, end: end.clone() },
        KeyRange::From(_) => KeyRange::From(start),
    }
}

/// Encodes a `RangeStreamResponse` with these rows, including the gRPC prefix. Returns also the last key.
fn message(frame: &Frame, rows: &mut Rows) -> Result<(Bytes, Bytes), Fault> {
    let inner = frame.len(rows.encoded_len());
    let mut response = BytesMut::with_capacity(16 + inner);
    prost::encoding::encode_key(1, prost::encoding::WireType::LengthDelimited, &mut response);
    prost::encoding::encode_varint(inner as u64, &mut response);
    let outer = response.len();
    let mut message = BytesMut::with_capacity(PREFIX_LEN + outer + inner);
    put_prefix(&mut message, outer + inner);
    message.extend_from_slice(&response);
    let last = frame.fill(&mut message, rows)?;
    Ok((message.freeze(), last.unwrap_or_default()))
}

/// How many keys the next chunk gets: twice as many after a small one, half after a large one.
fn next_size(size: i64, bytes: usize, target: usize) -> i64 {
    let size = match bytes {
        small if small < target / 2 => size.saturating_mul(2),
        large if large > target.saturating_mul(2) => size / 2,
        _ => size,
    };
    size.max(1)
}

/// The messages of a stream.
fn messages(first: Message, rest: Option<Chunks>) -> impl Stream<Item = Result<Bytes, Status>> {
    enum Next {
        Ready(Message, Option<Chunks>),
        Read(Chunks),
        End,
    }
    futures::stream::unfold(Next::Ready(first, rest), move |next| async move {
        let ((message, _memory), rest) = match next {
            Next::Ready(message, rest) => (message, rest),
            Next::Read(chunks) => match chunks.next().await {
                Ok(read) => read,
                Err(failure) => return Some((Err(failure.into()), Next::End)),
            },
            Next::End => return None,
        };
        Some((Ok(message), rest.map_or(Next::End, Next::Read)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: usize = 1_572_864;

    fn sizes(total: i64, row: usize) -> Vec<i64> {
        let mut sizes = Vec::new();
        let mut sent = 0;
        let mut size = FIRST_CHUNK;
        while sent < total {
            let taken = size.min(total - sent);
            sizes.push(taken);
            sent += taken;
            size = next_size(size, taken as usize * row, TARGET);
        }
        sizes
    }

    #[test]
    fn chunks_double_while_they_are_small() {
        assert_eq!(sizes(45, 20), [10, 20, 15]);
    }

    #[test]
    fn chunks_stay_near_the_target_and_never_get_empty() {
        // 100 KiB a row: 10 rows are between half and twice the target.
        assert_eq!(sizes(40, 100 << 10), [10, 10, 10, 10]);
        // 1.4 MiB a row: halved until a chunk is not above twice the target.
        assert_eq!(sizes(20, 1_468_006), [10, 5, 2, 2, 1]);
        assert_eq!(next_size(1, 10 * TARGET, TARGET), 1);
    }

    #[test]
    fn sorting_and_filters_are_refused() {
        let request = pb::RangeRequest { key: "k".into(), ..Default::default() };
        assert_eq!(check(&request), Ok(()));
        assert_eq!(check(&pb::RangeRequest { sort_order: 1, ..request.clone() }), Ok(()));
        assert_eq!(
            check(&pb::RangeRequest { sort_order: 2, ..request.clone() }),
            Err(Invalid::StreamSortOrder)
        );
        assert_eq!(
            check(&pb::RangeRequest { sort_target: 1, sort_order: 1, ..request.clone() }),
            Err(Invalid::StreamSortOrder)
        );
        assert_eq!(
            check(&pb::RangeRequest { max_create_revision: 1, ..request }),
            Err(Invalid::StreamRevisionFilter)
        );
    }

    #[test]
    fn the_next_chunk_begins_right_after_the_last_key() {
        let range = KeyRange::Span { start: "a".into(), end: "c".into() };
        assert_eq!(
            after(&range, "ab".into()),
            KeyRange::Span { start: Bytes::from_static(b"ab\0"), end: "c".into() }
        );
    }
}
