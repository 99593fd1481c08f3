//! The handlers of the RPCs, one file for each service or large method.

pub mod auth;
pub mod cluster;
pub mod election;
pub mod health;
pub mod insight;
pub mod keep_alive;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod quota;
pub mod range;
pub mod range_stream;
pub mod read_txn;
pub mod snapshot;
pub mod wait_queue;
pub mod watch;
