//! The ten buckets of an etcd database, and their rows as typed values.
//!
//! Rows are encoded exactly as etcd 3.7 encodes them, so that hashes agree, and
//! decoded by etcd's rules. Code that needs no field of a `mvccpb.KeyValue` copies
//! its bytes unchanged.

mod auth;
mod cluster;
mod complete;
mod json;
mod key;
mod meta;
#[cfg(test)]
mod tests;

use std::fmt;

pub use auth::{AUTH_ENABLED, AUTH_REVISION, Permission, Role, User, UserOptions};
pub use cluster::{
    Alarm, CLUSTER_VERSION, DOWNGRADE, Downgrade, Lease, MEMBER_REMOVED, Member, Version, lease_id,
    lease_key, member_id, member_key,
};
pub use complete::Complete;
pub use key::{KeyValue, RevisionBytes, RevisionKey};
pub(crate) use meta::bucket;
pub use meta::{
    CONF_STATE, CONSISTENT_INDEX, ConfState, FINISHED_COMPACT_REV, Meta, QUOTA, SCHEDULED_COMPACT_REV,
    STORAGE_VERSION, TERM, revision_from_bytes, revision_to_bytes,
};

/// The buckets of an etcd 3.7 database, ascending by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bucket {
    /// The active alarms. Key: [`Alarm`], without a value.
    Alarm,
    /// The rows [`AUTH_ENABLED`] and [`AUTH_REVISION`].
    Auth,
    /// Key: the name of a role. Value: [`Role`].
    AuthRoles,
    /// Key: the name of a user. Value: [`User`].
    AuthUsers,
    /// The rows [`CLUSTER_VERSION`] and [`DOWNGRADE`].
    Cluster,
    /// The history of all keys. Key: [`RevisionKey`]. Value: [`KeyValue`].
    Key,
    /// Key: [`lease_key`]. Value: [`Lease`].
    Lease,
    /// Key: [`member_key`]. Value: [`Member`].
    Members,
    /// Key: [`member_key`]. Value: [`MEMBER_REMOVED`].
    MembersRemoved,
    /// The rows of [`Meta`].
    Meta,
}

impl Bucket {
    /// All buckets, ascending by name.
    pub const ALL: [Self; 10] = [
        Self::Alarm,
        Self::Auth,
        Self::AuthRoles,
        Self::AuthUsers,
        Self::Cluster,
        Self::Key,
        Self::Lease,
        Self::Members,
        Self::MembersRemoved,
        Self::Meta,
    ];

    /// Its name in the file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alarm => "alarm",
            Self::Auth => "auth",
            Self::AuthRoles => "authRoles",
            Self::AuthUsers => "authUsers",
            Self::Cluster => "cluster",
            Self::Key => "key",
            Self::Lease => "lease",
            Self::Members => "members",
            Self::MembersRemoved => "members_removed",
            Self::Meta => "meta",
        }
    }

    /// The bucket of this name.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|bucket| bucket.name().as_bytes() == name)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A row is malformed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Malformed {
    /// A key or value has the wrong length.
    #[error("{what} of {len} bytes: wrong length")]
    Length {
        /// The name of the key or value.
        what: &'static str,
        /// Its length in bytes.
        len: usize,
    },
    /// The bytes are not a revision key.
    #[error("not a revision key")]
    RevisionKey,
    /// A protobuf message cannot be decoded.
    #[error("{message}: {detail}")]
    Protobuf {
        /// The type of the message.
        message: &'static str,
        /// The decoder's error.
        detail: String,
    },
    /// A JSON text cannot be decoded.
    #[error("{what}: {detail}")]
    Json {
        /// The name of the text.
        what: &'static str,
        /// The decoder's error.
        detail: String,
    },
    /// A text has the wrong form.
    #[error("{text:?} is not a valid {what}")]
    Text {
        /// The expected kind of text.
        what: &'static str,
        /// The text. Invalid UTF-8 is replaced.
        text: String,
    },
}
