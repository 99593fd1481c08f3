//! The settings of the cluster under test.

use tests::Program;

use crate::disk::NameSync;

/// The settings of a cluster.
#[derive(Debug, Clone)]
pub struct Shape {
    /// The server to run.
    pub program: Program,
    /// The number of members: usually 1, 3 or 5.
    pub members: usize,
    /// The server of one more member, which stays a learner and serves clients.
    pub learner: Option<Program>,
    /// The server that replaces some members of etcd.
    pub mixed: Option<Program>,
    /// The seed for packet loss, delays and reordering.
    pub seed: u64,
    /// Additional flags for every member.
    pub args: Vec<String>,
    /// Environment variables for every member.
    pub env: Vec<(String, String)>,
    /// `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// `--election-timeout`.
    pub election_ms: u64,
    /// Whether members use the loopback interface even if namespaces are available.
    pub loopback: bool,
    /// If set, each member has a disk that can lose unsynced data; the value tells when file names are durable.
    pub disks: Option<NameSync>,
    /// Whether each member has its own clock.
    pub clocks: bool,
    /// The most files that a member may have open; by default the limit of this process.
    pub open_files: Option<u64>,
    /// Whether clients need a certificate. `Cluster::client` has one of the user `root`: so it still has all rights
    /// when a test enables authentication.
    pub certificates: bool,
}

impl Shape {
    /// A cluster of this program and size, with etcd's default settings.
    pub fn new(program: Program, members: usize) -> Shape {
        Shape {
            program,
            members,
            learner: None,
            mixed: None,
            seed: 0,
            args: Vec::new(),
            env: Vec::new(),
            heartbeat_ms: 100,
            election_ms: 1000,
            loopback: false,
            disks: None,
            clocks: false,
            open_files: None,
            certificates: false,
        }
    }
}
