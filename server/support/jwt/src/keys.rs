//! The methods of RFC 7518, and their keys.
//!
//! ring signs and verifies, except on the curve P-521, which it does not support.

use p256::NistP256;
use p384::NistP384;
use p521::NistP521;
use p521::ecdsa::signature::{Signer as _, Verifier as _};
use p521::elliptic_curve::sec1::{FromSec1Point, ModulusSize, ToSec1Point};
use p521::elliptic_curve::{self, AffinePoint, CurveArithmetic, FieldBytesSize, SecretKey};
use p521::pkcs8::{AssociatedOid, DecodePrivateKey as _, ObjectIdentifier, SubjectPublicKeyInfoRef};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair,
    RsaParameters, UnparsedPublicKey, VerificationAlgorithm,
};
use sec1::EcPrivateKey;
use sec1::der::Decode as _;
use trust::pem::{self, Block};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

use crate::options::{KeyFile, OptionsError};

/// The identifiers of public keys for RSA and Ed25519.
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

/// How a method signs and verifies.
#[derive(Clone, Copy)]
pub(crate) enum Algorithm {
    Hmac(&'static hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    P256,
    P384,
    P521,
    Ed25519,
}

/// All methods by their names.
pub(crate) const METHODS: [(&str, Algorithm); 13] = [
    ("HS256", Algorithm::Hmac(&hmac::HMAC_SHA256)),
    ("HS384", Algorithm::Hmac(&hmac::HMAC_SHA384)),
    ("HS512", Algorithm::Hmac(&hmac::HMAC_SHA512)),
    ("RS256", Algorithm::Rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Algorithm::Rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Algorithm::Rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Algorithm::Rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Algorithm::Rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Algorithm::Rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Algorithm::P256),
    ("ES384", Algorithm::P384),
    ("ES512", Algorithm::P521),
    ("EdDSA", Algorithm::Ed25519),
];

/// The key of a method.
pub(crate) enum Key {
    /// A secret that both signs and verifies.
    Secret(hmac::Key),
    /// Without the private key, it only verifies.
    Pair(Option<PrivateKey>, PublicKey),
}

pub(crate) enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    P521(p521::ecdsa::SigningKey),
    Ed25519(Ed25519KeyPair),
}

/// A public key: for RSA in the form PKCS#1, for the curves of NIST an uncompressed point, for Ed25519 its 32 bytes.
pub(crate) struct PublicKey {
    bytes: Vec<u8>,
    algorithm: Verification,
}

enum Verification {
    Ring(&'static dyn VerificationAlgorithm),
    P521,
}

impl Key {
    /// Reads the key of a method from the files of `priv-key` and `pub-key`.
    pub fn read(
        algorithm: Algorithm,
        private: Option<KeyFile>,
        public: Option<KeyFile>,
    ) -> Result<Key, OptionsError> {
        match algorithm {
            Algorithm::Hmac(algorithm) => match private {
                Some(file) => Ok(Key::Secret(hmac::Key::new(*algorithm, &file.content))),
                None => Err(OptionsError::MissingKey("priv-key must name a file with a secret")),
            },
            Algorithm::Rsa(encoding, verification) => Key::pair(
                parse(private, "private RSA key of 2048 to 4096 bits", |der| {
                    let key = PrivateKey::Rsa(parse_rsa_private(der)?, encoding);
                    // ring finds some damaged keys only when they sign.
                    key.sign(b"").map(|_| key)
                })?,
                parse(public, "public RSA key of 2048 to 8192 bits", parse_rsa_public)?,
                Verification::Ring(verification),
            ),
            Algorithm::P256 => Key::pair(
                parse(private, "private key on the curve P-256", |der| {
                    ring_ecdsa::<NistP256>(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, der)
                })?,
                parse(public, "public key on the curve P-256", parse_point::<NistP256>)?,
                Verification::Ring(&signature::ECDSA_P256_SHA256_FIXED),
            ),
            Algorithm::P384 => Key::pair(
                parse(private, "private key on the curve P-384", |der| {
                    ring_ecdsa::<NistP384>(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, der)
                })?,
                parse(public, "public key on the curve P-384", parse_point::<NistP384>)?,
                Verification::Ring(&signature::ECDSA_P384_SHA384_FIXED),
            ),
            Algorithm::P521 => Key::pair(
                parse(private, "private key on the curve P-521", |der| {
                    let secret = parse_scalar::<NistP521>(der)?;
                    p521::ecdsa::SigningKey::from_bytes(&secret.to_bytes()).ok().map(PrivateKey::P521)
                })?,
                parse(public, "public key on the curve P-521", parse_point::<NistP521>)?,
                Verification::P521,
            ),
            Algorithm::Ed25519 => Key::pair(
                parse(private, "private Ed25519 key", |der| {
                    Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok().map(PrivateKey::Ed25519)
                })?,
                parse(public, "public Ed25519 key", parse_ed25519_public)?,
                Verification::Ring(&signature::ED25519),
            ),
        }
    }

    fn pair(
        private: Option<PrivateKey>,
        public: Option<Vec<u8>>,
        algorithm: Verification,
    ) -> Result<Key, OptionsError> {
        let bytes = match (private.as_ref().map(PrivateKey::public), public) {
            (None, None) => {
                return Err(OptionsError::MissingKey("priv-key or pub-key must name a file with a key"));
            }
            (Some(own), Some(public)) if own != public => return Err(OptionsError::Mismatch),
            (Some(bytes), _) | (None, Some(bytes)) => bytes,
        };
        Ok(Key::Pair(private, PublicKey { bytes, algorithm }))
    }

    /// Returns `None` if there is only a public key, or if the system gives no random numbers.
    pub fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Key::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Key::Pair(private, _) => private.as_ref()?.sign(message),
        }
    }

    pub fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Key::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Key::Pair(_, public) => public.verify(message, signature),
        }
    }
}

impl PrivateKey {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            PrivateKey::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            PrivateKey::Ecdsa(key) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            PrivateKey::P521(key) => {
                let signature: p521::ecdsa::Signature = key.try_sign(message).ok()?;
                Some(signature.to_bytes().to_vec())
            }
            PrivateKey::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }

    /// The bytes of its public key, as in [`PublicKey`].
    fn public(&self) -> Vec<u8> {
        match self {
            PrivateKey::Rsa(key, _) => key.public().as_ref().to_vec(),
            PrivateKey::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            PrivateKey::P521(key) => {
                p521::ecdsa::VerifyingKey::from(key).to_sec1_point(false).as_bytes().to_vec()
            }
            PrivateKey::Ed25519(key) => key.public_key().as_ref().to_vec(),
        }
    }
}

impl PublicKey {
    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self.algorithm {
            Verification::Ring(algorithm) => {
                UnparsedPublicKey::new(algorithm, &self.bytes).verify(message, signature).is_ok()
            }
            Verification::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(&self.bytes)
                .and_then(|key| key.verify(message, &p521::ecdsa::Signature::from_slice(signature)?))
                .is_ok(),
        }
    }
}

/// Reads the first PEM block of a file, as Go does. `needed` describes the key that `parse` accepts.
fn parse<T>(
    file: Option<KeyFile>,
    needed: &'static str,
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, OptionsError> {
    let Some(KeyFile { option, path, content }) = file else { return Ok(None) };
    match pem::blocks(&content, "block", |_| true).map(|mut blocks| blocks.swap_remove(0)) {
        Ok(Block { label, der, .. }) => match parse(&der) {
            Some(key) => Ok(Some(key)),
            None => Err(OptionsError::WrongKey { option, path, needed, label }),
        },
        Err(error) => Err(OptionsError::NotPem { option, path, error }),
    }
}

/// Reads a private RSA key in the form PKCS#1 or PKCS#8.
fn parse_rsa_private(der: &[u8]) -> Option<RsaKeyPair> {
    RsaKeyPair::from_der(der).or_else(|_| RsaKeyPair::from_pkcs8(der)).ok()
}

/// Reads a private key on the curve `C` in the form PKCS#8 or SEC1.
fn parse_scalar<C>(der: &[u8]) -> Option<SecretKey<C>>
where
    C: AssociatedOid + CurveArithmetic,
    AffinePoint<C>: FromSec1Point<C> + ToSec1Point<C>,
    FieldBytesSize<C>: ModulusSize,
{
    if let Ok(key) = SecretKey::from_pkcs8_der(der) {
        return Some(key);
    }
    let key = EcPrivateKey::from_der(der).ok()?;
    // The library does not compare the curve.
    let curve = key.parameters.as_ref()?.named_curve()?;
    if curve == C::OID { key.try_into().ok() } else { None }
}

fn ring_ecdsa<C>(algorithm: &'static EcdsaSigningAlgorithm, der: &[u8]) -> Option<PrivateKey>
where
    C: AssociatedOid + CurveArithmetic,
    AffinePoint<C>: FromSec1Point<C> + ToSec1Point<C>,
    FieldBytesSize<C>: ModulusSize,
{
    let secret = parse_scalar::<C>(der)?;
    let public = secret.public_key().to_sec1_point(false);
    let random = SystemRandom::new();
    EcdsaKeyPair::from_private_key_and_public_key(algorithm, &secret.to_bytes(), public.as_bytes(), &random)
        .ok()
        .map(PrivateKey::Ecdsa)
}

/// The public key in the usual form (SPKI), which may be a part of a certificate.
fn public_key_info(der: &[u8]) -> Option<SubjectPublicKeyInfoRef<'_>> {
    SubjectPublicKeyInfoRef::from_der(der).ok().or_else(|| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        SubjectPublicKeyInfoRef::from_der(certificate.tbs_certificate.subject_pki.raw).ok()
    })
}

/// Reads a public RSA key as SPKI, certificate or PKCS#1.
fn parse_rsa_public(der: &[u8]) -> Option<Vec<u8>> {
    let key = match public_key_info(der) {
        Some(info) if info.algorithm.oid == RSA => info.subject_public_key.as_bytes()?,
        Some(_) => return None,
        None => der,
    };
    let (rest, parsed) = RSAPublicKey::from_der(key).ok()?;
    let modulus = parsed.modulus.strip_prefix(&[0]).unwrap_or(parsed.modulus);
    (rest.is_empty() && (2048 / 8..=8192 / 8).contains(&modulus.len())).then(|| key.to_vec())
}

/// Reads a public key on the curve `C` as SPKI or certificate.
fn parse_point<C>(der: &[u8]) -> Option<Vec<u8>>
where
    C: AssociatedOid + CurveArithmetic,
    AffinePoint<C>: FromSec1Point<C> + ToSec1Point<C>,
    FieldBytesSize<C>: ModulusSize,
{
    let key = elliptic_curve::PublicKey::<C>::try_from(public_key_info(der)?).ok()?;
    Some(key.to_sec1_point(false).as_bytes().to_vec())
}

/// Reads a public Ed25519 key as SPKI or certificate.
fn parse_ed25519_public(der: &[u8]) -> Option<Vec<u8>> {
    let info = public_key_info(der).filter(|info| info.algorithm.oid == ED25519)?;
    info.subject_public_key.as_bytes().filter(|key| key.len() == 32).map(<[u8]>::to_vec)
}
