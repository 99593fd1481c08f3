//! Credentials that arrive while the process runs: from a file that is renewed, or from a service.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use http::Request;
use http::header::AUTHORIZATION;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::azure::AzureCredential;
use object_store::client::HttpRequestBody;
use object_store::gcp::GcpCredential;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Mutex;

use crate::error::NoCredentials;
use crate::service::Service;
use crate::variables::{VALUE_BYTES_MAX, check_text};

/// Credentials are renewed this long before they expire, or after half of their time.
const RENEWED_BEFORE: Duration = Duration::from_secs(300);
/// Credentials are renewed after this time at the latest.
const KEPT_MAX: Duration = Duration::from_secs(3600);
/// Credentials count as expired after this time at the latest. A service may name a time that overflows the clock.
const VALID_MAX: Duration = Duration::from_secs(24 * 3600);
/// The pause after a failed renewal, while the old credentials are valid.
const RENEWAL_PAUSE: Duration = Duration::from_secs(30);

/// A source of credentials of the type `T`.
pub(crate) type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// Credentials of which some parts are sent in headers.
pub(crate) trait InHeaders: fmt::Debug + Send + Sync + 'static {
    /// These parts.
    fn parts(&self) -> Vec<&str>;
}

impl InHeaders for AwsCredential {
    fn parts(&self) -> Vec<&str> {
        self.token.iter().chain([&self.key_id]).map(String::as_str).collect()
    }
}

impl InHeaders for GcpCredential {
    fn parts(&self) -> Vec<&str> {
        vec![&self.bearer]
    }
}

impl InHeaders for AzureCredential {
    fn parts(&self) -> Vec<&str> {
        if let Self::BearerToken(token) = self { vec![token] } else { Vec::new() }
    }
}

/// Passes on only credentials that fit into headers. The crate `object_store` would panic at the others.
#[derive(Debug)]
pub(crate) struct Checked<T> {
    pub(crate) source: Provider<T>,
    /// A file whose content the source puts into a URL.
    pub(crate) token_file: Option<PathBuf>,
}

#[async_trait]
impl<T: InHeaders> CredentialProvider for Checked<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        if let Some(file) = &self.token_file {
            read_token(file).await.map_err(NoCredentials)?;
        }
        // The status 404 of the service must not look like a missing object.
        let credential = self.source.get_credential().await.map_err(|error| NoCredentials::of(&error))?;
        let checked = credential.parts().into_iter().try_for_each(check_text);
        checked.map_err(|_| NoCredentials("the service for credentials gave an invalid token".to_owned()))?;
        Ok(credential)
    }
}

/// Gets credentials that expire.
#[async_trait]
pub(crate) trait Fetch: fmt::Debug + Send + Sync {
    type Credential: fmt::Debug + Send + Sync;

    /// New credentials, and for how long they are valid.
    async fn fetch(&self) -> Result<(Self::Credential, Duration), String>;
}

/// Keeps credentials until they must be renewed. If the renewal fails, keeps them until they expire.
#[derive(Debug)]
pub(crate) struct Renewed<F: Fetch> {
    source: F,
    /// The lock is held during the request, so that all callers share one.
    kept: Mutex<Option<Kept<F::Credential>>>,
}

#[derive(Debug)]
struct Kept<T> {
    credential: Arc<T>,
    renewal: Instant,
    expiry: Instant,
}

impl<F: Fetch + 'static> Renewed<F> {
    pub(crate) fn provider(source: F) -> Provider<F::Credential> {
        Arc::new(Self { source, kept: Mutex::new(None) })
    }
}

#[async_trait]
impl<F: Fetch> CredentialProvider for Renewed<F> {
    type Credential = F::Credential;

    async fn get_credential(&self) -> object_store::Result<Arc<F::Credential>> {
        let mut kept = self.kept.lock().await;
        if let Some(kept) = kept.as_ref().filter(|kept| Instant::now() < kept.renewal) {
            return Ok(Arc::clone(&kept.credential));
        }
        let fetched = self.source.fetch().await;
        let now = Instant::now();
        match fetched {
            Ok((credential, valid)) => {
                let renewal = now + valid.saturating_sub(RENEWED_BEFORE).max(valid / 2).min(KEPT_MAX);
                let new =
                    Kept { credential: Arc::new(credential), renewal, expiry: now + valid.min(VALID_MAX) };
                Ok(Arc::clone(&kept.insert(new).credential))
            }
            Err(reason) => {
                let Some(old) = kept.as_mut().filter(|old| now < old.expiry) else {
                    return Err(NoCredentials(reason).into());
                };
                let left = (old.expiry - now).as_secs();
                tracing::warn!(%reason, seconds_left = left, "cannot renew the credentials of the object store");
                old.renewal = old.expiry.min(now + RENEWAL_PAUSE);
                Ok(Arc::clone(&old.credential))
            }
        }
    }
}

/// The credentials of a container in AWS, from the service at `AWS_CONTAINER_CREDENTIALS_FULL_URI`.
pub(crate) struct Container {
    pub(crate) service: Service,
    pub(crate) url: String,
    /// The file with the token for the service. It is read for each request.
    pub(crate) token_file: Option<PathBuf>,
    /// The token, if there is no file.
    pub(crate) token: Option<String>,
}

impl fmt::Debug for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Container").field("url", &self.url).finish_non_exhaustive()
    }
}

#[async_trait]
impl Fetch for Container {
    type Credential = AwsCredential;

    async fn fetch(&self) -> Result<(AwsCredential, Duration), String> {
        let mut request = Request::get(&self.url);
        if let Some(file) = &self.token_file {
            let token = read_token(file).await?;
            check_text(&token).map_err(|reason| format!("the token in {} {reason}", file.display()))?;
            request = request.header(AUTHORIZATION, token);
        } else if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        let answer = self.service.json(request.body(HttpRequestBody::empty())).await?;
        let credential = AwsCredential {
            key_id: field(&answer, "AccessKeyId")?,
            secret_key: field(&answer, "SecretAccessKey")?,
            token: field(&answer, "Token").ok(),
        };
        Ok((credential, time_until(&answer["Expiration"])))
    }
}

/// The content of a file with a token, without spaces and line breaks around it.
pub(crate) async fn read_token(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    let read = async {
        tokio::fs::File::open(path).await?.take(VALUE_BYTES_MAX as u64 + 1).read_to_string(&mut text).await
    };
    match read.await {
        Ok(len) if len > VALUE_BYTES_MAX => Err(format!("{} is too long for a token", path.display())),
        Ok(_) => Ok(text.trim().to_owned()),
        Err(error) => {
            Err(format!("cannot read the token in {}: {}", path.display(), gotext::io_error(&error)))
        }
    }
}

/// A text in the answer of a service.
pub(crate) fn field(answer: &Value, name: &str) -> Result<String, String> {
    let text = answer[name].as_str().map(str::to_owned);
    text.ok_or_else(|| format!("the answer of the service for credentials lacks the field {name}"))
}

/// The time until an expiry in the format of RFC 3339. Without a valid one: a short time.
pub(crate) fn time_until(expiry: &Value) -> Duration {
    match expiry.as_str().and_then(|text| chrono::DateTime::parse_from_rfc3339(text).ok()) {
        Some(expiry) => SystemTime::from(expiry).duration_since(SystemTime::now()).unwrap_or_default(),
        None => RENEWED_BEFORE,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    /// A service that answers only once. Counts the requests.
    #[derive(Debug, Default)]
    struct Once(AtomicUsize);

    #[async_trait]
    impl Fetch for Once {
        type Credential = ();

        async fn fetch(&self) -> Result<((), Duration), String> {
            if self.0.fetch_add(1, Relaxed) == 0 { Ok(((), Duration::MAX)) } else { Err("down".to_owned()) }
        }
    }

    /// Regression: a failed renewal stopped all requests, although the credentials were still valid.
    #[tokio::test]
    async fn credentials_outlast_a_failed_renewal_until_they_expire() {
        let mut renewed = Renewed { source: Once::default(), kept: Mutex::new(None) };
        renewed.get_credential().await.unwrap();
        renewed.kept.get_mut().as_mut().unwrap().renewal = Instant::now();
        for _ in 0..2 {
            renewed.get_credential().await.unwrap();
        }
        assert_eq!(renewed.source.0.load(Relaxed), 2, "a pause follows the failure");

        let kept = renewed.kept.get_mut().as_mut().unwrap();
        kept.renewal = Instant::now();
        kept.expiry = Instant::now();
        assert!(renewed.get_credential().await.is_err());
    }
}
