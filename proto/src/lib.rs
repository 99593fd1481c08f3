//! The protobuf messages: etcd's client API, the commands in the Raft log, and
//! the messages between members.
//!
//! Fields of the type `bytes` are [`bytes::Bytes`]: slices of the buffer from which
//! they were decoded.

#![allow(missing_docs, reason = "generated from the schema, which describes each message")]
#![allow(clippy::all, reason = "generated")]

pub mod codec;
pub mod refusal;
pub mod schema;

/// Records and events of the revisioned key space.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Users, roles and permissions.
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// The v3 client API.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// The lock service.
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// The election service.
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// Leases, as in a snapshot file.
pub mod leasepb {
    tonic::include_proto!("leasepb");
}

/// The messages between etcd's members, and their log entries.
pub mod raftpb {
    tonic::include_proto!("raftpb");
}

/// Commands in the Raft log.
pub mod command {
    tonic::include_proto!("command");
}

impl From<command::command::Op> for command::Command {
    fn from(op: command::command::Op) -> Self {
        Self { op: Some(op), ..Self::default() }
    }
}

/// The services that only Quorate has: the load of a member, and the storage quota.
pub mod insight {
    tonic::include_proto!("quorate");

    /// The path of a member's [`SelfReport`] on the client port.
    pub const REPORT_PATH: &str = "/quorate/report";
    /// A member that starts answers only connections whose first bytes contain this text. With TLS, the client offers it as an
    /// application protocol.
    pub const REPORT_MARK: &[u8] = b"quorate/report";

    /// The end of a refusal of `FinishAdoption` after which the client calls again.
    pub const STILL_COMPARING: &str = "the members still compare their data: repeat the command";
}

/// The messages between members.
pub mod peer {
    tonic::include_proto!("peer");

    /// The largest message between members, in bytes.
    pub const MESSAGE_BYTES_MAX: usize = 64 << 20;

    /// The id of the lease that keeps a member with this name from joining by itself. `etcdctl member keep` grants it, and
    /// `--auto-membership` waits for its end. It is the name's FNV-1a hash.
    pub fn hold_lease(name: &str) -> i64 {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        (name.bytes().fold(0xcbf2_9ce4_8422_2325, mix) >> 1).cast_signed() | 1
    }
}

/// The messages of the background check of the stored data.
pub mod data_check {
    tonic::include_proto!("data_check");
}

/// The gRPC health service.
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// Traces for a collector of OpenTelemetry.
pub mod otlp {
    tonic::include_proto!("opentelemetry.proto.collector.trace.v1");
}

/// Profiles for `go tool pprof`.
pub mod pprof {
    tonic::include_proto!("perftools.profiles");
}
