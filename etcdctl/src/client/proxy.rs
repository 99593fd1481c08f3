//! `HTTPS_PROXY` and `NO_PROXY`, with the rules of etcd's client, which uses grpc-go and Go's `httpproxy`.
//!
//! grpc-go uses `HTTPS_PROXY` for all endpoints, with and without TLS. It connects to the proxy without TLS, even if
//! the proxy's URL begins with `https://`, and sends `CONNECT`.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;

use super::connector::causes;
use super::endpoint::split;

/// The port if the proxy's URL has none.
const PORT: u16 = 443;

/// A proxy, and the hosts that are connected directly.
#[derive(Debug)]
pub struct Proxy {
    host: String,
    port: u16,
    /// The value of the header `Proxy-Authorization`.
    authorization: Option<String>,
    exceptions: Vec<Exception>,
}

/// An entry of `NO_PROXY`.
#[derive(Debug, PartialEq, Eq)]
enum Exception {
    Everything,
    Network(IpAddr, u32),
    /// An address and a port; an empty port matches all ports.
    Address(IpAddr, String),
    /// The domain with a leading dot. Whether it also matches the domain itself. The port, as above.
    Domain(String, bool, String),
}

impl Proxy {
    /// Reads the proxy from the environment variables. `None` if there is none or its URL is invalid.
    pub fn from_environment() -> Option<Self> {
        let first = |names: [&str; 2]| {
            names.into_iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
        };
        Self::new(
            &first(["HTTPS_PROXY", "https_proxy"])?,
            &first(["NO_PROXY", "no_proxy"]).unwrap_or_default(),
        )
    }

    fn new(proxy: &str, exceptions: &str) -> Option<Self> {
        let uri = proxy.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some());
        let uri = uri.or_else(|| format!("http://{proxy}").parse().ok())?;
        let authority = uri.authority()?;
        let authorization = authority.as_str().rsplit_once('@').map(|(user, _)| {
            let (user, password) = user.split_once(':').unwrap_or((user, ""));
            let [user, password] = [user, password].map(percent_encoding::percent_decode_str);
            let text: Vec<u8> = user.chain([b':']).chain(password).collect();
            format!("Basic {}", STANDARD.encode(text))
        });
        Some(Self {
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: authority.port_u16().unwrap_or(PORT),
            authorization,
            exceptions: exceptions.split(',').filter_map(Exception::parse).collect(),
        })
    }

    /// Whether to connect to a host through the proxy. Never uses it for localhost, not even for an empty host, for
    /// which Go would ask the proxy to connect to `:2379`.
    pub fn serves(&self, host: &str, port: u16) -> bool {
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let is_here =
            matches!(host, "" | "localhost") || address.is_some_and(|address| address.is_loopback());
        let (host, port) = (host.to_lowercase(), port.to_string());
        !is_here && !self.exceptions.iter().any(|exception| exception.covers(&host, address, &port))
    }

    /// Connects to `host:port` through the proxy.
    ///
    /// # Errors
    /// The text contains the proxy's address.
    pub async fn connect(&self, target: &str) -> Result<TokioIo<Upgraded>, String> {
        let failed = |why: String| format!("proxy {}:{} (HTTPS_PROXY): {why}", self.host, self.port);
        let stream = dns::connect(&self.host, self.port, None)
            .await
            .map_err(|error| failed(gotext::io_error(&error)))?;
        let connected = async {
            let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            // The task ends with the upgraded stream. An error reaches the request.
            tokio::spawn(connection.with_upgrades());
            let mut request = Request::connect(target).header(HOST, target);
            if let Some(authorization) = &self.authorization {
                request = request.header(PROXY_AUTHORIZATION, authorization);
            }
            let reply = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(match reply.status() {
                StatusCode::OK => Ok(TokioIo::new(hyper::upgrade::on(reply).await?)),
                status => Err(format!("refused to connect to {target}: {status}")),
            })
        };
        connected.await.map_err(|error| causes(&*error)).flatten().map_err(failed)
    }
}

impl Exception {
    /// `None` for an entry that Go ignores.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_lowercase();
        if text == "*" {
            return Some(Self::Everything);
        }
        if let Some((address, bits)) = text.split_once('/')
            && let (Ok(address), Ok(bits)) = (address.parse::<IpAddr>(), bits.parse())
            && bits <= if address.is_ipv4() { 32 } else { 128 }
        {
            return Some(Self::Network(address, bits));
        }
        let (host, port) = split(&text).unwrap_or((&text, ""));
        if let Ok(address) = host.parse::<IpAddr>() {
            return Some(Self::Address(address.to_canonical(), port.to_owned()));
        }
        let host = host.strip_prefix('*').filter(|rest| rest.starts_with('.')).unwrap_or(host);
        match host.strip_prefix('.') {
            _ if host.is_empty() => None,
            Some(_) => Some(Self::Domain(host.to_owned(), false, port.to_owned())),
            None => Some(Self::Domain(format!(".{host}"), true, port.to_owned())),
        }
    }

    fn covers(&self, host: &str, address: Option<IpAddr>, port: &str) -> bool {
        let is_port = |own: &str| own.is_empty() || own == port;
        match self {
            Self::Everything => true,
            Self::Network(network, bits) => address.is_some_and(|address| is_in(address, *network, *bits)),
            Self::Address(own, own_port) => address == Some(*own) && is_port(own_port),
            Self::Domain(suffix, itself, own_port) => {
                let is_below = host.ends_with(suffix.as_str()) || (*itself && host == &suffix[1..]);
                address.is_none() && is_below && is_port(own_port)
            }
        }
    }
}

/// Whether the first `bits` bits of both addresses are the same.
fn is_in(address: IpAddr, network: IpAddr, bits: u32) -> bool {
    match (address, network) {
        (IpAddr::V4(address), IpAddr::V4(network)) => {
            (address.to_bits() ^ network.to_bits()).leading_zeros() >= bits
        }
        (IpAddr::V6(address), IpAddr::V6(network)) => {
            (address.to_bits() ^ network.to_bits()).leading_zeros() >= bits
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of `golang.org/x/net/http/httpproxy`.
    #[test]
    fn no_proxy_matches_like_in_go() {
        for (exceptions, host, port, served) in [
            ("", "n1", 2379, true),
            ("", "localhost", 2379, false),
            ("", "127.1.2.3", 2379, false),
            ("", "::1", 2379, false),
            ("*", "n1", 2379, false),
            ("a, n1 ,b", "N1", 2379, false),
            ("n1", "n2", 2379, true),
            ("example.com", "n1.example.com", 2379, false),
            ("example.com", "badexample.com", 2379, true),
            (".example.com", "n1.example.com", 2379, false),
            (".example.com", "example.com", 2379, true),
            ("*.example.com", "n1.example.com", 2379, false),
            ("*.example.com", "example.com", 2379, true),
            ("*example.com", "n1.example.com", 2379, true),
            ("n1:2379", "n1", 2379, false),
            ("n1:2380", "n1", 2379, true),
            ("n1:", "n1", 2379, false),
            (":2379", "n1", 2379, true),
            ("10.0.0.1", "10.0.0.1", 2379, false),
            ("10.0.0.1:2380", "10.0.0.1", 2379, true),
            ("10.0.0.0/8", "10.1.2.3", 2379, false),
            ("10.0.0.0/8", "11.1.2.3", 2379, true),
            ("0.0.0.0/0", "11.1.2.3", 2379, false),
            ("10.0.0.0/33", "10.0.0.0", 2379, true),
            ("10.", "10.0.0.1", 2379, true),
            ("fd00::/8", "fd00::1", 2379, false),
            ("fd00::1", "fd00::1", 2379, false),
            ("[fd00::1]:2379", "fd00::1", 2379, false),
            ("[fd00::1]", "fd00::1", 2379, true),
        ] {
            let proxy = Proxy::new("http://proxy:3128", exceptions).expect("a proxy");
            assert_eq!(proxy.serves(host, port), served, "{host}:{port} with NO_PROXY={exceptions}");
        }
    }

    #[test]
    fn a_proxy_may_have_a_scheme_a_port_and_a_user() {
        for (text, host, port) in [
            ("http://proxy:3128", "proxy", 3128),
            ("https://proxy/", "proxy", 443),
            ("proxy:3128", "proxy", 3128),
            ("10.0.0.1", "10.0.0.1", 443),
            ("[fd00::1]:3128", "fd00::1", 3128),
        ] {
            let proxy = Proxy::new(text, "").expect("a proxy");
            assert_eq!((&*proxy.host, proxy.port, proxy.authorization), (host, port, None), "{text}");
        }
        let proxy = Proxy::new("http://me:p%40ss@proxy:3128", "").expect("a proxy");
        assert_eq!(proxy.authorization.as_deref(), Some("Basic bWU6cEBzcw=="));
        assert!(Proxy::new("a b", "").is_none());
    }
}
