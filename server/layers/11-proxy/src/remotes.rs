//! The endpoints of the gateway, and the choice between them.
//!
//! The rules are those of SRV records (RFC 2782): only the endpoints with the lowest priority get connections, in
//! proportion to their weights. Endpoints from `--endpoints` have neither, so they get connections in turn.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dns::Service;
use futures::future::join_all;
use net::listen::set_tcp_options;
use rustix::io::Errno;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// The time limit for connecting to an endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// One in this number of connections goes to an endpoint with weight 0 if others have a weight.
const WEIGHTLESS_SHARE: u32 = 100;

/// An endpoint.
#[derive(Debug)]
pub struct Remote {
    service: Service,
    failed: AtomicBool,
}

/// All endpoints.
#[derive(Debug)]
pub struct Remotes {
    all: Vec<Remote>,
    /// The number of choices between endpoints without a weight.
    turns: AtomicUsize,
    retry_delay: Duration,
}

impl Remote {
    /// The host and the port.
    pub fn address(&self) -> String {
        match self.service.host.contains(':') {
            true => format!("[{}]:{}", self.service.host, self.service.port),
            false => format!("{}:{}", self.service.host, self.service.port),
        }
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        let connecting = dns::connect(&self.service.host, self.service.port, None);
        let stream = timeout(CONNECT_TIMEOUT, connecting).await??;
        set_tcp_options(&stream)?;
        Ok(stream)
    }
}

impl Remotes {
    /// These endpoints. One that fails is tried again after `retry_delay`.
    pub fn new(services: Vec<Service>, retry_delay: Duration) -> Arc<Remotes> {
        let all = services.into_iter().map(|service| Remote { service, failed: AtomicBool::new(false) });
        Arc::new(Remotes { all: all.collect(), turns: AtomicUsize::new(0), retry_delay })
    }

    /// The addresses of all endpoints.
    pub fn addresses(&self) -> Vec<String> {
        self.all.iter().map(Remote::address).collect()
    }

    /// Connects to an endpoint. `None` if all have failed, or this process has no file descriptors left.
    pub async fn connect(&self) -> Option<TcpStream> {
        while let Some(remote) = self.choose(|below| rand::random_range(0..below)) {
            let error = match remote.connect().await {
                Ok(stream) => return Some(stream),
                Err(error) => error,
            };
            if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) {
                warn!(%error, "cannot connect to an endpoint");
                return None;
            }
            remote.failed.store(true, Ordering::Relaxed);
            let interval = gotext::duration(self.retry_delay);
            warn!(address = remote.address(), interval, %error, "deactivated endpoint");
        }
        None
    }

    /// Tries the failed endpoints again, after each retry delay.
    pub async fn retry(self: Arc<Self>) {
        loop {
            sleep(self.retry_delay).await;
            let failed = self.all.iter().filter(|remote| remote.failed.load(Ordering::Relaxed));
            join_all(failed.map(|remote| self.activate(remote))).await;
        }
    }

    async fn activate(&self, remote: &Remote) {
        let address = remote.address();
        let interval = gotext::duration(self.retry_delay);
        match remote.connect().await {
            Ok(_) => {
                remote.failed.store(false, Ordering::Relaxed);
                info!(address, "activated");
            }
            Err(error) => {
                warn!(
                    address,
                    interval,
                    %error,
                    "failed to activate endpoint (stay inactive for another interval)"
                );
            }
        }
    }

    /// The endpoint for the next connection. `random` returns a random number below its argument.
    fn choose(&self, mut random: impl FnMut(u32) -> u32) -> Option<&Remote> {
        let active = || self.all.iter().filter(|remote| !remote.failed.load(Ordering::Relaxed));
        let priority = active().map(|remote| remote.service.priority).min()?;
        let best = active().filter(|remote| remote.service.priority == priority);
        let (weighted, weightless): (Vec<_>, Vec<_>) = best.partition(|remote| remote.service.weight > 0);
        let total: u32 = weighted.iter().map(|remote| u32::from(remote.service.weight)).sum();
        if total == 0 || (!weightless.is_empty() && random(WEIGHTLESS_SHARE) == 0) {
            return Some(weightless[self.turns.fetch_add(1, Ordering::Relaxed) % weightless.len()]);
        }
        let mut left = random(total);
        weighted.into_iter().find(|remote| {
            let weight = u32::from(remote.service.weight);
            let chosen = left < weight;
            left = left.saturating_sub(weight);
            chosen
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn remotes(services: &[(&str, u16, u16)]) -> Arc<Remotes> {
        let service = |&(host, priority, weight): &(&str, _, _)| Service {
            priority,
            weight,
            host: host.to_owned(),
            port: 1,
        };
        Remotes::new(services.iter().map(service).collect(), Duration::from_secs(1))
    }

    fn fail(remotes: &Remotes, index: usize) {
        remotes.all[index].failed.store(true, Ordering::Relaxed);
    }

    #[test]
    fn endpoints_without_weights_take_turns() {
        let remotes = remotes(&[("a", 0, 0), ("b", 0, 0), ("c", 1, 0)]);
        let next = || remotes.choose(|_| unreachable!("no weights")).map(Remote::address);
        assert_eq!([next(), next(), next()], ["a:1", "b:1", "a:1"].map(|address| Some(address.to_owned())));
        fail(&remotes, 0);
        assert_eq!([next(), next()], ["b:1", "b:1"].map(|address| Some(address.to_owned())));
        fail(&remotes, 1);
        assert_eq!(next().as_deref(), Some("c:1"), "a higher priority counts only while the lower ones fail");
        fail(&remotes, 2);
        assert_eq!(next(), None);
    }

    #[test]
    fn weights_are_shares() {
        let remotes = remotes(&[("a", 0, 1), ("b", 0, 3), ("::1", 0, 0)]);
        let mut chosen = BTreeMap::new();
        for draw in 0..4 {
            let random = |below| if below == WEIGHTLESS_SHARE { 1 } else { draw };
            *chosen.entry(remotes.choose(random).unwrap().address()).or_insert(0) += 1;
        }
        assert_eq!(chosen, BTreeMap::from([("a:1".to_owned(), 1), ("b:1".to_owned(), 3)]));
        assert_eq!(remotes.choose(|_| 0).unwrap().address(), "[::1]:1");
    }
}
