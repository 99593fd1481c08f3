//! The durations of requests, by kind. Each histogram is looked up only once.

use std::sync::LazyLock;
use std::time::Instant;

use observe::metrics::METRICS;
use prometheus::Histogram;

/// The histograms of one kind of request.
pub struct Timing {
    succeeded: Histogram,
    failed: Histogram,
}

impl Timing {
    fn new(kind: &str) -> Self {
        let seconds = &METRICS.server.request_seconds;
        Self {
            succeeded: seconds.with_label_values(&[kind, "true"]),
            failed: seconds.with_label_values(&[kind, "false"]),
        }
    }

    /// The durations of successful requests.
    pub fn succeeded(&self) -> &Histogram {
        &self.succeeded
    }

    /// Starts to measure a request. A wrapper around the future of the request would double the size of the future, and
    /// so make every request slower.
    pub fn start(&'static self) -> Running {
        Running { timing: self, started: Instant::now() }
    }
}

/// A request that is being measured.
pub struct Running {
    timing: &'static Timing,
    started: Instant,
}

impl Running {
    /// Records how long the request took, with its result.
    pub fn end<T, E>(self, result: Result<T, E>) -> Result<T, E> {
        let histogram = if result.is_ok() { &self.timing.succeeded } else { &self.timing.failed };
        histogram.observe(self.started.elapsed().as_secs_f64());
        result
    }
}

/// Reads of ranges, without the wait for the revision at which to read.
pub static READING: LazyLock<Timing> = LazyLock::new(|| {
    let seconds = &METRICS.server.range_seconds;
    Timing { succeeded: seconds.with_label_values(&["true"]), failed: seconds.with_label_values(&["false"]) }
});

macro_rules! timings {
    ($($name:ident $kind:literal;)*) => {
        $(#[doc = concat!("Requests of kind ", $kind, ".")]
        pub static $name: LazyLock<Timing> = LazyLock::new(|| Timing::new($kind));)*
    };
}

timings! {
    RANGE "Range";
    PUT "Put";
    DELETE_RANGE "DeleteRange";
    TXN "Txn";
    READONLY_TXN "ReadonlyTxn";
    COMPACTION "Compaction";
    LEASE_GRANT "LeaseGrant";
    LEASE_REVOKE "LeaseRevoke";
    ALARM "Alarm";
}
