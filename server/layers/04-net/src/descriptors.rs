//! Limits the file descriptors of connections, so that the member can always open its own files.
//!
//! The kernel gives a new file the lowest free number. If connections keep only numbers below a bound, all numbers
//! above it stay free for the Raft log and the storage engine. This needs one comparison for each accepted connection,
//! on any port, and no counter.
//!
//! ```text
//!   0 ── everyone ──┬── probes, peers, own files ──┬── peers, own files ──┬── own files ── limit
//! ```

use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

pub use datadir::storage_files_max;
use observe::metrics::process::fd_limit;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// How many descriptors clients leave free for other members. Probes may use half of them.
const PEERS: i64 = 24;
/// How many descriptors are always kept for the member's own files. An eighth of the limit is added.
const OWN_MIN: i64 = 24;
/// The maximum that is added.
const OWN_MAX: i64 = 4096;
/// How many connections may wait for their first request on a port with enough free descriptors. This limits the
/// memory: an idle one needs about 10 KiB, but an attacker can fill the buffers of each one with up to 128 KiB. After a
/// restart, all clients of a large cluster connect at once, and must fit.
pub const WAITING_MAX: usize = 4096;
/// The shortest time between two warnings about closed connections.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// The callers that a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Clients.
    Client,
    /// Health probes and metrics scrapers, on their own port. They must get a connection even if clients have used up
    /// theirs: the member is still alive.
    Probe,
    /// Other members.
    Peer,
}

impl Caller {
    /// Whether a new connection leaves enough descriptors free for others. If not, it must be closed.
    pub fn may_keep(self, connection: &impl AsRawFd) -> bool {
        let limit = fd_limit();
        let fits = i64::from(connection.as_raw_fd()) < self.bound(limit);
        if !fits {
            warn_of_closed(self, limit);
        }
        fits
    }

    /// How many connections of the port may wait for their first request. A further one displaces another.
    ///
    /// When seven eighths of the clients' descriptors are in use, only a few connections may wait. So clients that send
    /// no requests cannot use up the descriptors, and a new client or peer still gets one.
    pub fn waiting_max(self, new: &impl AsRawFd) -> usize {
        let clients = Caller::Client.bound(fd_limit());
        if i64::from(new.as_raw_fd()) < clients - clients / 8 {
            return WAITING_MAX;
        }
        let max = match self {
            Caller::Client => clients / 16,
            Caller::Probe => PEERS / 4,
            Caller::Peer => PEERS / 2,
        };
        usize::try_from(max).map_or(WAITING_MAX, |max| max.min(WAITING_MAX))
    }

    /// The descriptor of a connection must be below this number.
    fn bound(self, limit: i64) -> i64 {
        let own = OWN_MIN + (limit / 8).min(OWN_MAX);
        match self {
            Caller::Client => limit - own - PEERS,
            Caller::Probe => limit - own - PEERS / 2,
            Caller::Peer => limit - own,
        }
    }
}

fn warn_of_closed(caller: Caller, limit: i64) {
    static WARNED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned = WARNED.lock();
    if warned.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
        *warned = Some(Instant::now());
        warn!(
            ?caller,
            limit,
            "too many connections: new ones are closed; raise the limit of file descriptors (ulimit -n)"
        );
    }
}

/// Raises the limit of open files to the allowed maximum, as the Go runtime does.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        warn!(%error, "cannot raise the limit of file descriptors");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: with a limit of 300 descriptors, 420 idle connections left none for the log, and the member stopped.
    #[test]
    fn clients_leave_descriptors_for_peers_and_own_files() {
        for limit in [150, 300, 1024, 20_000, i64::MAX] {
            let clients = Caller::Client.bound(limit);
            let peers = Caller::Peer.bound(limit);
            assert!(clients >= limit / 2, "{limit}: {clients}");
            assert!(peers - clients >= 24 && limit - peers >= 42, "{limit}: {clients}, {peers}");
        }
    }

    #[test]
    fn few_connections_may_wait_if_descriptors_are_scarce() {
        struct Numbered(i64);
        impl AsRawFd for Numbered {
            fn as_raw_fd(&self) -> i32 {
                i32::try_from(self.0).unwrap_or(i32::MAX)
            }
        }
        let clients = Caller::Client.bound(fd_limit());
        for caller in [Caller::Client, Caller::Probe, Caller::Peer] {
            assert_eq!(caller.waiting_max(&Numbered(3)), WAITING_MAX);
            let scarce = caller.waiting_max(&Numbered(clients - 1));
            assert!(scarce > 0 && scarce < usize::try_from(clients).unwrap() / 8, "{caller:?}: {scarce}");
        }
    }
}
