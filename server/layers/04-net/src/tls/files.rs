//! The certificate files that a member uses, to report when they end.

use std::path::{Path, PathBuf};

use config::Config;
use datadir::url::Url;
use rustls::pki_types::CertificateDer;
use trust::{Certificate, pem};

use super::reload::Reloading;
use super::{PeerFiles, non_empty};

/// A file with certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFile {
    /// Its purpose.
    pub used_for: &'static str,
    /// Its path.
    pub path: PathBuf,
    /// Whether it contains CA certificates.
    pub is_authority: bool,
    /// For CA certificates: the member's own certificate for the same port.
    own: Option<PathBuf>,
}

impl CertificateFile {
    /// All files that this configuration uses.
    ///
    /// # Errors
    /// When a self-signed certificate cannot be created.
    pub fn all(config: &Config) -> anyhow::Result<Vec<CertificateFile>> {
        let flags = &config.flags;
        let mut files = Vec::new();
        let mut add = |used_for, path: Option<PathBuf>, own: Option<&PathBuf>| {
            let is_authority = own.is_some();
            files.extend(path.map(|path| CertificateFile {
                used_for,
                path,
                is_authority,
                own: own.cloned(),
            }));
        };
        let urls = [&flags.listen_client_urls, &flags.listen_client_http_urls, &flags.listen_metrics_urls];
        if urls.iter().flat_map(|urls| &urls.0).any(Url::is_tls) {
            let self_signed = || config.data_dir.join("fixtures").join("client").join("cert.pem");
            let own = non_empty(&flags.cert_file).unwrap_or_else(self_signed);
            add("client port", Some(own.clone()), None);
            add("CA of clients", non_empty(&flags.trusted_ca_file), Some(&own));
        }
        if let Some(peer) = PeerFiles::of(config)? {
            add("peer port", Some(peer.certificate.clone()), None);
            add("connections to peers", non_empty(&flags.peer_client_cert_file), None);
            add("CA of peers", non_empty(&flags.peer_trusted_ca_file), Some(&peer.certificate));
        }
        Ok(files)
    }

    /// The first and the last second of the validity, since 1970. Of several certificates, the one that ends first
    /// counts. A file can contain an old CA beside the new one. Then the issuer of the member's own certificate counts, or else
    /// the CA that ends last. `None` if the file cannot be read.
    pub fn validity(&self) -> Option<(i64, i64)> {
        let Some(own) = &self.own else {
            return chain_in_use(&self.path).iter().map(Certificate::validity).min_by_key(|(_, end)| *end);
        };
        let chain = chain_in_use(own);
        let is_issuer = |authority: &Certificate| chain.iter().any(|it| it.names_as_issuer(authority));
        let authorities = parsed(&in_file(&self.path));
        let counting =
            authorities.iter().max_by_key(|authority| (is_issuer(authority), authority.validity().1));
        counting.map(Certificate::validity)
    }
}

/// The certificates of a file, or those that the member still uses in their place.
fn chain_in_use(path: &Path) -> Vec<Certificate> {
    match Reloading::in_use(path) {
        Some(in_use) => parsed(&in_use.cert),
        None => parsed(&in_file(path)),
    }
}

fn in_file(path: &Path) -> Vec<CertificateDer<'static>> {
    pem::read(path).ok().and_then(|text| pem::certificates(&text).ok()).unwrap_or_default()
}

fn parsed(certificates: &[CertificateDer<'_>]) -> Vec<Certificate> {
    certificates.iter().filter_map(|der| Certificate::read(der).ok()).collect()
}
