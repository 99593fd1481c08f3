//! Failed TLS handshakes, logged with etcd's message and fields.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use observe::repeats::{Repeats, without_current_time};
use tracing::{debug, warn};

/// Clients retry at once. So the same error from the same host is logged at most once within this time.
static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));

/// A connection whose handshake failed.
#[derive(Debug)]
pub struct Rejected {
    /// The host name that the client sent, or nothing.
    pub(super) server_name: String,
    /// The reason.
    pub(super) error: io::Error,
}

impl Rejected {
    /// Logs the error. `endpoint` is the name of the port: client, peer or metrics.
    pub fn log(&self, endpoint: &str, remote: Option<SocketAddr>) {
        match self.error.kind() {
            io::ErrorKind::UnexpectedEof => {
                return debug!(
                    "a client closed its connection before the TLS handshake, as health checks do"
                );
            }
            // The port logs this.
            io::ErrorKind::ConnectionAborted => return debug!(error = %self.error, "closed a connection"),
            _ => {}
        }
        let error = reason(&self.error);
        let host = remote.map(|remote| remote.ip().to_string()).unwrap_or_default();
        if LOGGED.allow(&format!("{endpoint} {host} {}", kind(&error))) {
            // Go writes "@" for the client of a Unix socket.
            let remote = remote.map_or_else(|| "@".to_owned(), |remote| remote.to_string());
            let server_name = &self.server_name;
            warn!("remote-addr" = remote, server_name, error, "rejected connection on {endpoint} endpoint");
        }
    }
}

/// An error message without names and numbers. The client chooses them, and could otherwise fill the log with new
/// messages.
fn kind(reason: &str) -> String {
    let begins = ["\"", "(", " valid for ", " for this name: "];
    let kind = begins.iter().fold(reason, |kind, begin| kind.split(begin).next().unwrap_or_default());
    without_current_time(kind)
}

/// The error message, as Go writes it.
fn reason(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(tls) => trust::describe(tls),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_create_new_kinds_of_errors() {
        let unknown = |name| format!("x509: certificate signed by unknown authority (because of {name:?})");
        let address = |address| format!("x509: certificate is valid for {address}, not 10.0.0.1");
        let host =
            |name| format!("x509: not authorized to sign for this name: DNS name {name:?} is excluded");
        for reason in [unknown, address, host] {
            assert_eq!(kind(&reason("a")), kind(&reason("b")));
        }
        assert_ne!(kind(&unknown("a")), kind(&address("a")));
        assert_ne!(kind(&unknown("a")), kind(&host("a")));
    }
}
