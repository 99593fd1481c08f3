//! One certificate, parsed as strictly as Go's `x509.ParseCertificate` parses it.

use std::collections::BTreeSet;

use rustls::CertificateError;
use rustls_pki_types::ServerName;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::{BasicConstraints, ExtendedKeyUsage, ParsedExtension, X509Extension};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::constraints::Constraints;
use crate::der::{BIT_STRING, SEQUENCE, elements, sequence};
use crate::names::Names;
use crate::policies::Policies;
use crate::refusal::malformed;

/// The first bytes of the object identifiers of X.509's own extensions. One more byte follows.
const EXTENSION: [u8; 2] = [0x55, 0x1d];

/// A certificate.
#[derive(Debug)]
pub struct Certificate {
    der: Vec<u8>,
    version: u32,
    serial: Vec<u8>,
    common_name: Option<String>,
    subject: Vec<u8>,
    issuer: Vec<u8>,
    /// The first and the last second of its validity, since 1970.
    valid: (i64, i64),
    key: Key,
    signature: Signature,
    /// The identifiers of its key and of its issuer's key; empty if it has none.
    key_ids: (Vec<u8>, Vec<u8>),
    authority: Option<BasicConstraints>,
    /// Whether the key usage extension lets its key sign certificates.
    signs: bool,
    /// The extended key usage; `None`: every use is allowed.
    purposes: Option<Purposes>,
    names: Names,
    constraints: Option<Constraints>,
    /// The extension with its alternative names, in DER.
    alternative_names: Option<Vec<u8>>,
    /// Whether it has a critical extension that this crate does not know.
    unhandled: bool,
    policies: Policies,
}

/// A public key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// The key with its algorithm, in DER.
    pub info: Vec<u8>,
    /// The algorithm with its parameters, as [`rustls_pki_types::AlgorithmIdentifier`] has it.
    pub algorithm: Vec<u8>,
    pub bits: Vec<u8>,
}

/// The issuer's signature, and the bytes that it covers.
#[derive(Debug)]
pub(crate) struct Signature {
    pub message: Vec<u8>,
    pub algorithm: Vec<u8>,
    pub bits: Vec<u8>,
}

/// The use of a certificate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Server,
    Client,
}

#[derive(Debug)]
struct Purposes {
    server: bool,
    client: bool,
}

impl Certificate {
    /// Reads a certificate in DER.
    ///
    /// # Errors
    /// The certificate is malformed, or of a kind that Go's parser refuses.
    pub fn read(der: &[u8]) -> Result<Certificate, CertificateError> {
        let (rest, parsed) = X509Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding)?;
        if !rest.is_empty() {
            return Err(malformed("trailing data"));
        }
        if parsed.version.0 > 2 {
            return Err(malformed("invalid version"));
        }
        match parsed.raw_serial() {
            // Revocation lists are compared byte by byte.
            [] | [0, 0..=0x7f, ..] => return Err(malformed("malformed serial number")),
            [0x80..=0xff, ..] => return Err(malformed("negative serial number")),
            _ => {}
        }
        check_name(parsed.subject())?;
        check_name(parsed.issuer())?;
        if parsed.signature_algorithm != parsed.tbs_certificate.signature {
            return Err(malformed("inner and outer signature algorithm identifiers don't match"));
        }
        if parsed.signature_value.unused_bits != 0 {
            return Err(malformed("malformed signature"));
        }
        // The parser ignores bytes behind the signature.
        let [signed, algorithm, signature] = sequence(der)?[..] else {
            return Err(malformed("trailing data"));
        };
        if [signed.tag(), algorithm.tag(), signature.tag()] != [SEQUENCE, SEQUENCE, BIT_STRING] {
            return Err(CertificateError::BadEncoding);
        }
        let info = parsed.public_key().raw;
        let key = Key {
            info: info.to_vec(),
            algorithm: sequence(info)?.first().map(|first| first.content.to_vec()).unwrap_or_default(),
            bits: parsed.public_key().subject_public_key.data.to_vec(),
        };
        let mut certificate = Certificate {
            der: der.to_vec(),
            version: parsed.version.0 + 1,
            serial: parsed.raw_serial().to_vec(),
            // Of several common names Go takes the last one.
            common_name: parsed.subject().iter_common_name().last().and_then(text),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            valid: (parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp()),
            key,
            signature: Signature {
                message: signed.whole.to_vec(),
                algorithm: algorithm.content.to_vec(),
                bits: parsed.signature_value.data.to_vec(),
            },
            key_ids: (Vec::new(), Vec::new()),
            authority: None,
            signs: true,
            purposes: None,
            names: Names::default(),
            constraints: None,
            alternative_names: None,
            unhandled: false,
            policies: Policies {
                is_self_issued: parsed.subject().as_raw() == parsed.issuer().as_raw(),
                ..Policies::default()
            },
        };
        // Extensions came with version 3. In older certificates Go ignores them.
        let extensions = if certificate.version == 3 { parsed.extensions() } else { &[] };
        let mut seen = BTreeSet::new();
        for extension in extensions {
            if !seen.insert(extension.oid.as_bytes()) {
                return Err(malformed("duplicate extension"));
            }
            certificate.read_extension(extension)?;
        }
        Ok(certificate)
    }

    fn read_extension(&mut self, extension: &X509Extension<'_>) -> Result<(), CertificateError> {
        let id = extension.oid.as_bytes().strip_prefix(&EXTENSION);
        let handled = match (id, extension.parsed_extension()) {
            (Some([15]), ParsedExtension::KeyUsage(usage)) => {
                self.signs = usage.flags == 0 || usage.key_cert_sign();
                true
            }
            (Some([17]), ParsedExtension::SubjectAlternativeName(names)) => {
                self.names = Names::read(names)?;
                self.alternative_names = Some(extension.value.to_vec());
                !self.names.is_empty()
            }
            (Some([19]), ParsedExtension::BasicConstraints(constraints)) => {
                self.authority = Some(constraints.clone());
                true
            }
            // The library's parser skips constraints that it cannot parse.
            (Some([30]), _) => {
                let (constraints, whole) = Constraints::read(extension.value)?;
                self.constraints = Some(constraints);
                whole
            }
            (Some([37]), ParsedExtension::ExtendedKeyUsage(usage)) => {
                self.purposes = Purposes::read(usage);
                true
            }
            (Some([36]), ParsedExtension::PolicyConstraints(constraints)) => {
                self.policies.require_explicit = constraints.require_explicit_policy;
                self.policies.inhibit_mapping = constraints.inhibit_policy_mapping;
                true
            }
            (Some([32]), ParsedExtension::CertificatePolicies(policies)) => {
                self.policies.own =
                    policies.iter().map(|policy| policy.policy_id.as_bytes().to_vec()).collect();
                true
            }
            (Some([33]), ParsedExtension::PolicyMappings(mappings)) => {
                let pairs = mappings
                    .mappings
                    .iter()
                    .map(|pair| (&pair.issuer_domain_policy, &pair.subject_domain_policy));
                self.policies.mappings =
                    pairs.map(|(from, to)| (from.as_bytes().to_vec(), to.as_bytes().to_vec())).collect();
                true
            }
            (Some([54]), ParsedExtension::InhibitAnyPolicy(inhibit)) => {
                self.policies.inhibit_any = Some(inhibit.skip_certs);
                true
            }
            // This does not affect the decision, but Go refuses a malformed one.
            (Some([31]), parsed) if parsed.error().is_none() => true,
            (Some([15 | 17 | 19 | 31..=33 | 36 | 37 | 54]), _) => {
                return Err(malformed("invalid extension"));
            }
            (Some([14 | 35]), _) if extension.critical => {
                return Err(malformed("key identifier incorrectly marked critical"));
            }
            (Some([14]), ParsedExtension::SubjectKeyIdentifier(id)) => {
                self.key_ids.0 = id.0.to_vec();
                true
            }
            (Some([35]), ParsedExtension::AuthorityKeyIdentifier(issuer)) => {
                self.key_ids.1 = issuer.key_identifier.as_ref().map(|id| id.0.to_vec()).unwrap_or_default();
                true
            }
            _ => false,
        };
        self.unhandled |= extension.critical && !handled;
        Ok(())
    }

    /// Its serial number, as the bytes of a DER integer.
    pub fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// The first and the last second of its validity, since 1970.
    pub fn validity(&self) -> (i64, i64) {
        self.valid
    }

    /// The common name of its subject.
    pub fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }

    /// The hosts and addresses that it is valid for.
    pub fn names(&self) -> &Names {
        &self.names
    }

    /// Checks that it is valid for this host or address.
    ///
    /// # Errors
    /// It is not valid for the host; the error lists the names that it is valid for.
    pub fn check_host(&self, host: &ServerName<'_>) -> Result<(), CertificateError> {
        if self.names.cover(host) {
            return Ok(());
        }
        let presented = self.names.for_error(host);
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
    }

    pub(crate) fn der(&self) -> &[u8] {
        &self.der
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    pub(crate) fn signature(&self) -> &Signature {
        &self.signature
    }

    pub(crate) fn subject(&self) -> &[u8] {
        &self.subject
    }

    pub(crate) fn issuer(&self) -> &[u8] {
        &self.issuer
    }

    /// Whether this certificate names the other one as its issuer. It checks no signature, so it must decide no access.
    pub fn names_as_issuer(&self, issuer: &Certificate) -> bool {
        self.issuer == issuer.subject && (self.key_ids.1.is_empty() || self.points_to(issuer))
    }

    /// Whether the key identifiers match this issuer. This is only a hint: anybody can copy an identifier.
    pub(crate) fn points_to(&self, issuer: &Certificate) -> bool {
        self.key_ids.1 == issuer.key_ids.0
    }

    pub(crate) fn valid(&self) -> (i64, i64) {
        self.valid
    }

    pub(crate) fn constraints(&self) -> Option<&Constraints> {
        self.constraints.as_ref()
    }

    pub(crate) fn unhandled(&self) -> bool {
        self.unhandled
    }

    pub(crate) fn policies(&self) -> &Policies {
        &self.policies
    }

    /// Whether its key may sign other certificates. Certificates of version 1 have no mark for this: they may sign if
    /// they are trusted roots.
    pub(crate) fn may_sign(&self) -> bool {
        let is_authority = self.authority.as_ref().map_or(self.version < 3, |authority| authority.ca);
        is_authority && self.signs
    }

    /// Whether it has the mark of an authority.
    pub(crate) fn is_authority(&self) -> bool {
        self.authority.as_ref().is_some_and(|authority| authority.ca)
    }

    /// The greatest number of other authorities below it in a chain.
    pub(crate) fn authorities_below_max(&self) -> Option<u32> {
        self.authority.as_ref().and_then(|authority| authority.path_len_constraint)
    }

    pub(crate) fn allows(&self, purpose: Purpose) -> bool {
        self.purposes.as_ref().is_none_or(|purposes| match purpose {
            Purpose::Server => purposes.server,
            Purpose::Client => purposes.client,
        })
    }

    /// Whether both have the same holder and key. A chain with both would be a loop.
    pub(crate) fn has_same_holder(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key == other.key
            && self.alternative_names == other.alternative_names
    }
}

/// The text of a part of a name, in one of the string types that Go reads.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        // Go reads this type as Latin-1.
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks() else { return None };
            let units = units.strip_suffix(&[[0, 0]]).unwrap_or(units);
            // Go refuses surrogates and noncharacters.
            let letter = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
                0xfdd0..=0xfdef | 0xfffe.. => None,
                unit => char::from_u32(unit.into()),
            };
            units.iter().map(letter).collect()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// Refuses a malformed name: the library's parser reads it only up to its first malformed part.
fn check_name(name: &X509Name<'_>) -> Result<(), CertificateError> {
    if name.iter_attributes().any(|part| part.attr_value().tag() == Tag::BmpString && text(part).is_none()) {
        return Err(malformed("invalid BMPString"));
    }
    let mut attributes = 0;
    for set in sequence(name.as_raw())? {
        attributes += elements(set.content)?.len();
    }
    if attributes == name.iter_attributes().count() { Ok(()) } else { Err(malformed("malformed name")) }
}

impl Purposes {
    /// `None` if the extension is empty, or allows any use.
    fn read(usage: &ExtendedKeyUsage<'_>) -> Option<Purposes> {
        let others = usage.code_signing
            || usage.email_protection
            || usage.time_stamping
            || usage.ocsp_signing
            || !usage.other.is_empty();
        let limits = !usage.any && (usage.server_auth || usage.client_auth || others);
        limits.then_some(Purposes { server: usage.server_auth, client: usage.client_auth })
    }
}
