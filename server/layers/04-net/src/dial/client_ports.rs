//! Connections to the client ports of a cluster: that of the discovery service, or that behind a proxy.

use std::time::Duration;

use config::flags::Flags;
use datadir::url::Url;

use super::Dialer;
use crate::tls::{ClientTls, Connector};

/// The settings of the connections.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The certificates.
    pub tls: ClientTls,
    /// The time limit for connecting.
    pub dial_timeout: Duration,
    /// The time between two pings while a call is open.
    pub ping_interval: Duration,
    /// The time limit for the answer to a ping.
    pub ping_timeout: Duration,
}

impl Settings {
    /// These certificates, with the time limits of etcd's client.
    pub fn new(tls: ClientTls) -> Self {
        Self {
            tls,
            dial_timeout: Duration::from_secs(2),
            ping_interval: Duration::from_secs(2),
            ping_timeout: Duration::from_secs(6),
        }
    }

    /// The settings of the flags `--discovery-*`.
    pub fn for_discovery(flags: &Flags) -> Self {
        Self {
            tls: ClientTls {
                certificate: flags.discovery_cert.clone(),
                key: flags.discovery_key.clone(),
                ca: flags.discovery_cacert.clone(),
                skips_verification: flags.discovery_insecure_skip_tls_verify,
                is_required: !flags.discovery_insecure_transport,
            },
            dial_timeout: flags.discovery_dial_timeout.get(),
            ping_interval: flags.discovery_keepalive_time.get(),
            ping_timeout: flags.discovery_keepalive_timeout.get(),
        }
    }
}

/// Connects to the members of one cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Opens the connections.
    pub dialer: Dialer,
    secure: bool,
}

impl Cluster {
    /// A cluster with this endpoint. The scheme of the endpoint decides whether all connections use TLS.
    ///
    /// # Errors
    /// When a certificate file cannot be read, or the settings contradict each other.
    pub fn new(settings: &Settings, endpoint: &str) -> Result<Cluster, String> {
        let tls = Connector::for_client_ports(&settings.tls)?;
        let secure = uses_tls(endpoint, tls.is_some());
        let tls = match tls {
            None if secure => Some(Connector::with_system_roots().map_err(|error| format!("{error:#}"))?),
            tls => tls,
        };
        Ok(Cluster { dialer: Dialer::for_client_ports(settings, tls), secure })
    }

    /// Converts an endpoint, with or without a scheme, to a URL.
    ///
    /// # Errors
    /// When the endpoint has no port, or is no address at all.
    pub fn url(&self, endpoint: &str) -> Result<Url, String> {
        url(endpoint, self.secure)
    }
}

/// Whether connections use TLS. If the scheme is missing or `unix`, they use TLS when TLS is configured.
fn uses_tls(endpoint: &str, has_tls: bool) -> bool {
    match endpoint.split_once(':') {
        Some(("https" | "unixs", _)) => true,
        Some(("http", _)) => false,
        _ => has_tls,
    }
}

fn url(endpoint: &str, secure: bool) -> Result<Url, String> {
    let endpoint = endpoint.trim();
    let (unix, rest) = match (endpoint.split_once("://"), endpoint.split_once(':')) {
        (Some(("http" | "https", rest)), _) => (false, rest),
        (Some(("unix" | "unixs", rest)), _) | (None, Some(("unix" | "unixs", rest))) => (true, rest),
        _ => (false, endpoint),
    };
    let scheme = match (unix, secure) {
        (false, false) => "http",
        (false, true) => "https",
        (true, false) => "unix",
        (true, true) => "unixs",
    };
    Url::parse(&format!("{scheme}://{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_endpoint_decides_about_tls() {
        for (endpoint, without_tls, with_tls) in [
            ("http://a:1", "http://a:1", "http://a:1"),
            ("https://a:1", "https://a:1", "https://a:1"),
            ("a:1", "http://a:1", "https://a:1"),
            ("localhost:1", "http://localhost:1", "https://localhost:1"),
            ("unix:///s", "unix:///s", "unixs:///s"),
            ("unix:s", "unix://s", "unixs://s"),
            ("unixs:///s", "unixs:///s", "unixs:///s"),
        ] {
            let with = |tls| url(endpoint, uses_tls(endpoint, tls)).unwrap().to_string();
            assert_eq!((with(false).as_str(), with(true).as_str()), (without_tls, with_tls), "{endpoint}");
        }
        assert_eq!(url("https://b:1", uses_tls("http://a:1", true)).unwrap().as_str(), "http://b:1");
        assert_eq!(
            url("a", false).unwrap_err(),
            "URL address does not have the form \"host:port\": http://a"
        );
    }
}
