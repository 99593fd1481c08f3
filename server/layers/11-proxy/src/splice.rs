//! Moves the bytes of one socket to another through a pipe, so that they never leave the kernel.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{Shutdown, shutdown};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// The size of a new pipe.
const PIPE_BYTES: usize = 64 << 10;
/// A pipe that has been full gets this size. Not all get it, because the kernel limits the sum for each user.
const BUSY_PIPE_BYTES: usize = 512 << 10;

/// The way of one direction of a connection.
pub struct Pipe {
    inlet: OwnedFd,
    outlet: OwnedFd,
}

impl Pipe {
    pub fn new() -> io::Result<Self> {
        let (outlet, inlet) = pipe_with(PipeFlags::CLOEXEC)?;
        Ok(Self { inlet, outlet })
    }

    /// Moves all bytes that arrive at `from`, and then closes `to` for writing.
    pub async fn pass_all(self, from: &TcpStream, to: &TcpStream) -> io::Result<()> {
        let Self { inlet, outlet } = self;
        let mut is_busy = false;
        loop {
            // The pipe is empty here, and has bytes below. So only a socket can make a call wait.
            let mut left =
                from.async_io(Interest::READABLE, || move_bytes(from, &inlet, BUSY_PIPE_BYTES)).await?;
            if left == 0 {
                return Ok(shutdown(to, Shutdown::Write)?);
            }
            if left >= PIPE_BYTES && !is_busy {
                is_busy = true;
                // A small pipe only needs more calls.
                fcntl_setpipe_size(&inlet, BUSY_PIPE_BYTES).ok();
            }
            while left > 0 {
                left -= to.async_io(Interest::WRITABLE, || move_bytes(&outlet, to, left)).await?;
            }
        }
    }
}

fn move_bytes(from: impl AsFd, to: impl AsFd, bytes_max: usize) -> io::Result<usize> {
    Ok(splice(from, None, to, None, bytes_max, SpliceFlags::NONBLOCK)?)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn more_bytes_than_the_buffers_hold_arrive_in_order_before_the_end() {
        let (mut sender, from) = connection().await;
        let (to, mut receiver) = connection().await;
        let sent = Vec::from_iter((0..4_000_000_u32).flat_map(u32::to_le_bytes));
        let send = async {
            sender.write_all(&sent).await?;
            sender.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(
            send,
            Pipe::new().unwrap().pass_all(&from, &to),
            receiver.read_to_end(&mut received)
        )
        .unwrap();
        assert!(received == sent);
    }

    #[tokio::test]
    async fn a_receiver_that_has_gone_is_an_error() {
        let (mut sender, from) = connection().await;
        let (to, _) = connection().await;
        tokio::spawn(async move { while sender.write_all(&[0; 4096]).await.is_ok() {} });
        assert!(Pipe::new().unwrap().pass_all(&from, &to).await.is_err());
    }
}
