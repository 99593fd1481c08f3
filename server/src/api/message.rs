//! The framing of gRPC messages: each one has a prefix with a flag and its length.

use std::io::Read;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use http::HeaderMap;
use http_body::Body;
use prost::Message;

use crate::metrics::METRICS;
use crate::node::admission::{Held, SHORT_BYTES};
use crate::node::{Invalid, Node};

/// Bytes before each message: one flag, four of length.
pub const PREFIX_LEN: usize = 5;

/// The only supported compression, as in etcd.
const GZIP: &str = "gzip";

/// A message with its prefix, in one piece.
pub fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_LEN + len);
    put_prefix(&mut bytes, len);
    message.encode(&mut bytes).expect("a growing buffer takes every message");
    bytes.freeze()
}

/// Writes the prefix of a message of `len` bytes.
pub fn put_prefix(bytes: &mut BytesMut, len: usize) {
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len).expect("answers are bounded well below 4 GiB"));
}

/// Gets the length of a message as soon as it is known, perhaps several times. An error refuses the message.
type Admit<'a> = &'a mut dyn FnMut(usize) -> Result<(), Invalid>;

/// Reads the messages in the body of a request.
pub struct Messages<B> {
    body: B,
    /// Received bytes that no message has used yet. If a message is longer than one
    /// piece, `partial` collects the pieces instead.
    piece: Bytes,
    partial: BytesMut,
    limit: usize,
    /// The compression of the messages, from the header `grpc-encoding`.
    encoding: String,
    ended: bool,
}

impl<B: Body<Data = Bytes> + Unpin> Messages<B> {
    /// Reads messages of at most `limit` bytes.
    pub fn new(headers: &HeaderMap, body: B, limit: usize) -> Self {
        let encoding = headers
            .get("grpc-encoding")
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .unwrap_or_default();
        Self { body, piece: Bytes::new(), partial: BytesMut::new(), limit, encoding, ended: false }
    }

    /// The next message; `None` when the client has closed its side.
    ///
    /// # Errors
    /// When the bytes are not a message that this member can read.
    pub async fn next(&mut self) -> Option<Result<Bytes, Invalid>> {
        std::future::poll_fn(|context| self.poll_next(context, &mut |_| Ok(()))).await
    }

    /// Like [`Messages::next`], but a long message takes memory of the client's connection before it is collected. Keep
    /// the memory until the request is answered.
    ///
    /// # Errors
    /// Those of [`Messages::next`], and [`Invalid::NoMemory`].
    pub async fn next_admitted(&mut self, node: &Node) -> Option<Result<(Bytes, Option<Held>), Invalid>> {
        let (mut memory, mut admitted) = (None, SHORT_BYTES);
        let mut admit = |len| {
            if len > admitted {
                // A decompressed message replaces the compressed one.
                drop(memory.take());
                (memory, admitted) = (Some(node.hold_message(len)?), len);
            }
            Ok(())
        };
        let message = std::future::poll_fn(|context| self.poll_next(context, &mut admit)).await?;
        Some(message.map(|message| (message, memory)))
    }

    fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        admit: Admit<'_>,
    ) -> Poll<Option<Result<Bytes, Invalid>>> {
        loop {
            match self.take_message(admit) {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                Ok(None) => {}
                Err(invalid) => return Poll::Ready(Some(Err(invalid))),
            }
            if self.ended {
                let rest = self.piece.len() + self.partial.len();
                self.piece.clear();
                self.partial.clear();
                return Poll::Ready((rest > 0).then_some(Err(Invalid::Truncated)));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.add(data);
                    }
                }
                Some(Err(_)) => return Poll::Ready(Some(Err(Invalid::Truncated))),
                None => self.ended = true,
            }
        }
    }

    fn add(&mut self, data: Bytes) {
        if self.piece.is_empty() && self.partial.is_empty() {
            self.piece = data;
        } else {
            self.partial.extend_from_slice(&std::mem::take(&mut self.piece));
            self.partial.extend_from_slice(&data);
        }
    }

    /// Returns the next message if all its bytes have arrived.
    fn take_message(&mut self, admit: Admit<'_>) -> Result<Option<Bytes>, Invalid> {
        let seen = if self.partial.is_empty() { &self.piece[..] } else { &self.partial[..] };
        if seen.len() < PREFIX_LEN {
            return Ok(None);
        }
        let (compressed, len) = ((seen[0] != 0), (&seen[1..]).get_u32() as usize);
        if compressed && self.encoding != GZIP {
            return Err(Invalid::Compressed(self.encoding.clone()));
        }
        if len > self.limit {
            return Err(Invalid::MessageTooLong { size: len as u64, limit: self.limit });
        }
        admit(len)?;
        let whole = PREFIX_LEN + len;
        if seen.len() < whole {
            if !self.partial.is_empty() {
                self.partial.reserve(whole - self.partial.len());
            } else if self.piece.len() < whole {
                // More pieces follow: collect them in a buffer of the right size.
                self.partial.reserve(whole);
            }
            return Ok(None);
        }
        let mut message = if self.partial.is_empty() {
            self.piece.split_to(whole)
        } else {
            let message = self.partial.split_to(whole).freeze();
            if self.partial.is_empty() {
                // Otherwise an idle stream would keep the buffer of its last message.
                self.partial = BytesMut::new();
            }
            message
        };
        message.advance(PREFIX_LEN);
        METRICS.network.client_received_bytes.inc_by(len as u64);
        if compressed {
            message = unzipped(&message, self.limit)?;
            admit(message.len())?;
        }
        Ok(Some(message))
    }
}

/// Decompresses a message. Afterwards it may have at most `limit` bytes.
fn unzipped(message: &[u8], limit: usize) -> Result<Bytes, Invalid> {
    let mut unzipped = Vec::new();
    let read = MultiGzDecoder::new(message).take(limit as u64 + 1).read_to_end(&mut unzipped);
    read.map_err(|error| Invalid::NotGzip(error.to_string()))?;
    if unzipped.len() > limit { Err(Invalid::UnzippedTooLong { limit }) } else { Ok(unzipped.into()) }
}

/// Counts the gRPC messages in a stream of bytes, without copying them.
#[derive(Debug, Default)]
pub struct Counter {
    prefix: [u8; PREFIX_LEN],
    have: usize,
    /// How many bytes of the current message are missing.
    left: usize,
    longest: usize,
}

impl Counter {
    /// The length of the longest message that has begun, in bytes.
    pub fn longest(&self) -> usize {
        self.longest
    }

    /// Parses the next bytes. Returns how many messages end in them.
    pub fn count(&mut self, mut bytes: &[u8]) -> u64 {
        let mut messages = 0;
        loop {
            if self.have < PREFIX_LEN {
                let take = bytes.len().min(PREFIX_LEN - self.have);
                self.prefix[self.have..self.have + take].copy_from_slice(&bytes[..take]);
                self.have += take;
                bytes = &bytes[take..];
                if self.have < PREFIX_LEN {
                    return messages;
                }
                self.left = (&self.prefix[1..]).get_u32() as usize;
                self.longest = self.longest.max(self.left);
            }
            let take = bytes.len().min(self.left);
            self.left -= take;
            bytes = &bytes[take..];
            if self.left > 0 {
                return messages;
            }
            messages += 1;
            self.have = 0;
            if bytes.is_empty() {
                return messages;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::convert::Infallible;
    use std::io::Write;

    use http_body_util::StreamBody;

    use super::*;

    fn body(pieces: Vec<Vec<u8>>) -> impl Body<Data = Bytes, Error = Infallible> + Unpin {
        let pieces: VecDeque<_> =
            pieces.into_iter().map(|piece| Ok(http_body::Frame::data(Bytes::from(piece)))).collect();
        StreamBody::new(futures::stream::iter(pieces))
    }

    async fn read(pieces: Vec<Vec<u8>>, limit: usize) -> Vec<Result<Vec<u8>, Invalid>> {
        let mut messages = Messages::new(&HeaderMap::new(), body(pieces), limit);
        let mut read = Vec::new();
        while let Some(message) = messages.next().await {
            let failed = message.is_err();
            read.push(message.map(|message| message.to_vec()));
            if failed {
                break;
            }
        }
        read
    }

    fn message(payload: &[u8]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        put_prefix(&mut bytes, payload.len());
        bytes.extend_from_slice(payload);
        bytes.to_vec()
    }

    #[tokio::test]
    async fn messages_are_read_from_pieces_of_any_size() {
        let bytes = [message(b"one"), message(b""), message(b"three")].concat();
        let want = vec![Ok(b"one".to_vec()), Ok(b"".to_vec()), Ok(b"three".to_vec())];
        for size in 1..=bytes.len() {
            let pieces = bytes.chunks(size).map(<[u8]>::to_vec).collect();
            assert_eq!(read(pieces, 100).await, want, "pieces of {size}");
        }
    }

    #[tokio::test]
    async fn long_compressed_and_truncated_messages_are_refused() {
        let long = Err(Invalid::MessageTooLong { size: 4, limit: 3 });
        assert_eq!(read(vec![message(b"four")], 3).await, [long]);
        let mut compressed = message(b"x");
        compressed[0] = 1;
        assert_eq!(read(vec![compressed], 3).await, [Err(Invalid::Compressed(String::new()))]);
        assert_eq!(read(vec![message(b"abc")[..7].to_vec()], 3).await, [Err(Invalid::Truncated)]);
    }

    /// Regression: compressed requests were refused.
    #[tokio::test]
    async fn gzip_is_decompressed_up_to_the_limit() {
        let zipped = |payload: &[u8]| {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
            encoder.write_all(payload).unwrap();
            let mut bytes = message(&encoder.finish().unwrap());
            bytes[0] = 1;
            bytes
        };
        let headers = HeaderMap::from_iter([("grpc-encoding".parse().unwrap(), "gzip".parse().unwrap())]);
        for (sent, read) in [
            (zipped(b"some text"), Ok(Bytes::from("some text"))),
            (message(b"plain"), Ok(Bytes::from("plain"))),
            (zipped(&[0; 1000]), Ok(Bytes::from(vec![0; 1000]))),
            (zipped(&[0; 100_000]), Err(Invalid::UnzippedTooLong { limit: 1000 })),
        ] {
            assert_eq!(Messages::new(&headers, body(vec![sent]), 1000).next().await, Some(read));
        }
        let mut broken = message(b"no gzip");
        broken[0] = 1;
        let read = Messages::new(&headers, body(vec![broken]), 1000).next().await;
        assert!(matches!(read, Some(Err(Invalid::NotGzip(_)))), "{read:?}");
    }

    #[test]
    fn messages_are_counted_in_pieces_of_any_size() {
        let bytes = [message(b"one"), message(b""), message(b"three")].concat();
        for size in 1..=bytes.len() {
            let mut counter = Counter::default();
            let count: u64 = bytes.chunks(size).map(|piece| counter.count(piece)).sum();
            assert_eq!(count, 3, "pieces of {size}");
        }
    }

    /// A client could begin any number of long messages without ending them. Each one took its whole length of memory.
    #[tokio::test]
    async fn unfinished_long_messages_have_a_limit() {
        use futures::{FutureExt, StreamExt, stream};

        let member =
            crate::node::test_member::TestMember::leading(|settings| settings.request_memory = 32 << 20)
                .await;
        let (greedy, modest) = (member.node.for_connection(), member.node.for_connection());
        let begin = |node: &Node| {
            let (node, mut prefix) = (node.clone(), BytesMut::new());
            put_prefix(&mut prefix, 1 << 20);
            let frames =
                stream::iter([Ok::<_, ()>(http_body::Frame::data(prefix.freeze()))]).chain(stream::pending());
            let mut messages =
                Messages::new(&HeaderMap::new(), http_body_util::StreamBody::new(frames), 2 << 20);
            Box::pin(async move { messages.next_admitted(&node).await.and_then(Result::err) })
        };
        // The reserve has 64 MiB, and the connection gets half of the 4 MiB of the class.
        let mut open: Vec<_> = (0..66).map(|_| begin(&greedy)).collect();
        assert!(open.iter_mut().all(|message| message.now_or_never().is_none()));
        assert_eq!(begin(&greedy).now_or_never(), Some(Some(Invalid::NoMemory)));
        assert_eq!(begin(&modest).now_or_never(), None);
        drop(open.pop());
        assert_eq!(begin(&greedy).now_or_never(), None);
        member.end().await;
    }
}
