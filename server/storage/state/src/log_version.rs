//! The version of the log: which commands and formats a member knows. Members report it in their answers to probes.
//!
//! A member that finds an unknown command in its log stops. So a member does not propose a command while another member
//! reports an older version.

use proto::command::command::Op;

/// The newest version of the log that this build knows.
pub const LOG_VERSION: u32 = WITH_HISTORIES;
/// The version of [`OLDEST_RELEASE`].
pub const OLDEST_PEER: u32 = 10;
/// The oldest release from which a rolling upgrade works.
pub const OLDEST_RELEASE: &str = "1.0.0-rc.2";
/// The first version that opens a data directory of format 7.
pub const WITH_NEWEST_FORMAT: u32 = WITH_HISTORIES;
/// The first version that reads the objects `*.entries` of an archive, and writes its marks. It has no new command.
pub const WITH_ARCHIVE_MARKS: u32 = 11;
/// The first version with the command `Begin`. Older members refuse all calls from a log that has it.
const WITH_HISTORIES: u32 = 12;

/// The version that all members need for this command. A new command gets a new version.
pub fn log_version(op: &Op) -> u32 {
    match op {
        Op::Put(_)
        | Op::DeleteRange(_)
        | Op::Txn(_)
        | Op::Compaction(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_)
        | Op::LeaseCheckpoint(_)
        | Op::Alarm(_)
        | Op::MemberAttributes(_)
        | Op::ClusterVersion(_)
        | Op::Downgrade(_)
        | Op::Auth(_)
        | Op::Login(_)
        | Op::Archived(_)
        | Op::Quota(_)
        | Op::PrefixQuotas(_)
        | Op::Limited(_)
        | Op::EtcdEntry(_) => OLDEST_PEER,
        Op::Begin(_) => WITH_HISTORIES,
    }
}
