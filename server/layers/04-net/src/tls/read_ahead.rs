//! Reads from a socket in large pieces. rustls alone asks for 4 KiB at a time, so a pod would cost three system calls.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::forwarding::{WriteHooks, forward_writes};

/// The bytes in one read.
const READ_BYTES: usize = 32 << 10;

/// A stream with a read buffer. Unlike `BufReader`, it has no memory while it waits: a member may have 10,000 idle clients.
#[derive(Debug)]
pub struct ReadAhead<S> {
    stream: S,
    unread: BytesMut,
}

impl<S> ReadAhead<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, unread: BytesMut::new() }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, unread } = self.get_mut();
        if unread.is_empty() {
            unread.reserve(READ_BYTES);
            if pin!(stream.read_buf(unread)).poll(context)?.is_pending() {
                *unread = BytesMut::new();
                return Poll::Pending;
            }
        }
        let len = unread.len().min(buffer.remaining());
        buffer.put_slice(&unread[..len]);
        unread.advance(len);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    forward_writes!(stream);
}

impl<S> WriteHooks for ReadAhead<S> {}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn one_read_takes_all_bytes_and_a_waiting_stream_has_no_buffer() {
        let (mut near, far) = tokio::io::duplex(READ_BYTES);
        let sent = Vec::from_iter((0..=255).cycle().take(12_000));
        let mut far = ReadAhead::new(far);
        near.write_all(&sent).await.unwrap();
        let mut received = vec![0; sent.len()];
        far.read_exact(&mut received[..4096]).await.unwrap();
        assert_eq!(far.unread.len(), sent.len() - 4096);
        far.read_exact(&mut received[4096..]).await.unwrap();
        assert_eq!(received, sent);
        assert!(far.read_u8().now_or_never().is_none());
        assert_eq!(far.unread.capacity(), 0);
        drop(near);
        assert_eq!(far.read(&mut received).await.unwrap(), 0);
    }
}
