//! The replicated state machine: the same log gives the same state on every member.
//!
//! The result of an entry depends on no clock, no network and no random number. [`State`] is the only writer: it applies the
//! entries of the log in order. A [`Reader`] gives read access to all other code and is cheap to clone. Its [`View`]
//! shows the keys at one revision. [`Reader::checkpoint`] copies the state of a member to files, and [`State::install`]
//! replaces the state of another member by them.
//!
//! The crate has no async code. It starts threads for two jobs in the background: one deletes the records that
//! compactions made unreachable, one removes a database that was replaced. A long list may have [`helpers`].
//!
//! ```text
//!   entries ─► State::apply ─► one RocksDB batch ─► Applied { replies, blocks }
//!                                     │
//!                       Reader::view ─┴─► View: range, lease, members, hash
//! ```
//!
//! [`Reader::image`] gives the state as the buckets of etcd's database file. [`snapshot::restore`] builds a state from
//! such a file.

mod alarm;
pub mod apply;
mod archived;
pub mod auth;
pub mod cancel;
mod checkpoint;
pub mod compressed;
mod directories;
pub mod entry;
pub mod error;
pub mod etcd_log;
pub mod event;
mod fingerprint;
pub mod hash;
pub mod helpers;
mod inspection;
mod install;
pub mod key_range;
pub mod lease;
pub mod log_version;
mod manifest;
mod members;
pub mod mvcc;
mod options;
pub mod prefix_quota;
mod quota;
mod range_hash;
mod reader;
pub mod rehearsal;
pub mod reply;
pub mod response_limit;
mod revision;
pub mod snapshot;
mod storage;
pub mod txn;
pub mod validate;
#[cfg(test)]
mod zstd_tests;

pub use apply::{Applied, Awaited, State};
pub use checkpoint::Checkpoint;
pub use entry::{Entry, EntryBody, LogId, Node};
pub use error::{Fault, Refusal};
pub use event::{Block, Event};
pub use fingerprint::{EntryHash, Fingerprint, RowSum};
pub use hash::HashKv;
pub use inspection::Inspection;
pub use install::Later;
pub use key_range::KeyRange;
pub use lease::{Lease, LeaseChange};
pub use log_version::LOG_VERSION;
pub use members::Removal;
pub use mvcc::{Query, Rows, View};
pub use options::{NoObserver, Observer, Options};
pub use range_hash::PinnedRows;
pub use reader::{Activity, Reader, Sizes};
pub use reply::{Reply, Response};
pub use revision::Revision;
pub use storage::Shortage;
pub use validate::Invalid;
