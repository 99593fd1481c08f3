//! Passes the bytes between two sockets. Large amounts go through a pipe, so that they never leave the kernel.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::select;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::timeout;

/// A direction gets a pipe once it has filled its buffer. A pipe takes two open files, and gains nothing for small messages.
const BUFFER_BYTES: usize = 64 << 10;
const PIPE_BYTES: usize = 512 << 10;

/// Passes the bytes in both directions. After the end of one direction, the other one fails if it passes nothing in a period of
/// `patience`. Otherwise a frozen member would keep two open files for each client that has given up.
pub async fn pass_both(mut client: TcpStream, mut member: TcpStream, patience: Duration) -> io::Result<()> {
    let (from_client, to_client) = client.split();
    let (from_member, to_member) = member.split();
    let has_moved = AtomicBool::new(false);
    let requests = pin!(pass_all(from_client, to_member, &has_moved));
    let responses = pin!(pass_all(from_member, to_client, &has_moved));
    let (first, mut other) = select(requests, responses).await.into_inner();
    first?;
    loop {
        has_moved.store(false, Ordering::Relaxed);
        let ended = timeout(patience, &mut other).await;
        if ended.is_ok() || !has_moved.load(Ordering::Relaxed) {
            return ended?;
        }
    }
}

/// Passes all bytes that arrive at `from`, and then closes `to`. Sets `has_moved` for each piece.
async fn pass_all(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, has_moved: &AtomicBool) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        has_moved.store(true, Ordering::Relaxed);
        to.write_all(&buffer).await?;
        // The kernel limits the open files, and the size of all pipes of a user. The buffer only needs more CPU time.
        if buffer.len() >= BUFFER_BYTES
            && let Ok(pipe) = large_pipe()
        {
            splice_all(from.as_ref(), &pipe, to.as_ref(), has_moved).await?;
            break;
        }
        buffer.clear();
    }
    to.shutdown().await
}

/// The ends for reading and for writing.
type Pipe = (OwnedFd, OwnedFd);

fn large_pipe() -> io::Result<Pipe> {
    let (outlet, inlet) = pipe_with(PipeFlags::CLOEXEC)?;
    fcntl_setpipe_size(&inlet, PIPE_BYTES)?;
    Ok((outlet, inlet))
}

async fn splice_all(
    from: &TcpStream,
    (outlet, inlet): &Pipe,
    to: &TcpStream,
    has_moved: &AtomicBool,
) -> io::Result<()> {
    loop {
        // The pipe is empty here, and has bytes below. So only a socket can make a call wait.
        let mut left = from.async_io(Interest::READABLE, || move_bytes(from, inlet, PIPE_BYTES)).await?;
        if left == 0 {
            return Ok(());
        }
        while left > 0 {
            has_moved.store(true, Ordering::Relaxed);
            left -= to.async_io(Interest::WRITABLE, || move_bytes(outlet, to, left)).await?;
        }
    }
}

fn move_bytes(from: impl AsFd, to: impl AsFd, bytes_max: usize) -> io::Result<usize> {
    Ok(splice(from, None, to, None, bytes_max, SpliceFlags::NONBLOCK)?)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// Longer than any test.
    const PATIENCE: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn more_bytes_than_the_buffers_hold_arrive_in_order_also_after_a_half_close() {
        let (mut client, near) = connection().await;
        let (far, mut member) = connection().await;
        let sent = Vec::from_iter((0..4_000_000_u32).flat_map(u32::to_le_bytes));
        let mut received = Vec::new();
        let ask = async {
            client.shutdown().await?;
            client.read_to_end(&mut received).await
        };
        let answer = async {
            member.read_to_end(&mut Vec::new()).await?;
            member.write_all(&sent).await?;
            member.shutdown().await
        };
        tokio::try_join!(ask, pass_both(near, far, PATIENCE), answer).unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn a_receiver_that_has_gone_is_an_error() {
        let (mut client, near) = connection().await;
        let (far, _) = connection().await;
        tokio::spawn(async move { while client.write_all(&[0; 4096]).await.is_ok() {} });
        assert!(pass_both(near, far, PATIENCE).await.is_err());
    }

    /// Regression: the connections to a frozen member took all open files of the gateway.
    #[tokio::test]
    async fn the_connection_to_a_silent_member_ends_after_that_of_its_client() {
        let (_, near) = connection().await;
        let (far, _member) = connection().await;
        let ended = pass_both(near, far, Duration::from_millis(10)).await;
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
