//! Clients that put during other measurements.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::{Context, Result};
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

/// The beginning of the keys that [`Writers`] put.
const WRITERS_PREFIX: &str = "beside/";

/// Clients that put until [`Writers::finish`].
pub(crate) struct Writers {
    latencies_us: Arc<Mutex<Vec<u32>>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Result<()>>>,
}

impl Writers {
    pub(crate) fn start(channels: &[Channel], clients: usize) -> Self {
        let latencies_us = Arc::<Mutex<Vec<u32>>>::default();
        let stop = Arc::<AtomicBool>::default();
        let tasks = (0..clients).map(|at| {
            let mut client = KvClient::new(channels[at % channels.len()].clone());
            let latencies = latencies_us.clone();
            let stop = stop.clone();
            tokio::spawn(async move {
                for number in 0_u64.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let put = PutRequest {
                        key: format!("{WRITERS_PREFIX}{at}/{}", number % 1000).into(),
                        value: vec![b'v'; 256].into(),
                        ..Default::default()
                    };
                    let sent = Instant::now();
                    // A put that times out counts with the time that it has waited.
                    if let Err(status) = client.put(put).await
                        && status.message() != "etcdserver: request timed out"
                    {
                        return Err(status).context("a put beside other work");
                    }
                    let took = u32::try_from(sent.elapsed().as_micros()).unwrap_or(u32::MAX);
                    latencies.lock().expect("the lock is not poisoned").push(took);
                }
                Ok(())
            })
        });
        Self { tasks: tasks.collect(), latencies_us, stop }
    }

    /// The latencies since the last call, in microseconds.
    pub(crate) fn take(&self) -> Vec<u32> {
        std::mem::take(&mut *self.latencies_us.lock().expect("the lock is not poisoned"))
    }

    pub(crate) async fn finish(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await??;
        }
        Ok(())
    }
}

pub(crate) fn percentile(latencies: &mut [u32], share: f64) -> f64 {
    latencies.sort_unstable();
    let last = latencies.len().saturating_sub(1);
    latencies.get((last as f64 * share) as usize).copied().map_or(f64::NAN, f64::from)
}
