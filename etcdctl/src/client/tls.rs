//! The TLS configuration, from the flags.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use trust::{Roots, Verifier, pem};

use crate::failure::Failure;
use crate::globals::Settings;

/// Whether to use TLS for endpoints without a scheme.
pub fn wanted(settings: &Settings) -> bool {
    settings.cert.is_some()
        || settings.key.is_some()
        || settings.cacert.is_some()
        || settings.skip_verify
        || settings.server_name.is_some()
        || !settings.insecure_transport
}

/// The TLS configuration for gRPC connections.
pub fn config(settings: &Settings) -> Result<Arc<ClientConfig>, Failure> {
    let provider = Arc::new(trust::provider());
    let verifier = match settings.skip_verify {
        true => Verifier::accepting_all(&provider),
        false => Verifier::new(roots(settings.cacert.as_deref())?, &provider),
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(Failure::args)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match (&settings.cert, &settings.key) {
        (None, None) => builder.with_no_client_auth(),
        (Some(cert), Some(key)) => {
            let certified = trust::certified_key(certificates(cert)?, private_key(key)?, &provider);
            let certified = certified.map_err(|error| {
                let cert = cert.display();
                let key = key.display();
                let reason = trust::describe(&error);
                Failure::args(format!("certificate {cert} with key {key}: {reason}"))
            })?;
            let certified = SingleCertAndKey::from(certified);
            builder.with_client_cert_resolver(Arc::new(certified))
        }
        (cert, key) => {
            let shown = |path: &Option<_>| {
                path.as_deref().map(Path::display).map(|d| d.to_string()).unwrap_or_default()
            };
            let key = shown(key);
            let cert = shown(cert);
            let text = "KeyFile and CertFile must both be present";
            return Err(Failure::args(format!("{text}[key: {key}, cert: {cert}]")));
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// The TLS configuration for HTTP/1.1 connections. The client offers `mark` as a further protocol, which a server can read
/// before the handshake.
pub fn http(settings: &Settings, mark: Option<&[u8]>) -> Result<Arc<ClientConfig>, Failure> {
    let mut config = ClientConfig::clone(&*config(settings)?);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.alpn_protocols.extend(mark.map(<[u8]>::to_vec));
    Ok(Arc::new(config))
}

fn roots(file: Option<&Path>) -> Result<Roots, Failure> {
    match file {
        Some(file) => Roots::parse(&read(file)?).map_err(|error| unreadable(file, error)),
        // If the system's CA certificates cannot be read, the handshake fails with an unknown authority.
        None => Ok(Roots::readable(rustls_native_certs::load_native_certs().certs)),
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    pem::certificates(&read(file)?).map_err(|error| unreadable(file, error))
}

fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, Failure> {
    pem::private_key(&read(file)?).map_err(|error| unreadable(file, error))
}

fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(file)
        .map_err(|error| Failure::args(format!("open {}: {}", file.display(), gotext::io_error(&error))))
}

fn unreadable(file: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::args(format!("{}: {reason}", file.display()))
}
