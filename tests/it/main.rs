//! Starts real members and tests them with requests.

mod addresses;
mod admission;
mod adoption;
mod advisories;
mod archive;
mod assertions;
mod auth;
mod bad_input;
mod basics;
mod calls;
mod cluster;
mod completion;
mod crash;
mod damage;
mod database_file;
mod decode;
mod descriptors;
mod differential;
mod directory;
mod disk_full;
mod distributions;
mod dns;
mod docs;
mod doctor;
mod downgrade;
mod election;
mod flags;
mod floods;
mod habits;
mod http;
mod insight;
mod json;
mod lease;
mod local_cluster;
mod lock;
mod log_phrases;
mod log_reader;
mod mixed;
mod mutant;
mod packaging;
mod profiles;
mod proxy;
mod quota;
mod raw;
mod replay;
mod response_limit;
mod script;
mod snapshot;
mod square;
mod stages;
mod starting;
mod stuck_client;
mod tls;
mod traces;
mod transport;
mod ui;
mod undecoded;
mod undo;
mod unread;
mod unruly;
mod upgrade;
mod watch;

use tests::Program;

/// The server under test: ours, or etcd's if `TEST_THE_TESTS` is set, which checks the tests themselves.
fn program() -> Program {
    match std::env::var_os("TEST_THE_TESTS") {
        Some(_) => Program::etcd().expect("TEST_THE_TESTS needs REAL_ETCD_BIN"),
        None => Program::ours(),
    }
}
