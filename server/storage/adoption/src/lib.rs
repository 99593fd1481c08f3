//! Converts a directory of etcd's format to the data directory of a member: one that `etcdutl snapshot restore` made,
//! or one on which etcd has run. It uses no network.
//!
//! ```text
//!   member/snap/db   ─► state ─┐
//!   member/wal/*.wal ─► log   ─┴─► moved to their places (`DataDir::take_over`)
//! ```
//!
//! The database is read once, row by row. If a row is invalid, the conversion fails, and
//! the restored files stay unchanged. If the process is killed, the next one continues.
//!
//! [`adopt_offline`] and [`check()`] are the commands of `etcdutl migrate`. A member that starts calls [`convert()`]
//! itself, after it has agreed with the other members on the one that continues the cluster.
//!
//! In a cluster that goes on, [`replace()`] keeps the member's place in Raft, and [`undo()`] gives it back to etcd.

mod check;
mod convert;
pub mod entries;
mod first_log;
mod permissions;
mod replace;
mod requests;
mod rows;
mod undo;

use snapshot::schema::Member;

pub use check::{Outlook, check};
pub use convert::{Standing, V2Keys, adopt_offline, convert, identity};
pub use replace::{has_users_enabled, replace};
pub use requests::accused;
pub use undo::undo;

/// The member's name, or its id if it has never started.
pub fn member_name(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.escape_debug().to_string() }
}
