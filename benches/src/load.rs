//! Closed-loop load: each client sends its next request only after the response to the last one.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use tests::{Client, KeyPair};
use tonic::transport::Channel;

/// The measurements of the clients.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// Requests answered.
    pub requests: u64,
    /// From the first request to the last answer.
    pub wall: Duration,
    /// All latencies, ascending, in microseconds.
    pub latencies_us: Vec<u32>,
}

impl Seen {
    /// The requests with these latencies in microseconds, in any order.
    pub fn of(mut latencies_us: Vec<u32>, wall: Duration) -> Self {
        latencies_us.sort_unstable();
        Self { requests: latencies_us.len() as u64, wall, latencies_us }
    }

    /// Requests a second.
    pub fn rate(&self) -> f64 {
        self.requests as f64 / self.wall.as_secs_f64()
    }

    /// The latency that this share of the requests did not exceed, in microseconds.
    pub fn percentile(&self, share: f64) -> f64 {
        let last = self.latencies_us.len().saturating_sub(1);
        self.latencies_us.get((last as f64 * share) as usize).copied().map_or(0.0, f64::from)
    }
}

/// Connections to one member.
///
/// # Errors
/// When the member does not answer.
pub async fn connect(url: &str, connections: usize) -> Result<Vec<Channel>> {
    connect_as(url, None, connections).await
}

/// The largest window that HTTP/2 allows. The crate `h2` closes a connection when its small unread frames exceed a
/// budget, which grows with this window. Both stores send a frame for each response of a watch.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;

/// Like [`connect`], with a certificate where one is given.
///
/// # Errors
/// When the member does not answer.
pub async fn connect_as(url: &str, tls: Option<&KeyPair>, connections: usize) -> Result<Vec<Channel>> {
    let mut channels = Vec::with_capacity(connections);
    for _ in 0..connections {
        let endpoint = Client::endpoint(url, tls)?
            .tcp_nodelay(true)
            .initial_stream_window_size(8 << 20)
            .initial_connection_window_size(CONNECTION_WINDOW);
        channels.push(endpoint.connect().await?);
    }
    Ok(channels)
}

/// Sends `requests` requests through `clients` clients. `request` gets the number of the client and that of the
/// request.
///
/// # Errors
/// The first request that fails.
pub async fn closed_loop<F, R>(clients: usize, requests: u64, request: F) -> Result<Seen>
where
    F: Fn(usize, u64) -> R + Send + Sync + 'static,
    R: Future<Output = Result<()>> + Send,
{
    let next = Arc::new(AtomicU64::new(0));
    let request = Arc::new(request);
    let start = Instant::now();
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            let next = next.clone();
            let request = request.clone();
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= requests {
                        return Ok::<_, anyhow::Error>(latencies);
                    }
                    let sent = Instant::now();
                    request(client, number).await?;
                    latencies.push(u32::try_from(sent.elapsed().as_micros()).unwrap_or(u32::MAX));
                }
            })
        })
        .collect();
    let mut seen = Seen { requests, ..Seen::default() };
    for task in tasks {
        seen.latencies_us.extend(task.await.map_err(|e| anyhow!("a client died: {e}"))??);
    }
    seen.wall = start.elapsed();
    seen.latencies_us.sort_unstable();
    Ok(seen)
}
