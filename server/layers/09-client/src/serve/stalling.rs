//! Ends an HTTP/1 connection whose client takes nothing of its response, while other requests wait for its memory.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http2::{Memory, STALL_CHECK, STALL_MAX};
use net::forwarding::{WriteHooks, forward_writes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// A stream whose writes fail after [`STALL_MAX`], if its memory is needed.
pub struct Stalling<S> {
    stream: S,
    memory: Arc<dyn Memory>,
    /// Since when a write is blocked, and the next check.
    blocked: Option<(Instant, Pin<Box<Sleep>>)>,
}

impl<S> Stalling<S> {
    pub fn new(stream: S, memory: Arc<dyn Memory>) -> Self {
        Self { stream, memory, blocked: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Stalling<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Stalling<S> {
    forward_writes!(stream);
}

impl<S> WriteHooks for Stalling<S> {
    fn after_write(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.blocked = None;
            return written;
        }
        let (since, check) =
            self.blocked.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(STALL_CHECK))));
        while since.elapsed() < STALL_MAX || !self.memory.is_needed() {
            ready!(check.as_mut().poll(context));
            check.as_mut().reset(Instant::now() + STALL_CHECK);
        }
        self.memory.count_reset();
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client takes nothing of its response")))
    }
}
