//! The version of the log: which commands a member knows.
//!
//! A member that finds an unknown command in its log stops. So a member does not propose a command while another member
//! reports an older version.

use proto::command::command::Op;

/// The newest version of the log that this build knows.
pub const LOG_VERSION: u32 = WITH_ARCHIVE_MARKS;
/// The first version with users, roles and logins.
pub const WITH_AUTH: u32 = 1;
/// The first version with the progress of the archive.
pub const WITH_ARCHIVE: u32 = 2;
/// The first version with a storage quota of the cluster.
pub const WITH_QUOTA: u32 = 3;
/// The first version that follows `Command.checks_whole_answer`. Older versions ignore the field.
pub const WITH_WHOLE_ANSWER: u32 = 4;
/// The first version with limits for prefixes.
pub const WITH_PREFIX_QUOTAS: u32 = 5;
/// The first version with entries of etcd's log. No member proposes them.
pub const WITH_ETCD_ENTRIES: u32 = 6;
/// The first version with [compressed](crate::compressed) commands.
pub const WITH_COMPRESSION: u32 = 7;
/// The first version that reads a state with [Zstandard](crate::zstd). It has no new command.
pub const WITH_ZSTD: u32 = 8;
/// The first version with an [alignment](crate::etcd_log::alignment) among etcd's entries.
pub const WITH_ALIGNMENT: u32 = 9;
/// The first version that opens a data directory of format 6. It has no new command.
pub const WITH_FORMAT_6: u32 = 10;
/// The first version that reads the objects `*.entries` of an archive, and writes its marks. It has no new command.
pub const WITH_ARCHIVE_MARKS: u32 = 11;

/// The first version of the log that has this command. A new command gets a new version.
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
        | Op::Downgrade(_) => 0,
        Op::Auth(_) | Op::Login(_) => WITH_AUTH,
        Op::Archived(_) => WITH_ARCHIVE,
        Op::Quota(_) => WITH_QUOTA,
        Op::PrefixQuotas(_) | Op::Limited(_) => WITH_PREFIX_QUOTAS,
        Op::EtcdEntry(_) => WITH_ETCD_ENTRIES,
    }
}
