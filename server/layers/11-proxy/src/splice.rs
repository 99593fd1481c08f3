//! Passes the bytes of one socket to another. Large amounts go through a pipe, so that they never leave the kernel.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

/// A direction gets a pipe once it has filled its buffer. A pipe takes two open files, and gains nothing for small messages.
const BUFFER_BYTES: usize = 64 << 10;
const PIPE_BYTES: usize = 512 << 10;

/// Passes all bytes that arrive at `from`, and then closes `to`.
pub async fn pass_all(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        to.write_all(&buffer).await?;
        // The kernel limits the open files, and the size of all pipes of a user. The buffer only needs more CPU time.
        if buffer.len() >= BUFFER_BYTES
            && let Ok(pipe) = large_pipe()
        {
            splice_all(from.as_ref(), &pipe, to.as_ref()).await?;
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

async fn splice_all(from: &TcpStream, (outlet, inlet): &Pipe, to: &TcpStream) -> io::Result<()> {
    loop {
        // The pipe is empty here, and has bytes below. So only a socket can make a call wait.
        let mut left = from.async_io(Interest::READABLE, || move_bytes(from, inlet, PIPE_BYTES)).await?;
        if left == 0 {
            return Ok(());
        }
        while left > 0 {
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

    #[tokio::test]
    async fn more_bytes_than_the_buffers_hold_arrive_in_order_before_the_end() {
        let (mut sender, mut from) = connection().await;
        let (mut to, mut receiver) = connection().await;
        let sent = Vec::from_iter((0..4_000_000_u32).flat_map(u32::to_le_bytes));
        let send = async {
            sender.write_all(&sent).await?;
            sender.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(send, pass_all(from.split().0, to.split().1), receiver.read_to_end(&mut received))
            .unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn a_receiver_that_has_gone_is_an_error() {
        let (mut sender, mut from) = connection().await;
        let (mut to, _) = connection().await;
        tokio::spawn(async move { while sender.write_all(&[0; 4096]).await.is_ok() {} });
        assert!(pass_all(from.split().0, to.split().1).await.is_err());
    }
}
