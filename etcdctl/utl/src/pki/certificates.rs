//! Reads and signs certificates. All new keys are ECDSA P-256.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use gocli::failure::Failure;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use trust::{Certificate, pem};

const DAY: u64 = 24 * 60 * 60;
const CERTIFICATE_DAYS: u64 = 365;
const CA_DAYS: u64 = 3650;
/// A certificate begins this many seconds before now, for hosts whose clocks are behind.
const BACKDATING: u64 = 60 * 60;

/// The IP address or the DNS name of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    Ip(IpAddr),
    Name(String),
}

impl Address {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let is_label = |label: &str| {
            !label.is_empty()
                && !label.starts_with('-')
                && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        };
        let ends_in_number =
            text.rsplit('.').next().is_some_and(|last| last.chars().all(|c| c.is_ascii_digit()));
        match text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Ok(Self::Ip(ip)),
            Err(_) if text.split('.').all(is_label) && !ends_in_number => {
                Ok(Self::Name(text.to_ascii_lowercase()))
            }
            _ => Err(Failure::args(format!(
                "{text:?} is no address of a host: give an IP address or a DNS name, without a scheme or a port"
            ))),
        }
    }

    /// The form for a URL or for `scp`.
    pub fn bracketed(&self) -> String {
        match self {
            Self::Ip(IpAddr::V6(ip)) => format!("[{ip}]"),
            other => other.to_string(),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

/// The names in a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Subject {
    /// A member takes this as the name of the user.
    pub common_name: Option<String>,
    /// Without addresses, only a client can use the certificate.
    pub addresses: Vec<Address>,
}

impl Subject {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let chain = pem::read(path)
            .and_then(|text| pem::certificates(&text))
            .map_err(|error| in_file(path, error))?;
        let certificate = Certificate::read(&chain[0]).map_err(|error| in_file(path, error))?;
        let names = certificate.names();
        let addresses = names
            .addresses
            .iter()
            .copied()
            .map(Address::Ip)
            .chain(names.hosts.iter().cloned().map(Address::Name));
        let common_name = certificate.common_name().filter(|name| !name.is_empty()).map(str::to_owned);
        Ok(Self { common_name, addresses: addresses.collect() })
    }

    pub fn add(&mut self, address: Address) {
        if !self.addresses.contains(&address) {
            self.addresses.push(address);
        }
    }
}

/// A certificate and its key, in PEM.
pub(super) struct Pair {
    pub certificate: String,
    pub key: String,
}

impl Pair {
    /// A CA. It gets a new key, unless an interrupted command has left one.
    pub fn new_ca(name: &str, key: Option<String>) -> Result<Self, rcgen::Error> {
        let key = key.map_or_else(KeyPair::generate, |key| KeyPair::from_pem(&key))?;
        // Some clients find a CA only by its name. So an old and a new one need different names.
        let name = format!("etcd-{name} {:08x}", rand::random::<u32>());
        let mut params = params(DnType::CommonName, &name, now() + CA_DAYS * DAY);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self { certificate: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }
}

/// A CA that can sign.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The end of its validity, in seconds since 1970.
    end: u64,
}

impl Authority {
    /// `path` names the certificate in errors. Of several certificates, it takes the one with this key.
    pub fn of(Pair { certificate, key }: &Pair, path: &Path) -> Result<Self, Failure> {
        let key_path = path.with_extension("key");
        let chain = pem::certificates(certificate.as_bytes()).map_err(|error| in_file(path, error))?;
        let key = pem::private_key(key.as_bytes()).map_err(|error| in_file(&key_path, error))?;
        let provider = trust::provider();
        let own = chain
            .iter()
            .find(|it| trust::certified_key(vec![(*it).clone()], key.clone_key(), &provider).is_ok());
        let own = own
            .ok_or_else(|| in_file(path, format!("it does not belong to the key {}", key_path.display())))?;
        let (_, end) = Certificate::read(own).map_err(|error| in_file(path, error))?.validity();
        let end = end.max(0).unsigned_abs();
        if end <= now() {
            return Err(in_file(path, "this CA has expired: run `etcdutl pki replace-ca`"));
        }
        let key = KeyPair::try_from(&key).map_err(|_| {
            in_file(
                &key_path,
                "this key is not in the form PKCS #8, or of an unusual type: try `openssl pkey`",
            )
        })?;
        Ok(Self { issuer: Issuer::from_ca_cert_der(own, key).map_err(|error| in_file(path, error))?, end })
    }

    /// Makes a key and a certificate. `holder` names a subject without a common name.
    pub fn issue(&self, subject: &Subject, holder: &str) -> Result<Pair, Failure> {
        self.sign(subject, holder)
            .map_err(|error| Failure::general(format!("cannot make a certificate for {holder}: {error}")))
    }

    /// The sentence about the end of new certificates.
    pub fn validity(&self) -> String {
        let days = self.end.saturating_sub(now()) / DAY;
        match days < CERTIFICATE_DAYS {
            true => format!(
                "The certificates end with their CA in {days} days: run `etcdutl pki replace-ca` before that."
            ),
            false => "The certificates are valid for a year.".to_owned(),
        }
    }

    fn sign(&self, subject: &Subject, holder: &str) -> Result<Pair, rcgen::Error> {
        let end = self.end.min(now() + CERTIFICATE_DAYS * DAY);
        let mut params = match &subject.common_name {
            Some(name) => params(DnType::CommonName, name, end),
            None => params(DnType::OrganizationName, holder, end),
        };
        let addresses = Vec::from_iter(subject.addresses.iter().map(Address::to_string));
        params.subject_alt_names = CertificateParams::new(addresses)?.subject_alt_names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !subject.addresses.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate()?;
        Ok(Pair { certificate: params.signed_by(&key, &self.issuer)?.pem(), key: key.serialize_pem() })
    }
}

fn params(kind: DnType, name: &str, end: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(kind, name);
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(now().saturating_sub(BACKDATING));
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
    params
}

/// The seconds since 1970.
pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs())
}

pub(super) fn in_file(path: &Path, error: impl fmt::Display) -> Failure {
    Failure::general(format!("{}: {error}", path.display()))
}
