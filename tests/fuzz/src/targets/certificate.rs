//! Certificates and their chains.
//!
//! Input: a byte for the mode, then one piece for each certificate, from the leaf to the root. A piece is the signed part of
//! a certificate, in a form without the lengths of nested elements (see [`encode`]). The target signs all with one key. In
//! the other mode, a piece is a whole certificate in DER.
//!
//! Laws
//!  1. The leaf of an accepted chain is valid now, and for the host.
//!  2. The chain is refused with a wrong signature on the leaf, and without its root.
//!  3. An error is short.

use std::sync::LazyLock;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension, DnType, DnValue,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
    SanType, SigningKey as _,
};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use trust::{Certificate, Roots, Verifier};

use crate::input::{Input, sample};

const NOW: u64 = 1_800_000_000;
const CHAIN_MAX: usize = 6;
/// The longest error in bytes. It can list ten names, with escapes.
const ERROR_MAX: usize = 5000;
const HOSTS: [&str; 3] = ["a.example.com", "10.0.0.1", "::1"];

// The bits of the mode. The lower ones choose the host.
const IS_DER: u8 = 0x80;
const IS_CLIENT: u8 = 0x40;

// The marks in a piece.
const OPEN: u8 = 0xf0;
const CLOSE: u8 = 0xf1;
const VERBATIM: u8 = 0xf2;

const SEQUENCE: u8 = 0x30;
const ECDSA_WITH_SHA256: &[u8] = b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02";

static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(trust::provider);
static KEY: LazyLock<KeyPair> = LazyLock::new(|| {
    let pem = include_str!("../../../../server/support/jwt/tests/testdata/test-key-p256-pkcs8.pem");
    KeyPair::from_pem(pem).expect("a valid key")
});

pub fn run(input: &[u8]) {
    let mut input = Input(input);
    let mode = input.byte();
    let host = ServerName::try_from(HOSTS[usize::from(mode % 4) % HOSTS.len()]).expect("a host");
    let der = |mut piece: Input<'_>| {
        if mode & IS_DER == 0 { sign(&encode(&mut piece, 0)) } else { piece.0.to_vec() }
    };
    let chain: Vec<CertificateDer<'_>> =
        input.pieces().take(CHAIN_MAX).map(|piece| der(piece).into()).collect();
    let leaf = &chain[0];
    let root = &chain[chain.len() - 1];
    let between = chain.get(1..chain.len() - 1).unwrap_or_default();
    let verify = |leaf: &CertificateDer<'_>, roots| {
        let verifier = Verifier::new(roots, &PROVIDER);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        match mode & IS_CLIENT {
            0 => verifier.verify_server_cert(leaf, between, &host, &[], now).map(drop),
            _ => verifier.verify_client_cert(leaf, between, now).map(drop),
        }
    };
    if let Err(error) = verify(leaf, Roots::readable([root.clone()])) {
        let text = trust::describe(&error);
        return assert!(text.len() <= ERROR_MAX, "an error of {} bytes: {text}", text.len());
    }
    let read = Certificate::read(leaf).expect("an accepted certificate");
    assert!((read.validity().0..=read.validity().1).contains(&(NOW as i64)));
    assert!(mode & IS_CLIENT != 0 || read.check_host(&host).is_ok());
    let mut forged = leaf.to_vec();
    *forged.last_mut().expect("a signature") ^= 1;
    assert!(forged == **root || verify(&forged.into(), Roots::readable([root.clone()])).is_err());
    assert!(verify(leaf, Roots::default()).is_err());
}

fn sign(content: &[u8]) -> Vec<u8> {
    let signed = element(SEQUENCE, content);
    let signature = element(3, &[vec![0], KEY.sign(&signed).expect("random numbers")].concat());
    element(SEQUENCE, &[&signed, ECDSA_WITH_SHA256, &signature].concat())
}

fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let head = match (content.len() as u16).to_be_bytes() {
        [0, short @ ..0x80] => vec![tag, short],
        [0, long] => vec![tag, 0x81, long],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&head, content].concat()
}

/// Converts elements to DER. An element is `OPEN tag elements CLOSE`, `tag length content`, or `VERBATIM length bytes`.
fn encode(piece: &mut Input<'_>, depth: usize) -> Vec<u8> {
    let mut der = Vec::new();
    while !piece.0.is_empty() {
        match (piece.byte(), depth) {
            (CLOSE, _) => break,
            (OPEN, ..100) => der.extend(element(piece.byte(), &encode(piece, depth + 1))),
            (tag, _) => {
                let len = piece.byte().into();
                der.extend(if tag == VERBATIM {
                    piece.bytes(len).to_vec()
                } else {
                    element(tag, piece.bytes(len))
                });
            }
        }
    }
    der
}

/// Splits the first element off valid DER, and returns its tag and content.
fn split<'a>(der: &mut Input<'a>) -> (u8, Input<'a>) {
    let tag = der.byte();
    let len = match der.byte() {
        0x81 => der.byte().into(),
        0x82 => u16::from_be_bytes(der.array()).into(),
        short => short.into(),
    };
    (tag, Input(der.bytes(len)))
}

/// The inverse of [`encode`], for the samples.
fn decode(mut der: Input<'_>) -> Vec<u8> {
    let mut piece = Vec::new();
    while !der.0.is_empty() {
        let (tag, content) = split(&mut der);
        // The value of an extension is DER in an octet string.
        let is_extension = tag == 4 && {
            let (inner, nested) = split(&mut { content });
            element(inner, nested.0) == content.0
        };
        match tag & 0x20 != 0 || is_extension {
            true => piece.extend([&[OPEN, tag], &decode(content)[..], &[CLOSE]].concat()),
            false => piece.extend([&[tag, content.0.len() as u8], content.0].concat()),
        }
    }
    piece
}

pub fn samples() -> Vec<Vec<u8>> {
    let named = |name: DnValue| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        // Around `NOW`, so that one changed digit makes a difference.
        params.not_before = rcgen::date_time_ymd(2027, 1, 14);
        params.not_after = rcgen::date_time_ymd(2027, 1, 16);
        params
    };
    let extension =
        |number, content: &[u8]| CustomExtension::from_oid_content(&[2, 5, 29, number], content.to_vec());
    let policy = extension(32, b"\x30\x0e\x30\x04\x06\x02\x2a\x03\x30\x06\x06\x04\x55\x1d\x20\x00");

    let mut root = named("root".into());
    root.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    root.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    root.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName("example.com".into()),
            GeneralSubtree::Rfc822Name("a@example.com".into()),
            GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 0, 0, 0], 8)),
        ],
        excluded_subtrees: vec![GeneralSubtree::DnsName(".b.example.com".into())],
    });
    let mut middle = named(DnValue::TeletexString("middle".try_into().expect("ASCII")));
    middle.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    middle.custom_extensions = vec![
        policy.clone(),
        extension(30, b"\x30\x11\xa0\x0f\x30\x0d\x86\x0bexample.com"),
        extension(33, b"\x30\x0a\x30\x08\x06\x02\x2a\x04\x06\x02\x2a\x03"),
        extension(36, b"\x30\x06\x80\x01\x00\x81\x01\x01"),
        extension(54, b"\x02\x01\x01"),
    ];
    let mut leaf = named(DnValue::BmpString("zoë".try_into().expect("two bytes each")));
    let text = |text: &str| text.try_into().expect("ASCII");
    leaf.subject_alt_names = vec![
        SanType::DnsName(text(HOSTS[0])),
        SanType::DnsName(text("*.c.example.com")),
        SanType::IpAddress([10, 0, 0, 1].into()),
        SanType::Rfc822Name(text("a@example.com")),
        SanType::URI(text("spiffe://example.com:1/a")),
    ];
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    leaf.use_authority_key_identifier_extension = true;
    leaf.custom_extensions = vec![policy];

    let mut samples = Vec::new();
    for chain in [&[&leaf, &middle, &root][..], &[&leaf, &root], &[&leaf]] {
        let issuers = chain[1..].iter().chain(chain.last());
        let signed = chain.iter().zip(issuers).map(|(params, issuer)| {
            params
                .signed_by(&*KEY, &Issuer::from_params(issuer, &*KEY))
                .expect("valid parameters")
                .der()
                .to_vec()
        });
        let signed: Vec<_> = signed.collect();
        let pieces = || signed.iter().map(|der| decode(split(&mut split(&mut Input(der)).1).1));
        samples.extend([
            sample(&[0], pieces()),
            sample(&[IS_CLIENT], pieces()),
            sample(&[IS_DER | 1], &signed),
        ]);
    }
    samples
}
