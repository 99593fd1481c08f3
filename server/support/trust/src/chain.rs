//! The search for a chain from a certificate to a trusted one, by the rules of Go's `Certificate.Verify`.
//!
//! The certificates come from the other end, which may be an attacker. So the work has a limit, whatever they contain.

use std::path::Path;

use rustls::CertificateError;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, alg_id};

use crate::certificate::{Certificate, Purpose};
use crate::refusal::{cut, describe_certificate, other};
use crate::{pem, policies};

/// The greatest number of signatures that one search checks. If certificates sign each other, the number of possible
/// chains grows exponentially. Go checks 100 signatures, but some take longer here.
const CHECKS_MAX: u32 = 30;

/// A signature that ring does not support takes milliseconds to check. It counts as this many signatures.
const SLOW_CHECK: u32 = 10;

/// The greatest number of comparisons between names and constraints in one search.
const COMPARISONS_MAX: usize = 250_000;

/// The trusted certificates.
#[derive(Debug, Default)]
pub struct Roots(Vec<Certificate>);

impl Roots {
    /// Reads the certificates in a PEM file.
    ///
    /// # Errors
    /// The file has none, or one that cannot be parsed. The text does not name the file.
    pub fn read(path: &Path) -> Result<Roots, String> {
        Roots::parse(&pem::read(path)?)
    }

    /// Like [`Roots::read`], for the content of a file. As in etcd, a certificate may have any label.
    ///
    /// # Errors
    /// The text has no certificate, or a certificate cannot be parsed.
    pub fn parse(text: &[u8]) -> Result<Roots, String> {
        let is_certificate =
            |block: &pem::Block| block.label == pem::CERTIFICATE || Certificate::read(&block.der).is_ok();
        Roots::new(
            pem::blocks(text, "certificate", is_certificate)?.into_iter().map(|block| block.der.into()),
        )
    }

    /// Trusts these certificates.
    ///
    /// # Errors
    /// One of them cannot be parsed.
    pub fn new<'a>(certificates: impl IntoIterator<Item = CertificateDer<'a>>) -> Result<Roots, String> {
        let read = certificates.into_iter().map(|der| Certificate::read(&der)).collect::<Result<_, _>>();
        read.map(Roots).map_err(|error| describe_certificate(&error))
    }

    /// Trusts these certificates, and skips those that cannot be parsed: the certificate store of a system has some.
    pub fn readable<'a>(certificates: impl IntoIterator<Item = CertificateDer<'a>>) -> Roots {
        Roots(certificates.into_iter().filter_map(|der| Certificate::read(&der).ok()).collect())
    }

    /// Whether one of the other authorities is among these, or names one of these as its issuer. Its certificates are
    /// then trusted here, too.
    pub fn cover_any(&self, others: &Roots) -> bool {
        let covers = |root: &Certificate, other: &Certificate| {
            let is_issued = other.subject() != other.issuer() && root.subject() == other.issuer();
            is_issued || root.subject() == other.subject() && root.key() == other.key()
        };
        self.0.iter().any(|root| others.0.iter().any(|other| covers(root, other)))
    }

    /// The subject of each certificate, in DER.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(Certificate::subject)
    }

    fn contain(&self, certificate: &Certificate) -> bool {
        self.0.iter().any(|root| root.der() == certificate.der())
    }
}

/// One search for a chain.
pub(crate) struct Search<'a> {
    pub roots: &'a Roots,
    pub intermediates: &'a [Certificate],
    pub algorithms: &'a WebPkiSupportedAlgorithms,
    pub now: UnixTime,
    pub purpose: Purpose,
    /// Signatures checked so far.
    pub checks: u32,
    /// Names compared with constraints so far.
    pub comparisons: usize,
}

impl<'a> Search<'a> {
    /// Looks for a chain from this certificate to a root. If a host is given, the certificate must be valid for it.
    ///
    /// # Errors
    /// There is no chain; the error is the first obstacle.
    pub fn find(
        mut self,
        leaf: &'a Certificate,
        host: Option<&ServerName<'_>>,
    ) -> Result<(), CertificateError> {
        self.check_alone(leaf)?;
        host.map_or(Ok(()), |host| leaf.check_host(host))?;
        if self.roots.contain(leaf) {
            return self.check_chain(&[leaf]);
        }
        self.extend(&mut vec![leaf])
    }

    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> Result<(), CertificateError> {
        let child = *chain.last().expect("a chain begins with the leaf");
        let mut reason = CertificateError::UnknownIssuer;
        let roots = self.roots.0.iter().map(|root| (root, true));
        let intermediates = self.intermediates.iter().map(|intermediate| (intermediate, false));
        let mut parents: Vec<_> = roots
            .chain(intermediates)
            .filter(|(parent, _)| {
                parent.subject() == child.issuer()
                    && !chain.iter().any(|certificate| parent.has_same_holder(certificate))
            })
            .collect();
        // More authorities may have this name than signatures may be checked: the most likely ones come first.
        parents.sort_by_key(|(parent, is_root)| (!is_root, !child.points_to(parent)));
        for (parent, is_root) in parents {
            // The operator's file may have many authorities with this name. A slow check of one counts like any other.
            let is_operators = is_root && chain.len() == 1;
            self.checks += if is_slow(parent, child) && !is_operators { SLOW_CHECK } else { 1 };
            if self.checks > CHECKS_MAX {
                return Err(other(
                    "signature check attempts limit reached while verifying certificate chain".to_owned(),
                ));
            }
            let found = match self.check_parent(parent, is_root, chain) {
                Ok(()) => {
                    chain.push(parent);
                    let found = if is_root { self.check_chain(chain) } else { self.extend(chain) };
                    chain.pop();
                    found
                }
                Err(why) => Err(unknown_authority(parent, &why)),
            };
            match found {
                Ok(()) => return Ok(()),
                Err(error) if self.checks > CHECKS_MAX => return Err(error),
                Err(error) if reason == CertificateError::UnknownIssuer => reason = error,
                Err(_) => {}
            }
        }
        Err(reason)
    }

    fn has_signed(&self, parent: &Certificate, child: &Certificate) -> bool {
        let key = parent.key();
        let signature = child.signature();
        self.algorithms.all.iter().any(|algorithm| {
            algorithm.public_key_alg_id().as_ref() == key.algorithm
                && algorithm.signature_alg_id().as_ref() == signature.algorithm
                && algorithm.verify_signature(&key.bits, &signature.message, &signature.bits).is_ok()
        })
    }

    /// Checks a certificate by itself: its critical extensions and its validity.
    fn check_alone(&self, certificate: &Certificate) -> Result<(), CertificateError> {
        if certificate.unhandled() {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
        let time = self.now;
        let (begins, ends) = certificate.valid();
        let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let at = |seconds: i64| {
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
        };
        if seconds < begins {
            return Err(CertificateError::NotValidYetContext { time, not_before: at(begins) });
        }
        if seconds > ends {
            return Err(CertificateError::ExpiredContext { time, not_after: at(ends) });
        }
        Ok(())
    }

    /// Checks that `parent` may extend the chain, and that it signed the chain's last certificate.
    fn check_parent(
        &self,
        parent: &Certificate,
        is_root: bool,
        chain: &[&Certificate],
    ) -> Result<(), CertificateError> {
        if !parent.may_sign() || !is_root && !parent.is_authority() {
            return Err(other("certificate is not authorized to sign other certificates".to_owned()));
        }
        if !chain.last().is_some_and(|child| self.has_signed(parent, child)) {
            return Err(other("invalid signature".to_owned()));
        }
        self.check_alone(parent)?;
        let authorities = chain.len() - 1;
        if parent
            .authorities_below_max()
            .is_some_and(|max| authorities > usize::try_from(max).unwrap_or(usize::MAX))
        {
            return Err(other("too many intermediates for path length constraint".to_owned()));
        }
        Ok(())
    }

    /// Checks a whole chain from leaf to root: policies, use and names.
    fn check_chain(&mut self, chain: &[&Certificate]) -> Result<(), CertificateError> {
        let (_root, below) = chain.split_last().expect("a chain has a root");
        if !policies::are_valid(&below.iter().map(|certificate| certificate.policies()).collect::<Vec<_>>()) {
            return Err(other(
                "no valid chains built: all candidate chains have invalid policies".to_owned(),
            ));
        }
        if !chain.iter().all(|certificate| certificate.allows(self.purpose)) {
            return Err(CertificateError::InvalidPurpose);
        }
        for (at, certificate) in below.iter().enumerate() {
            for constraints in chain[at + 1..].iter().filter_map(|above| above.constraints()) {
                self.comparisons += constraints.count() * certificate.names().count();
                if self.comparisons > COMPARISONS_MAX {
                    return Err(other("too many names and constraints".to_owned()));
                }
                constraints.check(certificate.names())?;
            }
        }
        Ok(())
    }
}

/// Whether ring does not support this signature.
fn is_slow(parent: &Certificate, child: &Certificate) -> bool {
    parent.key().algorithm == alg_id::ECDSA_P521.as_ref()
        || child.signature().algorithm == alg_id::ECDSA_SHA512.as_ref()
}

/// The error for an authority that has the issuer's name, but did not sign the certificate or must not sign any.
fn unknown_authority(authority: &Certificate, why: &CertificateError) -> CertificateError {
    let why = describe_certificate(why);
    let name = cut(authority.common_name().unwrap_or_default());
    other(format!(
        "certificate signed by unknown authority (possibly because of {why:?} while trying to verify candidate authority certificate {name:?})"
    ))
}
