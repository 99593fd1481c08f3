//! The TLS versions and cipher suites that a port or a connector allows.

use std::ops::RangeInclusive;
use std::sync::Arc;

use config::{Config, TlsVersion};
use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;

/// The allowed versions and cipher suites.
#[derive(Clone, Debug)]
pub struct Ciphers {
    /// The versions.
    pub versions: RangeInclusive<TlsVersion>,
    /// Go's names of the cipher suites. Empty: all secure ones.
    pub suites: Vec<String>,
}

impl Ciphers {
    pub(super) fn of(config: &Config) -> Self {
        Self { versions: config.tls_min..=config.tls_max, suites: config.flags.cipher_suites.0.clone() }
    }

    pub(super) fn provider(&self) -> anyhow::Result<Arc<CryptoProvider>> {
        let cipher_suites = trust::cipher_suites(&self.suites).map_err(anyhow::Error::msg)?;
        Ok(Arc::new(CryptoProvider { cipher_suites, ..trust::provider() }))
    }

    pub(super) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        [(TlsVersion::Tls12, &rustls::version::TLS12), (TlsVersion::Tls13, &rustls::version::TLS13)]
            .into_iter()
            .filter(|(version, _)| self.versions.contains(version))
            .map(|(_, version)| version)
            .collect()
    }
}
