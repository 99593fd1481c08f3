//! The certificate files that a member uses, to report when they end.

use std::path::PathBuf;

use config::Config;
use datadir::url::Url;
use trust::{Certificate, pem};

use super::reload::Reloading;
use super::{PeerFiles, non_empty};

/// A file with certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFile {
    /// What it is used for.
    pub used_for: &'static str,
    /// Its path.
    pub path: PathBuf,
    /// Whether it contains CA certificates.
    is_authority: bool,
}

impl CertificateFile {
    /// All files that this configuration uses.
    ///
    /// # Errors
    /// When a self-signed certificate cannot be created.
    pub fn all(config: &Config) -> anyhow::Result<Vec<CertificateFile>> {
        let flags = &config.flags;
        let mut files = Vec::new();
        let mut add = |used_for, path: Option<PathBuf>, is_authority| {
            files.extend(path.map(|path| CertificateFile { used_for, path, is_authority }));
        };
        let urls = [&flags.listen_client_urls, &flags.listen_client_http_urls, &flags.listen_metrics_urls];
        if urls.iter().flat_map(|urls| &urls.0).any(Url::is_tls) {
            let self_signed = || config.data_dir.join("fixtures").join("client").join("cert.pem");
            add("client port", non_empty(&flags.cert_file).or_else(|| Some(self_signed())), false);
            add("CA of clients", non_empty(&flags.trusted_ca_file), true);
        }
        if let Some(peer) = PeerFiles::of(config)? {
            add("peer port", Some(peer.certificate), false);
            add("connections to peers", non_empty(&flags.peer_client_cert_file), false);
            add("CA of peers", non_empty(&flags.peer_trusted_ca_file), true);
        }
        Ok(files)
    }

    /// The first and the last second of the validity, since 1970. Of several certificates, the one that ends first
    /// counts. Of several CA certificates, the one that ends last: a file can contain an old CA beside the new one.
    /// A certificate in use counts instead of its file. `None` if the file cannot be read.
    pub fn validity(&self) -> Option<(i64, i64)> {
        let certificates = match Reloading::in_use(&self.path).filter(|_| !self.is_authority) {
            Some(in_use) => in_use.cert.clone(),
            None => pem::certificates(&pem::read(&self.path).ok()?).ok()?,
        };
        let times = certificates.iter().filter_map(|der| Some(Certificate::read(der).ok()?.validity()));
        match self.is_authority {
            true => times.max_by_key(|(_, end)| *end),
            false => times.min_by_key(|(_, end)| *end),
        }
    }
}
