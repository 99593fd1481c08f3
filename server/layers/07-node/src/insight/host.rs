//! The disk and the certificates of this member's host.

use proto::insight::{Certificate, PeerPort};

/// The last known condition of the disk and the certificates.
#[derive(Debug, Clone, Default)]
pub struct Condition {
    /// The free bytes of the disk with the data directory; 0 if unknown.
    pub disk_free_bytes: u64,
    /// All bytes of this disk; 0 if unknown.
    pub disk_bytes: u64,
    /// The certificates that could be read.
    pub certificates: Vec<Certificate>,
    /// The access of clients to the peer port.
    pub peer_port: PeerPort,
}
