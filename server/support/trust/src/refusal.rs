//! Error messages with the texts of Go, which operators know and search for.

use std::sync::Arc;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};
use rustls_pki_types::{ServerName, UnixTime};
use x509_parser::time::ASN1Time;

/// The longest name that an error quotes, in characters. The other end chooses the names in its certificates.
const NAME_CHARS_MAX: usize = 64;

/// The greatest number of names that an error lists.
const NAMES_MAX: usize = 10;

/// The error for a valid certificate whose names are not among the allowed ones. As in Go, the other end gets the alert
/// "bad certificate".
pub const NOT_ALLOWED: Error = Error::InvalidCertificate(CertificateError::NotValidForName);

/// The beginning of a name, for an error.
pub(crate) fn cut(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

/// The first names of a certificate, for an error.
pub fn first_names<T: ToString>(names: &[T]) -> Vec<String> {
    let mut first: Vec<_> = names.iter().take(NAMES_MAX).map(|name| cut(&name.to_string())).collect();
    if names.len() > NAMES_MAX {
        first.push("...".to_owned());
    }
    first
}

/// The error for a certificate that cannot be parsed.
pub(crate) fn malformed(what: &str) -> CertificateError {
    other(what.to_owned())
}

/// The error for a name that an authority's constraints do not allow.
pub(crate) fn refused(why: &str) -> CertificateError {
    other(format!("a root or intermediate certificate is not authorized to sign for this name: {why}"))
}

pub(crate) fn other(text: String) -> CertificateError {
    let error: Box<dyn std::error::Error + Send + Sync> = text.into();
    CertificateError::Other(OtherError(Arc::from(error)))
}

/// Describes why a TLS connection failed, with the texts of Go's `crypto/tls`.
pub fn describe(error: &Error) -> String {
    match error {
        error if *error == NOT_ALLOWED => "client certificate authentication failed".to_owned(),
        Error::InvalidCertificate(why) => {
            format!("tls: failed to verify certificate: x509: {}", describe_certificate(why))
        }
        Error::AlertReceived(alert) => format!("remote error: tls: {}", describe_alert(*alert)),
        Error::InconsistentKeys(_) => "tls: private key does not match public key".to_owned(),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => "tls: first record does not look like a TLS handshake".to_owned(),
        Error::General(text) => text.clone(),
        error => error.to_string(),
    }
}

/// Describes an alert from the other end, with Go's texts.
fn describe_alert(alert: AlertDescription) -> String {
    let known = match alert {
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InternalError => "internal error",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        alert => return format!("{alert:?}"),
    };
    known.to_owned()
}

/// Describes why a certificate is refused, with the texts of Go's `crypto/x509`.
pub fn describe_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { time, not_after } => {
            expired(&format!("current time {} is after {}", date(*time), date(*not_after)))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            expired(&format!("current time {} is before {}", date(*time), date(*not_before)))
        }
        CertificateError::NotValidForNameContext { expected, presented } => not_for(expected, presented),
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::InvalidPurpose => "certificate specifies an incompatible key usage".to_owned(),
        CertificateError::UnhandledCriticalExtension => "unhandled critical extension".to_owned(),
        CertificateError::BadEncoding => "malformed certificate".to_owned(),
        CertificateError::Revoked => "certificate revoked".to_owned(),
        CertificateError::Other(OtherError(error)) => error.to_string(),
        error => error.to_string(),
    }
}

fn expired(why: &str) -> String {
    format!("certificate has expired or is not yet valid: {why}")
}

fn not_for(expected: &ServerName<'_>, presented: &[String]) -> String {
    let expected = expected.to_str();
    match presented {
        [] => format!("certificate is not valid for any names, but wanted to match {expected}"),
        names => format!("certificate is valid for {}, not {expected}", names.join(", ")),
    }
}

/// The time in the form of RFC 3339.
fn date(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let Ok(time) = ASN1Time::from_timestamp(seconds) else { return seconds.to_string() };
    let time = time.to_datetime();
    let date = time.date();
    let clock = time.time();
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z",
        date.year(),
        u8::from(date.month()),
        date.day(),
        clock.hour(),
        clock.minute(),
        clock.second()
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn errors_have_the_texts_of_go() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expected = ServerName::try_from("127.0.0.1").expect("an address");
        for (error, text) in [
            (
                CertificateError::ExpiredContext { time: at(1_766_165_234), not_after: at(0) },
                "certificate has expired or is not yet valid: current time 2025-12-19T17:27:14Z is after 1970-01-01T00:00:00Z",
            ),
            (
                CertificateError::NotValidForNameContext {
                    expected: expected.clone(),
                    presented: vec!["10.0.0.1".to_owned(), "10.0.0.2".to_owned()],
                },
                "certificate is valid for 10.0.0.1, 10.0.0.2, not 127.0.0.1",
            ),
            (
                CertificateError::NotValidForNameContext { expected, presented: Vec::new() },
                "certificate is not valid for any names, but wanted to match 127.0.0.1",
            ),
            (malformed("negative serial number"), "negative serial number"),
        ] {
            assert_eq!(describe_certificate(&error), text);
        }
    }
}
