//! Access to the page. Without authentication, everybody sees it. With authentication, only users with the role `root` see
//! it. A client that the client port would not admit cannot log in.

use std::net::IpAddr;

use config::Config;
use datadir::url::Url;
use http::HeaderMap;
use net::http::Visitor;

/// The rules of the client port before any login. The page gives nobody more than that port does.
pub struct ClientPort {
    needs_certificate: bool,
    /// True: it listens only on loopback addresses and Unix sockets.
    is_local: bool,
}

impl ClientPort {
    /// The rules for this configuration.
    pub fn of(Config { flags, .. }: &Config) -> Self {
        let mut urls = flags.listen_client_urls.0.iter().chain(&flags.listen_client_http_urls.0);
        Self {
            needs_certificate: flags.client_cert_auth || !flags.trusted_ca_file.is_empty(),
            is_local: urls.all(is_local),
        }
    }

    /// Returns true if this client could use the client port too.
    pub fn admits(&self, visitor: &Visitor, headers: &HeaderMap) -> bool {
        visitor.has_certificate || !self.needs_certificate && (!self.is_local || visitor.is_local(headers))
    }
}

fn is_local(url: &Url) -> bool {
    url.is_unix()
        || url.host() == "localhost"
        || url.host().parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
