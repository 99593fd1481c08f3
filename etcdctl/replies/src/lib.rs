//! Prints replies in the five formats of `--write-out`, for `etcdctl` and `etcdutl`.
//!
//! Stdout has only the result, with the same bytes as from etcd's tool. Everything else goes to stderr.

// These macros panic if the reader closed the pipe. The functions in `gocli::output` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod decode;
mod fields;
mod json;
mod protobuf;
pub mod range;
pub mod selection;
mod simple;
mod table;

use gocli::output::line;
pub use gocli::output::{Format, eprint_line, print_line, write};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use gocli::failure::{Failure, exit};

/// The health of one endpoint.
#[derive(Debug)]
pub struct Health {
    /// The endpoint as given by the user.
    pub endpoint: String,
    /// Whether the member answered a linearizable read and has no alarm.
    pub healthy: bool,
    /// How long the read took, as text. Empty if none was sent.
    pub took: String,
    /// Why the member is unhealthy. Empty if it is healthy.
    pub error: String,
}

/// The result of a command.
#[derive(Debug)]
pub enum Reply<'a> {
    /// Keys and values.
    Get(&'a pb::RangeResponse),
    /// A key was put.
    Put(&'a pb::PutResponse),
    /// Keys were deleted.
    Delete(&'a pb::DeleteRangeResponse),
    /// A transaction ran.
    Txn(&'a pb::TxnResponse),
    /// Events, progress, or the end of a watch.
    Watch(&'a pb::WatchResponse),
    /// A lease was granted.
    Grant(&'a pb::LeaseGrantResponse),
    /// The lease with this id was revoked.
    Revoke(i64, &'a pb::LeaseRevokeResponse),
    /// A lease was renewed.
    KeepAlive(&'a pb::LeaseKeepAliveResponse),
    /// The remaining time of a lease.
    TimeToLive {
        /// The response.
        reply: &'a pb::LeaseTimeToLiveResponse,
        /// True: the request also asked for the attached keys.
        keys: bool,
    },
    /// All leases.
    Leases(&'a pb::LeaseLeasesResponse),
    /// A member was added.
    MemberAdd(&'a pb::MemberAddResponse),
    /// The member with this id was removed.
    MemberRemove(u64, &'a pb::MemberRemoveResponse),
    /// The member with this id has new peer URLs.
    MemberUpdate(u64, &'a pb::MemberUpdateResponse),
    /// The learner with this id became a voter.
    MemberPromote(u64, &'a pb::MemberPromoteResponse),
    /// All members.
    MemberList(&'a pb::MemberListResponse),
    /// The first member transferred the leadership to the second.
    MoveLeader(u64, u64, &'a pb::MoveLeaderResponse),
    /// A downgrade was validated, enabled or cancelled.
    Downgrade(DowngradeAction, &'a pb::DowngradeResponse),
    /// The health of each endpoint.
    Health(&'a [Health]),
    /// The status of each endpoint.
    Status(&'a [(String, pb::StatusResponse)]),
    /// The hash of the key history of each endpoint.
    HashKv(&'a [(String, pb::HashKvResponse)]),
    /// A change succeeded. Has the message for the format `simple`.
    Done(&'a str, Option<pb::ResponseHeader>),
    /// Whether authentication is enabled.
    AuthStatus(&'a pb::AuthStatusResponse),
    /// The permissions of the role with this name.
    RoleGet(&'a str, &'a pb::AuthRoleGetResponse),
    /// All roles.
    RoleList(&'a pb::AuthRoleListResponse),
    /// The roles of the user with this name.
    UserGet(&'a str, &'a pb::AuthUserGetResponse),
    /// All users.
    UserList(&'a pb::AuthUserListResponse),
    /// The active or the disarmed alarms.
    Alarm(&'a pb::AlarmResponse),
}

/// The format does not support this reply.
#[derive(Debug)]
pub(crate) struct Unsupported;

/// Prints replies in the chosen format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    /// The value of `--write-out`.
    pub format: Format,
    /// Whether byte strings and ids are printed in hexadecimal.
    pub hex: bool,
    /// Whether `get` prints only the values.
    pub value_only: bool,
}

impl Printer {
    /// Prints one reply to stdout.
    pub fn print(&self, reply: &Reply<'_>) -> Result<(), Failure> {
        let mut out = Vec::new();
        let rendered = match self.format {
            Format::Simple => simple::render(&mut out, reply, self.hex, self.value_only),
            Format::Fields => fields::render(&mut out, reply, self.hex),
            Format::Json => json::render(&mut out, reply, self.hex),
            Format::Protobuf => protobuf::render(&mut out, reply),
            Format::Table => table::render(&mut out, reply),
        };
        match rendered {
            Ok(()) => write(&out),
            Err(Unsupported) => {
                let message = format!("{} not supported as output format", self.format.name());
                Err(Failure::new(exit::BAD_FEATURE, message))
            }
        }
    }
}
