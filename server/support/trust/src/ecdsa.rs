//! ring's cryptography, and the ECDSA signatures that Go supports and ring does not: all on the curve P-521, and those
//! with SHA-512 on P-256 and P-384.
//!
//! rustls' other library, aws-lc-rs, supports P-521 too. But its C code takes minutes to build, and such keys are rare.

use std::fmt;
use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::hazmat::{PrehashSigner as _, PrehashVerifier as _};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use crate::{der, key_exchange};

/// The cryptography of every TLS connection.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        key_provider: &Keys,
        kx_groups: key_exchange::groups(),
        ..ring::default_provider()
    }
}

/// Verifies a signature: takes the public key, the message and the signature.
type Verify = fn(&[u8], &[u8], &[u8]) -> Result<(), p521::ecdsa::Error>;

/// Verifies the signatures of one curve and hash.
#[derive(Debug)]
struct Algorithm {
    curve: AlgorithmIdentifier,
    hash: AlgorithmIdentifier,
    verify: Verify,
}

/// Declares an algorithm: the curve and the hash.
macro_rules! algorithm {
    ($name:ident, $curve:ident $curve_id:ident, $hash:ident $hash_id:ident) => {
        static $name: &dyn SignatureVerificationAlgorithm = &Algorithm {
            curve: alg_id::$curve_id,
            hash: alg_id::$hash_id,
            verify: |key, message, signature| {
                let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?;
                let signature = $curve::ecdsa::Signature::from_der(signature)?;
                key.verify_prehash(&$hash::digest(message), &signature)
            },
        };
    };
}

algorithm!(P521_SHA256, p521 ECDSA_P521, Sha256 ECDSA_SHA256);
algorithm!(P521_SHA384, p521 ECDSA_P521, Sha384 ECDSA_SHA384);
algorithm!(P521_SHA512, p521 ECDSA_P521, Sha512 ECDSA_SHA512);
algorithm!(P384_SHA512, p384 ECDSA_P384, Sha512 ECDSA_SHA512);
algorithm!(P256_SHA512, p256 ECDSA_P256, Sha512 ECDSA_SHA512);

impl SignatureVerificationAlgorithm for Algorithm {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        // Go and ring accept only uncompressed points.
        if key.first() != Some(&4) {
            return Err(InvalidSignature);
        }
        (self.verify)(key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.hash
    }
}

/// ring's algorithms and ours. TLS 1.3 uses the first algorithm of a scheme, TLS 1.2 any that fits the key.
static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = ring::default_provider().signature_verification_algorithms;
    let ours = [P521_SHA256, P521_SHA384, P521_SHA512, P384_SHA512, P256_SHA512];
    let mut mapping = ring.mapping.to_vec();
    for (scheme, algorithms) in &mut mapping {
        let more = match *scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => P521_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => P521_SHA384,
            _ => continue,
        };
        *algorithms = [*algorithms, &[more]].concat().leak();
    }
    mapping
        .push((SignatureScheme::ECDSA_NISTP521_SHA512, vec![P521_SHA512, P384_SHA512, P256_SHA512].leak()));
    WebPkiSupportedAlgorithms { all: [ring.all, &ours].concat().leak(), mapping: mapping.leak() }
});

/// Reads private keys.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let ring = ring::default_provider().key_provider;
        let Some((curve, scalar)) = scalar(der.secret_der()) else { return ring.load_private_key(der) };
        let invalid = |_| Error::General("tls: failed to parse private key".to_owned());
        // ring needs the public key, which Java does not write.
        let point = match curve {
            Curve::P256 => p256::ecdsa::SigningKey::from_slice(&scalar)
                .map(|key| key.verifying_key().to_sec1_point(false).as_bytes().to_vec()),
            Curve::P384 => p384::ecdsa::SigningKey::from_slice(&scalar)
                .map(|key| key.verifying_key().to_sec1_point(false).as_bytes().to_vec()),
            Curve::P521 => {
                return Ok(Arc::new(P521Key(Arc::new(
                    p521::ecdsa::SigningKey::from_slice(&scalar).map_err(invalid)?,
                ))));
            }
        };
        let public =
            der::encode(SEC1_PUBLIC_KEY, &[&der::encode(der::BIT_STRING, &[&[0], &point.map_err(invalid)?])]);
        let key = der::encode(
            der::SEQUENCE,
            &[&SEC1_VERSION, &der::encode(der::OCTET_STRING, &[&scalar]), &public],
        );
        ring.load_private_key(PrivateKeyDer::Sec1(key.into()))
    }
}

/// Parts of a private key in the form SEC1.
const SEC1_VERSION: [u8; 3] = [2, 1, 1];
const SEC1_CURVE: u8 = 0xa0;
const SEC1_PUBLIC_KEY: u8 = 0xa1;

#[derive(Clone, Copy)]
enum Curve {
    P256,
    P384,
    P521,
}

/// The curves, with their identifiers and the length of their scalars in bytes.
const CURVES: [(Curve, AlgorithmIdentifier, usize); 3] = [
    (Curve::P256, alg_id::ECDSA_P256, 32),
    (Curve::P384, alg_id::ECDSA_P384, 48),
    (Curve::P521, alg_id::ECDSA_P521, 66),
];

/// The curve and the secret number of a key in the form PKCS#8 or SEC1. `None` for all other keys.
fn scalar(key: &[u8]) -> Option<(Curve, Vec<u8>)> {
    let mut fields = der::sequence(key).ok()?;
    let mut oid = None;
    if let [_, algorithm, inner, ..] = fields[..]
        && algorithm.tag() == der::SEQUENCE
    {
        oid = Some(der::elements(algorithm.content).ok()?.get(1)?.whole);
        fields = der::sequence(inner.content).ok()?;
    }
    let number = fields.get(1).filter(|field| field.tag() == der::OCTET_STRING)?.content;
    let oid = oid.or_else(|| Some(fields.iter().find(|field| field.tag() == SEC1_CURVE)?.content));
    let (curve, _, len) =
        CURVES.into_iter().find(|(_, id, len)| oid.map_or(number.len() == *len, |oid| id.ends_with(oid)))?;
    // Some programs write more leading zeros, and some write none.
    let number = &number[number.iter().position(|byte| *byte != 0)?..];
    Some((curve, [&vec![0; len.checked_sub(number.len())?], number].concat()))
}

/// A private key on P-521.
#[derive(Clone)]
struct P521Key(Arc<p521::ecdsa::SigningKey>);

impl fmt::Debug for P521Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("P521Key")
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = p521::ecdsa::VerifyingKey::from(&*self.0).to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Result<p521::ecdsa::Signature, _> = self.0.sign_prehash(&Sha512::digest(message));
        signature
            .map(|signature| signature.to_der().as_bytes().to_vec())
            .map_err(|error| Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

#[cfg(test)]
mod tests {
    use p521::ecdsa::signature::hazmat::PrehashSigner;
    use p521::elliptic_curve::Generate as _;

    use super::*;

    /// Signs a message with a new key: the public key and the signature.
    macro_rules! signed {
        ($curve:ident, $hash:ident) => {{
            let key = $curve::ecdsa::SigningKey::generate();
            let hash = $hash::digest(b"message");
            let signature: $curve::ecdsa::Signature = key.sign_prehash(&hash).unwrap();
            let public = $curve::ecdsa::VerifyingKey::from(&key);
            let points = [false, true].map(|short| public.to_sec1_point(short).as_bytes().to_vec());
            (points, signature.to_der().as_bytes().to_vec())
        }};
    }

    #[test]
    fn only_the_signature_of_the_message_is_valid() {
        for (algorithm, ([key, short], signature)) in [
            (P521_SHA256, signed!(p521, Sha256)),
            (P521_SHA384, signed!(p521, Sha384)),
            (P521_SHA512, signed!(p521, Sha512)),
            (P384_SHA512, signed!(p384, Sha512)),
            (P256_SHA512, signed!(p256, Sha512)),
        ] {
            algorithm.verify_signature(&key, b"message", &signature).unwrap();
            let refused = |key: &[u8], message: &[u8], signature: &[u8]| {
                algorithm.verify_signature(key, message, signature).expect_err("a forged signature");
            };
            refused(&key, b"massage", &signature);
            refused(&short, b"message", &signature);
            refused(&key[..key.len() - 1], b"message", &signature);
            refused(&key, b"message", &[&signature[..], &[0]].concat());
            // Both numbers 0, both 1.
            refused(&key, b"message", &[0x30, 6, 2, 1, 0, 2, 1, 0]);
            refused(&key, b"message", &[0x30, 6, 2, 1, 1, 2, 1, 1]);
            for at in (0..signature.len()).step_by(17) {
                let mut changed = signature.clone();
                changed[at] ^= 1;
                refused(&key, b"message", &changed);
            }
            // A point that is not on the curve.
            let mut changed = key.clone();
            *changed.last_mut().unwrap() ^= 1;
            refused(&changed, b"message", &signature);
            let others = [P521_SHA256, P521_SHA384, P521_SHA512, P384_SHA512, P256_SHA512];
            let accepting =
                others.iter().filter(|other| other.verify_signature(&key, b"message", &signature).is_ok());
            assert_eq!(accepting.count(), 1);
        }
    }
}
