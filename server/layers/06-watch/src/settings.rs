//! The limits of responses, and the options of the hub. Limits are small in tests, so that short histories reach them.

use std::time::Duration;

/// The most revisions in a response (etcd 3.7: `watchBatchMaxRevs`).
pub const RESPONSE_REVISIONS_MAX: usize = if cfg!(test) { 7 } else { 1000 };
/// The most bytes of events in a response with several revisions, unless its client accepts fragments. By default, gRPC's
/// clients refuse a message above 4 MiB. The other fields of a response need less than 64 bytes.
pub const RESPONSE_BYTES_MAX: usize = if cfg!(test) { 8000 } else { (4 << 20) - 64 };

/// Intervals and memory limits of the hub.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// How often a watch with `progress_notify` reports its revision while it has no events.
    pub progress_interval: Duration,
    /// The queue of one stream accepts events while it has fewer bytes. So the last response may exceed the limit.
    /// The limit falls while the other queues fill.
    pub queue_bytes_max: usize,
    /// When the queues of all streams together have this many bytes, each one may only use a small share.
    pub queues_bytes_max: usize,
    /// Bytes of changes that may wait for the dispatcher, beside the largest group. Above it, they are dropped and the
    /// watchers read the store.
    pub inbox_bytes_max: usize,
}

impl Options {
    /// The most bytes of previous records that are read ahead. They fit into a queue that has just made space.
    pub(super) fn previous_bytes_max(&self) -> usize {
        self.queue_bytes_max / 2
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_mins(10),
            queue_bytes_max: 8 << 20,
            queues_bytes_max: 64 << 20,
            inbox_bytes_max: 64 << 20,
        }
    }
}
