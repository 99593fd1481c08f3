//! A certificate is public. A handshake with it must fail without its private key, in TLS 1.2 and 1.3.

use std::sync::Arc;

use p521::elliptic_curve::Generate as _;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};
use rustls::crypto::CryptoProvider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, Connection, Error, HandshakeKind, NamedGroup, ServerConfig,
    ServerConnection, SupportedProtocolVersion,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, alg_id};

use super::{HOST, TestCert, authority, leaf, tlv, verifier};
use crate::{certified_key, provider};

/// Makes a new private key.
type NewKey = fn() -> PrivateKeyDer<'static>;

const NEW_KEYS: [NewKey; 4] = [
    || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap().into(),
    || KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap().into(),
    || KeyPair::generate_for(&PKCS_ED25519).unwrap().into(),
    || {
        let key = p521::SecretKey::generate();
        let inner = tlv(0x30, &[&[2, 1, 1][..], &tlv(4, &key.to_bytes())].concat());
        let algorithm = tlv(0x30, alg_id::ECDSA_P521.as_ref());
        PrivatePkcs8KeyDer::from(tlv(0x30, &[&[2, 1, 0][..], &algorithm, &tlv(4, &inner)].concat())).into()
    },
];

/// A certificate for a key, signed by this root.
fn certificate(root: &TestCert, key: &PrivateKeyDer<'static>) -> CertificateDer<'static> {
    let public = provider().key_provider.load_private_key(key.clone_key()).unwrap();
    let public = public.public_key().unwrap().to_vec();
    let leaf = TestCert::signed_by(root, leaf());
    // The key stands before the extensions.
    leaf.changed(&root.key, |parts| {
        let at = parts.len() - 2;
        parts[at] = public;
    })
}

/// Moves bytes from one end to the other.
fn pass(from: &mut Connection, to: &mut Connection) -> Result<(), Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut bytes = &bytes[..];
    while !bytes.is_empty() {
        to.read_tls(&mut bytes).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}

/// Runs a handshake in which both ends show a certificate. Returns the first error of either end.
fn handshake(
    root: &TestCert,
    version: &'static SupportedProtocolVersion,
    [server, client]: [CertifiedKey; 2],
) -> Result<(), Error> {
    handshake_between(root, version, [server, client], [provider(), provider()]).map(drop)
}

/// The same for a server and a client with these providers. Returns the key exchange that they have agreed on.
fn handshake_between(
    root: &TestCert,
    version: &'static SupportedProtocolVersion,
    [server, client]: [CertifiedKey; 2],
    [of_server, of_client]: [CryptoProvider; 2],
) -> Result<(NamedGroup, HandshakeKind), Error> {
    let server = ServerConfig::builder_with_provider(Arc::new(of_server))
        .with_protocol_versions(&[version])?
        .with_client_cert_verifier(Arc::new(verifier(&root.der)))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(server)));
    let client = ClientConfig::builder_with_provider(Arc::new(of_client))
        .with_protocol_versions(&[version])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier(&root.der)))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client)));
    let mut server = Connection::Server(ServerConnection::new(Arc::new(server))?);
    let mut client = Connection::Client(ClientConnection::new(Arc::new(client), HOST.try_into().unwrap())?);
    while client.is_handshaking() || server.is_handshaking() {
        pass(&mut client, &mut server)?;
        pass(&mut server, &mut client)?;
    }
    Ok((client.negotiated_key_exchange_group().unwrap().name(), client.handshake_kind().unwrap()))
}

/// A peer without the hybrid exchange must not cost a second round trip.
#[test]
fn the_key_exchange_is_hybrid_if_both_ends_know_it() {
    let root = TestCert::root(authority("root"));
    let key = NEW_KEYS[0]();
    let der = certificate(&root, &key);
    let end = || certified_key(vec![der.clone()], key.clone_key(), &provider()).unwrap();
    let classic = rustls::crypto::ring::default_provider;
    for (version, providers, group) in [
        (&TLS13, [provider(), provider()], NamedGroup::X25519MLKEM768),
        (&TLS13, [classic(), provider()], NamedGroup::X25519),
        (&TLS13, [provider(), classic()], NamedGroup::X25519),
        (&TLS12, [provider(), provider()], NamedGroup::X25519),
    ] {
        assert_eq!(
            handshake_between(&root, version, [end(), end()], providers),
            Ok((group, HandshakeKind::Full))
        );
    }
}

#[test]
fn a_handshake_fails_without_the_key_of_the_certificate() {
    let root = TestCert::root(authority("root"));
    for version in [&TLS12, &TLS13] {
        for new_key in NEW_KEYS {
            let key = new_key();
            let der = certificate(&root, &key);
            let honest = || certified_key(vec![der.clone()], key.clone_key(), &provider()).unwrap();
            handshake(&root, version, [honest(), honest()]).unwrap();
            for other in NEW_KEYS {
                let key = other();
                certified_key(vec![der.clone()], key.clone_key(), &provider()).expect_err("not its key");
                let key = provider().key_provider.load_private_key(key).unwrap();
                let stolen = || CertifiedKey::new(vec![der.clone()], Arc::clone(&key));
                for ends in [[stolen(), honest()], [honest(), stolen()]] {
                    let refused = handshake(&root, version, ends).unwrap_err();
                    assert!(matches!(refused, Error::InvalidCertificate(_)), "{version:?}: {refused}");
                }
            }
        }
    }
}
