//! The commands, one module each.

pub mod alarm;
pub mod auth;
pub mod check;
pub mod compaction;
pub mod completion;
pub mod defrag;
pub mod del;
pub mod doctor;
pub mod downgrade;
pub mod elect;
pub mod endpoint;
pub mod finish_adoption;
pub mod get;
pub mod lease;
pub mod lock;
pub mod make_mirror;
pub mod member;
pub mod move_leader;
pub mod put;
pub mod quota;
pub mod role;
pub mod snapshot;
pub mod top;
pub mod txn;
pub mod undo;
pub mod user;
pub mod watch;

use std::ffi::OsString;

use bytes::Bytes;
pub use replies::range::prefix_end;
use replies::range::range_of;

use crate::failure::{Failure, exit};

/// The bytes of an argument.
fn bytes(word: OsString) -> Bytes {
    word.into_encoded_bytes().into()
}

/// An argument as text. Replaces invalid UTF-8.
fn text(word: &OsString) -> String {
    word.to_string_lossy().into_owned()
}

/// Whether `--consistency` requests a serializable read.
fn serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(exit::BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    }
}
