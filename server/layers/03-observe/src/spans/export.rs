//! Sends spans to a collector, in batches, from the thread `traces`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use base::threads;
use config::flags::Flags;
use config::help::QUORATE_VERSION;
use proto::otlp::any_value::Value;
use proto::otlp::trace_service_client::TraceServiceClient;
use proto::otlp::{
    AnyValue, ExportTraceServiceRequest, InstrumentationScope, KeyValue, Resource, ResourceSpans, ScopeSpans,
    Span,
};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, timeout_at};
use tonic::transport::{Channel, Endpoint};
use tracing::warn;

use crate::repeats::Repeats;

/// How many spans may wait for the thread. Further ones are lost.
const WAITING_MAX: usize = 2048;
/// A batch is sent once it has this many spans …
const BATCH_MAX: usize = 512;
/// … or after this time.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// How long the collector may take for a batch.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the end of the process may wait for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// While the collector cannot be reached, this is logged at most once in this time.
static FAILURES: Repeats = Repeats::every(Duration::from_secs(60));

/// The spans that wait for the thread.
pub(super) struct Queue {
    items: Sender<Item>,
    lost: AtomicU64,
}

enum Item {
    Span(Box<Span>),
    /// Send all spans before this one now, then report it here.
    Flush(SyncSender<()>),
}

impl Queue {
    fn new() -> (Self, Receiver<Item>) {
        let (items, waiting) = channel(WAITING_MAX);
        (Self { items, lost: AtomicU64::new(0) }, waiting)
    }

    /// Adds a span. Never waits.
    pub(super) fn add(&self, span: Span) {
        if self.items.try_send(Item::Span(Box::new(span))).is_err() {
            let lost = self.lost.fetch_add(1, Ordering::Relaxed) + 1;
            if FAILURES.allow("lost") {
                warn!(lost, "spans were lost, because the collector is too slow");
            }
        }
    }

    /// Waits until all spans are sent, or until [`FLUSH_TIMEOUT`].
    pub(super) fn flush(&self) {
        let (done, sent) = sync_channel(1);
        if self.items.try_send(Item::Flush(done)).is_ok() && sent.recv_timeout(FLUSH_TIMEOUT).is_err() {
            warn!("the last spans were not sent");
        }
    }
}

/// Starts the thread.
pub(super) fn start(flags: &Flags) -> anyhow::Result<Queue> {
    let address = &flags.distributed_tracing_address;
    let collector = collector(address)?.connect_timeout(EXPORT_TIMEOUT).timeout(EXPORT_TIMEOUT);
    let resource = resource(flags);
    let (queue, waiting) = Queue::new();
    // The other thread looks up the name of the collector.
    let runtime = threads::runtime("traces-dns", 1).context("runtime for traces")?;
    let work = move || {
        runtime.block_on(async {
            let collector = TraceServiceClient::new(collector.connect_lazy());
            Exporter { collector, resource }.run(waiting).await;
        });
    };
    thread::Builder::new().name("traces".into()).spawn(work).context("thread for traces")?;
    Ok(queue)
}

/// The collector at `host:port`, or at such an address after `http://`.
fn collector(address: &str) -> anyhow::Result<Endpoint> {
    let place = address.strip_prefix("http://").unwrap_or(address);
    let collector = Endpoint::from_shared(format!("http://{place}"))
        .with_context(|| format!("--distributed-tracing-address {address:?} must have the form host:port"))?;
    // etcd starts with such an address, too.
    if collector.uri().port().is_none() || collector.uri().path() != "/" {
        warn!(
            address,
            "--distributed-tracing-address should have the form host:port, and TLS is not supported"
        );
    }
    Ok(collector)
}

/// The attributes of all spans of this member.
fn resource(flags: &Flags) -> Resource {
    let attributes = [
        ("service.name", &flags.distributed_tracing_service_name),
        ("service.instance.id", &flags.distributed_tracing_instance_id),
    ];
    let attribute = |(key, text): (&str, &String)| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(Value::StringValue(text.clone())) }),
    };
    let given = |(key, text): &(&str, &String)| *key == "service.name" || !text.is_empty();
    Resource { attributes: attributes.into_iter().filter(given).map(attribute).collect() }
}

struct Exporter {
    collector: TraceServiceClient<Channel>,
    resource: Resource,
}

impl Exporter {
    async fn run(mut self, mut waiting: Receiver<Item>) {
        while let Some((spans, flushed)) = batch(&mut waiting).await {
            if !spans.is_empty() {
                self.export(spans).await;
            }
            if let Some(flushed) = flushed {
                // The process may no longer wait.
                flushed.send(()).ok();
            }
        }
    }

    async fn export(&mut self, spans: Vec<Span>) {
        let lost = spans.len();
        let scope = InstrumentationScope { name: "go.etcd.io/etcd".into(), version: QUORATE_VERSION.into() };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans }];
        let spans = ResourceSpans { resource: Some(self.resource.clone()), scope_spans };
        let request = ExportTraceServiceRequest { resource_spans: vec![spans] };
        if let Err(error) = self.collector.export(request).await
            && FAILURES.allow("refused")
        {
            warn!(%error, lost, "cannot send traces to the collector; spans are lost");
        }
    }
}

/// Waits for a span, and collects the next ones for [`BATCH_TIME`]. `None`: there will be no more spans.
async fn batch(waiting: &mut Receiver<Item>) -> Option<(Vec<Span>, Option<SyncSender<()>>)> {
    let mut spans = Vec::new();
    let mut item = waiting.recv().await?;
    let end = Instant::now() + BATCH_TIME;
    loop {
        match item {
            Item::Span(span) => spans.push(*span),
            Item::Flush(flushed) => return Some((spans, Some(flushed))),
        }
        if spans.len() >= BATCH_MAX {
            return Some((spans, None));
        }
        match timeout_at(end, waiting.recv()).await {
            Ok(Some(next)) => item = next,
            Ok(None) | Err(_) => return Some((spans, None)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A collector that hangs must not fill the memory.
    #[tokio::test(start_paused = true)]
    async fn the_queue_and_the_batches_are_limited() {
        let (queue, mut waiting) = Queue::new();
        for _ in 0..WAITING_MAX + 7 {
            queue.add(Span::default());
        }
        assert_eq!(queue.lost.load(Ordering::Relaxed), 7);
        for _ in 0..WAITING_MAX / BATCH_MAX {
            assert_eq!(batch(&mut waiting).await.expect("spans").0.len(), BATCH_MAX);
        }
        queue.add(Span::default());
        let (done, _) = sync_channel(1);
        assert!(queue.items.try_send(Item::Flush(done)).is_ok());
        let (spans, flushed) = batch(&mut waiting).await.expect("a span");
        assert_eq!((spans.len(), flushed.is_some()), (1, true));
    }
}
