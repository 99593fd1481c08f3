//! The bytes that wait to be sent on a connection.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::AsyncWrite;

use crate::frame::{
    CONTINUATION, DATA, END_HEADERS, GOAWAY, HEAD_LEN, HEADERS, Head, RST_STREAM, Reason, SETTINGS,
    WINDOW_UPDATE,
};

/// Longer payloads are not copied.
const COPIED_MAX: usize = 4096;
/// How many parts one write can have.
const PARTS_MAX: usize = 64;
/// An empty buffer keeps at most this many bytes of memory.
const KEPT_BYTES: usize = 16 << 10;

/// Frames in the order in which they are sent.
#[derive(Default)]
pub struct Output {
    /// All bytes except the long payloads.
    short: BytesMut,
    /// The long payloads, each with the number of short bytes before it.
    long: VecDeque<(usize, Bytes)>,
    /// How many short bytes follow the last long payload.
    short_at_end: usize,
    len: usize,
    is_flushed: bool,
}

impl Output {
    /// How many bytes wait.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Adds a frame.
    pub fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        Head { len: payload.len(), kind, flags, stream }.write(&mut self.short);
        self.short.put_slice(payload);
        self.added(HEAD_LEN + payload.len());
    }

    /// Adds a DATA frame.
    pub fn data(&mut self, flags: u8, stream: u32, payload: Bytes) {
        if payload.len() <= COPIED_MAX {
            return self.frame(DATA, flags, stream, &payload);
        }
        Head { len: payload.len(), kind: DATA, flags, stream }.write(&mut self.short);
        self.added(HEAD_LEN);
        self.len += payload.len();
        self.long.push_back((std::mem::take(&mut self.short_at_end), payload));
    }

    /// Adds a HEADERS frame with the bytes that `encode` writes, and further frames if it is longer than `frame_max`.
    pub fn headers(&mut self, flags: u8, stream: u32, frame_max: usize, encode: impl FnOnce(&mut BytesMut)) {
        let begin = self.short.len();
        self.short.put_bytes(0, HEAD_LEN);
        encode(&mut self.short);
        let len = self.short.len() - begin - HEAD_LEN;
        if len <= frame_max {
            let head = Head { len, kind: HEADERS, flags: flags | END_HEADERS, stream };
            self.short[begin..begin + HEAD_LEN].copy_from_slice(&head.bytes());
            return self.added(HEAD_LEN + len);
        }
        let block = self.short.split_off(begin).split_off(HEAD_LEN);
        let mut kind = HEADERS;
        let mut flags = flags;
        for (at, part) in block.chunks(frame_max).enumerate() {
            if (at + 1) * frame_max >= len {
                flags |= END_HEADERS;
            }
            self.frame(kind, flags, stream, part);
            kind = CONTINUATION;
            flags = 0;
        }
    }

    /// Adds a SETTINGS frame with these names and values.
    pub fn settings(&mut self, settings: &[(u16, u32)]) {
        let encode = |(name, value): &(u16, u32)| [&name.to_be_bytes()[..], &value.to_be_bytes()].concat();
        self.frame(SETTINGS, 0, 0, &settings.iter().flat_map(encode).collect::<Vec<_>>());
    }

    /// Adds a frame that ends a stream early.
    pub fn reset(&mut self, stream: u32, reason: Reason) {
        self.frame(RST_STREAM, 0, stream, &(reason as u32).to_be_bytes());
    }

    /// Adds a frame that lets the client send more bytes.
    pub fn window_update(&mut self, stream: u32, bytes: usize) {
        self.frame(WINDOW_UPDATE, 0, stream, &(bytes as u32).to_be_bytes());
    }

    /// Adds a frame that tells the client to open no more streams. The server still answers streams up to `last`.
    pub fn go_away(&mut self, last: u32, reason: Reason, text: &str) {
        let payload = [&last.to_be_bytes()[..], &(reason as u32).to_be_bytes(), text.as_bytes()].concat();
        self.frame(GOAWAY, 0, 0, &payload);
    }

    /// Copies the long payloads. Each one may be a small part of a large message, and keeps all of it in memory.
    pub fn copy_payloads(&mut self) {
        if self.long.is_empty() {
            return;
        }
        let mut all = BytesMut::with_capacity(self.len);
        for (before, payload) in self.long.drain(..) {
            all.put_slice(&self.short.split_to(before));
            all.put_slice(&payload);
        }
        all.put_slice(&self.short);
        self.short_at_end = self.len;
        self.short = all;
    }

    fn added(&mut self, short: usize) {
        self.short_at_end += short;
        self.len += short;
    }

    /// Sends all bytes.
    ///
    /// # Errors
    /// When the connection is broken.
    pub fn poll_flush<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.len > 0 {
            let written = match self.long.is_empty() {
                true => ready!(Pin::new(&mut *stream).poll_write(context, &self.short))?,
                false => {
                    let mut parts = [IoSlice::new(&[]); PARTS_MAX];
                    let count = self.parts(&mut parts);
                    ready!(Pin::new(&mut *stream).poll_write_vectored(context, &parts[..count]))?
                }
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.advance(written);
            self.is_flushed = false;
        }
        if !self.is_flushed {
            ready!(Pin::new(stream).poll_flush(context))?;
            self.is_flushed = true;
            if self.short.capacity() > KEPT_BYTES {
                self.short = BytesMut::new();
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Collects the next parts, and returns their number.
    fn parts<'a>(&'a self, parts: &mut [IoSlice<'a>; PARTS_MAX]) -> usize {
        let mut short = &self.short[..];
        let mut count = 0;
        for (before, payload) in self.long.iter().take(PARTS_MAX / 2) {
            let (part, rest) = short.split_at(*before);
            short = rest;
            parts[count] = IoSlice::new(part);
            parts[count + 1] = IoSlice::new(payload);
            count += 2;
        }
        if count < PARTS_MAX && count == 2 * self.long.len() {
            parts[count] = IoSlice::new(short);
            count += 1;
        }
        count
    }

    /// Removes bytes that were sent.
    fn advance(&mut self, mut written: usize) {
        self.len -= written;
        while let Some((before, payload)) = self.long.front_mut() {
            let short = written.min(*before);
            self.short.advance(short);
            *before -= short;
            written -= short;
            let long = written.min(payload.len());
            payload.advance(long);
            written -= long;
            if *before > 0 || !payload.is_empty() {
                return;
            }
            self.long.pop_front();
        }
        self.short.advance(written);
        self.short_at_end -= written;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Takes a few bytes with each write.
    struct Slow(Vec<u8>, usize);

    impl AsyncWrite for Slow {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = bytes.len().min(self.1);
            self.0.extend_from_slice(&bytes[..taken]);
            Poll::Ready(Ok(taken))
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            parts: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).take(self.1).collect();
            self.0.extend_from_slice(&bytes);
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    proptest! {
        #[test]
        fn bytes_are_sent_in_order(lens in prop::collection::vec(0..3 * COPIED_MAX, 0..80), taken in 1..100_000usize, copied in 0..100usize) {
            let mut output = Output::default();
            let mut expected = BytesMut::new();
            for (stream, len) in lens.into_iter().enumerate() {
                let payload = Bytes::from(vec![stream as u8; len]);
                Head { len, kind: DATA, flags: 0, stream: stream as u32 }.write(&mut expected);
                expected.put_slice(&payload);
                output.data(0, stream as u32, payload);
                if stream == copied {
                    output.copy_payloads();
                }
            }
            prop_assert_eq!(output.len(), expected.len());
            let mut sent = Slow(Vec::new(), taken);
            let mut context = Context::from_waker(std::task::Waker::noop());
            prop_assert!(matches!(output.poll_flush(&mut sent, &mut context), Poll::Ready(Ok(()))));
            prop_assert!(sent.0 == expected);
            prop_assert_eq!(output.len(), 0);
        }
    }

    #[test]
    fn long_headers_need_several_frames() {
        let mut output = Output::default();
        output.headers(1, 3, 10, |block| block.put_bytes(7, 25));
        let mut frames = Vec::new();
        let mut bytes = &output.short[..];
        while let Some(head) = Head::read(bytes) {
            frames.push((head.kind, head.flags, head.len));
            bytes = &bytes[HEAD_LEN + head.len..];
        }
        assert_eq!(frames, [(HEADERS, 1, 10), (CONTINUATION, 0, 10), (CONTINUATION, END_HEADERS, 5)]);
        assert_eq!(output.len(), 25 + 3 * HEAD_LEN);
    }
}
