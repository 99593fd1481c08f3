//! `HTTPS_PROXY` and `NO_PROXY`, with the rules of etcd's client, which uses grpc-go and Go's `httpproxy`.
//!
//! grpc-go uses `HTTPS_PROXY` for all endpoints, with and without TLS. It connects to the proxy without TLS, even if
//! the proxy's URL begins with `https://`, and sends `CONNECT`.

use std::io;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gotext::NoProxy;
use http::Uri;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower::{Service as _, service_fn};

use super::connector::causes;

/// The port if the proxy's URL has none.
const PORT: u16 = 443;

/// A proxy, and the hosts that are connected directly.
#[derive(Debug)]
pub struct Proxy {
    host: String,
    port: u16,
    /// The value of the header `Proxy-Authorization`.
    authorization: Option<String>,
    exceptions: NoProxy,
}

impl Proxy {
    /// Reads the proxy from the environment variables. `None` if there is none or its URL is invalid.
    pub fn from_environment() -> Option<Self> {
        let names = ["HTTPS_PROXY", "https_proxy"];
        let url =
            names.into_iter().find_map(|name| std::env::var(name).ok().filter(|url| !url.is_empty()))?;
        Self::new(&url, NoProxy::from_environment())
    }

    fn new(proxy: &str, exceptions: NoProxy) -> Option<Self> {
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
            exceptions,
        })
    }

    /// Whether to connect to a host through the proxy. Never uses it for localhost, not even for an empty host, for
    /// which Go would ask the proxy to connect to `:2379`.
    pub fn serves(&self, host: &str, port: u16) -> bool {
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let is_here =
            matches!(host, "" | "localhost") || address.is_some_and(|address| address.is_loopback());
        !is_here && !self.exceptions.covers(host, port)
    }

    /// Connects to `host:port` through the proxy.
    ///
    /// # Errors
    /// The text contains the proxy's address.
    pub async fn connect(&self, target: &str) -> Result<TcpStream, String> {
        let tunnel = self.tunnel(target).await;
        tunnel.map_err(|why| format!("proxy {}:{} (HTTPS_PROXY): {why}", self.host, self.port))
    }

    async fn tunnel(&self, target: &str) -> Result<TcpStream, String> {
        let uri: Uri = target.parse().map_err(|error| causes(&error))?;
        let stream = dns::connect(&self.host, self.port, None).await;
        let mut stream = Some(TokioIo::new(stream.map_err(|error| gotext::io_error(&error))?));
        let connected = service_fn(move |_| {
            std::future::ready(stream.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)))
        });
        let mut tunnel = Tunnel::new(Uri::default(), connected);
        if let Some(authorization) = &self.authorization {
            tunnel = tunnel.with_auth(authorization.parse().expect("base64 fits into a header"));
        }
        let opening = tunnel.call(uri);
        let opened = opening.await.map(TokioIo::into_inner);
        opened.map_err(|error| format!("refused to connect to {target}: {}", causes(&error)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of `golang.org/x/net/http/httpproxy`.
    #[test]
    fn this_host_needs_no_proxy() {
        for (exceptions, host, port, served) in [
            ("", "n1", 2379, true),
            ("", "localhost", 2379, false),
            ("", "127.1.2.3", 2379, false),
            ("", "::1", 2379, false),
            ("n1", "n1", 2379, false),
        ] {
            let proxy = Proxy::new("http://proxy:3128", NoProxy::parse(exceptions)).expect("a proxy");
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
            let proxy = Proxy::new(text, NoProxy::default()).expect("a proxy");
            assert_eq!((&*proxy.host, proxy.port, proxy.authorization), (host, port, None), "{text}");
        }
        let proxy = Proxy::new("http://me:p%40ss@proxy:3128", NoProxy::default()).expect("a proxy");
        assert_eq!(proxy.authorization.as_deref(), Some("Basic bWU6cEBzcw=="));
        assert!(Proxy::new("a b", NoProxy::default()).is_none());
    }
}
