//! URLs in the forms that etcd accepts: `http(s)://host:port` or `unix(s)://path`.
//!
//! The crate `url` rewrites a URL: it adds a slash and drops a default port. But a member's id is a hash of its URLs as
//! they were written.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// The protocol of a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Plain TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A plain Unix socket.
    Unix,
    /// TLS over a Unix socket.
    Unixs,
}

/// A valid URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    text: String,
    scheme: Scheme,
    /// `host:port`, or the path of the socket.
    address: String,
}

impl Url {
    /// Parses a URL. The error is etcd's text.
    pub fn parse(text: &str) -> Result<Url, String> {
        // Go writes the scheme in lower case, also in the hash that is a member's id.
        let (scheme, rest) = text.trim().split_at(text.trim().find(':').unwrap_or(0));
        let text = &format!("{}{rest}", scheme.to_ascii_lowercase());
        let (scheme, rest) = match text.split_once("://") {
            Some(("http", rest)) => (Scheme::Http, rest),
            Some(("https", rest)) => (Scheme::Https, rest),
            Some(("unix", rest)) => (Scheme::Unix, rest),
            Some(("unixs", rest)) => (Scheme::Unixs, rest),
            _ => match text.split_once(':') {
                Some(("unix", rest)) => (Scheme::Unix, rest),
                Some(("unixs", rest)) => (Scheme::Unixs, rest),
                _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
            },
        };
        let url = |address: &str| Url { text: text.to_owned(), scheme, address: address.to_owned() };
        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            return Ok(url(rest));
        }
        let rest = rest.split(['?', '#']).next().unwrap_or_default();
        let (address, path) = match rest.find('/') {
            Some(at) => rest.split_at(at),
            None => (rest, ""),
        };
        let address = address.rsplit_once('@').map_or(address, |(_user, address)| address);
        if gotext::split_host_port(address).is_none() {
            return Err(format!("URL address does not have the form \"host:port\": {text}"));
        }
        if !path.is_empty() {
            return Err(format!("URL must not contain a path: {text}"));
        }
        Ok(url(address))
    }

    /// The URL as the user wrote it.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The protocol.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Whether connections are encrypted.
    pub fn is_tls(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Whether the URL names a Unix socket.
    pub fn is_unix(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// `host:port`, or the path of the socket.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The host without brackets; empty for a socket path.
    pub fn host(&self) -> &str {
        gotext::split_host_port(&self.address).map_or("", |(host, _)| host)
    }

    /// The port as written; empty for a socket path.
    pub fn port(&self) -> &str {
        gotext::split_host_port(&self.address).map_or("", |(_, port)| port)
    }

    /// Whether both URLs lead to the same address: by their text, or after resolving their hosts.
    pub fn has_address_of(&self, other: &Url) -> bool {
        if self == other {
            return true;
        }
        if self.is_unix() || other.is_unix() || self.scheme != other.scheme || self.port() != other.port() {
            return false;
        }
        let resolve = |url: &Url| -> Vec<SocketAddr> {
            url.address.to_socket_addrs().map(Iterator::collect).unwrap_or_default()
        };
        let others = resolve(other);
        resolve(self).iter().any(|address| others.contains(address))
    }

    /// Checks that a listener can use the URL: it needs an IP address, not a name. The error is etcd's text.
    pub fn check_bind(&self) -> Result<(), String> {
        if self.is_unix() || self.host() == "localhost" {
            return Ok(());
        }
        match self.host().parse::<IpAddr>() {
            Ok(_) => Ok(()),
            Err(_) => Err(format!("expected IP in URL for binding ({self})")),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A list of URLs, sorted and without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Urls(pub Vec<Url>);

impl Urls {
    /// The URLs as text.
    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(Url::to_string).collect()
    }
}

impl fmt::Display for Urls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.texts().join(","))
    }
}

impl Urls {
    /// Parses a comma-separated list of URLs.
    ///
    /// # Errors
    /// etcd's text for the first invalid URL.
    pub fn parse(text: &str) -> Result<Urls, String> {
        if text.is_empty() {
            return Ok(Urls::default());
        }
        let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        urls.dedup();
        Ok(Urls(urls))
    }
}

/// Compares two URLs, and ignores their schemes.
pub fn same_but_for_scheme(a: &str, b: &str) -> bool {
    a.split_once("://").zip(b.split_once("://")).is_some_and(|((_, a), (_, b))| a == b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_and_splits() {
        let url = Url::parse("https://127.0.0.1:2379").unwrap();
        assert_eq!((url.scheme(), url.host(), url.port()), (Scheme::Https, "127.0.0.1", "2379"));
        let url = Url::parse("http://[::1]:2379").unwrap();
        assert_eq!((url.host(), url.port()), ("::1", "2379"));
        assert_eq!(Url::parse("unix:///run/etcd.sock").unwrap().address(), "/run/etcd.sock");
        assert_eq!(Url::parse("unix:/run/etcd.sock").unwrap().address(), "/run/etcd.sock");
    }

    #[test]
    fn refuses_with_etcds_texts() {
        for (text, refusal) in [
            ("ftp://a:1", "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
            ("localhost:2379", "URL scheme must be http, https, unix, or unixs: localhost:2379"),
            ("http://localhost", "URL address does not have the form \"host:port\": http://localhost"),
            ("http://::1:2379", "URL address does not have the form \"host:port\": http://::1:2379"),
            ("http://a:1/", "URL must not contain a path: http://a:1/"),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
        ] {
            assert_eq!(Url::parse(text).unwrap_err(), refusal);
        }
        let url = Url::parse("http://example.com:2379").unwrap();
        assert_eq!(url.check_bind().unwrap_err(), "expected IP in URL for binding (http://example.com:2379)");
        assert!(Url::parse("http://localhost:2379").unwrap().check_bind().is_ok());
    }

    #[test]
    fn a_list_is_a_sorted_set() {
        let urls = Urls::parse("http://b:1,http://a:1,http://b:1").unwrap();
        assert_eq!(urls.to_string(), "http://a:1,http://b:1");
    }
}
