//! bbolt's file format, version 2: a reader that checks every number, a streaming writer, and one that appends.
//!
//! The crate `bbolt-rs` is a database that needs the whole image in memory or in a mapped file. So it cannot write a
//! snapshot to a stream.
//!
//! A file is an array of pages. The first two are meta pages; the valid one with the
//! larger transaction id counts. It refers to the root page of a B+tree whose entries
//! are the buckets. A bucket is a tree of its own. A small one is inline: a leaf page
//! inside its entry. etcd does not use nested buckets, and the reader refuses them.
//!
//! Numbers are little endian. The rules are those of bbolt 1.5.

mod ahead;
mod appender;
mod check;
mod error;
mod format;
mod node;
mod plan;
mod reader;
#[cfg(test)]
mod tests;
mod tree;
mod walk;

pub use appender::{Appender, Note, Provenance};
pub use check::PROBLEMS_MAX;
pub use error::{Damage, Error, Problem};
pub use format::{KEY_LEN_MAX, MAGIC, PAGE_SIZE, VALUE_LEN_MAX};
pub use plan::{Place, Plan, Source, Unwritable, Visitor};
pub use reader::{BUCKETS_MAX, Bucket, Database, Rows};
pub use tree::Out;
#[cfg(test)]
pub(crate) use walk::LEVELS_MAX;
