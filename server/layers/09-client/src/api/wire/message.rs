//! The framing of gRPC messages: each one has a prefix with a flag and its length.

use std::io::{Read, Write};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName};
use node::admission::{Connection, SHORT_BYTES};
use node::{Invalid, Permit};
use observe::metrics::METRICS;
use prost::Message;

use super::request_body::{BodyReader, RequestBody};

/// Bytes before each message: one flag, four of length.
pub const PREFIX_LEN: usize = 5;

/// The only supported compression, as in etcd.
pub const GZIP: &str = "gzip";
/// The header with the compression.
pub const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// gzip makes a message at most this many times shorter.
const GZIP_RATIO_MAX: usize = 1032;

/// A message with its prefix, in one piece.
pub fn framed(message: &impl Message) -> Bytes {
    framed_with_len(message, message.encoded_len())
}

/// Like [`framed`], for a message whose `encoded_len` is known.
pub fn framed_with_len(message: &impl Message, len: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(PREFIX_LEN + len);
    put_prefix(&mut bytes, len);
    // `encode` would compute the length again.
    message.encode_raw(&mut bytes);
    bytes.into()
}

/// Decodes a request.
pub fn decode<M: Message + Default>(message: Bytes) -> Result<M, Invalid> {
    M::decode(message).map_err(|error| Invalid::Malformed(error.to_string()))
}

/// Writes the prefix of a message of `len` bytes.
pub fn put_prefix(bytes: &mut impl BufMut, len: usize) {
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len).expect("answers are bounded well below 4 GiB"));
}

/// The length of the first message in these bytes, with its prefix. None if the prefix is not complete.
pub fn framed_len(bytes: &[u8]) -> Option<usize> {
    let [_flag, len @ ..] = bytes.first_chunk::<PREFIX_LEN>()?;
    Some(PREFIX_LEN + u32::from_be_bytes(*len) as usize)
}

/// Compresses a message with its prefix.
pub fn zipped(message: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(vec![1; PREFIX_LEN], Compression::fast());
    let zipped = encoder.write_all(&message[PREFIX_LEN..]).and_then(|()| encoder.finish());
    let mut zipped = zipped.expect("a vector takes all bytes");
    let len = (zipped.len() - PREFIX_LEN) as u32;
    zipped[1..PREFIX_LEN].copy_from_slice(&len.to_be_bytes());
    zipped.into()
}

/// Reads the messages in the body of a request.
pub struct Messages {
    reader: BodyReader,
    /// Received bytes that no message has used yet. If a message is longer than one
    /// piece, `partial` collects the pieces instead.
    piece: Bytes,
    partial: BytesMut,
    limit: usize,
    /// The compression of the messages, from the header `grpc-encoding`.
    encoding: String,
}

impl Messages {
    /// Reads messages of at most `limit` bytes. Long ones take memory of the connection, if one is given.
    pub fn new(
        headers: &HeaderMap,
        body: RequestBody,
        limit: usize,
        connection: Option<Arc<Connection>>,
    ) -> Self {
        let encoding = headers
            .get(GRPC_ENCODING)
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .unwrap_or_default();
        let reader = BodyReader::new(body, connection);
        Self { reader, piece: Bytes::new(), partial: BytesMut::new(), limit, encoding }
    }

    /// The next message; `None` when the client has closed its side.
    ///
    /// # Errors
    /// When the bytes are not a message that this member can read, or the client does not send them.
    pub async fn next(&mut self) -> Option<Result<Bytes, Invalid>> {
        self.next_with_memory().await.map(|message| message.map(|(message, _memory)| message)).transpose()
    }

    /// Like [`Messages::next`]. Also returns the memory of a long message: keep it until the request is answered.
    ///
    /// # Errors
    /// Those of [`Messages::next`].
    pub async fn next_with_memory(&mut self) -> Result<Option<(Bytes, Option<Permit>)>, Invalid> {
        loop {
            if let Some((compressed, len)) = self.prefix()? {
                let arrived = self.piece.len() + self.partial.len() - PREFIX_LEN;
                if arrived < len || len > SHORT_BYTES || compressed {
                    Box::pin(self.admit(arrived, len, compressed)).await;
                }
                if arrived >= len {
                    let message = self.take(len);
                    let message = if compressed { unzipped(&message, self.limit)? } else { message };
                    let memory = self.reader.finish(message.len());
                    return Ok(Some((message, memory)));
                }
            }
            match self.reader.read().await? {
                Some(data) => self.add(data),
                None if self.piece.is_empty() && self.partial.is_empty() => return Ok(None),
                None => return Err(Invalid::Truncated),
            }
        }
    }

    /// The compression flag and the length of the next message. `None`: its prefix has not arrived.
    fn prefix(&self) -> Result<Option<(bool, usize)>, Invalid> {
        let seen = if self.partial.is_empty() { &self.piece[..] } else { &self.partial[..] };
        let Some([flag, len @ ..]) = seen.first_chunk::<PREFIX_LEN>() else { return Ok(None) };
        match (*flag, u32::from_be_bytes(*len) as usize) {
            (flag, _)
                if self.encoding != GZIP && (flag == 1 || !matches!(&*self.encoding, "" | "identity")) =>
            {
                Err(Invalid::Compressed(self.encoding.clone()))
            }
            (_, len) if len > self.limit => {
                Err(Invalid::MessageTooLong { size: len as u64, limit: self.limit })
            }
            (flag @ 2.., _) => Err(Invalid::MessageFlag(flag)),
            (flag, len) => Ok(Some((flag == 1, len))),
        }
    }

    /// Takes the memory for a message, and a buffer for its missing bytes.
    async fn admit(&mut self, arrived: usize, len: usize, compressed: bool) {
        let needed = if compressed { self.limit.min(len * GZIP_RATIO_MAX) } else { len };
        if self.reader.admit(arrived, len, needed).await && arrived < len {
            let mut whole = BytesMut::with_capacity(PREFIX_LEN + len);
            whole.put(std::mem::take(&mut self.piece).chain(&self.partial[..]));
            self.partial = whole;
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

    /// Removes the next message, which has arrived whole.
    fn take(&mut self, len: usize) -> Bytes {
        METRICS.network.client_received_bytes.inc_by(len as u64);
        if self.partial.is_empty() {
            self.piece.advance(PREFIX_LEN);
            return self.piece.split_to(len);
        }
        let mut message = std::mem::take(&mut self.partial).freeze();
        // A copy, because an idle stream would keep the buffer of its last message.
        self.piece = Bytes::copy_from_slice(&message.split_off(PREFIX_LEN + len));
        message.split_off(PREFIX_LEN)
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

    /// Returns false if a message has begun and not ended.
    pub fn is_between_messages(&self) -> bool {
        self.have == 0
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
    use futures::{FutureExt, StreamExt, stream};
    use http2::Memory;
    use node::test_member::TestMember;

    use super::*;

    fn body(pieces: Vec<Vec<u8>>) -> RequestBody {
        RequestBody::converted(stream::iter(pieces).map(|piece| Ok(piece.into())))
    }

    async fn read(pieces: Vec<Vec<u8>>, limit: usize) -> Vec<Result<Vec<u8>, Invalid>> {
        let mut messages = Messages::new(&HeaderMap::new(), body(pieces), limit, None);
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
        assert_eq!(read(vec![vec![2, 0, 0, 0, 0]], 3).await, [Err(Invalid::MessageFlag(2))]);
        assert_eq!(read(vec![message(b"abc")[..7].to_vec()], 3).await, [Err(Invalid::Truncated)]);
    }

    /// Regression: compressed requests were refused.
    #[tokio::test]
    async fn gzip_is_decompressed_up_to_the_limit() {
        let zipped = |payload: &[u8]| zipped(&message(payload)).to_vec();
        let headers = HeaderMap::from_iter([("grpc-encoding".parse().unwrap(), "gzip".parse().unwrap())]);
        for (sent, read) in [
            (zipped(b"some text"), Ok(Bytes::from("some text"))),
            (message(b"plain"), Ok(Bytes::from("plain"))),
            (zipped(&[0; 1000]), Ok(Bytes::from(vec![0; 1000]))),
            (zipped(&[0; 100_000]), Err(Invalid::UnzippedTooLong { limit: 1000 })),
        ] {
            assert_eq!(Messages::new(&headers, body(vec![sent]), 1000, None).next().await, Some(read));
        }
        let mut broken = message(b"no gzip");
        broken[0] = 1;
        let read = Messages::new(&headers, body(vec![broken]), 1000, None).next().await;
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

    /// Regression: long messages beyond a reserve were refused, and unfinished ones kept their memory for ever.
    #[tokio::test]
    async fn long_messages_wait_for_memory_that_stalled_ones_lose() {
        let member = TestMember::leading(|settings| settings.request_memory = 32 << 20).await;
        let stalled = member.node.for_connection();
        let other = member.node.for_connection();
        let begin = |node: &node::Node, sent: usize| {
            let sent = Bytes::from(message(&vec![0; 1 << 20])).slice(..PREFIX_LEN + sent);
            let body = RequestBody::converted(stream::iter([Ok(sent)]).chain(stream::pending()));
            let mut messages =
                Messages::new(&HeaderMap::new(), body, 2 << 20, Some(node.connection().clone()));
            Box::pin(async move { messages.next().await.map(|message| message.map(|message| message.len())) })
        };
        let mut begun: Vec<_> = (0..100).map(|_| begin(&stalled, 1000)).collect();
        assert!(begun.iter_mut().all(|message| message.now_or_never().is_none()));
        assert!(!stalled.connection().is_needed(), "beginnings take no memory");
        let mut unfinished = vec![begin(&stalled, 5000)];
        unfinished.extend((0..7).map(|_| begin(&member.node.for_connection(), 5000)));
        assert!(unfinished.iter_mut().all(|message| message.now_or_never().is_none()));
        let mut whole = begin(&other, 1 << 20);
        assert_eq!((&mut whole).now_or_never(), None);
        tokio::time::pause();
        for _ in 0..20 {
            stalled.connection().count_received(10_000);
            let waited = tokio::time::timeout(std::time::Duration::from_secs(1), &mut unfinished[0]).await;
            assert!(waited.is_err(), "the client still sends its other messages");
        }
        assert_eq!((&mut unfinished[0]).await, Some(Err(Invalid::NotSent)));
        tokio::time::resume();
        assert_eq!(whole.now_or_never(), Some(Some(Ok(1 << 20))));
        member.end().await;
    }
}
