//! Traces of requests for OpenTelemetry (`--enable-distributed-tracing`).
//!
//! The export is one RPC, generated from OTLP's schema. OpenTelemetry's SDK would replace little more than a queue and
//! a sampler, with four crates that must match our version of tonic.
//!
//! A traced call has a span for the whole call, and below it spans for its parts. A [`Part`] may begin anywhere in the
//! code that answers the call, because the call's task knows its trace.
//!
//! ```text
//!   api::call ─► Call::begin ─► handlers: part("put"), part("read_index") … ─► Call::end
//!                                           │ each span, when it ends             │
//!                                           └───► queue ─► thread `traces` ◄──────┘ ─► collector
//! ```
//!
//! Names and attributes of the spans are those of etcd 3.7, with more parts. Nothing waits for the collector: if the
//! queue is full, spans are lost. Without the flag, [`Call::begin`] and [`part`] only read one static variable.

mod export;
mod parent;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use config::flags::Flags;
use http::HeaderMap;
use proto::otlp::{self, KeyValue, SpanKind, StatusCode, any_value::Value};
use tonic::Code;

use self::export::Queue;
use self::parent::Parent;

/// The greatest value of `--distributed-tracing-sampling-rate`: all requests are traced.
const SAMPLING_MAX: u64 = 1_000_000;
/// How many bytes of a key or of a header a span contains.
const TEXT_BYTES_MAX: usize = 512;

/// Flags of every span: the trace is sampled, and the bit [`REMOTE_PARENT`] is valid.
const FLAGS: u32 = 0x101;
/// The parent span is in another process.
const REMOTE_PARENT: u32 = 0x200;

static TRACER: OnceLock<Tracer> = OnceLock::new();

tokio::task_local! {
    /// The trace of the call that the current task answers.
    static CURRENT: Arc<Trace>;
}

struct Tracer {
    /// A trace that begins here is sampled if the second half of its id, divided by two, is below this number.
    sampled_below: u64,
    queue: Queue,
}

/// Begins to trace calls, if the flags say so.
///
/// # Errors
/// When the address of the collector is invalid, or the system refuses a thread.
pub fn start(flags: &Flags) -> anyhow::Result<()> {
    if !flags.enable_distributed_tracing {
        return Ok(());
    }
    let rate = u64::try_from(flags.distributed_tracing_sampling_rate).unwrap_or(0);
    let queue = export::start(flags)?;
    TRACER.get_or_init(|| Tracer { sampled_below: sampled_below(rate), queue });
    tracing::info!("distributed tracing setup enabled");
    Ok(())
}

/// Whether calls are traced.
pub fn enabled() -> bool {
    TRACER.get().is_some()
}

/// Waits a moment until the collector has the last spans. Call this before the process ends.
pub fn flush() {
    if let Some(tracer) = TRACER.get() {
        tracer.queue.flush();
    }
}

fn sampled_below(rate: u64) -> u64 {
    ((u128::from(rate) << 63) / u128::from(SAMPLING_MAX)) as u64
}

/// The ids and the clock that the spans of one call share.
struct Trace {
    id: Bytes,
    /// The header `tracestate` of the request.
    state: String,
    /// The same moment on both clocks. The system's clock may jump during a call.
    began: (SystemTime, Instant),
    /// The span in which the next one begins.
    innermost: AtomicU64,
}

impl Trace {
    fn open(self: &Arc<Self>, name: &str) -> Box<Open> {
        let id = rand::random::<u64>();
        let outer = self.innermost.swap(id, Ordering::Relaxed);
        let span = otlp::Span {
            trace_id: self.id.clone(),
            span_id: encoded(id),
            trace_state: self.state.clone(),
            parent_span_id: encoded(outer),
            name: name.to_owned(),
            kind: SpanKind::Internal as i32,
            start_time_unix_nano: self.now(),
            flags: FLAGS,
            ..Default::default()
        };
        Box::new(Open { trace: Arc::clone(self), span, outer })
    }

    fn now(&self) -> u64 {
        let (system, monotonic) = self.began;
        let since_epoch = system.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO) + monotonic.elapsed();
        u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
    }
}

fn encoded(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// A span that has not ended.
struct Open {
    trace: Arc<Trace>,
    span: otlp::Span,
    /// The span in which this one began.
    outer: u64,
}

impl Open {
    fn add(&mut self, key: &str, value: Value) {
        let value = Some(otlp::AnyValue { value: Some(value) });
        self.span.attributes.push(KeyValue { key: key.to_owned(), value });
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.span.end_time_unix_nano = self.trace.now();
        self.trace.innermost.store(self.outer, Ordering::Relaxed);
        if let Some(tracer) = TRACER.get() {
            tracer.queue.add(std::mem::take(&mut self.span));
        }
    }
}

/// A part of a call. Its span ends when the value is dropped. It is empty if the call is not traced.
#[must_use = "the span ends when the value is dropped"]
pub struct Part(Option<Box<Open>>);

/// Begins a part of the current call.
pub fn part(name: &str) -> Part {
    if !enabled() {
        return Part(None);
    }
    // Other tasks have no call.
    Part(CURRENT.try_with(|trace| trace.open(name)).ok())
}

impl Part {
    /// Whether the call is not traced.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds a text, such as a key. Only its beginning is sent if it is long.
    pub fn text(mut self, name: &str, text: &[u8]) -> Self {
        if let Some(open) = &mut self.0 {
            open.add(name, Value::StringValue(shortened(text)));
        }
        self
    }

    /// Adds a number.
    pub fn number(mut self, name: &str, number: i64) -> Self {
        if let Some(open) = &mut self.0 {
            open.add(name, Value::IntValue(number));
        }
        self
    }

    /// Adds a truth value.
    pub fn flag(mut self, name: &str, flag: bool) -> Self {
        if let Some(open) = &mut self.0 {
            open.add(name, Value::BoolValue(flag));
        }
        self
    }
}

fn shortened(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(TEXT_BYTES_MAX)]).into_owned()
}

/// A traced call. If it is dropped before it ends, the client has cancelled it.
pub struct Call {
    open: Box<Open>,
    ended: bool,
}

impl Call {
    /// Begins a trace for a call to this path, or continues the client's trace. `None`: the call is not sampled.
    ///
    /// `server` is the address to which the client connected.
    pub fn begin(path: &str, headers: &HeaderMap, server: Option<SocketAddr>) -> Option<Call> {
        let tracer = TRACER.get()?;
        let parent = Parent::of(headers);
        let id = parent.as_ref().map_or_else(rand::random::<u128>, |parent| parent.trace_id);
        let sampled =
            parent.as_ref().map_or((id as u64) >> 1 < tracer.sampled_below, |parent| parent.sampled);
        if !sampled {
            return None;
        }
        let trace = Arc::new(Trace {
            id: Bytes::copy_from_slice(&id.to_be_bytes()),
            state: parent.as_ref().map(|parent| parent.state.clone()).unwrap_or_default(),
            began: (SystemTime::now(), Instant::now()),
            innermost: AtomicU64::new(parent.as_ref().map_or(0, |parent| parent.span_id)),
        });
        let method = path.strip_prefix('/').unwrap_or(path);
        let mut open = trace.open(method);
        open.span.kind = SpanKind::Server as i32;
        match parent {
            Some(_) => open.span.flags |= REMOTE_PARENT,
            None => open.span.parent_span_id = Bytes::new(),
        }
        open.add("rpc.method", Value::StringValue(method.to_owned()));
        open.add("rpc.system.name", Value::StringValue("grpc".to_owned()));
        if let Some(server) = server {
            open.add("server.address", Value::StringValue(server.ip().to_string()));
            open.add("server.port", Value::IntValue(server.port().into()));
        }
        Some(Call { open, ended: false })
    }

    /// Runs a part of the answer's code, so that [`part`] finds this call.
    pub async fn run<F: Future>(&self, work: F) -> F::Output {
        CURRENT.scope(Arc::clone(&self.open.trace), work).await
    }

    /// Like [`Self::run`], for code that does not wait.
    pub fn run_now<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(Arc::clone(&self.open.trace), work)
    }

    /// Ends the call with a status. Only the first status counts.
    pub fn end(&mut self, code: Code, message: &[u8]) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        self.open.add("rpc.response.status_code", Value::StringValue(CODES[code as usize].to_owned()));
        // The other codes are the client's fault.
        let failed = matches!(
            code,
            Code::Unknown
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
        );
        if failed {
            let status = otlp::Status { message: shortened(message), code: StatusCode::Error as i32 };
            self.open.span.status = Some(status);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(Code::Cancelled, b"");
    }
}

/// The status codes of gRPC in numerical order, as OpenTelemetry spells them.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sampling_rate_selects_its_share_of_trace_ids() {
        assert_eq!(sampled_below(0), 0);
        assert_eq!(sampled_below(SAMPLING_MAX / 2), 1 << 62);
        // Half of the greatest id is still below it.
        assert!(u64::MAX >> 1 < sampled_below(SAMPLING_MAX));
    }
}
