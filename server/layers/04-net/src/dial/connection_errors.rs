//! The reasons why peers cannot be reached. The texts name the cause and, if possible, the next step.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::{CertificateError, Error};
use tonic::{Code, Status};

/// The error with which a member refuses calls from another cluster. Start scripts wait for this text of etcd.
pub const OTHER_CLUSTER: &str = "cluster ID mismatch";
/// The refusal of a call for another member begins with this text.
pub const OTHER_MEMBER: &str = "this is member";
/// The refusal of a call from another history begins with this text.
pub const OTHER_HISTORY: &str = "it belongs to another history";
/// Release 1.0.0-rc.2 refuses the calls of a later history with this text.
const WITHOUT_CLAIMS: &str = "a peer must send the header quorate-to";
/// In tonic's error for a response that is not gRPC, the HTTP status follows this text.
const HTTP_STATUS: &str = "mapped from HTTP status code ";
/// The first bytes of a TLS alert and of an HTTP/1.1 response. No HTTP/2 connection begins with them.
const TLS_ALERT: &[u8] = &[21, 3];
const HTTP1: &[u8] = b"HTTP/1";

/// The last errors of each URL. Clones share the map.
#[derive(Clone, Debug, Default)]
pub struct ConnectionErrors(Arc<Mutex<BTreeMap<String, Obstacle>>>);

#[derive(Debug, Default)]
struct Obstacle {
    /// When and why the last connection failed, or ended before the peer sent anything.
    connection: Option<(Instant, String)>,
    /// The reason why the last probe failed.
    answer: Option<String>,
    /// True if another server than the member has answered the last probe.
    is_stranger: bool,
    /// True if the host has refused the last connection.
    is_refused: bool,
}

impl ConnectionErrors {
    /// Stores the reason why the connection to this URL failed.
    pub fn set_connection_error(&self, url: &str, reason: String, is_refused: bool) {
        let mut connection_errors = self.0.lock();
        let obstacle = connection_errors.entry(url.to_owned()).or_default();
        obstacle.connection = Some((Instant::now(), reason));
        obstacle.is_refused = is_refused;
    }

    /// Returns true if the host has refused the last connection to this URL.
    pub fn is_refused(&self, url: &str) -> bool {
        self.0.lock().get(url).is_some_and(|obstacle| obstacle.connection.is_some() && obstacle.is_refused)
    }

    /// The reason of the last failed connection, if it is not older than `age`.
    pub fn recent_connection_error(&self, url: &str, age: Duration) -> Option<String> {
        let connection_errors = self.0.lock();
        let (when, reason) = connection_errors.get(url)?.connection.as_ref()?;
        (when.elapsed() < age).then(|| reason.clone())
    }

    /// The reason of the last connection, if it has failed or reached the wrong server.
    pub fn dial_error(&self, url: &str) -> Option<String> {
        let connection_errors = self.0.lock();
        let obstacle = connection_errors.get(url)?;
        match &obstacle.connection {
            Some((_, reason)) => Some(reason.clone()),
            None => obstacle.answer.clone().filter(|_| obstacle.is_stranger),
        }
    }

    /// Checks the first bytes of a connection, or its error, and stores or clears the reason. `http2` says whether the
    /// connection is for HTTP/2. Returns true if the connection works.
    pub fn first_read(&self, url: &str, http2: bool, first: Result<&[u8], &io::Error>) -> bool {
        let reason = match first {
            Err(error) => describe_connection_error(error),
            Ok([]) => "it closed the connection at once".to_owned(),
            Ok(bytes) if http2 && bytes.starts_with(TLS_ALERT) => {
                "it speaks TLS, and its URL begins with http://".to_owned()
            }
            Ok(bytes) if http2 && bytes.starts_with(HTTP1) => {
                "it speaks HTTP/1.1, so this URL is not the peer port of a member, or that member runs etcd. If kubeadm \
                 has started etcd by mistake, give it Quorate's image. To join etcd, this member needs --adopt-reversibly at \
                 its first start, also after a restore"
                    .to_owned()
            }
            Ok(_) => {
                if let Some(obstacle) = self.0.lock().get_mut(url) {
                    obstacle.connection = None;
                }
                return true;
            }
        };
        self.set_connection_error(url, reason, false);
        false
    }

    /// Stores the result of a probe.
    pub fn probed(&self, url: &str, answer: Result<(), &Status>) {
        let mut connection_errors = self.0.lock();
        match answer {
            Ok(()) => drop(connection_errors.remove(url)),
            Err(status) => {
                let obstacle = connection_errors.entry(url.to_owned()).or_default();
                obstacle.answer = Some(describe_refusal(status));
                obstacle.is_stranger =
                    matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented)
                        || status.message().contains(HTTP_STATUS);
            }
        }
    }

    /// The first of these URLs that cannot be reached, and the reason.
    pub fn of<'a>(&self, urls: &'a [String]) -> Option<(&'a str, String)> {
        let connection_errors = self.0.lock();
        urls.iter().find_map(|url| {
            let obstacle = connection_errors.get(url)?;
            let connection = obstacle.connection.as_ref().map(|(_, reason)| reason);
            Some((url.as_str(), connection.or(obstacle.answer.as_ref())?.clone()))
        })
    }
}

/// Describes the error of a connection.
pub fn describe_connection_error(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(why)) => describe_certificate_error(why),
        Some(alert @ Error::AlertReceived(_)) => {
            format!("it refuses this member ({}); its log says why", trust::describe(alert))
        }
        Some(Error::InvalidMessage(_)) => {
            "it does not speak TLS, and its URL begins with https://".to_owned()
        }
        Some(other) => trust::describe(other),
        None if error.kind() == io::ErrorKind::TimedOut => {
            "no answer: the host is off or too busy, its process hangs, or a firewall drops packets"
                .to_owned()
        }
        None => {
            let text = error.to_string();
            let text = text.split(" (os error ").next().unwrap_or_default();
            // Go's libraries, and so etcd's logs, begin such texts with a small letter.
            let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
            first.to_lowercase() + rest
        }
    }
}

/// Describes the reason why this member refuses a peer's certificate.
fn describe_certificate_error(why: &CertificateError) -> String {
    let text = trust::describe_certificate(why);
    match why {
        CertificateError::UnknownIssuer => {
            format!("its certificate is refused: {text}; --peer-trusted-ca-file must contain its issuer")
        }
        CertificateError::Other(_) => format!("its certificate is refused: {text}"),
        _ => format!("its {text}"),
    }
}

/// Describes the reason why a probe failed.
fn describe_refusal(status: &Status) -> String {
    let message = status.message();
    match status.code() {
        Code::FailedPrecondition if message == OTHER_CLUSTER => {
            "it belongs to another cluster (cluster ID mismatch); compare --initial-cluster and --initial-cluster-token, \
             and look for a data directory from before a restore"
                .to_owned()
        }
        Code::FailedPrecondition if message.starts_with(OTHER_HISTORY) => message.to_owned(),
        Code::Unauthenticated if message == WITHOUT_CLAIMS => {
            "it runs 1.0.0-rc.2, which cannot join a cluster that a later release has founded, restored or forced: replace it by a \
             member of this release"
                .to_owned()
        }
        Code::FailedPrecondition => {
            format!("another member answers at this URL ({message}); check the URL, and that member's data directory, or whether one of the two hosts has missed a restore")
        }
        Code::Unimplemented => "this URL is not the peer port of a member".to_owned(),
        _ if let Some((_, http_status)) = message.split_once(HTTP_STATUS) => {
            format!("another server, such as a proxy, answers at this URL with the HTTP status {http_status}")
        }
        // hyper's error for a call whose connection ended.
        _ if message == "operation was canceled" => "the connection ended before an answer came".to_owned(),
        _ => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rustls::AlertDescription;

    use super::*;

    /// The log must describe the problem with the peer, not only contain the library's error.
    #[test]
    fn reasons_are_in_plain_words() {
        let tls = |error| io::Error::new(io::ErrorKind::InvalidData, error);
        let not_valid = CertificateError::NotValidForNameContext {
            expected: "127.0.0.1".try_into().unwrap(),
            presented: vec!["10.0.0.1".to_owned()],
        };
        for (error, reason) in [
            (io::Error::from_raw_os_error(111), "connection refused"),
            (
                io::Error::from_raw_os_error(110),
                "no answer: the host is off or too busy, its process hangs, or a firewall drops packets",
            ),
            (
                tls(Error::InvalidCertificate(not_valid)),
                "its certificate is valid for 10.0.0.1, not 127.0.0.1",
            ),
            (
                tls(Error::AlertReceived(AlertDescription::BadCertificate)),
                "it refuses this member (remote error: tls: bad certificate); its log says why",
            ),
        ] {
            assert_eq!(describe_connection_error(&error), reason);
        }
    }

    #[test]
    fn a_working_connection_clears_the_reason() {
        let connection_errors = ConnectionErrors::default();
        let urls = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        assert_eq!(connection_errors.of(&urls), None);
        connection_errors.first_read(&urls[1], true, Ok(b"\x15\x03\x03"));
        let reason = "it speaks TLS, and its URL begins with http://".to_owned();
        assert_eq!(connection_errors.of(&urls), Some((urls[1].as_str(), reason.clone())));
        assert_eq!(
            connection_errors.recent_connection_error(&urls[1], Duration::from_secs(60)),
            Some(reason)
        );
        connection_errors.first_read(&urls[1], true, Ok(b"\0\0\x06\x04"));
        assert_eq!(connection_errors.of(&urls), None);
        connection_errors.probed(&urls[1], Err(&Status::unavailable("the member is starting")));
        assert_eq!(
            connection_errors.of(&urls),
            Some((urls[1].as_str(), "the member is starting".to_owned()))
        );
        connection_errors.probed(&urls[1], Ok(()));
        assert_eq!(connection_errors.of(&urls), None);
    }
}
