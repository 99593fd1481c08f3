//! The parts that all ports and outgoing connections share: sockets, TLS, plain HTTP, and the file descriptors for them.

pub mod descriptors;
pub mod dial;
pub mod forwarding;
pub mod http;
pub mod listen;
pub mod timed;
pub mod tls;
