//! Decides whether a read makes a watch report its progress, and when.
//!
//! Only a stream that has asked for progress gets such reports. Other clients may read again after each response.
//!
//! kube-apiserver asks at once, unless it has asked in the last 100 ms. If a watch reported before that request, the
//! answer would come after the list, and move the cache further. That is valid, but Kubernetes' tests expect no such step.

use std::time::Duration;

use tokio::time::Instant;

/// A little less than kube-apiserver's pause between two requests, because its timer starts before the request arrives.
const PAUSE: Duration = Duration::from_millis(90);
/// How long a report waits for an expected request. With a longer round trip, the report is only this much later.
pub const PATIENCE: Duration = Duration::from_millis(10);

/// The progress requests of one stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Asking {
    /// There was no request yet.
    Never,
    /// The last request came at this time.
    Asked(Instant),
    /// An expected request did not come.
    Silent,
}

impl Asking {
    /// True if the report after a read should wait for a request.
    pub fn is_expected(self, read: Instant) -> bool {
        matches!(self, Self::Asked(at) if read >= at + PAUSE)
    }

    /// The wait after a read has ended. True if no request came, so the report is still due.
    pub fn missed(&mut self, read: Instant) -> bool {
        let has_asked = matches!(*self, Self::Asked(at) if at >= read);
        if !has_asked {
            *self = Self::Silent;
        }
        !has_asked
    }
}
