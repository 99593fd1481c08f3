//! TLS for outgoing connections, to other members and to the client ports of a cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use config::Config;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use trust::{Roots, Verifier};

use super::{Ciphers, PeerFiles, non_empty, peer_names, reload, verify};

/// The protocol inside the encrypted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2, for gRPC.
    Http2,
    /// HTTP/1.1, for single requests.
    Http1,
}

/// The certificates for connections to client ports. An empty path means no file.
#[derive(Clone, Debug, Default)]
pub struct ClientTls {
    /// The client's certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// The trusted CA certificates. Without a file, those of the system.
    pub ca: String,
    /// True: every certificate of a server is accepted.
    pub skips_verification: bool,
    /// True: connections use TLS, even if no other field asks for it.
    pub is_required: bool,
}

/// Does the TLS handshake of outgoing connections.
#[derive(Clone)]
pub struct Connector {
    http2: TlsConnector,
    http1: TlsConnector,
    /// The name that each peer's certificate must have, instead of the host name from the URL.
    server_name: Option<String>,
}

impl Connector {
    /// The connector to other members, configured by the flags `--peer-*`.
    ///
    /// # Errors
    /// When a file cannot be read, or the flags contradict each other.
    pub fn for_peers(config: &Config) -> anyhow::Result<Connector> {
        let flags = &config.flags;
        let ciphers = Ciphers::of(config);
        let provider = ciphers.provider()?;
        let files = PeerFiles::of(config)?;
        let ca = non_empty(&flags.peer_trusted_ca_file);
        let verifier = if files.as_ref().is_some_and(|files| files.self_signed) {
            Verifier::accepting_all(&provider)
        } else if let Some(file) = ca.clone() {
            let trusted = reload::FromFiles::new(vec![file.clone()], move || verify::roots(&file))?;
            Verifier::following(trusted, &provider).restricted(peer_names(config)?)
        } else {
            Verifier::following(verify::SystemRoots::default(), &provider).restricted(peer_names(config)?)
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&ciphers.versions())
            .context("TLS versions")?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut tls = match files {
            None => builder.with_no_client_auth(),
            Some(files) => {
                let certificate = &flags.peer_client_cert_file;
                let key = &flags.peer_client_key_file;
                ensure!(
                    certificate.is_empty() == key.is_empty(),
                    "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {certificate}]"
                );
                let (certificate, key) = match certificate.as_str() {
                    "" => (files.certificate, files.key),
                    certificate => (certificate.into(), key.into()),
                };
                builder.with_client_cert_resolver(reload::Reloading::open(&certificate, &key)?)
            }
        };
        // A resumed session would skip the check of the certificate.
        tls.resumption = Resumption::disabled();
        // Members that were found by DNS records share one certificate, for the domain of the records.
        let server_name =
            (!flags.discovery_srv.is_empty() && ca.is_none()).then(|| flags.discovery_srv.clone());
        Ok(Connector { server_name, ..Connector::new(&tls) })
    }

    /// The connector to client ports. `None` if the settings do not ask for TLS.
    ///
    /// # Errors
    /// When a file cannot be read, or the settings contradict each other. The text is the one of etcd if etcd has one.
    pub fn for_client_ports(settings: &ClientTls) -> Result<Option<Connector>, String> {
        let ClientTls { certificate, key, ca, skips_verification, is_required } = settings;
        if certificate.is_empty() != key.is_empty() {
            return Err(format!(
                "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
            ));
        }
        if !is_required && !skips_verification && certificate.is_empty() && ca.is_empty() {
            return Ok(None);
        }
        let certificate = non_empty(certificate).zip(non_empty(key));
        let connector = Connector::verifying(non_empty(ca).as_deref(), *skips_verification, certificate);
        connector.map(Some).map_err(|error| format!("{error:#}"))
    }

    /// A connector that trusts the system's CA certificates, and has no client certificate.
    ///
    /// # Errors
    /// When rustls does not support the default TLS versions.
    pub fn with_system_roots() -> anyhow::Result<Connector> {
        Connector::verifying(None, false, None)
    }

    /// Trusts the CA certificates in the file `ca`, or without it those of the system. Accepts every certificate if
    /// `accept_all` is true.
    fn verifying(
        ca: Option<&Path>,
        accept_all: bool,
        certificate: Option<(PathBuf, PathBuf)>,
    ) -> anyhow::Result<Connector> {
        let provider = Arc::new(trust::provider());
        let verifier = match accept_all {
            true => Verifier::accepting_all(&provider),
            false => Verifier::new(roots(ca)?, &provider),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .context("TLS versions")?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Connector::new(&match certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                builder.with_client_cert_resolver(reload::Reloading::open(&certificate, &key)?)
            }
        }))
    }

    fn new(tls: &ClientConfig) -> Connector {
        let with = |protocol: &[u8]| {
            let mut tls = tls.clone();
            tls.alpn_protocols = vec![protocol.to_vec()];
            TlsConnector::from(Arc::new(tls))
        };
        Connector { http2: with(b"h2"), http1: with(b"http/1.1"), server_name: None }
    }

    /// Does the TLS handshake with `host`. There is no timeout: the caller sets one.
    ///
    /// # Errors
    /// When the server or this member refuses the connection.
    pub async fn connect<S>(&self, stream: S, host: &str, protocol: Protocol) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let host = self.server_name.as_deref().unwrap_or(match host {
            "" => "localhost",
            host => host,
        });
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = match protocol {
            Protocol::Http2 => &self.http2,
            Protocol::Http1 => &self.http1,
        };
        connector.connect(name, stream).await
    }
}

/// The CA certificates in this file, or without a file those of the system. If the system has none, no certificate is
/// trusted.
fn roots(ca: Option<&Path>) -> anyhow::Result<Roots> {
    ca.map_or_else(|| Ok(verify::system_roots()), verify::roots)
}
