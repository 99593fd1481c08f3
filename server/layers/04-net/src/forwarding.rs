//! Forwards the writes of a stream to the stream that it wraps.
//!
//! A wrapper must forward vectored writes too. Otherwise it still works, but writes each slice with a separate call.

use std::io;
use std::task::{Context, Poll};

/// The steps that a wrapper adds to the writes that it forwards. By default there are none.
pub trait WriteHooks {
    /// Runs before a write. After an error, nothing is written.
    fn before_write(&mut self, _context: &mut Context<'_>) -> io::Result<()> {
        Ok(())
    }

    /// May replace the result of a write.
    fn after_write(
        &mut self,
        _context: &mut Context<'_>,
        polled: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        polled
    }

    /// May replace the result of a flush.
    fn after_flush(
        &mut self,
        _context: &mut Context<'_>,
        polled: Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        polled
    }
}

/// The methods of `AsyncWrite` for a type with [`WriteHooks`], whose field `$inner` is the wrapped stream.
///
/// It is a macro, because only tokio may implement its trait for all types of another trait.
#[macro_export]
macro_rules! forward_writes {
    ($inner:ident) => {
        fn poll_write(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
            bytes: &[u8],
        ) -> std::task::Poll<std::io::Result<usize>> {
            self.before_write(context)?;
            let polled = std::pin::Pin::new(&mut self.$inner).poll_write(context, bytes);
            self.after_write(context, polled)
        }

        fn poll_write_vectored(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
            slices: &[std::io::IoSlice<'_>],
        ) -> std::task::Poll<std::io::Result<usize>> {
            self.before_write(context)?;
            let polled = std::pin::Pin::new(&mut self.$inner).poll_write_vectored(context, slices);
            self.after_write(context, polled)
        }

        fn is_write_vectored(&self) -> bool {
            self.$inner.is_write_vectored()
        }

        fn poll_flush(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
        ) -> std::task::Poll<std::io::Result<()>> {
            let polled = std::pin::Pin::new(&mut self.$inner).poll_flush(context);
            self.after_flush(context, polled)
        }

        fn poll_shutdown(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
        ) -> std::task::Poll<std::io::Result<()>> {
            std::pin::Pin::new(&mut self.$inner).poll_shutdown(context)
        }
    };
}

pub use forward_writes;
