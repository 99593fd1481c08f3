//! Closes a connection that does not send the HTTP/2 preface or all headers of an HTTP/1 request in time.
//!
//! An HTTP/2 connection may then stay idle without a request. gRPC clients keep such connections in reserve. If there
//! are too many, [`super::waiting`] closes the oldest ones.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use http2::PREFACE;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::waiting::FirstRequest;
use crate::forwarding::{WriteHooks, forward_writes};

/// The maximum length of an HTTP/1 request head in bytes. Each connection may use this much memory before its first
/// request.
pub const HEAD_BYTES_MAX: usize = 64 << 10;
/// A connection must begin within this time. An honest client on a slow network or a busy machine needs a few seconds.
/// The limit can be generous, because the number of such connections is limited, too.
pub(super) const OPENING_MAX: Duration = Duration::from_secs(30);

/// A stream that fails with a timeout if it does not begin within `OPENING_MAX`.
#[derive(Debug)]
pub struct OpeningTimeout<S> {
    stream: S,
    first_request: FirstRequest,
    /// `None` after the beginning.
    opening: Option<Opening>,
    /// The first bytes, while only [`OpeningTimeout::begins_with_http2`] has read them.
    peeked: BytesMut,
}

#[derive(Debug)]
struct Opening {
    /// The bytes of the HTTP/2 preface that have not arrived yet. `None` if the connection does not use HTTP/2.
    missing: Option<&'static [u8]>,
    timer: Pin<Box<Sleep>>,
}

impl<S> OpeningTimeout<S> {
    /// Starts the timeout. `first_request` must report the first request of this connection.
    pub fn new(stream: S, first_request: FirstRequest) -> Self {
        let opening = Opening { missing: Some(PREFACE), timer: Box::pin(sleep(OPENING_MAX)) };
        Self { stream, first_request, opening: Some(opening), peeked: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> OpeningTimeout<S> {
    /// Returns true if the client uses HTTP/2. The next reads still return the first bytes.
    ///
    /// # Errors
    /// When the client does not begin in time, or disconnects.
    pub async fn begins_with_http2(&mut self) -> io::Result<bool> {
        let mut first = BytesMut::new();
        while first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
            if self.read_buf(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let begins = first.starts_with(PREFACE);
        self.peeked = first;
        Ok(begins)
    }

    /// After [`Self::begins_with_http2`]: returns when the client has begun a request. The next reads still return all bytes,
    /// also if the future is dropped.
    ///
    /// # Errors
    /// When the client disconnects.
    pub async fn first_http2_request(&mut self) -> io::Result<()> {
        const FRAME_HEAD: usize = 9;
        const HEADERS: u8 = 1;
        const PEEKED_MAX: usize = 4 << 10;
        let mut frame = PREFACE.len();
        while frame < PEEKED_MAX {
            match self.peeked.get(frame..) {
                Some(&[_, _, _, HEADERS, ..]) => break,
                Some(&[a, b, c, _, ..]) => frame += FRAME_HEAD + u32::from_be_bytes([0, a, b, c]) as usize,
                _ => {
                    if self.stream.read_buf(&mut self.peeked).await? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
            }
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for OpeningTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.peeked.is_empty() {
            super::replay(&mut self.peeked, buffer);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        let has_request = self.first_request.has_arrived();
        if let Some(Opening { missing, timer }) = &mut self.opening {
            if has_request {
                self.opening = None;
            } else if polled.is_pending() {
                ready!(timer.as_mut().poll(context));
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "no request arrived in time",
                )));
            } else if let Some(preface) = *missing {
                let arrived = &buffer.filled()[before..];
                if arrived.starts_with(preface) {
                    self.opening = None;
                } else {
                    *missing = preface.strip_prefix(arrived);
                }
            }
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for OpeningTimeout<S> {
    forward_writes!(stream);
}

impl<S> WriteHooks for OpeningTimeout<S> {}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::time::{Instant, timeout};

    use super::*;

    /// Regression: a client that sent a single byte, or only a part of an HTTP/1 request, kept its descriptor for ever.
    #[tokio::test(start_paused = true)]
    async fn a_connection_that_does_not_begin_times_out() {
        let http1 = &b"GET /health HTTP/1.1\r\n"[..];
        for (sent, is_request, begins) in [
            (&b""[..], false, false),
            (b"P", false, false),
            (&PREFACE[..23], false, false),
            (PREFACE, false, true),
            (http1, false, false),
            (http1, true, true),
        ] {
            let (near, mut far) = duplex(64);
            let first_request = FirstRequest::default();
            let mut near = OpeningTimeout::new(near, first_request.clone());
            let began = Instant::now();
            // The bytes are sent one by one.
            for byte in sent {
                far.write_u8(*byte).await.unwrap();
                assert_eq!(near.read_u8().await.unwrap(), *byte);
            }
            if is_request {
                first_request.arrived();
            }
            match timeout(100 * OPENING_MAX, near.read_u8()).await {
                Err(_elapsed) => assert!(begins, "{sent:?}"),
                Ok(ended) => {
                    assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
                    assert_eq!((begins, began.elapsed().as_secs()), (false, OPENING_MAX.as_secs()));
                }
            }
        }
    }

    #[tokio::test]
    async fn the_first_bytes_tell_the_protocol() {
        let frames = [&PREFACE[..], b"frames"].concat();
        for (sent, is_http2) in
            [(&frames[..], true), (b"GET / HTTP/1.1\r\n", false), (b"PRI * HTTP/1.1\r\n", false)]
        {
            let (near, mut far) = duplex(3);
            let mut near = OpeningTimeout::new(near, FirstRequest::default());
            let bytes = sent.to_vec();
            let sending = tokio::spawn(async move { far.write_all(&bytes).await });
            assert_eq!(near.begins_with_http2().await.unwrap(), is_http2);
            let mut read = Vec::new();
            near.read_to_end(&mut read).await.unwrap();
            assert_eq!(read, sent);
            sending.await.unwrap().unwrap();
        }
        let (near, far) = duplex(3);
        drop(far);
        let mut near = OpeningTimeout::new(near, FirstRequest::default());
        assert!(near.begins_with_http2().await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn frames_may_follow_the_preface_at_once() {
        let (near, mut far) = duplex(64);
        let mut near = OpeningTimeout::new(near, FirstRequest::default());
        far.write_all(&[&PREFACE[..], b"settings"].concat()).await.unwrap();
        near.read_exact(&mut [0; 32]).await.unwrap();
        assert!(timeout(100 * OPENING_MAX, near.read_u8()).await.is_err());
    }
}
