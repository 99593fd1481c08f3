//! Verifies the certificates of clients and of other members.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::Context;
use rustls::crypto::CryptoProvider;
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, ServerName};
use trust::{Certificate, Restriction, RootSource, Roots, Verifier, pem};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::reload::FromFiles;

/// The names that are allowed in a certificate. One of them is enough.
#[derive(Clone, Debug, Default)]
pub struct AllowedNames {
    /// Compared with the common name.
    common: Vec<String>,
    /// Compared with the subject alternative names.
    hosts: Vec<ServerName<'static>>,
}

impl AllowedNames {
    /// The names from the two flags. If both are empty, every certificate is accepted.
    pub fn new(common: &[String], hosts: &[String], hosts_flag: &str) -> anyhow::Result<AllowedNames> {
        let hosts = hosts
            .iter()
            .map(|name| {
                ServerName::try_from(name.clone()).with_context(|| format!("--{hosts_flag} {name:?}"))
            })
            .collect::<anyhow::Result<_>>()?;
        Ok(AllowedNames { common: common.to_vec(), hosts })
    }
}

impl Restriction for AllowedNames {
    fn check(&self, leaf: &CertificateDer<'_>, _intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        let leaf = Certificate::read(leaf)?;
        let common =
            || leaf.common_name().is_some_and(|name| self.common.iter().any(|allowed| allowed == name));
        let host = || self.hosts.iter().any(|host| leaf.check_host(host).is_ok());
        if (self.common.is_empty() && self.hosts.is_empty()) || common() || host() {
            return Ok(());
        }
        Err(trust::NOT_ALLOWED)
    }
}

/// The checks of a client's certificate.
#[derive(Clone, Debug)]
pub struct ClientAuth {
    /// The file with the trusted CA certificates. Without it, those of the system are trusted.
    pub ca: Option<PathBuf>,
    /// The file with the revocation list (DER). It is read at each handshake.
    pub crl: Option<PathBuf>,
    /// The allowed names.
    pub names: AllowedNames,
}

impl ClientAuth {
    /// Reads the CA certificates. The verifier checks the certificate chain, then the names, then the revocation list.
    pub fn verifier(self, provider: &CryptoProvider) -> anyhow::Result<Verifier> {
        let roots = match &self.ca {
            Some(ca) => roots(ca)?,
            None => system_roots(),
        };
        let verifier = Verifier::new(roots, provider).restricted(self.names);
        let Some(crl) = self.crl else { return Ok(verifier) };
        revoked_serials(&crl).with_context(|| format!("revocation list {}", crl.display()))?;
        Ok(verifier.restricted(RevocationList(crl)))
    }
}

/// The file with a revocation list. No presented certificate may be in it.
#[derive(Debug)]
struct RevocationList(PathBuf);

impl Restriction for RevocationList {
    fn check(&self, leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        let revoked = revoked_serials(&self.0).map_err(|error| Error::General(format!("{error:#}")))?;
        for certificate in std::iter::once(leaf).chain(intermediates) {
            let certificate = Certificate::read(certificate)?;
            if revoked.iter().any(|serial| serial == certificate.serial()) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }
}

impl RootSource for FromFiles<Roots> {
    fn roots(&self) -> Arc<Roots> {
        self.current()
    }
}

/// The CA certificates of the system, which the first handshake reads. Most members never need them.
#[derive(Debug, Default)]
pub struct SystemRoots(OnceLock<Arc<Roots>>);

impl RootSource for SystemRoots {
    fn roots(&self) -> Arc<Roots> {
        Arc::clone(self.0.get_or_init(|| Arc::new(system_roots())))
    }
}

fn revoked_serials(crl: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    let bytes = fs::read(crl)?;
    let (_, list) = CertificateRevocationList::from_der(&bytes)
        .map_err(|error| anyhow::anyhow!("not a revocation list in DER: {error}"))?;
    Ok(list.iter_revoked_certificates().map(|revoked| revoked.raw_serial().to_vec()).collect())
}

/// The CA certificates in a PEM file.
pub fn roots(path: &Path) -> anyhow::Result<Roots> {
    Roots::read(path).map_err(anyhow::Error::msg).with_context(|| format!("trusted CA {}", path.display()))
}

/// The files in which Linux distributions have the system's CA certificates.
const SYSTEM_BUNDLES: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The CA certificates that the system trusts, if there are any. As in Go, two variables can name other ones.
/// Unlike in `rustls_native_certs`, `SSL_CERT_DIR` does not hide the system's bundle.
pub fn system_roots() -> Roots {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let bundle = variable("SSL_CERT_FILE").map(PathBuf::from);
    let bundle = bundle.or_else(|| SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists()));
    // A bundle has the certificates of the usual folder.
    let folders = variable("SSL_CERT_DIR").or_else(|| bundle.is_none().then(|| "/etc/ssl/certs".into()));
    let entries = folders.iter().flat_map(std::env::split_paths).flat_map(fs::read_dir).flatten().flatten();
    let files = bundle.into_iter().chain(entries.map(|entry| entry.path()));
    Roots::readable(files.flat_map(|file| pem::certificates(&pem::read(&file)?)).flatten())
}

/// True if `name` matches `host`, which may begin with a wildcard. As in etcd, the wildcard matches any number of
/// labels.
fn matches_host(host: &str, name: &str) -> bool {
    match host.strip_prefix('*') {
        Some(end) => end.starts_with('.') && name.to_ascii_lowercase().ends_with(&end.to_ascii_lowercase()),
        None => host.eq_ignore_ascii_case(name),
    }
}

/// Refuses a certificate that contains addresses or host names, but neither the client's address nor a host name with
/// this address.
pub async fn matches_address(leaf: &CertificateDer<'_>, remote: IpAddr) -> io::Result<()> {
    let certificate =
        Certificate::read(leaf).map_err(|error| io::Error::other(rustls::Error::from(error)))?;
    let remote = remote.to_canonical();
    let hosts = &certificate.names().hosts;
    let addresses: Vec<IpAddr> = certificate.names().addresses.iter().map(IpAddr::to_canonical).collect();
    if addresses.contains(&remote) {
        return Ok(());
    }
    for host in hosts.iter().filter(|host| !host.starts_with('*')) {
        if let Ok(mut addresses) = tokio::net::lookup_host((host.as_str(), 0)).await
            && addresses.any(|address| address.ip().to_canonical() == remote)
        {
            return Ok(());
        }
    }
    // No host name resolves to the address. Now compare the host names and wildcards with the names of the address.
    if !hosts.is_empty()
        && let Ok(names) = dns::names(remote).await
        && names.iter().any(|name| hosts.iter().any(|host| matches_host(host, name)))
    {
        return Ok(());
    }
    let reason = match (hosts.is_empty(), addresses.is_empty()) {
        (true, true) => return Ok(()),
        (true, false) => {
            let addresses = trust::first_names(&addresses).join(", ");
            format!("x509: certificate is valid for {addresses}, not {remote}")
        }
        (false, _) => {
            let hosts: Vec<String> =
                trust::first_names(hosts).iter().map(|host| format!("{host:?}")).collect();
            format!("tls: \"{remote}\" does not match any of DNSNames [{}]", hosts.join(" "))
        }
    };
    Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_matches_names_with_the_same_end() {
        assert!(matches_host("*.etcd.default.svc", "ETCD-0.etcd.Default.svc"));
        assert!(matches_host("a.example.com", "a.example.com"));
        assert!(!matches_host("*.etcd.default.svc", "etcd.default.svc"));
        assert!(!matches_host("*", "anything"));
        assert!(!matches_host("a.example.com", "b.a.example.com"));
    }

    #[tokio::test]
    async fn a_certificate_for_another_address_is_refused() {
        let key = rcgen::KeyPair::generate().unwrap();
        let names = vec!["127.0.0.1".to_owned(), "10.1.2.3".to_owned()];
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        for (remote, says) in [
            ("10.1.2.3", None),
            ("::ffff:10.1.2.3", None),
            ("10.1.2.4", Some("x509: certificate is valid for 127.0.0.1, 10.1.2.3, not 10.1.2.4")),
        ] {
            let refused = matches_address(certificate.der(), remote.parse().unwrap()).await.err();
            assert_eq!(refused.map(|error| error.to_string()).as_deref(), says, "{remote}");
        }
    }
}
