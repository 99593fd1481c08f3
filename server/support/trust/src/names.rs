//! The names in a certificate.

use std::net::IpAddr;

use rustls::CertificateError;
use rustls_pki_types::ServerName;
use x509_parser::extensions::{GeneralName, SubjectAlternativeName};

use crate::refusal::{first_names, malformed};

/// Tag numbers of the names that Go reads: email address, host, URI, IP address.
const READ: [u32; 4] = [1, 2, 6, 7];

/// The alternative names of a certificate's subject.
#[derive(Debug, Default)]
pub struct Names {
    /// Hosts, possibly with a wildcard.
    pub hosts: Vec<String>,
    /// Addresses.
    pub addresses: Vec<IpAddr>,
    /// Email addresses and URIs. Only constraints need them.
    pub(crate) emails: Vec<String>,
    pub(crate) uris: Vec<String>,
}

impl Names {
    pub(crate) fn read(names: &SubjectAlternativeName<'_>) -> Result<Names, CertificateError> {
        let mut read = Names::default();
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(text) | GeneralName::RFC822Name(text) | GeneralName::URI(text)
                    if !text.is_ascii() =>
                {
                    return Err(malformed("invalid subject alternative name"));
                }
                GeneralName::DNSName(host) => read.hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    read.addresses.push(address(bytes).ok_or_else(|| malformed("cannot parse IP address"))?);
                }
                GeneralName::RFC822Name(email) => read.emails.push((*email).to_owned()),
                GeneralName::URI(uri) => read.uris.push((*uri).to_owned()),
                GeneralName::Invalid(tag, _) if READ.contains(&tag.0) => {
                    return Err(malformed("invalid subject alternative name"));
                }
                _ => {}
            }
        }
        Ok(read)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// The number of names.
    pub(crate) fn count(&self) -> usize {
        self.hosts.len() + self.addresses.len() + self.emails.len() + self.uris.len()
    }

    /// Whether one of them is this host or address.
    pub(crate) fn cover(&self, host: &ServerName<'_>) -> bool {
        match host {
            ServerName::IpAddress(address) => {
                let address = IpAddr::from(*address).to_canonical();
                self.addresses.iter().any(|own| own.to_canonical() == address)
            }
            ServerName::DnsName(name) => self.hosts.iter().any(|own| covers(own, name.as_ref())),
            _ => false,
        }
    }

    /// The names to list in an error about this host: addresses for an address, hosts for a host. If there are none
    /// of that kind, the other kind.
    pub(crate) fn for_error(&self, host: &ServerName<'_>) -> Vec<String> {
        let hosts = first_names(&self.hosts);
        let addresses = first_names(&self.addresses);
        let (first, second) = match host {
            ServerName::IpAddress(_) => (addresses, hosts),
            _ => (hosts, addresses),
        };
        if first.is_empty() { second } else { first }
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        16 => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
        _ => None,
    }
}

/// Whether a name in a certificate is this host. A wildcard stands for exactly one label, the first.
fn covers(own: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    match own.strip_prefix("*.") {
        Some(domain) if is_hostname(domain) && is_hostname(relative) => {
            relative.split_once('.').is_some_and(|(_first, rest)| rest.eq_ignore_ascii_case(domain))
        }
        _ => own.eq_ignore_ascii_case(relative) || own.eq_ignore_ascii_case(host),
    }
}

/// Whether all labels are allowed in a host name by Go's rules.
fn is_hostname(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-';
    name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        for (own, host, covered) in [
            ("a.example.com", "A.example.com.", true),
            ("a.example.com.", "a.example.com.", true),
            ("a.example.com.", "a.example.com", false),
            ("*.example.com", "a.example.com", true),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "example.com", false),
            ("*", "a", false),
            ("*.*.com", "a.b.com", false),
            ("a*.example.com", "ab.example.com", false),
            ("etcd_1", "etcd_1", true),
        ] {
            assert_eq!(covers(own, host), covered, "{own} for {host}");
        }
    }
}
