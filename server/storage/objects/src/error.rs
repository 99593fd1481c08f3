//! Errors that name the object, the reason and the next step.

use std::iter::successors;
use std::path::PathBuf;

use object_store::client::{HttpError, HttpErrorKind};

use crate::connection::{Lost, NotImplemented};
use crate::providers::Sas;

/// The codes by which S3 and Azure refuse to read an object in cold storage.
const COLD: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
/// The advice if the store refuses the time in a request.
const CLOCK: &str = "set the clock of this host, which differs too much from the store's";

/// The reason why an operation on a store failed. All texts begin with the URL of the store or object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The URL or an environment variable of its provider cannot be used.
    #[error("{url}: {reason}")]
    Url {
        /// The URL of the store.
        url: String,
        /// The reason.
        reason: String,
    },
    /// There is no such object.
    #[error("{url}: there is no such object")]
    Missing {
        /// The URL of the object.
        url: String,
    },
    /// There is no such bucket, container or directory.
    #[error("{url}: {reason}: create it, or check its name")]
    NoBucket {
        /// The URL of the object.
        url: String,
        /// The provider's reason.
        reason: String,
    },
    /// The credentials are missing, wrong, or lack a permission.
    #[error("{url}: access denied: {reason}: {advice}")]
    Denied {
        /// The URL of the object.
        url: String,
        /// The provider's reason.
        reason: String,
        /// The next step.
        advice: &'static str,
    },
    /// The object is listed, but its storage class does not allow reading it.
    #[error(
        "{url}: it is in cold storage ({class}): {reason}: bring it back with the tools of the store, and let no \
         lifecycle rule move these objects there"
    )]
    Cold {
        /// The URL of the object.
        url: String,
        /// The storage class or tier.
        class: String,
        /// The provider's reason.
        reason: String,
    },
    /// The store did not answer, or refused for another reason.
    #[error("{url}: {reason}")]
    Failed {
        /// The URL of the object.
        url: String,
        /// The reason.
        reason: String,
    },
    /// The object is encrypted, and no keys were given.
    #[error("{url}: it is encrypted with the key {key}: give the file with this key by --archive-key-file")]
    Encrypted {
        /// The URL of the object.
        url: String,
        /// The name of the key.
        key: String,
    },
    /// The object is encrypted with a key that the key file lacks.
    #[error(
        "{url}: it is encrypted with the key {key}, which is not in {}: add the key to this file (--archive-key-file), \
         and restart the member",
        file.display()
    )]
    UnknownKey {
        /// The URL of the object.
        url: String,
        /// The name of the key.
        key: String,
        /// The key file.
        file: PathBuf,
    },
    /// Keys were given, but the object is not encrypted. Anybody who can write to the store could have made it.
    #[error(
        "{url}: it is not encrypted: if you trust everybody who can write to the store, leave out --archive-key-file"
    )]
    NotEncrypted {
        /// The URL of the object.
        url: String,
    },
    /// The object does not match its key and its name.
    #[error("{url}: it cannot be decrypted: it is cut off, damaged or renamed, or its key was changed")]
    Undecryptable {
        /// The URL of the object.
        url: String,
    },
    /// The caller's content for a new object could not be read.
    #[error("{url}: cannot read the new content: {reason}")]
    Content {
        /// The URL of the object.
        url: String,
        /// The reason.
        reason: String,
    },
}

impl Error {
    /// Converts an error of the crate `object_store`. Its own texts contain whole responses, in XML.
    pub(crate) fn new(error: &object_store::Error, scheme: &str, sas: Option<Sas>, url: String) -> Self {
        let cause = cause(error);
        if let Some(NoCredentials(reason)) = cause.downcast_ref() {
            return Self::Denied { url, reason: reason.clone(), advice: credentials(scheme) };
        }
        if cause.is::<Lost>() || cause.is::<NotImplemented>() {
            return Self::Failed { url, reason: cause.to_string() };
        }
        let missing = matches!(error, object_store::Error::NotFound { .. });
        Self::from_response(&cause.to_string(), missing, scheme, sas, url)
    }

    /// Explains a text with the status and the body of a response. `missing` tells that the status was 404.
    fn from_response(text: &str, missing: bool, scheme: &str, sas: Option<Sas>, url: String) -> Self {
        let code = element(text, "Code").unwrap_or_default();
        let reason = reason_in(text);
        if COLD.contains(&code) {
            let usual = if scheme == "az" { "Archive" } else { "Glacier" };
            let class = element(text, "AccessTier").or(element(text, "StorageClass")).unwrap_or(usual);
            return Self::Cold { url, class: class.to_owned(), reason };
        }
        match code {
            "NoSuchBucket" | "ContainerNotFound" => return Self::NoBucket { url, reason },
            "RequestTimeTooSkewed" => return Self::Denied { url, reason, advice: CLOCK },
            "AuthenticationFailed" if text.contains("Request date header") => {
                return Self::Denied { url, reason, advice: CLOCK };
            }
            "InvalidAccessKeyId" => return Self::Denied { url, reason, advice: "check AWS_ACCESS_KEY_ID" },
            "SignatureDoesNotMatch" if scheme == "s3" => {
                return Self::Denied { url, reason, advice: "check AWS_SECRET_ACCESS_KEY" };
            }
            "ExpiredToken" | "InvalidToken" => {
                return Self::Denied { url, reason, advice: "renew AWS_SESSION_TOKEN and the keys" };
            }
            "PermanentRedirect" | "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException" => {
                return Self::Failed {
                    url,
                    reason: format!("{reason}: set AWS_REGION to the bucket's region"),
                };
            }
            _ => {}
        }
        match status(text) {
            401 | 403 if sas.is_some_and(Sas::has_expired) => Self::Denied {
                url,
                reason,
                advice: "the shared access signature has expired: make a new one",
            },
            401 | 403 if sas.is_some() => {
                let advice =
                    "check that the shared access signature is valid now, and may list, read and write blobs";
                Self::Denied { url, reason, advice }
            }
            // The token of a service account has the time of this host, and Google does not say why it refuses one.
            401 if scheme == "gs" => {
                let advice = "check GOOGLE_APPLICATION_CREDENTIALS, and the clock of this host";
                Self::Denied { url, reason, advice }
            }
            401 => Self::Denied { url, reason, advice: credentials(scheme) },
            403 => Self::Denied { url, reason, advice: permissions(scheme) },
            status if missing || status == 404 => Self::Missing { url },
            _ if text.contains("incorrectly configured region") => {
                let reason = "the bucket is in another region: set AWS_REGION to its region".to_owned();
                Self::Failed { url, reason }
            }
            _ => Self::Failed { url, reason },
        }
    }
}

/// The reason why there are no credentials for a request.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct NoCredentials(pub(crate) String);

impl NoCredentials {
    /// Explains the error of a source of credentials.
    pub(crate) fn of(error: &object_store::Error) -> Self {
        let cause = cause(error);
        let mut text = String::new();
        if !cause.is::<Lost>() && !cause.is::<Self>() {
            text.push_str("cannot get credentials: ");
        }
        let reason = cause.to_string();
        let reason =
            element(&reason, "Message").or_else(|| reason.split(['<', '\n']).next()).unwrap_or_default();
        Self(text + reason.trim_end_matches([' ', ':']))
    }
}

impl From<NoCredentials> for object_store::Error {
    fn from(error: NoCredentials) -> Self {
        Self::Generic { store: "credentials", source: Box::new(error) }
    }
}

/// One of our own reasons as an error of the crate `object_store`.
pub(crate) fn failure(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "bucket", source: reason.into() }
}

/// Returns true if the same request may succeed later: the connection broke, or the store is busy.
pub(crate) fn is_passing(error: &object_store::Error) -> bool {
    if let Some(error) = causes(error).find_map(|error| error.downcast_ref::<HttpError>()) {
        return error.kind() == HttpErrorKind::Interrupted;
    }
    let text = response(error);
    // S3 gives these codes the statuses 400, 409, and even 200.
    let codes = ["RequestTimeout", "ConditionalRequestConflict", "InternalError", "SlowDown"];
    matches!(status(&text), 408 | 429 | 500..600)
        || element(&text, "Code").is_some_and(|code| codes.contains(&code))
}

/// Returns true if the store did not accept the credentials.
pub(crate) fn is_denied(error: &object_store::Error) -> bool {
    let text = response(error);
    let code = element(&text, "Code").unwrap_or_default();
    code == "ExpiredToken" || matches!(status(&text), 401 | 403) && !COLD.contains(&code)
}

/// Returns true if the store has refused the request or its credentials.
pub(crate) fn is_refusal(error: &object_store::Error) -> bool {
    matches!(status(&response(error)), 400 | 401 | 403)
}

/// The store's own words for a failure, or those of the system.
pub(crate) fn reason(error: &object_store::Error) -> String {
    reason_in(&cause(error).to_string())
}

/// The innermost error.
pub(crate) fn cause(error: &object_store::Error) -> &(dyn std::error::Error + 'static) {
    causes(error).last().unwrap_or(error)
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    let first: &(dyn std::error::Error + 'static) = error;
    successors(Some(first), |error| (*error).source())
}

/// The text with the status and the body of the store's response. Empty if the service for credentials has failed.
fn response(error: &object_store::Error) -> String {
    Some(cause(error))
        .filter(|cause| !cause.is::<NoCredentials>())
        .map(ToString::to_string)
        .unwrap_or_default()
}

/// The status in the text of a response. 0: there is none.
fn status(text: &str) -> u16 {
    // Azure's answer to a removal has the status in its body.
    let (_, rest) =
        text.split_once("status code: ").or_else(|| text.split_once("(code: ")).unwrap_or_default();
    rest.get(..3).and_then(|status| status.parse().ok()).unwrap_or(0)
}

fn reason_in(text: &str) -> String {
    let code = element(text, "Code").unwrap_or_default();
    match element(text, "Message") {
        Some(message) if !message.is_empty() => format!("{message} ({code})"),
        _ if !code.is_empty() => code.to_owned(),
        // Without the body, which may be a whole page of a proxy.
        _ => text
            .split(['<', '\n'])
            .next()
            .unwrap_or_default()
            .trim_end_matches([' ', ':'])
            .replace("Server returned non-2xx status code:", "the store answers"),
    }
}

/// The text of the first XML element with this name, up to the end of its first line.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    let (content, _) = rest.split_once(&format!("</{name}>"))?;
    content.lines().next().map(|line| line.trim_end_matches('.'))
}

/// The variables for the credentials of a provider.
pub(crate) fn credentials(scheme: &str) -> &'static str {
    match scheme {
        "gs" => "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account",
        "az" => "set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
        _ => "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    }
}

/// The permissions that the credentials need.
fn permissions(scheme: &str) -> &'static str {
    match scheme {
        "gs" => {
            "check GOOGLE_APPLICATION_CREDENTIALS, and that the account may list, read and create objects"
        }
        "az" => "check AZURE_STORAGE_ACCOUNT_KEY, and that the account may list, read and write blobs",
        _ => {
            "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and that the key has the permissions s3:ListBucket, \
             s3:GetObject and s3:PutObject, and s3:DeleteObject to remove old objects; with aws:kms also \
             kms:Decrypt and kms:GenerateDataKey*"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(status: &str, code: &str, message: &str) -> Error {
        let body = format!(
            "<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>{message}</Message></Error>"
        );
        let text = format!("Server returned non-2xx status code: {status}: {body}");
        Error::from_response(&text, false, "s3", None, "s3://b/a".to_owned())
    }

    #[test]
    fn errors_name_the_next_step() {
        for (status, code, message, text) in [
            (
                "404 Not Found",
                "NoSuchBucket",
                "The specified bucket does not exist",
                "s3://b/a: The specified bucket does not exist (NoSuchBucket): create it, or check its name",
            ),
            (
                "403 Forbidden",
                "SignatureDoesNotMatch",
                "The request signature we calculated does not match.\nCheck your key.",
                "s3://b/a: access denied: The request signature we calculated does not match \
                 (SignatureDoesNotMatch): check AWS_SECRET_ACCESS_KEY",
            ),
            ("404 Not Found", "NoSuchKey", "none", "s3://b/a: there is no such object"),
            (
                "503 Slow Down",
                "SlowDown",
                "Reduce your request rate.",
                "s3://b/a: Reduce your request rate (SlowDown)",
            ),
        ] {
            assert_eq!(explain(status, code, message).to_string(), text);
        }
        let denied = explain("403 Forbidden", "AccessDenied", "").to_string();
        assert!(
            denied.starts_with("s3://b/a: access denied: AccessDenied: check AWS_ACCESS_KEY_ID"),
            "{denied}"
        );
        assert!(denied.contains("kms:Decrypt"), "{denied}");
    }

    /// Regression: the error for an object in Glacier blamed the credentials.
    #[test]
    fn cold_storage_is_named() {
        let s3 = "status code: 403 Forbidden: <Code>InvalidObjectState</Code><StorageClass>DEEP_ARCHIVE</StorageClass>";
        let azure = "status code: 409 Conflict: <Code>BlobArchived</Code>";
        for (scheme, text, expected) in [
            ("s3", s3, "a: it is in cold storage (DEEP_ARCHIVE): InvalidObjectState: bring it back"),
            ("az", azure, "a: it is in cold storage (Archive): BlobArchived: bring it back"),
        ] {
            let error = Error::from_response(text, false, scheme, None, "a".to_owned()).to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn a_response_without_a_body_gives_its_status() {
        let text = "Server returned non-2xx status code: 500 Internal Server Error: ";
        let error = Error::from_response(text, false, "s3", None, "s3://b".to_owned()).to_string();
        assert_eq!(error, "s3://b: the store answers 500 Internal Server Error");
        assert_eq!(status("Bulk delete request failed for key a: The server is busy. (code: 503)"), 503);
    }
}
