//! TLS certificates by Go's rules.
//!
//! The certificates of existing etcd clusters were checked only with Go's `crypto/x509`. rustls alone refuses some of
//! them: a self-signed certificate that is authority and server at once, certificates of version 1, keys on the curve
//! P-521. This crate follows Go's rules:
//!
//! ```text
//!   pem           finds certificates and keys in a file
//!   Certificate   reads one certificate as strictly as Go's parser
//!   Verifier      builds a chain to a trusted root, and plugs into rustls on either side
//!   provider      ring's cryptography, and the signatures and the key exchange that Go supports and ring does not
//! ```
//!
//! Only Go accepts RSA keys below 2,048 bits, private ones above 4,096 bits, and email addresses and URIs with quotes or escapes below an authority with
//! name constraints. Only Go refuses some malformed extensions and names, which do not affect the decision.

mod certificate;
mod chain;
mod constraints;
mod der;
mod ecdsa;
mod key_exchange;
mod names;
pub mod pem;
mod policies;
mod refusal;
mod suites;
mod verifier;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

pub use certificate::Certificate;
pub use chain::Roots;
pub use ecdsa::provider;
pub use refusal::{NOT_ALLOWED, describe, describe_certificate, first_names};
pub use suites::cipher_suites;
pub use verifier::{Restriction, RootSource, Verifier};

/// Combines a certificate chain with its private key. rustls' own function refuses certificates of version 1.
///
/// # Errors
/// When the certificate or the key cannot be read, or they do not belong together.
pub fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let leaf = Certificate::read(chain.first().ok_or(Error::NoCertificatesPresented)?)?;
    let key = provider.key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.key().info) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, Arc::clone(&key)))
}

#[cfg(test)]
mod tests;
