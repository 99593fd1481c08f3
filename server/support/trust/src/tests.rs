//! Certificates that an attacker could make are refused. The valid ones beside them are accepted.

mod handshakes;

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, SanType, SigningKey as _, date_time_ymd,
};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::server::danger::ClientCertVerifier as _;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, alg_id};

use crate::der::{elements, sequence};
use crate::{Certificate, Roots, Verifier, describe, provider};

const HOST: &str = "host.test";

/// A certificate with its key.
struct TestCert {
    params: CertificateParams,
    key: KeyPair,
    der: CertificateDer<'static>,
}

impl TestCert {
    fn root(params: CertificateParams) -> TestCert {
        let key = KeyPair::generate().unwrap();
        let der = params.self_signed(&key).unwrap().into();
        TestCert { params, key, der }
    }

    fn signed_by(issuer: &TestCert, params: CertificateParams) -> TestCert {
        let key = KeyPair::generate().unwrap();
        let der = params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)).unwrap().into();
        TestCert { params, key, der }
    }

    /// Changes the signed part of the certificate, and signs it again with this key.
    fn changed(&self, signer: &KeyPair, change: impl FnOnce(&mut Vec<Vec<u8>>)) -> CertificateDer<'static> {
        let [signed, algorithm, _signature] = sequence(&self.der).unwrap()[..] else { panic!() };
        let mut parts: Vec<_> =
            elements(signed.content).unwrap().iter().map(|part| part.whole.to_vec()).collect();
        change(&mut parts);
        let signed = tlv(0x30, &parts.concat());
        let signature = tlv(3, &[vec![0], signer.sign(&signed).unwrap()].concat());
        tlv(0x30, &[&signed, algorithm.whole, &signature].concat()).into()
    }
}

/// Encodes a DER element.
fn tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let head = match u8::try_from(length) {
        Ok(short @ ..0x80) => vec![tag, short],
        Ok(long) => vec![tag, 0x81, long],
        Err(_) => [&[tag, 0x82][..], &u16::try_from(length).unwrap().to_be_bytes()].concat(),
    };
    [&head, content].concat()
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn with(mut params: CertificateParams, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    change(&mut params);
    params
}

fn authority(name: &str) -> CertificateParams {
    with(named(name), |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained))
}

fn leaf() -> CertificateParams {
    with(named("leaf"), |params| params.subject_alt_names = vec![SanType::DnsName(HOST.try_into().unwrap())])
}

fn now() -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000))
}

fn verifier(root: &CertificateDer<'_>) -> Verifier {
    Verifier::new(Roots::new([root.clone()]).unwrap(), &provider())
}

/// Verifies a server's chain, its leaf first, as a client that trusts this root.
fn show(root: &CertificateDer<'_>, chain: &[&CertificateDer<'static>], host: &str) -> Result<(), String> {
    let others: Vec<_> = chain[1..].iter().map(|der| (*der).clone()).collect();
    let host = ServerName::try_from(host).unwrap();
    let shown = verifier(root).verify_server_cert(chain[0], &others, &host, &[], now());
    shown.map(drop).map_err(|error| describe(&error))
}

#[track_caller]
fn refused(shown: Result<(), String>, why: &str) {
    let error = shown.expect_err(why);
    assert!(error.contains(why), "{error}");
}

/// Verifies a leaf below an intermediate authority, which the root signed.
fn verify_with_intermediate(root: &TestCert, middle: CertificateParams) -> Result<(), String> {
    let middle = TestCert::signed_by(root, middle);
    let leaf = TestCert::signed_by(&middle, leaf());
    show(&root.der, &[&leaf.der, &middle.der], HOST)
}

/// Verifies a leaf that the root signed.
fn verify_leaf_of(root: CertificateParams, leaf: CertificateParams, host: &str) -> Result<(), String> {
    let root = TestCert::root(root);
    show(&root.der, &[&TestCert::signed_by(&root, leaf).der], host)
}

#[test]
fn no_bit_of_a_certificate_can_be_changed() {
    let root = TestCert::root(authority("root"));
    let leaf = TestCert::signed_by(&root, leaf());
    show(&root.der, &[&leaf.der], HOST).unwrap();
    for at in 0..leaf.der.len() * 8 {
        let mut bytes = leaf.der.to_vec();
        bytes[at / 8] ^= 1 << (at % 8);
        assert!(show(&root.der, &[&bytes.into()], HOST).is_err(), "bit {at}");
    }
}

/// An authority with the name and the key identifier of the root, but another key, is not trusted.
#[test]
fn an_imitated_root_is_not_trusted() {
    let like =
        |params| with(params, |params| params.key_identifier_method = KeyIdMethod::PreSpecified(vec![7; 20]));
    let root = TestCert::root(like(authority("root")));
    let imitated = TestCert::root(like(authority("root")));
    let leaf_of = |issuer| {
        TestCert::signed_by(issuer, with(leaf(), |leaf| leaf.use_authority_key_identifier_extension = true))
    };
    show(&root.der, &[&leaf_of(&root).der], HOST).unwrap();
    refused(show(&root.der, &[&leaf_of(&imitated).der], HOST), "invalid signature");
    refused(show(&root.der, &[&leaf_of(&imitated).der, &imitated.der], HOST), "invalid signature");
    // A leaf with the name of the root.
    let itself = TestCert::root(like(with(leaf(), |leaf| {
        leaf.distinguished_name = root.params.distinguished_name.clone()
    })));
    refused(show(&root.der, &[&itself.der], HOST), "signed by unknown authority");
    show(&itself.der, &[&itself.der], HOST).unwrap();
}

#[test]
fn only_authorities_sign_certificates() {
    let root = TestCert::root(authority("root"));
    let usage = |usage| with(authority("middle"), |middle| middle.key_usages = vec![usage]);
    verify_with_intermediate(&root, authority("middle")).unwrap();
    verify_with_intermediate(&root, usage(KeyUsagePurpose::KeyCertSign)).unwrap();
    for middle in [
        named("middle"),
        with(named("middle"), |middle| middle.is_ca = IsCa::ExplicitNoCa),
        usage(KeyUsagePurpose::DigitalSignature),
    ] {
        refused(verify_with_intermediate(&root, middle), "not authorized to sign other certificates");
    }
    // A trusted certificate without the mark of an authority is trusted only for itself.
    refused(verify_leaf_of(named("root"), leaf(), HOST), "not authorized to sign other certificates");

    // Certificates of version 1 have no mark for authorities. They may sign only if they are trusted roots.
    let old = |parts: &mut Vec<Vec<u8>>| drop((parts.remove(0), parts.pop()));
    let middle = TestCert::signed_by(&root, authority("middle"));
    let leaf = TestCert::signed_by(&middle, leaf());
    let old_middle = middle.changed(&root.key, old);
    refused(show(&root.der, &[&leaf.der, &old_middle], HOST), "not authorized to sign other certificates");
    show(&old_middle, &[&leaf.der], HOST).unwrap();
}

#[test]
fn a_chain_is_not_longer_than_its_authorities_allow() {
    for (allowed, accepted) in [(1, true), (0, false)] {
        let limited = |name| {
            with(named(name), |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(allowed)))
        };
        let root = TestCert::root(limited("root"));
        assert_eq!(verify_with_intermediate(&root, authority("middle")).is_ok(), accepted);
        let root = TestCert::root(authority("root"));
        let first = TestCert::signed_by(&root, limited("first"));
        let second = TestCert::signed_by(&first, authority("second"));
        let shown =
            show(&root.der, &[&TestCert::signed_by(&second, leaf()).der, &second.der, &first.der], HOST);
        assert_eq!(shown.is_ok(), accepted, "{shown:?}");
    }
}

#[test]
fn every_certificate_of_a_chain_is_valid_now() {
    let root = TestCert::root(authority("root"));
    type Change = fn(&mut CertificateParams);
    let over: Change = |params| params.not_after = date_time_ymd(2020, 1, 1);
    let early: Change = |params| params.not_before = date_time_ymd(2100, 1, 1);
    for change in [over, early] {
        let why = "expired or is not yet valid";
        refused(show(&root.der, &[&TestCert::signed_by(&root, with(leaf(), change)).der], HOST), why);
        refused(verify_with_intermediate(&root, with(authority("middle"), change)), why);
        refused(verify_leaf_of(with(authority("root"), change), leaf(), HOST), why);
    }
}

#[test]
fn an_unknown_critical_extension_is_refused_wherever_it_is() {
    for critical in [false, true] {
        let unknown = |params| {
            let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
            extension.set_criticality(critical);
            with(params, |params| params.custom_extensions = vec![extension])
        };
        for shown in [
            verify_leaf_of(authority("root"), unknown(leaf()), HOST),
            verify_leaf_of(unknown(authority("root")), leaf(), HOST),
            verify_with_intermediate(&TestCert::root(authority("root")), unknown(authority("middle"))),
        ] {
            match critical {
                true => refused(shown, "unhandled critical extension"),
                false => shown.unwrap(),
            }
        }
    }
}

#[test]
fn a_certificate_serves_only_its_purpose() {
    let only = |purpose, params| with(params, |params| params.extended_key_usages = vec![purpose]);
    for (purpose, server, client) in [
        (ExtendedKeyUsagePurpose::ServerAuth, true, false),
        (ExtendedKeyUsagePurpose::ClientAuth, false, true),
        (ExtendedKeyUsagePurpose::CodeSigning, false, false),
        (ExtendedKeyUsagePurpose::Other(vec![1, 2, 3]), false, false),
        (ExtendedKeyUsagePurpose::Any, true, true),
    ] {
        // An authority's purposes hold for all certificates below it.
        for at in 0..3 {
            let params = |place, params| if place == at { only(purpose.clone(), params) } else { params };
            let root = TestCert::root(params(0, authority("root")));
            let middle = TestCert::signed_by(&root, params(1, authority("middle")));
            let leaf = TestCert::signed_by(&middle, params(2, leaf()));
            assert_eq!(
                show(&root.der, &[&leaf.der, &middle.der], HOST).is_ok(),
                server,
                "{purpose:?} at {at}"
            );
            let shown = verifier(&root.der).verify_client_cert(&leaf.der, &[middle.der], now());
            assert_eq!(shown.is_ok(), client, "{purpose:?} at {at}");
        }
    }
}

/// A subtree: its tag and its value.
type Subtree<'a> = (u8, &'a [u8]);

/// An authority with name constraints: lists of subtrees, each with a tag.
fn constrained(lists: &[(u8, &[Subtree<'_>])]) -> CertificateParams {
    let subtree = |(tag, value): &(u8, &[u8])| tlv(0x30, &tlv(*tag, value));
    let list = |(tag, subtrees): &(u8, &[(u8, &[u8])])| {
        tlv(*tag, &subtrees.iter().flat_map(subtree).collect::<Vec<u8>>())
    };
    let value = tlv(0x30, &lists.iter().flat_map(list).collect::<Vec<u8>>());
    let extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], value);
    with(authority("root"), |root| root.custom_extensions = vec![extension])
}

const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;
const DOMAIN: u8 = 0x82;
const NETWORK: u8 = 0x87;

#[test]
fn names_stay_within_the_constraints_of_an_authority() {
    let name = |name: &str| {
        with(leaf(), |leaf| leaf.subject_alt_names = vec![SanType::DnsName(name.try_into().unwrap())])
    };
    let ten: &[(u8, &[u8])] = &[(NETWORK, &[10, 0, 0, 0, 255, 0, 0, 0])];
    let address = |address: &str| {
        with(leaf(), |leaf| leaf.subject_alt_names = vec![SanType::IpAddress(address.parse().unwrap())])
    };
    for (lists, leaf, host, accepted) in [
        (&[(PERMITTED, &[(DOMAIN, &b"test"[..])][..])][..], name(HOST), HOST, true),
        (&[(PERMITTED, &[(DOMAIN, b"ost.test")])], name(HOST), HOST, false),
        (&[(PERMITTED, &[(DOMAIN, b"other.test")])], name(HOST), HOST, false),
        (&[(EXCLUDED, &[(DOMAIN, b"other.test")])], name(HOST), HOST, true),
        (&[(EXCLUDED, &[(DOMAIN, b"TEST")])], name(HOST), HOST, false),
        (&[(EXCLUDED, &[(DOMAIN, b"")])], name(HOST), HOST, false),
        // The wildcard reaches the excluded host.
        (&[(EXCLUDED, &[(DOMAIN, b"host.test")])], name("*.test"), "a.test", false),
        (&[(PERMITTED, ten)], address("10.0.0.1"), "10.0.0.1", true),
        (&[(PERMITTED, ten)], address("11.0.0.1"), "11.0.0.1", false),
        (&[(EXCLUDED, ten)], address("11.0.0.1"), "11.0.0.1", true),
        (&[(EXCLUDED, ten)], address("10.0.0.1"), "10.0.0.1", false),
        // The same address, written as one of IPv6.
        (&[(EXCLUDED, ten)], address("::ffff:10.0.0.1"), "10.0.0.1", false),
    ] {
        let shown = verify_leaf_of(constrained(lists), leaf, host);
        assert_eq!(shown.is_ok(), accepted, "{lists:?} {host}: {shown:?}");
    }
    // The constraints hold for the names of an intermediate authority, too.
    let root = TestCert::root(constrained(&[(PERMITTED, &[(DOMAIN, b"test")])]));
    verify_with_intermediate(&root, authority("middle")).unwrap();
    let other =
        with(authority("middle"), |middle| middle.subject_alt_names = name("other").subject_alt_names);
    refused(verify_with_intermediate(&root, other), "not permitted by any constraint");
}

/// The library's parser ignores constraints that it cannot parse.
#[test]
fn malformed_constraints_are_refused() {
    let other: &[(u8, &[u8])] = &[(DOMAIN, b"other")];
    for lists in [
        &[(EXCLUDED, other), (PERMITTED, other)][..],
        &[(PERMITTED, other), (PERMITTED, other)],
        &[(PERMITTED, &[])],
        &[(0x30, other)],
        &[(PERMITTED, &[(DOMAIN, b"a..b")])],
        &[(PERMITTED, &[(NETWORK, &[10, 0, 0, 0, 255, 0, 255, 0])])],
        &[(PERMITTED, &[(NETWORK, &[10, 0, 0, 0])])],
        &[],
    ] {
        let root = TestCert::root(constrained(lists));
        let error = Roots::new([root.der]).expect_err("malformed constraints");
        assert!(error.contains("onstraint"), "{lists:?}: {error}");
    }
}

#[test]
fn additional_bytes_in_a_certificate_are_refused() {
    let root = TestCert::root(authority("root"));
    let leaf = TestCert::signed_by(&root, leaf());
    show(&root.der, &[&leaf.changed(&root.key, |_| {})], HOST).unwrap();
    let behind = [&leaf.der[..], &[5, 0]].concat().into();
    let inside: Vec<u8> =
        sequence(&leaf.der).unwrap().iter().flat_map(|element| element.whole.to_vec()).collect();
    let at_end = tlv(0x30, &[&inside[..], &[5, 0]].concat()).into();
    let signed = leaf.changed(&root.key, |parts| parts.push(vec![5, 0]));
    for (longer, why) in
        [(behind, "trailing data"), (at_end, "trailing data"), (signed, "malformed certificate")]
    {
        refused(show(&root.der, &[&longer], HOST), why);
    }
    let twice = with(leaf.params.clone(), |params| {
        params.custom_extensions = vec![CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]); 2];
    });
    refused(show(&root.der, &[&TestCert::signed_by(&root, twice).der], HOST), "duplicate extension");
}

/// Seven authorities that sign each other can form thousands of chains.
#[test]
fn the_search_for_a_chain_has_an_end() {
    let root = TestCert::root(authority("root"));
    let same: Vec<TestCert> = (0..7).map(|_| TestCert::root(authority("same"))).collect();
    let mut chain = vec![TestCert::signed_by(&same[0], leaf()).der];
    for issuer in &same {
        let issuer = Issuer::from_params(&issuer.params, &issuer.key);
        chain.extend(
            same.iter().map(|subject| subject.params.signed_by(&subject.key, &issuer).unwrap().der().clone()),
        );
    }
    let chain: Vec<_> = chain.iter().collect();
    refused(show(&root.der, &chain, HOST), "signature check attempts limit reached");
}

#[test]
fn slow_signature_checks_reach_the_limit_earlier() {
    let root = TestCert::root(authority("root"));
    let leaf = TestCert::signed_by(&TestCert::root(authority("fake")), leaf());
    let quick = TestCert::root(authority("fake"));
    let algorithm = tlv(0x30, alg_id::ECDSA_P521.as_ref());
    let slow = quick.changed(&quick.key, |parts| {
        let at = parts.len() - 2;
        parts[at] = tlv(0x30, &[algorithm, tlv(3, &[0; 134])].concat());
    });
    for (fake, why) in [(&quick.der, "invalid signature"), (&slow, "signature check attempts limit reached")]
    {
        refused(show(&root.der, &[&leaf.der, fake, fake, fake, fake], HOST), why);
    }
}

/// `kubeadm` gives every cluster's authority the same name.
#[test]
fn the_key_identifier_finds_the_issuer_among_many_of_its_name() {
    let roots: Vec<TestCert> = (0..40).map(|_| TestCert::root(authority("etcd-ca"))).collect();
    let leaf = with(leaf(), |leaf| leaf.use_authority_key_identifier_extension = true);
    let leaf = TestCert::signed_by(&roots[39], leaf);
    let trusted = Roots::new(roots.iter().map(|root| root.der.clone())).unwrap();
    let host = ServerName::try_from(HOST).unwrap();
    Verifier::new(trusted, &provider()).verify_server_cert(&leaf.der, &[], &host, &[], now()).unwrap();
}

#[test]
fn malformed_serial_numbers_and_names_are_refused() {
    let root = TestCert::root(authority("root"));
    let leaf = TestCert::signed_by(&root, leaf());
    let with_part = |at: usize, part: Vec<u8>| leaf.changed(&root.key, |parts| parts[at] = part);
    let attribute = tlv(0x30, &[&[6, 3, 0x55, 4, 3][..], &tlv(12, b"leaf")].concat());
    let null = vec![5, 0];
    let set = tlv(0x31, &attribute);
    show(&root.der, &[&with_part(1, vec![2, 2, 0, 0x80])], HOST).unwrap();
    show(&root.der, &[&with_part(5, tlv(0x30, &set))], HOST).unwrap();
    for (at, part) in [
        (1, vec![2, 0]),
        (1, vec![2, 2, 0, 0x7f]),
        (5, tlv(0x30, &[set, null.clone()].concat())),
        (5, tlv(0x30, &tlv(0x31, &[attribute, null].concat()))),
    ] {
        refused(show(&root.der, &[&with_part(at, part)], HOST), "malformed");
    }
}

/// The common name is the user's name. The rules are those of `parseASN1String` in Go 1.26.
#[test]
fn common_names_in_old_string_types_are_read_as_in_go() {
    const T61: u8 = 20;
    const BMP: u8 = 30;
    let root = TestCert::root(authority("root"));
    let read = |tag, name: &[u8]| {
        let attribute = tlv(0x30, &[tlv(6, &[0x55, 4, 3]), tlv(tag, name)].concat());
        let der = root.changed(&root.key, |parts| parts[5] = tlv(0x30, &tlv(0x31, &attribute)));
        Certificate::read(&der).map(|read| read.common_name().map(str::to_owned))
    };
    for (tag, name, expected) in [
        (T61, &b"root"[..], "root"),
        (T61, b"zo\xeb", "zoë"),
        // Latin-1, also if the bytes are valid UTF-8.
        (T61, "zoë".as_bytes(), "zoÃ«"),
        (BMP, b"\0z\0o\0\xeb\x20\xac", "zoë€"),
        // One terminator is removed.
        (BMP, b"\0a\0\0", "a"),
        (BMP, b"\0a\0\0\0\0", "a\0"),
        (BMP, b"\0a\0\0\0b", "a\0b"),
        (BMP, b"", ""),
    ] {
        assert_eq!(read(tag, name), Ok(Some(expected.to_owned())), "{name:?}");
    }
    // An odd length, a pair of surrogates, and noncharacters.
    for name in [&b"\0a\0"[..], b"\xd8\x3d\xde\x00", b"\xfd\xd0", b"\xfd\xef", b"\xff\xfe", b"\xff\xff"] {
        assert!(read(BMP, name).is_err(), "{name:?}");
    }
}

#[test]
fn an_error_quotes_only_the_beginning_of_long_names() {
    let root = TestCert::root(authority("root"));
    let fakes = [(); 2].map(|()| TestCert::root(authority(&"a".repeat(10_000))));
    let unknown = show(&root.der, &[&TestCert::signed_by(&fakes[0], leaf()).der, &fakes[1].der], HOST);
    let names = vec![SanType::DnsName("a".repeat(1000).try_into().unwrap()); 20];
    let other = with(leaf(), |leaf| leaf.subject_alt_names = names);
    for shown in [unknown, show(&root.der, &[&TestCert::signed_by(&root, other).der], HOST)] {
        let error = shown.unwrap_err();
        assert!(error.contains("aaa") && error.len() < 1000, "{error}");
    }
}

/// The file has certificates made by `openssl`: a root with 2,048 bits, two leaves of it signed with SHA-256 and SHA-1,
/// and a root with 1,024 bits with its leaf.
#[test]
fn weak_signatures_are_refused() {
    let pem = include_bytes!("../testdata/rsa.pem");
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).map(Result::unwrap).collect();
    let [root, good, sha1, weak_root, weak] = &certificates[..] else { panic!() };
    show(root, &[good], HOST).unwrap();
    refused(show(root, &[sha1], HOST), "invalid signature");
    refused(show(weak_root, &[weak], HOST), "invalid signature");
}
