//! Serves HTTP/2 connections (RFC 9113), made for many short requests.
//!
//! `hyper` and `h2` need a task, a channel and several locks for each request. With them, the connections take more
//! than half of a put's CPU time (decision 0016).
//!
//! ```text
//!   socket ─► frames ─► headers (hpack) ─► a call of the handler for each request ─► frames ─► socket
//! ```
//!
//! All requests of a connection run in one task (`ready.rs`). Everything that arrived together is handled
//! together, and all responses that are complete then leave in one write. So a short request needs no task, no channel
//! and no timer of its own.

mod body;
mod connection;
// `frame` and `hpack` are public for the fuzz targets.
#[doc(hidden)]
pub mod frame;
mod head;
#[doc(hidden)]
#[expect(clippy::new_without_default, reason = "not a part of the crate's interface")]
pub mod hpack;
mod memory;
mod output;
mod pings;
mod ready;
mod stream;
mod transit;

use std::io;
use std::time::Duration;

pub use body::{Cancelled, RequestBody};
pub use connection::serve;
pub use memory::{Memory, PROGRESS_BYTES, STALL_CHECK, STALL_MAX, Space, Unlimited};
pub use ready::Group;

/// The first bytes of every connection.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The settings of a connection.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How many streams a client may have open.
    pub streams_max: u32,
    /// How many bytes a client may send on one stream before they are read, from 65,535 on.
    pub stream_window: u32,
    /// How many bytes of all streams together may be under way.
    pub connection_window: u32,
    /// The largest headers of a request, in bytes. Each field counts 32 bytes more than its texts.
    pub headers_max: u32,
    /// The shortest time between two pings of a client. Clients that ping more often are disconnected. `None`: no limit.
    pub ping_min_time: Option<Duration>,
    /// The server pings a connection that was idle for this time …
    pub ping_interval: Duration,
    /// … and closes it if nothing arrives within this time.
    pub ping_timeout: Duration,
}

/// Why a connection ended early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection is broken.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The client breaks the protocol. The client is told this reason.
    #[error("the client breaks the HTTP/2 protocol: {0}")]
    Protocol(&'static str),
    /// The client pings too often.
    #[error("too many pings")]
    TooManyPings,
    /// The client does not answer a ping.
    #[error("the client does not answer a ping")]
    Silent,
}

#[cfg(test)]
mod tests;
