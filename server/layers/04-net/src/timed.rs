//! Closes connections without progress, after `--raft-read-timeout` or `--raft-write-timeout`.
//!
//! Peers ping each other, so data arrives regularly on every working connection.
//! Data that has already arrived is read before the timeout is checked: a member
//! that was suspended for a while does not blame its peers.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use config::Config;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::forwarding::{WriteHooks, forward_writes};

/// The timeout of a ping between members: practically none. A ping can wait behind a long message on a narrow link. The
/// limit for reads closes a connection that is really dead.
pub const PING_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The time limits for reads and writes without progress.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    read: Duration,
    write: Duration,
}

impl Limits {
    /// The limits from the flags.
    pub fn new(config: &Config) -> Limits {
        let flags = &config.flags;
        Limits { read: flags.raft_read_timeout.get(), write: flags.raft_write_timeout.get() }
    }

    /// The default limits.
    pub fn defaults() -> Limits {
        let limit = Duration::from_secs(5);
        Limits { read: limit, write: limit }
    }
}

/// A stream with time limits.
pub struct Timed<S> {
    stream: S,
    read: Direction,
    write: Direction,
}

impl<S> Timed<S> {
    /// Adds time limits to a stream.
    pub fn new(stream: S, limits: Limits) -> Timed<S> {
        let direction = |name, limit| Direction { name, limit, since: None, timer: None };
        Timed { stream, read: direction("read", limits.read), write: direction("write", limits.write) }
    }
}

/// One direction of a stream: reads or writes.
struct Direction {
    name: &'static str,
    limit: Duration,
    /// The start of the current wait; `None` while there is progress.
    since: Option<Instant>,
    /// Wakes the task to check the limit. Progress does not reset the timer. If it fires too early, it is set again.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Direction {
    fn check<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.since = None;
            return polled;
        }
        let end = *self.since.get_or_insert_with(Instant::now) + self.limit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
        while timer.as_mut().poll(context).is_ready() {
            if Instant::now() >= end {
                let text = format!("i/o timeout: no {} in {:?}", self.name, self.limit);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
            }
            timer.as_mut().reset(end);
        }
        Poll::Pending
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Timed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        // The peer lives. On a narrow link, the system may need long until it has room for the next write.
        if polled.is_ready() && self.write.since.is_some() {
            self.write.since = Some(Instant::now());
        }
        self.read.check(context, polled)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Timed<S> {
    forward_writes!(stream);
}

impl<S> WriteHooks for Timed<S> {
    fn after_write(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.write.check(context, polled)
    }

    fn after_flush(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        self.write.check(context, polled)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;

    const LIMITS: Limits = Limits { read: Duration::from_secs(5), write: Duration::from_secs(7) };

    #[tokio::test(start_paused = true)]
    async fn a_read_without_data_times_out() {
        let (near, mut far) = duplex(64);
        let mut near = Timed::new(near, LIMITS);
        let began = Instant::now();
        let sender = tokio::spawn(async move {
            for _ in 0..3 {
                sleep(Duration::from_secs(4)).await;
                far.write_u8(1).await.unwrap();
            }
            far
        });
        for _ in 0..3 {
            near.read_u8().await.unwrap();
        }
        let error = near.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(error.to_string(), "i/o timeout: no read in 5s");
        assert_eq!(began.elapsed().as_secs(), 3 * 4 + 5);
        drop(sender.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_without_a_reader_times_out() {
        let (near, mut far) = duplex(8);
        let mut near = Timed::new(near, LIMITS);
        let began = Instant::now();
        let reader = tokio::spawn(async move {
            sleep(Duration::from_secs(6)).await;
            far.read_u64().await.unwrap();
            far
        });
        let error = near.write_all(&[0; 24]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), 6 + 7);
        drop(reader.await.unwrap());
    }

    /// A member that was suspended for longer than the limit finds the data that has arrived, and an expired timer.
    #[tokio::test(start_paused = true)]
    async fn data_that_has_arrived_is_read_after_the_limit() {
        let (near, mut far) = duplex(64);
        let mut near = Timed::new(near, LIMITS);
        tokio::time::timeout(Duration::from_secs(1), near.read_u8()).await.unwrap_err();
        far.write_u8(7).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(near.read_u8().await.unwrap(), 7);
        far.write_u8(8).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 8);
    }
}
