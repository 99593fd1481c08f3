//! Reads, writes and checks etcd's snapshot files.
//!
//! A snapshot file is a [`bbolt`] image followed by the SHA-256 of the image ([`mod@file`]).
//! The image has ten buckets; [`schema`] defines their names and the encoding of their rows.
//! [`status`] and [`hash_kv`] compute the same figures as etcd's own tools. [`verify`] checks
//! a whole file. [`directory`] makes a data directory of a file, as a restore does.
//!
//! ```text
//!   file     ┌────────┬────────┬─────────────────────────────┬─────────┐
//!            │ meta 0 │ meta 1 │ pages of the trees          │ SHA-256 │
//!            └────────┴────────┴─────────────────────────────┴─────────┘
//!            ◄──────────── image, whole pages ──────────────►◄ 32 bytes ►
//! ```
//!
//! Invariants
//!  1. The crate never writes to a file that it reads.
//!  2. Whatever a file contains, the crate does not panic or loop forever, and
//!     uses no more memory than documented.
//!  3. All calls block. The crate uses no clock, no socket and no async task.

pub mod bbolt;
mod buckets;
#[cfg(target_os = "linux")]
pub mod directory;
mod error;
pub mod file;
mod fingerprint;
pub mod hash_kv;
pub mod keys;
pub mod marker;
pub mod schema;
pub mod status;
#[cfg(test)]
mod tests;
pub mod verify;

pub use buckets::{AddRow, Buckets};
pub use error::Error;
