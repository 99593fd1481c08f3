//! The log line of a slow request (`--warning-unary-request-duration`). It shows the time in each stage.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use node::Node;
use observe::repeats::Repeats;
use observe::stages::{Stage, Stages};
use tonic::Code;
use tracing::warn;

use super::method::Method;

/// When a disk hangs, thousands of requests are slow at once. So each method gets one line in a second.
static LINES: Repeats = Repeats::every(Duration::from_secs(1));
/// The number of slow requests without a line since the last line.
static NOT_LOGGED: AtomicU64 = AtomicU64::new(0);

/// The times of a call.
#[derive(Clone, Copy)]
pub struct Times {
    pub method: Method,
    pub started: Instant,
    pub stages: Stages,
}

impl Times {
    /// The times of a call that begins now.
    pub fn begin(method: Method) -> Self {
        let started = Instant::now();
        Self { method, started, stages: Stages::new(started) }
    }

    /// Logs a call that ends at the time `now`, if it was slow. etcd 3.7: the message and the first two fields.
    pub fn log_if_slow(&self, node: &Node, code: Code, now: Instant) {
        let took = now - self.started;
        let slow = node.settings().slow_request;
        // A call without a message says nothing about this member.
        if slow.is_zero()
            || took <= slow
            || self.method.is_stream()
            || self.stages.current() == Stage::Receiving
        {
            return;
        }
        if !LINES.allow(self.method.path()) {
            NOT_LOGGED.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let mut stages = self.stages;
        stages.enter(Stage::Sending, now);
        // These two explain a long wait for consensus or for a read index. The rest is the network or other members.
        let (log_write, apply) = node.raft().delays_since(self.started);
        warn!(
            "response type" = self.method.path(),
            "time spent" = ?took,
            expected = ?slow,
            code = ?code,
            receiving = ?stages.time(Stage::Receiving),
            queue = ?stages.time(Stage::Queue),
            "read index" = ?stages.time(Stage::ReadIndex),
            consensus = ?stages.time(Stage::Consensus),
            handling = ?stages.time(Stage::Handling),
            sending = ?stages.time(Stage::Sending),
            "longest log write" = ?log_write,
            "longest apply" = ?apply,
            "not logged" = NOT_LOGGED.swap(0, Ordering::Relaxed),
            "request stats"
        );
    }
}

/// A call whose long response is being sent. It ends when this value is dropped.
pub struct Sending {
    node: Node,
    times: Times,
}

impl Sending {
    /// The response begins at the time `now`.
    pub fn begin(node: Node, mut times: Times, now: Instant) -> Self {
        times.stages.enter(Stage::Sending, now);
        Self { node, times }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.times.log_if_slow(&self.node, Code::Ok, Instant::now());
    }
}
