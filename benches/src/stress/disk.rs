//! The disk hangs under load. The backlog must drain afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Client, Disk};
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;

use super::{Background, QUIET, Recorder};
use crate::cases::value;
use crate::load::connect;

const PUTS_PER_SECOND: f64 = 600.0;
const VALUE_BYTES: usize = 10 << 10;
const KEYS: u64 = 20_000;
const READERS: usize = 200;
const KEEP_ALIVE_STREAMS: usize = 1000;
/// The backlog has drained when no more than this many puts are open: the puts of a fifth of a second.
const OPEN_PUTS_MAX: u64 = 120;
/// The pause of a client after an error.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Counts {
    open_puts: AtomicU64,
    failed_puts: AtomicU64,
    reads: AtomicU64,
    failed_reads: AtomicU64,
    keep_alives: AtomicU64,
    failed_keep_alives: AtomicU64,
}

pub(super) async fn run(recorder: &Recorder, url: &str, disk: &Disk, stall: Duration) -> Result<()> {
    let mut clients = Background::default();
    let counts = Arc::<Counts>::default();
    let mut connections = connect(url, 50).await?.into_iter().map(Client::on).cycle();
    for client in connections.by_ref().take(READERS) {
        clients.add(read(client, Arc::clone(&counts)));
    }
    for client in connections.take(KEEP_ALIVE_STREAMS) {
        clients.add(keep_alive(client, Arc::clone(&counts)));
    }
    let writer = Client::connect(url, None).await?;
    let of_writer = Arc::clone(&counts);
    clients.at_rate(PUTS_PER_SECOND, move |number| put(writer.clone(), number, Arc::clone(&of_writer)));
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);

    recorder.phase("before");
    clients.run_for(QUIET).await?;
    recorder.phase("stall");
    ensure!(block_in_place(|| disk.freeze(true)), "cannot freeze the disk");
    sleep(stall).await;
    let backlog = count(&counts.open_puts);
    ensure!(block_in_place(|| disk.freeze(false)), "cannot thaw the disk");
    recorder.phase("drain");
    let drained = async {
        while count(&counts.open_puts) > OPEN_PUTS_MAX {
            sleep(PAUSE).await;
        }
    };
    tokio::time::timeout(6 * QUIET, drained).await.ok().context("the backlog does not drain")?;
    recorder.phase("after");
    clients.run_for(QUIET).await?;
    recorder.note(format!(
        "backlog of {backlog} puts, {} puts failed; {} reads, {} failed; {} keep-alives, {} failed",
        count(&counts.failed_puts),
        count(&counts.reads),
        count(&counts.failed_reads),
        count(&counts.keep_alives),
        count(&counts.failed_keep_alives),
    ));
    Ok(())
}

async fn put(client: Client, number: u64, counts: Arc<Counts>) -> Result<()> {
    counts.open_puts.fetch_add(1, Ordering::Relaxed);
    let put = client.put(format!("large/{}", number % KEYS), value(VALUE_BYTES)).await;
    counts.open_puts.fetch_sub(1, Ordering::Relaxed);
    counts.failed_puts.fetch_add(u64::from(put.is_err()), Ordering::Relaxed);
    Ok(())
}

async fn read(client: Client, counts: Arc<Counts>) -> Result<()> {
    loop {
        while client.get("probe/0").await.is_ok() {
            counts.reads.fetch_add(1, Ordering::Relaxed);
        }
        counts.failed_reads.fetch_add(1, Ordering::Relaxed);
        sleep(PAUSE).await;
    }
}

async fn keep_alive(mut client: Client, counts: Arc<Counts>) -> Result<()> {
    let id = client.lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await?.into_inner().id;
    loop {
        let (send, requests) = mpsc::channel(1);
        send.send(pb::LeaseKeepAliveRequest { id }).await?;
        if let Ok(mut responses) = client.lease.lease_keep_alive(ReceiverStream::new(requests)).await {
            while let Ok(Some(response)) = responses.get_mut().message().await
                && send.send(pb::LeaseKeepAliveRequest { id }).await.is_ok()
            {
                ensure!(response.ttl > 0, "a lease has expired");
                counts.keep_alives.fetch_add(1, Ordering::Relaxed);
            }
        }
        counts.failed_keep_alives.fetch_add(1, Ordering::Relaxed);
        sleep(PAUSE).await;
    }
}
