//! The commands of `etcdutl`, which work on files without a cluster. `etcdctl snapshot` uses them too.
//!
//! | command | module | access to the files |
//! |---|---|---|
//! | `snapshot list` | [`list`] | reads the names |
//! | `snapshot status` | [`snapshot`] | reads |
//! | `snapshot verify` | [`verify`] | reads a file or an archive |
//! | `snapshot restore` | [`restore`] | creates a data directory |
//! | `snapshot salvage` | [`salvage`] | reads a data directory |
//! | `snapshot get` | [`get`] | reads |
//! | `snapshot list`, `snapshot export` | [`archive`] | reads an archive |
//! | `hashkv` | [`hashkv`] | reads |
//! | `defrag` | [`defrag`] | rewrites a data directory |
//! | `migrate` | [`migrate`] | reads a data directory, or converts one of etcd |
//! | `pki` | [`pki`] | writes certificates and settings |
//! | `restore` | [`restore_member`] | replaces the data of this [`host`]'s member |
//! | `repair` | [`repair`] | adds a file to a data directory |
//! | `undo-adoption` | [`undo_adoption`] | converts a data directory for etcd |
//!
//! Snapshot files may also be objects of an object store: their URLs are accepted beside file names ([`mod@file`]).
//!
//! Commands for data directories need the feature `state`, and with it RocksDB. They and `snapshot restore` need Linux.
//!
//! Flags, stdout, exit statuses and the text after `Error: ` are the same as in etcd's `etcdutl`. One difference:
//! commands that only read a file never change it.

// These macros panic if the reader closed the pipe. The functions in `gocli::output` do not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod archive;
#[cfg(feature = "state")]
pub mod cli;
#[cfg(target_os = "linux")]
mod console;
#[cfg(feature = "state")]
pub mod defrag;
#[cfg(feature = "state")]
mod deletion;
#[cfg(feature = "state")]
pub mod directory;
pub mod file;
pub mod get;
#[cfg(feature = "state")]
pub mod hashkv;
#[cfg(target_os = "linux")]
pub mod host;
pub mod incidents;
pub mod keys;
pub mod list;
#[cfg(feature = "state")]
pub mod migrate;
pub mod mistakes;
mod object;
#[cfg(feature = "state")]
pub mod pki;
pub mod print;
#[cfg(target_os = "linux")]
pub mod repair;
#[cfg(target_os = "linux")]
pub mod restore;
#[cfg(feature = "state")]
pub mod restore_member;
#[cfg(feature = "state")]
pub mod salvage;
pub mod snapshot;
#[cfg(feature = "state")]
pub mod undo_adoption;
pub mod verify;

pub use object::{log_retries, temporary_directory};
#[cfg(feature = "state")]
mod workspace;

use std::time::Duration;

/// The global settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The value of `--write-out`, not checked: commands without output ignore it.
    pub write_out: String,
    /// How long to wait for a file or directory that another process has locked. `None` means without limit.
    pub lock_timeout: Option<Duration>,
}

impl Default for Settings {
    /// The defaults: `simple` and ten seconds.
    fn default() -> Self {
        Self { write_out: "simple".to_owned(), lock_timeout: Some(Duration::from_secs(10)) }
    }
}

/// The error of a program without RocksDB, which cannot read this `source`.
#[cfg(not(feature = "state"))]
fn needs_etcdutl(source: &str) -> gocli::failure::Failure {
    let message = format!("this program cannot read {source}: use the same command of etcdutl");
    gocli::failure::Failure::args(message)
}
