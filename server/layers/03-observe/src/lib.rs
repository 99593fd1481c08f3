//! Everything that a member reports about itself: logs, metrics, traces, profiles and the audit log.

pub mod audit;
pub mod gzip;
pub mod hidden;
pub mod logging;
pub mod metrics;
pub mod profile;
pub mod repeats;
pub mod spans;
pub mod stages;
