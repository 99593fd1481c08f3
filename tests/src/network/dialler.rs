//! Finds out which process opened a connection.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use super::sockets::inode;

/// The process that opened a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Dialler {
    /// The member with this index.
    Member(usize),
    /// A process that is no member.
    Other,
    /// Nobody: the end is closed.
    Gone,
}

/// Finds the process that connected from the port `from` to the port `to`. `members` has the members' process IDs.
///
/// A read of the kernel's tables may miss a socket while they change. Faults would not apply to a member that was not
/// found. So this tries several times.
pub fn find(members: &[Arc<AtomicI32>], from: u16, to: u16) -> Dialler {
    let mut found = Dialler::Gone;
    for _ in 0..20 {
        if let Some(inode) = inode(from, to) {
            if inode == 0 {
                return Dialler::Gone;
            }
            let socket = format!("socket:[{inode}]");
            let mut ids = members.iter().map(|process| process.load(Ordering::Relaxed).to_string());
            if let Some(member) = ids.position(|id| holds(&id, &socket)) {
                return Dialler::Member(member);
            }
            if holds("self", &socket) {
                return Dialler::Other;
            }
            found = Dialler::Other;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    found
}

fn holds(process: &str, socket: &str) -> bool {
    let Ok(entries) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    entries.flatten().any(|entry| {
        std::fs::read_link(entry.path()).is_ok_and(|target| target.as_path() == Path::new(socket))
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Regression test: the search took any socket with the local port, also a closed one.
    #[tokio::test]
    async fn sockets_with_the_same_local_port_are_told_apart() -> anyhow::Result<()> {
        let from = crate::free_port();
        let mut ends = Vec::new();
        for _ in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind(([127, 0, 0, 1], from).into())?;
            ends.push((socket.connect(listener.local_addr()?).await?, listener));
        }
        let members = [Arc::new(AtomicI32::new(i32::try_from(std::process::id())?))];
        let (closed, first) = ends.remove(0);
        closed.into_std()?;
        assert_eq!(find(&members, from, ends[0].1.local_addr()?.port()), Dialler::Member(0));
        assert_eq!(find(&[], from, ends[0].1.local_addr()?.port()), Dialler::Other);
        assert_eq!(find(&members, from, first.local_addr()?.port()), Dialler::Gone);
        Ok(())
    }
}
