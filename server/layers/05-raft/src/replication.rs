//! The leader's side of replication, in any protocol.

pub(super) mod heartbeat_timing;
pub(super) mod heartbeats;
pub(super) mod inflights;
pub(super) mod network;
