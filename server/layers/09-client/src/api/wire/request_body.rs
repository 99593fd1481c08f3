//! Reads the body of a request within the memory of its connection.
//!
//! A long message waits for its memory before more than its beginning is read. Flow control stops the client meanwhile.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, EXPECT};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use http2::{Memory, PROGRESS_BYTES, STALL_CHECK, STALL_MAX};
use node::admission::{Class, Connection};
use node::{Invalid, Permit};
use tokio::time::{Instant, timeout};

/// A message takes its memory when this many bytes have arrived. So a client that only begins messages takes none.
const BEGINNING_BYTES: usize = 1 << 10;
/// A message needs its length twice: for itself, and for the command that is made of it.
const COPIES: usize = 2;
/// The longest body that [`skip_body`] reads, in bytes.
const SKIPPED_BYTES_MAX: usize = 8 << 20;

/// The error of a body that breaks off.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a gRPC request.
pub enum RequestBody {
    /// Received from an HTTP/2 connection.
    Http2(http2::RequestBody),
    /// Received from an HTTP/1 connection.
    Http1(hyper::body::Incoming),
    /// Converted from another format.
    Converted(UnsyncBoxBody<Bytes, BoxError>),
}

impl RequestBody {
    /// A body with these pieces.
    pub fn converted(pieces: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static) -> Self {
        Self::Converted(StreamBody::new(pieces.map(|piece| piece.map(Frame::data))).boxed_unsync())
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Self::Http2(body) => {
                Pin::new(body).poll_frame(context).map(|frame| Some(frame?.map_err(Into::into)))
            }
            Self::Http1(body) => {
                Pin::new(body).poll_frame(context).map(|frame| Some(frame?.map_err(Into::into)))
            }
            Self::Converted(body) => Pin::new(body).poll_frame(context),
        }
    }
}

/// The body of a request, and the memory of its current message.
pub struct BodyReader {
    body: RequestBody,
    /// `None`: there is no limit.
    connection: Option<Arc<Connection>>,
    admitted: Option<Box<Admitted>>,
    /// Whether the current message is admitted, so that the client may send the rest of it.
    is_expected: bool,
}

struct Admitted {
    memory: Permit,
    /// The bytes of the message that were read.
    read: usize,
    /// When the client last made progress, and the bytes that it had sent until then.
    progress: (Instant, usize),
}

impl BodyReader {
    /// Reads a body. Its long messages take memory of the connection, if one is given.
    pub fn new(body: RequestBody, connection: Option<Arc<Connection>>) -> Self {
        Self { body, connection, admitted: None, is_expected: false }
    }

    /// Waits for the memory of a message of `len` bytes, once enough of it has `arrived`. Then lets the client send the
    /// rest. The message has at most `unpacked_len` bytes when it is decompressed. Returns true if this call has done so.
    pub async fn admit(&mut self, arrived: usize, len: usize, unpacked_len: usize) -> bool {
        if self.is_expected || arrived < BEGINNING_BYTES.min(len) {
            return false;
        }
        if let Some(connection) = &self.connection {
            self.keep(Some(connection.take(Class::Message, COPIES * unpacked_len).await));
        }
        if let (RequestBody::Http2(body), 1..) = (&self.body, len.saturating_sub(arrived)) {
            body.expect(len - arrived);
        }
        self.is_expected = true;
        true
    }

    /// Ends the current message, which has `len` bytes. Returns its memory, if it has taken any.
    pub fn finish(&mut self, len: usize) -> Option<Permit> {
        self.is_expected = false;
        let mut memory = self.release()?;
        memory.resize(COPIES * len);
        Some(memory)
    }

    /// Keeps memory while the next bytes are read. They must not stall then.
    pub fn keep(&mut self, memory: Option<Permit>) {
        let progress =
            (Instant::now(), self.connection.as_ref().map_or(0, |connection| connection.received()));
        self.admitted = memory.map(|memory| Box::new(Admitted { memory, read: 0, progress }));
    }

    /// Returns the memory that was kept.
    pub fn release(&mut self) -> Option<Permit> {
        Some(self.admitted.take()?.memory)
    }

    /// The next bytes. `None` at the end of the body.
    ///
    /// # Errors
    /// When the client has disconnected, or does not continue a message whose memory other requests need.
    pub async fn read(&mut self) -> Result<Option<Bytes>, Invalid> {
        let (Some(admitted), Some(connection)) = (&mut self.admitted, &self.connection) else {
            return data(&mut self.body).await;
        };
        loop {
            // Boxed, so that the future of a short message stays small.
            let read = Box::pin(timeout(STALL_CHECK, data(&mut self.body))).await;
            admitted.read += read.iter().flatten().flatten().map(Bytes::len).sum::<usize>();
            // A message also makes progress while it waits for its turn among the messages of its connection.
            let sent = admitted.read.wrapping_add(connection.received());
            let (since, before) = admitted.progress;
            if sent.wrapping_sub(before) >= PROGRESS_BYTES {
                admitted.progress = (Instant::now(), sent);
            } else if since.elapsed() >= STALL_MAX && connection.is_needed() {
                connection.count_reset();
                return Err(Invalid::NotSent);
            }
            if let Ok(read) = read {
                return read;
            }
        }
    }
}

/// The length of a request's body, if its headers have it.
pub fn announced_len(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Waits for the body of a request that is answered without it. curl loses a response that arrives before it has sent the
/// body. A body of unknown length may never end, and is not read.
pub async fn skip_body(headers: &HeaderMap, mut body: RequestBody) {
    if headers.contains_key(EXPECT) || announced_len(headers).is_none_or(|len| len > SKIPPED_BYTES_MAX) {
        return;
    }
    while let Ok(Ok(Some(_))) = timeout(STALL_MAX, data(&mut body)).await {}
}

/// The next data of a body. Trailers count as empty data.
async fn data(body: &mut RequestBody) -> Result<Option<Bytes>, Invalid> {
    let frame = body.frame().await.transpose().map_err(|_| Invalid::Truncated)?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}
