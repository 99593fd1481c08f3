//! The constraints that authorities put on names. A constraint counts only for names of its own kind.

use std::net::IpAddr;

use rustls::CertificateError;

use crate::der::{Element, elements, sequence};
use crate::names::Names;
use crate::refusal::{cut, malformed, refused};

/// The names that certificates below an authority may have.
#[derive(Debug)]
pub(crate) struct Constraints {
    permitted: Subtrees,
    excluded: Subtrees,
}

/// The constraints of each kind.
#[derive(Debug, Default)]
struct Subtrees {
    hosts: Vec<String>,
    networks: Vec<Network>,
    /// Whole addresses, and domains.
    emails: Vec<String>,
    /// The domains of URIs.
    uris: Vec<String>,
}

/// An address and its mask, both of 4 or of 16 bytes.
#[derive(Debug)]
struct Network {
    address: Vec<u8>,
    mask: Vec<u8>,
}

impl Subtrees {
    /// Reads the subtrees, and whether Go knows the kind of all of them.
    fn read(list: Element<'_>) -> Result<(Subtrees, bool), CertificateError> {
        let mut read = Subtrees::default();
        let mut whole = true;
        for subtree in elements(list.content)? {
            let parts = elements(subtree.content)?;
            let name = parts.first().ok_or_else(|| malformed("invalid NameConstraints extension"))?;
            let text = std::str::from_utf8(name.content).unwrap_or(" ");
            let is_valid = is_domain(text.strip_prefix('.').unwrap_or(text));
            match name.tag() {
                0x82 if is_valid => read.hosts.push(text.to_owned()),
                0x82 => return Err(malformed("failed to parse dnsName constraint")),
                0x81 if mailbox(text).is_some() || is_valid && !text.contains('@') => {
                    read.emails.push(text.to_owned())
                }
                0x81 => return Err(malformed("failed to parse rfc822Name constraint")),
                0x86 if is_valid && text.parse::<IpAddr>().is_err() => read.uris.push(text.to_owned()),
                0x86 => return Err(malformed("failed to parse URI constraint")),
                0x87 => {
                    let network = Network::read(name.content);
                    read.networks.push(network.ok_or_else(|| malformed("invalid IP constraint"))?);
                }
                _ => whole = false,
            }
        }
        Ok((read, whole))
    }
}

impl Constraints {
    /// Reads the extension's value: the constraints, and whether Go knows the kind of all of them.
    pub fn read(extension: &[u8]) -> Result<(Constraints, bool), CertificateError> {
        let lists = sequence(extension)?;
        let tags: Vec<u8> = lists.iter().map(Element::tag).collect();
        if !matches!(tags[..], [0xa0] | [0xa1] | [0xa0, 0xa1])
            || lists.iter().all(|list| list.content.is_empty())
        {
            return Err(malformed("invalid NameConstraints extension"));
        }
        let mut permitted = Subtrees::default();
        let mut excluded = Subtrees::default();
        let mut whole = true;
        for list in lists {
            let (subtrees, all) = Subtrees::read(list)?;
            whole &= all;
            *(if list.tag() == 0xa0 { &mut permitted } else { &mut excluded }) = subtrees;
        }
        Ok((Constraints { permitted, excluded }, whole))
    }

    /// The number of constraints.
    pub fn count(&self) -> usize {
        [&self.permitted, &self.excluded]
            .iter()
            .map(|subtrees| {
                subtrees.hosts.len() + subtrees.networks.len() + subtrees.emails.len() + subtrees.uris.len()
            })
            .sum()
    }

    /// Refuses names that the constraints do not allow.
    pub fn check(&self, names: &Names) -> Result<(), CertificateError> {
        let permitted = &self.permitted;
        let excluded = &self.excluded;
        for host in &names.hosts {
            check_domain("DNS name", host, Some(host), [&permitted.hosts, &excluded.hosts], |_| false)?;
        }
        for uri in &names.uris {
            check_domain("URI", uri, host_of(uri), [&permitted.uris, &excluded.uris], |_| false)?;
        }
        for email in &names.emails {
            let parts = mailbox(email);
            let is_same = |constraint: &str| {
                let both = mailbox(constraint).zip(parts);
                both.is_some_and(|(a, b)| a.0 == b.0 && a.1.eq_ignore_ascii_case(b.1))
            };
            let domain = parts.map(|(_local, domain)| domain);
            check_domain("email address", email, domain, [&permitted.emails, &excluded.emails], is_same)?;
        }
        for address in &names.addresses {
            let refused = |why: &str| refused(&format!("IP address {address} {why}"));
            // An IPv4 address may be written as an IPv6 address. Both forms mean the same host.
            let forms = [*address, address.to_canonical()];
            let is_in =
                |networks: &[Network], form: &IpAddr| networks.iter().any(|network| network.has(*form));
            let permitted = &self.permitted.networks;
            if !permitted.is_empty() && !forms.iter().all(|form| is_in(permitted, form)) {
                return Err(refused("is not permitted by any constraint"));
            }
            if forms.iter().any(|form| is_in(&self.excluded.networks, form)) {
                return Err(refused("is excluded by a constraint"));
            }
        }
        Ok(())
    }
}

/// Checks a name by its domain. `is_same` compares it with a constraint that names one email address.
fn check_domain(
    kind: &str,
    name: &str,
    domain: Option<&str>,
    [permitted, excluded]: [&[String]; 2],
    is_same: impl Fn(&str) -> bool,
) -> Result<(), CertificateError> {
    let refused = |why: &str| refused(&format!("{kind} {:?} {why}", cut(name)));
    let Some(domain) = domain.filter(|domain| is_domain(domain)) else {
        return Err(refused("cannot be matched against constraints"));
    };
    let matches = |constraint: &String| is_same(constraint) || is_below(domain, constraint);
    if !permitted.is_empty() && !permitted.iter().any(matches) {
        return Err(refused("is not permitted by any constraint"));
    }
    // A wildcard is excluded if any host that it covers is excluded.
    let wildcard = domain.strip_prefix("*.");
    let reaches = |constraint: &String| {
        let parent = constraint.split_once('.').map_or("", |(_first, parent)| parent);
        wildcard.is_some_and(|rest| rest.eq_ignore_ascii_case(parent))
    };
    match excluded.iter().any(|constraint| matches(constraint) || reaches(constraint)) {
        true => Err(refused("is excluded by a constraint")),
        false => Ok(()),
    }
}

/// The local part and the domain of an email address. `None` also for quotes and escapes, which Go reads.
fn mailbox(email: &str) -> Option<(&str, &str)> {
    let (local, domain) = email.split_once('@')?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~".contains(&byte);
    let is_valid = local.split('.').all(|atom| !atom.is_empty() && atom.bytes().all(is_allowed));
    (is_valid && is_domain(domain) && !domain.contains('@')).then_some((local, domain))
}

/// The host of a URI. `None` if it has none, or if that is an IP address or has escapes.
fn host_of(uri: &str) -> Option<&str> {
    let (scheme, rest) = uri.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = host.split_once(':').unwrap_or((host, ""));
    let has_only =
        |text: &str, others: &[u8]| text.bytes().all(|b| b.is_ascii_alphanumeric() || others.contains(&b));
    let is_plain = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && has_only(scheme, b"+-.")
        && has_only(user, b"-._~!$&'()*+,;=:")
        && has_only(host, b"-._*")
        && port.bytes().all(|byte| byte.is_ascii_digit());
    (is_plain && !host.is_empty() && host.parse::<IpAddr>().is_err()).then_some(host)
}

/// Whether Go accepts the name as a domain: its labels must be printable and not empty.
fn is_domain(name: &str) -> bool {
    name.is_empty()
        || name.split('.').all(|label| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic()))
}

/// Whether a host is in a domain. A domain without a leading dot also matches the host of that exact name.
fn is_below(host: &str, domain: &str) -> bool {
    let host = host.to_ascii_lowercase();
    let domain = domain.to_ascii_lowercase();
    let Some(rest) = host.strip_suffix(&domain) else { return false };
    domain.is_empty() || domain.starts_with('.') || rest.is_empty() || rest.ends_with('.')
}

impl Network {
    fn read(bytes: &[u8]) -> Option<Network> {
        let (address, mask) = bytes.split_at(bytes.len() / 2);
        let ones = mask.iter().map(|byte| byte.leading_ones()).sum::<u32>();
        let set = mask.iter().map(|byte| byte.count_ones()).sum::<u32>();
        let is_prefix = mask.iter().skip_while(|byte| **byte == 0xff).skip(1).all(|byte| *byte == 0);
        (matches!(bytes.len(), 8 | 32) && is_prefix && ones == set)
            .then(|| Network { address: address.to_vec(), mask: mask.to_vec() })
    }

    fn has(&self, address: IpAddr) -> bool {
        let octets = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        octets.len() == self.address.len()
            && octets.iter().zip(&self.address).zip(&self.mask).all(|((a, b), mask)| a & mask == b & mask)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_contains_itself_unless_it_begins_with_a_dot() {
        for (host, domain, below) in [
            ("example.com", "example.com", true),
            ("a.Example.com", "example.com", true),
            ("badexample.com", "example.com", false),
            ("example.com", ".example.com", false),
            ("a.example.com", ".example.com", true),
            ("anything", "", true),
        ] {
            assert_eq!(is_below(host, domain), below, "{host} below {domain:?}");
        }
    }

    #[test]
    fn a_network_is_an_address_and_a_prefix() {
        let network = Network::read(&[10, 1, 0, 0, 255, 255, 128, 0]).expect("a prefix");
        assert!(network.has("10.1.127.9".parse().unwrap()));
        assert!(!network.has("10.1.128.0".parse().unwrap()));
        assert!(!network.has("::ffff:10.1.0.1".parse().unwrap()));
        for bytes in [&[10, 0, 0, 0, 255, 0, 255, 0][..], &[10, 0, 0, 0, 0x0f, 0, 0, 0], &[10, 0, 255, 0]] {
            assert!(Network::read(bytes).is_none(), "{bytes:?}");
        }
    }
}
