//! Addresses, and the list of hosts in `NO_PROXY`, by the rules of Go's packages `net` and `httpproxy`.

use std::net::IpAddr;

/// Splits `host:port` or `[v6]:port`, as Go's `net.SplitHostPort` does.
pub fn split_host_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = bare.or_else(|| (!host.contains(':')).then_some(host))?;
    (!host.contains(['[', ']']) && !port.contains(']')).then_some((host, port))
}

/// The hosts that are connected without a proxy.
#[derive(Debug, Default)]
pub struct NoProxy(Vec<Exception>);

impl NoProxy {
    /// Reads `NO_PROXY`, or else `no_proxy`.
    pub fn from_environment() -> Self {
        let read = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self::parse(&read("NO_PROXY").or_else(|| read("no_proxy")).unwrap_or_default())
    }

    /// Parses a list with commas. Skips invalid entries.
    pub fn parse(list: &str) -> Self {
        Self(list.split(',').filter_map(Exception::parse).collect())
    }

    /// Returns true if an entry matches. An IPv6 address has no brackets.
    pub fn covers(&self, host: &str, port: u16) -> bool {
        let address = host.parse::<IpAddr>().ok().map(|address| address.to_canonical());
        let host = host.to_lowercase();
        let port = port.to_string();
        self.0.iter().any(|exception| exception.covers(&host, address, &port))
    }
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
        let (host, port) = split_host_port(&text).unwrap_or((&text, ""));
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
        for (list, host, port, is_covered) in [
            ("*", "10.0.0.1", 2379, true),
            ("*", "n1", 2379, true),
            ("a, n1 ,b", "N1", 2379, true),
            ("n1", "n2", 2379, false),
            ("example.com", "n1.example.com", 2379, true),
            ("example.com", "badexample.com", 2379, false),
            (".example.com", "n1.example.com", 2379, true),
            (".example.com", "example.com", 2379, false),
            ("*.example.com", "n1.example.com", 2379, true),
            ("*.example.com", "example.com", 2379, false),
            ("*example.com", "n1.example.com", 2379, false),
            ("n1:2379", "n1", 2379, true),
            ("n1:2380", "n1", 2379, false),
            ("n1:", "n1", 2379, true),
            (":2379", "n1", 2379, false),
            ("10.0.0.1", "10.0.0.1", 2379, true),
            ("10.0.0.1:2380", "10.0.0.1", 2379, false),
            ("10.0.0.0/8", "10.1.2.3", 2379, true),
            ("10.0.0.0/8", "11.1.2.3", 2379, false),
            ("0.0.0.0/0", "11.1.2.3", 2379, true),
            ("10.0.0.0/33", "10.0.0.0", 2379, false),
            ("10.", "10.0.0.1", 2379, false),
            ("fd00::/8", "fd00::1", 2379, true),
            ("fd00::1", "fd00::1", 2379, true),
            ("[fd00::1]:2379", "fd00::1", 2379, true),
            ("[fd00::1]", "fd00::1", 2379, false),
        ] {
            assert_eq!(
                NoProxy::parse(list).covers(host, port),
                is_covered,
                "{host}:{port} with NO_PROXY={list}"
            );
        }
    }
}
