//! Starts real members, of our server and of etcd's, and sends them requests.
//!
//! A [`Member`] is a server process with free ports and a directory of its own. It is killed when its test ends. A
//! [`Cluster`] has several members, and optionally a [`Network`] between them that injects faults. The tests are in
//! `it/`, one file for each subject.
//!
//! | variable | meaning |
//! |---|---|
//! | `ETCD_BIN`, `ETCDCTL_BIN`, `ETCDUTL_BIN` | our programs; cargo builds the missing ones |
//! | `REAL_ETCD_BIN` | etcd's own server; without it, comparisons with etcd print `SKIPPED` |
//! | `S3_SERVER_BIN` | the program `moto_server`; without it, tests of object stores print `SKIPPED` |
//! | `SEAWEEDFS_BIN` | the program `weed`; without it, the test with a real S3 server prints `SKIPPED` |
//! | `AZURITE_BIN` | the program `azurite-blob`, for the ignored tests that `tests/run buckets` runs |

mod azurite;
mod breaking;
pub mod bucket;
mod caller;
mod client;
mod cluster;
mod disk;
mod faulty;
pub mod files;
mod http;
mod member;
mod network;
mod ports;
mod program;
mod s3;
mod seaweed;
mod tls;
pub mod unruly;

use std::io::Write;

pub use azurite::Azurite;
pub use breaking::BreakingLink;
pub use caller::Caller;
pub use client::Client;
pub use cluster::{Cluster, Environments, Shape, eventually};
pub use disk::Disk;
pub use faulty::{Fault, FaultyProxy};
pub use http::{http, http_with};
pub use member::{Member, Options};
pub use network::{LinkFaults, Network};
pub use ports::free_port;
pub use program::{Program, as_our_release};
pub use s3::S3;
pub use seaweed::Seaweed;
pub use tls::{Authority, KeyPair};

/// Reports that a test, or a part of it, did not run, and why. Otherwise a skipped test looks like a successful one.
pub fn skipped(what: &str, why: &str) {
    // Writes to stderr directly, because cargo hides the output of `eprintln!` when a test passes.
    let text = format!("SKIPPED {what}: {why}\n");
    std::io::stderr().write_all(text.as_bytes()).expect("stderr can be written to");
}
