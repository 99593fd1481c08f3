//! Free ports for members.
//!
//! The ports lie below the range that the kernel uses for outgoing connections.
//! Each test process reserves blocks of them, which no other test process uses.
//! So a port that is free now is still free when the member binds it.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

// etcd's own tests use ports from 20000 on.
const FIRST: u16 = 12_000;
const BLOCK: u16 = 25;
const BLOCKS: u16 = 300;

static PORTS: Mutex<Ports> = Mutex::new(Ports::new());

/// A port on which nothing listens.
pub fn free_port() -> u16 {
    PORTS.lock().unwrap_or_else(PoisonError::into_inner).take()
}

struct Ports {
    /// How many ports were considered.
    steps: u32,
    /// The reserved blocks. Each has a socket with an abstract name, which the kernel frees when the process ends.
    reserved: Vec<(u16, UnixDatagram)>,
}

impl Ports {
    const fn new() -> Self {
        Self { steps: 0, reserved: Vec::new() }
    }

    /// Returns a port again only after all others.
    fn take(&mut self) -> u16 {
        let count = u32::from(BLOCK * BLOCKS);
        // A test process does not begin with the ports that its predecessor has just closed.
        let start = std::process::id() % u32::from(BLOCKS) * u32::from(BLOCK);
        for _ in 0..count {
            let offset = ((start + self.steps) % count) as u16;
            self.steps += 1;
            if self.reserve(offset / BLOCK) && try_bind(FIRST + offset).is_ok() {
                return FIRST + offset;
            }
        }
        panic!("no free port between {FIRST} and {}", FIRST + BLOCK * BLOCKS);
    }

    fn reserve(&mut self, block: u16) -> bool {
        self.reserved.iter().any(|(reserved, _)| *reserved == block)
            || SocketAddr::from_abstract_name(format!("quorate-test-ports-{block}"))
                .and_then(|name| UnixDatagram::bind_addr(&name))
                .map(|socket| self.reserved.push((block, socket)))
                .is_ok()
    }
}

/// The socket must not listen. A child of another thread keeps it open until its `exec`, and a test would take it for the
/// member.
fn try_bind(port: u16) -> rustix::io::Result<()> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Two test processes could get the same port before either had started its member.
    #[test]
    fn two_takers_never_get_the_same_port() {
        let mut takers = [Ports::new(), Ports::new()];
        let ports: BTreeSet<u16> = (0..200).map(|turn| takers[turn % 2].take()).collect();
        assert_eq!(ports.len(), 200);
    }
}
