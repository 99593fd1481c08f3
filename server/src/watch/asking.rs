//! Predicts whether a client will ask for progress itself after its read.
//!
//! kube-apiserver asks at once, unless it has asked in the last 100 ms. If a watch reported before that request, the
//! answer would come after the list, and move the cache further. That is valid, but Kubernetes' tests expect no such step.

use std::time::Duration;

use tokio::time::Instant;

/// A little less than kube-apiserver's pause between two requests, because its timer starts before the request arrives.
const PAUSE: Duration = Duration::from_millis(90);
/// How long a report waits for an expected request. With a longer round trip, the report is only this much later.
pub(super) const PATIENCE: Duration = Duration::from_millis(10);

/// The progress requests of one stream.
pub(super) enum Asking {
    /// The stream was opened at this time, and there was no request yet.
    Opened(Instant),
    /// The last request came at this time.
    Asked(Instant),
    /// An expected request did not come.
    Silent,
}

impl Asking {
    /// True if the report after a read should wait for a request.
    pub(super) fn is_expected(&self, read: Instant) -> bool {
        match self {
            Self::Opened(_) => true,
            Self::Asked(at) => read >= *at + PAUSE,
            Self::Silent => false,
        }
    }

    /// The wait after a read has ended. True if no request came, so the report is still due.
    pub(super) fn missed(&mut self, read: Instant) -> bool {
        match *self {
            Self::Asked(at) if at >= read => return false,
            // kube-apiserver begins with a pause.
            Self::Opened(at) if read < at + PAUSE => {}
            _ => *self = Self::Silent,
        }
        true
    }
}
