//! Free ports for members.
//!
//! The ports lie below the range that the kernel uses for outgoing connections.
//! So a port that is free now is still free when the member binds it. This
//! process uses each port only once.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicU16, Ordering};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

// etcd's own tests use ports from 20000 on.
const FIRST: u16 = 12_000;
const COUNT: u16 = 7_500;

static NEXT: AtomicU16 = AtomicU16::new(0);

/// A port on which nothing listens.
pub fn free_port() -> u16 {
    // Test processes that run at the same time begin at different ports.
    let start = (std::process::id().wrapping_mul(97) % u32::from(COUNT)) as u16;
    for _ in 0..COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed) % COUNT;
        let port = FIRST + (start + step) % COUNT;
        if try_bind(port).is_ok() {
            return port;
        }
    }
    panic!("no free port between {FIRST} and {}", FIRST + COUNT);
}

/// The socket must not listen. A child of another thread keeps it open until its `exec`, and a test would take it for the
/// member.
fn try_bind(port: u16) -> rustix::io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
}
