//! Limits how many connections wait for their first request.
//!
//! Everybody who reaches a port can open such connections, even without a certificate. Time limits alone do not protect
//! the others: on a busy machine an honest client needs many seconds for its TLS handshake, and meanwhile an attacker
//! opens thousands of connections. So their number is limited as well.
//!
//! If there are too many, the oldest one of the network that has the most is closed. So an attacker displaces only
//! connections from its own network.
//!
//! A connection that has received a request is never closed for others, no matter how long it is idle.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::descriptors::WAITING_MAX;

/// How many displaced connections may be open before the port accepts another one. Otherwise an attacker could open
/// connections faster than this member closes them.
const CLOSING_MAX: usize = 8;
/// The port accepts nevertheless after this time: a displaced connection may wait for a DNS server.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(5);

/// Remembers whether the first request of a connection has arrived. Clones belong to the same connection.
#[derive(Clone, Debug, Default)]
pub struct FirstRequest(Arc<AtomicBool>);

impl FirstRequest {
    /// Records that a request has arrived, with all its headers.
    pub fn arrived(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Whether a request has arrived.
    pub fn has_arrived(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The waiting connections of one port.
#[derive(Debug, Default)]
pub(super) struct WaitingConnections {
    table: Mutex<Table>,
    /// Is notified when a displaced connection is closed.
    closed: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// The oldest connections of each network come first. Displaced ones are not here any more.
    networks: HashMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
    /// How many connections `networks` contains.
    count: usize,
    /// How many displaced connections are not closed yet.
    closing: usize,
    /// The limit of `count` while descriptors are scarce.
    scarce: Option<usize>,
    /// The number of the last connection.
    last: u64,
}

impl WaitingConnections {
    /// Adds a new connection, and displaces others if too many wait. `max` is from `Caller::waiting_max`. Returns also
    /// whether it displaced any.
    pub(super) fn add(self: &Arc<Self>, remote: Option<SocketAddr>, max: usize) -> (Waiting, bool) {
        let (displace, displaced) = oneshot::channel();
        let network = network(remote);
        let mut table = self.table.lock();
        let limit = table.limit(max);
        let mut displaces = false;
        while table.count >= limit && table.displace() {
            displaces = true;
        }
        table.last += 1;
        table.count += 1;
        let number = table.last;
        table.networks.entry(network).or_default().insert(number, displace);
        (Waiting { connections: Arc::clone(self), network, number, displaced }, displaces)
    }

    /// Waits until most displaced connections are closed.
    pub(super) async fn wait_until_closed(&self) {
        let closed = async {
            while self.table.lock().closing > CLOSING_MAX {
                self.closed.notified().await;
            }
        };
        if timeout(CLOSING_TIMEOUT, closed).await.is_err() {
            // Otherwise a few connections that do not close would delay every later one.
            self.table.lock().closing = 0;
        }
    }
}

impl Table {
    /// The number of waiting connections at which a new one displaces the oldest.
    ///
    /// A displaced connection frees a low descriptor. The next connection gets this low number, although descriptors
    /// are still scarce. So the lower limit stays until half of the connections are closed. Each new connection with a
    /// high descriptor lowers the limit, but not below `max`.
    fn limit(&mut self, max: usize) -> usize {
        self.scarce = match self.scarce {
            last if max < WAITING_MAX => {
                Some(last.map_or(self.count, |last| last.min(self.count)).saturating_sub(1).max(max))
            }
            last => last.filter(|last| self.count >= last / 2),
        };
        self.scarce.unwrap_or(max)
    }

    /// Displaces the oldest connection of the largest network. Returns false if there is none.
    fn displace(&mut self) -> bool {
        // This looks at each network, which takes some microseconds for a thousand of them.
        let largest = self.networks.iter().max_by_key(|(_, connections)| connections.len());
        let oldest = largest.and_then(|(network, connections)| Some((*network, *connections.keys().next()?)));
        let Some(displace) = oldest.and_then(|(network, number)| self.remove(network, number)) else {
            return false;
        };
        self.closing += 1;
        // An error means that the connection is being closed already.
        displace.send(()).ok();
        true
    }

    fn remove(&mut self, network: IpAddr, number: u64) -> Option<oneshot::Sender<()>> {
        let connections = self.networks.get_mut(&network)?;
        let removed = connections.remove(&number)?;
        if connections.is_empty() {
            self.networks.remove(&network);
        }
        self.count -= 1;
        Some(removed)
    }
}

/// The addresses that one client can probably use: an IPv4 address, or a /64 network of IPv6. Clients of a Unix socket
/// share one.
fn network(remote: Option<SocketAddr>) -> IpAddr {
    match remote.map(|remote| remote.ip().to_canonical()) {
        Some(IpAddr::V6(address)) => {
            IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)))
        }
        Some(address) => address,
        None => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

/// A connection that waits for its first request, until this value is dropped.
#[derive(Debug)]
pub(super) struct Waiting {
    connections: Arc<WaitingConnections>,
    network: IpAddr,
    number: u64,
    displaced: oneshot::Receiver<()>,
}

impl Waiting {
    /// Returns an error when the connection is displaced. Until then, it is pending.
    pub(super) fn poll_displaced(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if !self.displaced.is_terminated() {
            ready!(self.displaced.poll_unpin(context)).ok();
        }
        Poll::Ready(io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "too many connections wait for their first request",
        ))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut table = self.connections.table.lock();
        if table.remove(self.network, self.number).is_none() {
            table.closing = table.closing.saturating_sub(1);
            self.connections.closed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(address: &str) -> Option<SocketAddr> {
        Some(SocketAddr::new(address.parse().unwrap(), 1))
    }

    fn is_displaced(waiting: &mut Waiting) -> bool {
        waiting.displaced.try_recv().is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_of_the_largest_network_is_displaced() {
        let connections = Arc::<WaitingConnections>::default();
        let mut slow = connections.add(from("10.0.0.1"), 4).0;
        let mut flood: Vec<_> =
            (1..=3).map(|host| connections.add(from(&format!("2001:db8::{host}")), 4).0).collect();
        for _ in 0..100 {
            let (new, displaces) = connections.add(from("2001:db8::9"), 4);
            assert!(displaces);
            assert!(is_displaced(&mut flood[0]) && !is_displaced(&mut flood[1]) && !is_displaced(&mut slow));
            flood.remove(0);
            flood.push(new);
        }
        drop((slow, flood));
        let table = connections.table.lock();
        assert!(table.count + table.closing == 0 && table.networks.is_empty(), "{table:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn the_port_waits_until_displaced_connections_are_closed() {
        let connections = Arc::<WaitingConnections>::default();
        let mut open: Vec<_> = (0..=CLOSING_MAX + 1).map(|_| connections.add(None, 1).0).collect();
        assert!(timeout(CLOSING_TIMEOUT / 2, connections.wait_until_closed()).await.is_err());
        open.remove(0);
        timeout(CLOSING_TIMEOUT / 2, connections.wait_until_closed()).await.unwrap();
    }

    /// Regression: a client that never read its responses kept its displaced connections open. Nine of them delayed every
    /// new connection by 5 seconds.
    #[tokio::test(start_paused = true)]
    async fn displaced_connections_that_stay_open_delay_the_port_only_once() {
        let connections = Arc::<WaitingConnections>::default();
        let open: Vec<_> = (0..=CLOSING_MAX + 1).map(|_| connections.add(None, 1).0).collect();
        connections.wait_until_closed().await;
        timeout(CLOSING_TIMEOUT / 2, connections.wait_until_closed()).await.unwrap();
        drop(open);
        assert_eq!(connections.table.lock().closing, 0);
    }

    /// Regression: with 1,024 descriptors, only every second connection displaced another one, so none were left.
    #[test]
    fn connections_with_a_low_descriptor_displace_others_while_descriptors_are_scarce() {
        let connections = Arc::<WaitingConnections>::default();
        let mut open: Vec<_> = (0..100).map(|_| connections.add(None, WAITING_MAX).0).collect();
        for max in [10, WAITING_MAX, WAITING_MAX, 10, WAITING_MAX] {
            let (new, displaces) = connections.add(None, max);
            assert!(displaces);
            open.push(new);
        }
        assert!(connections.table.lock().count < 100);
        open.clear();
        open.extend((0..200).map(|_| connections.add(None, WAITING_MAX).0));
        assert_eq!(connections.table.lock().count, 200);
    }

    #[test]
    fn a_new_connection_is_not_displaced() {
        let connections = Arc::<WaitingConnections>::default();
        let (mut only, displaces) = connections.add(None, 0);
        assert!(!displaces && !is_displaced(&mut only));
    }
}
