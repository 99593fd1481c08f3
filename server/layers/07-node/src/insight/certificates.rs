//! The certificates that clients present.
//!
//! A certificate counts while a connection uses it. It also counts for a day afterwards, because a daily job connects only
//! briefly. That ends when a client connects with a later certificate of the same name, which is its renewal.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::insight::Certificate;

/// The number of remembered certificates. Those that end first stay.
const KEPT_MAX: usize = 256;
/// The number of reported certificates.
const REPORTED_MAX: usize = 16;
/// A day, and an hour for a job that starts late.
const REMEMBERED: Duration = Duration::from_secs(25 * 3600);

/// The certificates of recent clients, by their end and their name.
#[derive(Default)]
pub struct ClientCertificates(Mutex<BTreeMap<(i64, String), Seen>>);

struct Seen {
    begin: i64,
    address: Option<IpAddr>,
    /// The start of the last connection.
    at: Instant,
    /// Each open connection has a clone.
    connections: Arc<()>,
    is_renewed: bool,
}

/// Keeps a certificate in the list while its connection is open.
pub struct InUse {
    _connection: Arc<()>,
}

impl ClientCertificates {
    /// Records the certificate of a new connection. `validity` has its first and its last second, since 1970.
    pub fn presented(&self, name: &str, (begin, end): (i64, i64), address: Option<IpAddr>) -> InUse {
        let mut all = self.0.lock();
        for (_, earlier) in all.range_mut(..(end, String::new())).filter(|((_, other), _)| other == name) {
            earlier.is_renewed = true;
        }
        let key = (end, name.to_owned());
        let connections = all.get(&key).map_or_else(Arc::default, |seen| Arc::clone(&seen.connections));
        let in_use = InUse { _connection: Arc::clone(&connections) };
        all.insert(key, Seen { begin, address, at: Instant::now(), connections, is_renewed: false });
        if all.len() > KEPT_MAX {
            all.pop_last();
        }
        in_use
    }

    /// The certificates that end first.
    pub fn first_to_end(&self) -> Vec<Certificate> {
        self.first_to_end_at(Instant::now())
    }

    fn first_to_end_at(&self, now: Instant) -> Vec<Certificate> {
        let mut all = self.0.lock();
        all.retain(|_, seen| {
            Arc::strong_count(&seen.connections) > 1 || !seen.is_renewed && now - seen.at < REMEMBERED
        });
        let certificate = |((end, name), seen): (&(i64, String), &Seen)| Certificate {
            r#use: name.clone(),
            begin_unix_seconds: seen.begin,
            end_unix_seconds: *end,
            address: seen.address.map(|address| address.to_string()).unwrap_or_default(),
            ..Certificate::default()
        };
        all.iter().take(REPORTED_MAX).map(certificate).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_counts_until_it_is_renewed_and_unused() {
        let all = ClientCertificates::default();
        let ends = |later| -> Vec<i64> {
            all.first_to_end_at(Instant::now() + later).iter().map(|it| it.end_unix_seconds).collect()
        };
        let old = all.presented("app", (0, 10), None);
        drop(all.presented("job", (0, 15), None));
        let _new = all.presented("app", (0, 20), None);
        assert_eq!(ends(Duration::ZERO), [10, 15, 20], "one host of the application still uses the old one");
        drop(old);
        assert_eq!(ends(Duration::ZERO), [15, 20]);
        assert_eq!(ends(REMEMBERED), [20]);
    }

    #[test]
    fn many_certificates_do_not_displace_the_one_that_ends_first() {
        let all = ClientCertificates::default();
        for end in 1..1000 {
            all.presented(&end.to_string(), (0, end), None);
        }
        let reported = all.first_to_end();
        assert_eq!((all.0.lock().len(), reported.len()), (KEPT_MAX, REPORTED_MAX));
        assert_eq!(reported[0].end_unix_seconds, 1);
    }
}
