//! TLS for the client port, the metrics port, and connections with other members.
//!
//! When certificate files change, they are read again, so that certificates can be replaced without a restart. If the
//! new files cannot be read (for example, because they are half written), the last valid certificate stays in use, a
//! warning is logged, and each handshake tries again. The same holds for CA certificates, which etcd reads only once.

mod auto;
mod ciphers;
mod dialing;
mod files;
mod peer_access;
mod read_ahead;
mod rejected;
mod reload;
mod verify;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use config::Config;
use datadir::url::Url;
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

pub use self::auto::self_signed;
pub use self::ciphers::Ciphers;
pub use self::dialing::{ClientTls, Connector, Protocol};
pub use self::files::CertificateFile;
pub use self::peer_access::PeerAccess;
use self::read_ahead::ReadAhead;
pub use self::rejected::Rejected;
use self::reload::FromFiles;
pub use self::reload::load;

/// The limit for the handshake, including the check of the client's address. A handshake takes milliseconds, but on a
/// busy machine it may wait many seconds for the CPU. The limit can be generous, because the number of connections
/// without a request is limited, too (`listen/waiting.rs`).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Accepts TLS connections.
#[derive(Clone)]
pub struct Acceptor {
    tls: Arc<FromFiles<ServerConfig>>,
    /// True if a client's certificate must contain the address from which the client connects.
    matches_address: bool,
    /// True if connections without TLS are accepted as well.
    optional: bool,
    /// True if the common name of a client's certificate is the name of a user.
    names_users: bool,
}

/// The certificates of a proxy's port. An empty path means no file.
#[derive(Clone, Debug)]
pub struct ProxyTls {
    /// The proxy's certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// With this file, each client needs a certificate from one of its CAs.
    pub ca: String,
    /// The revoked certificates of clients.
    pub crl: String,
}

impl Acceptor {
    /// The acceptor of a proxy. As in etcd, the certificate of a client must contain its address.
    pub fn for_proxy(files: &ProxyTls, ciphers: &Ciphers) -> anyhow::Result<Acceptor> {
        let names = verify::AllowedNames::new(&[], &[], "")?;
        let client_auth = non_empty(&files.ca).map(|ca| verify::ClientAuth {
            ca: Some(ca),
            crl: non_empty(&files.crl),
            names,
        });
        let tls = server_config(files.certificate.as_ref(), files.key.as_ref(), client_auth, ciphers)?;
        Ok(Acceptor { tls: Arc::new(tls), matches_address: true, optional: false, names_users: false })
    }

    /// The acceptor of the client port. `None` if no URL uses TLS.
    pub fn for_clients(config: &Config) -> anyhow::Result<Option<Acceptor>> {
        let flags = &config.flags;
        let urls = [&flags.listen_client_urls, &flags.listen_client_http_urls, &flags.listen_metrics_urls];
        if !urls.iter().flat_map(|urls| &urls.0).any(Url::is_tls) {
            return Ok(None);
        }
        let (certificate, key) = if flags.cert_file.is_empty() {
            let hosts: Vec<&str> = urls[..2]
                .iter()
                .flat_map(|urls| &urls.0)
                .map(|url| url.host())
                .filter(|host| !host.is_empty())
                .collect();
            let dir = config.data_dir.join("fixtures").join("client");
            auto::self_signed(&dir, &hosts, flags.self_signed_cert_validity)?
        } else {
            (PathBuf::from(&flags.cert_file), PathBuf::from(&flags.key_file))
        };
        let names = verify::AllowedNames::new(
            &[],
            &flags.client_cert_allowed_hostname.0,
            "client-cert-allowed-hostname",
        )?;
        let client_auth =
            (flags.client_cert_auth || !flags.trusted_ca_file.is_empty()).then(|| verify::ClientAuth {
                ca: non_empty(&flags.trusted_ca_file),
                crl: non_empty(&flags.client_crl_file),
                names,
            });
        let tls = server_config(&certificate, &key, client_auth, &Ciphers::of(config))?;
        Ok(Some(Acceptor {
            tls: Arc::new(tls),
            matches_address: false,
            optional: false,
            names_users: flags.client_cert_auth,
        }))
    }

    /// The acceptor of the peer port. `None` if no URL uses TLS.
    pub fn for_peers(config: &Config) -> anyhow::Result<Option<Acceptor>> {
        let flags = &config.flags;
        if !flags.listen_peer_urls.0.iter().any(Url::is_tls) {
            return Ok(None);
        }
        let files = PeerFiles::of(config)?.context("no certificate for the peer port")?;
        // With `--peer-auto-tls`, callers need no certificate.
        let needs_certificate =
            !files.self_signed && (flags.peer_client_cert_auth || !flags.peer_trusted_ca_file.is_empty());
        let names = peer_names(config)?;
        let client_auth = needs_certificate.then(|| verify::ClientAuth {
            ca: non_empty(&flags.peer_trusted_ca_file),
            crl: non_empty(&flags.peer_crl_file),
            names,
        });
        let tls = server_config(&files.certificate, &files.key, client_auth, &Ciphers::of(config))?;
        let matches_address = !flags.peer_skip_client_san_verification;
        Ok(Some(Acceptor { tls: Arc::new(tls), matches_address, optional: false, names_users: false }))
    }

    /// The acceptor for the metrics port. There, a client's certificate must contain the client's address.
    pub fn matching_address(&self) -> Acceptor {
        Acceptor { matches_address: true, ..self.clone() }
    }

    /// The acceptor for a port that also has an `http://` URL.
    pub fn optional(&self) -> Acceptor {
        Acceptor { optional: true, ..self.clone() }
    }

    /// True if connections without TLS are accepted as well.
    pub fn is_optional(&self) -> bool {
        self.optional
    }

    /// The common name in the client's verified certificate, if it is the name of a user (`--client-cert-auth`).
    pub fn common_name<S>(&self, stream: &TlsStream<S>) -> Option<Arc<str>> {
        let leaf = self.names_users.then(|| Self::client_certificate(stream)).flatten()?;
        leaf.common_name().map(Arc::from)
    }

    /// The client's verified certificate.
    pub fn client_certificate<S>(stream: &TlsStream<S>) -> Option<trust::Certificate> {
        trust::Certificate::read(stream.get_ref().1.peer_certificates()?.first()?).ok()
    }

    /// Does the TLS handshake with the client at `remote`.
    ///
    /// # Errors
    /// When the client or this member refuses the connection, or the client is too slow.
    pub async fn accept<S>(
        &self,
        stream: S,
        remote: Option<SocketAddr>,
    ) -> Result<TlsStream<ReadAhead<S>>, Rejected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut server_name = String::new();
        let handshake = async {
            let hello =
                LazyConfigAcceptor::new(rustls::server::Acceptor::default(), ReadAhead::new(stream)).await?;
            hello.client_hello().server_name().unwrap_or_default().clone_into(&mut server_name);
            let stream = hello.into_stream(self.tls.current()).await?;
            let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
            if let (true, Some(leaf), Some(remote)) = (self.matches_address, leaf, remote) {
                verify::matches_address(&leaf, remote.ip()).await?;
            }
            Ok(stream)
        };
        let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_elapsed| {
            Err(io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out"))
        });
        accepted.map_err(|error| Rejected { server_name, error })
    }
}

/// The certificate that this member uses with other members.
struct PeerFiles {
    certificate: PathBuf,
    key: PathBuf,
    /// The member created the certificate itself (`--peer-auto-tls`).
    self_signed: bool,
}

impl PeerFiles {
    /// The configured or self-signed files. `None` if there are none.
    fn of(config: &Config) -> anyhow::Result<Option<PeerFiles>> {
        let flags = &config.flags;
        if !flags.peer_cert_file.is_empty() || !flags.peer_key_file.is_empty() {
            let certificate = PathBuf::from(&flags.peer_cert_file);
            let key = PathBuf::from(&flags.peer_key_file);
            return Ok(Some(PeerFiles { certificate, key, self_signed: false }));
        }
        if !flags.peer_auto_tls {
            return Ok(None);
        }
        let hosts: Vec<&str> =
            flags.listen_peer_urls.0.iter().map(Url::host).filter(|host| !host.is_empty()).collect();
        let dir = config.data_dir.join("fixtures").join("peer");
        let (certificate, key) = auto::self_signed(&dir, &hosts, flags.self_signed_cert_validity)?;
        Ok(Some(PeerFiles { certificate, key, self_signed: true }))
    }
}

fn peer_names(config: &Config) -> anyhow::Result<verify::AllowedNames> {
    let flags = &config.flags;
    let common = &flags.peer_cert_allowed_cn.0;
    let hosts = &flags.peer_cert_allowed_hostname.0;
    verify::AllowedNames::new(common, hosts, "peer-cert-allowed-hostname")
}

fn non_empty(path: &str) -> Option<PathBuf> {
    (!path.is_empty()).then(|| PathBuf::from(path))
}

/// The configuration for handshakes. It is made again when the file with the CA certificates of clients changes.
fn server_config(
    certificate: &Path,
    key: &Path,
    client_auth: Option<verify::ClientAuth>,
    ciphers: &Ciphers,
) -> anyhow::Result<FromFiles<ServerConfig>> {
    let resolver = reload::Reloading::open(certificate, key)?;
    let provider = ciphers.provider()?;
    let versions = ciphers.versions();
    let ca = client_auth.iter().filter_map(|auth| auth.ca.clone()).collect();
    FromFiles::new(ca, move || {
        make_server_config(Arc::clone(&resolver), client_auth.clone(), &provider, &versions)
    })
}

fn make_server_config(
    resolver: Arc<reload::Reloading>,
    client_auth: Option<verify::ClientAuth>,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> anyhow::Result<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(versions)
        .context("TLS versions")?;
    let builder = match client_auth {
        Some(auth) => builder.with_client_cert_verifier(Arc::new(auth.verifier(provider)?)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would skip the checks of the revocation list and of the names.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

#[cfg(any(test, feature = "testing"))]
pub mod test_pki;
#[cfg(test)]
mod tests;
