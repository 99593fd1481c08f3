//! Makes the clients of a provider from its variables. Nothing here connects.
//!
//! Each provider builds twice. The first client only finds the source of the credentials, and asks it through
//! [`Service`](crate::service::Service). The second one gets these credentials through a check.

mod azure;
mod federation;
mod google;
mod s3;

use std::sync::Arc;
use std::time::Duration;

use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::{ObjectStore, RetryConfig};

pub(crate) use self::azure::Sas;
use crate::error::credentials;
use crate::limits::Limits;
use crate::variables::{Setting, Variables};

/// How long the store may take to accept a TCP connection.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// A client of the crate `object_store`.
pub(crate) trait Client: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Client for T {}

/// The clients for one way to write.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    pub(crate) client: Arc<dyn Client>,
    /// Completes a large object.
    pub(crate) completer: Arc<dyn Client>,
    /// Completes a large object only if there is none with its name. `None` if the client cannot do that.
    pub(crate) if_new: Option<Arc<dyn Client>>,
}

/// The clients of a bucket.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) usual: Writer,
    /// Sends a checksum with each object. `None`: the provider demands none.
    pub(crate) with_checksums: Option<Writer>,
    pub(crate) limits: Limits,
    /// `None`: the clients have other credentials.
    pub(crate) sas: Option<Sas>,
}

impl Clients {
    /// The clients for a bucket. The error names the variable that is wrong.
    pub(crate) fn new(scheme: &str, bucket: &str, variables: &Variables) -> Result<Self, String> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:$".contains(&byte);
        if !bucket.bytes().all(allowed) || bucket.len() > 255 || bucket.starts_with('.') {
            return Err(
                "the name of a bucket has only letters, digits, dots, dashes and underscores".to_owned()
            );
        }
        match scheme {
            "gs" => google::clients(bucket, variables),
            "az" => azure::clients(bucket, variables),
            _ => s3::clients(bucket, variables),
        }
    }

    fn of(client: impl Client, limits: Limits) -> Self {
        let client: Arc<dyn Client> = Arc::new(client);
        let usual = Writer { completer: Arc::clone(&client), client, if_new: None };
        Self { usual, with_checksums: None, limits, sas: None }
    }
}

/// [`Retries`](crate::retry::Retries) and [`Service`](crate::service::Service) repeat the requests.
fn no_retry() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Builds a client. The errors of the builders name no variable. So this looks for the setting without which it works.
fn build<K: Clone, T>(
    scheme: &str,
    settings: &[Setting<K>],
    build: impl Fn(&[Setting<K>]) -> object_store::Result<T>,
) -> Result<T, String> {
    build(settings).map_err(|error| {
        let reason = match error {
            object_store::Error::Generic { source, .. } => source.to_string(),
            error => error.to_string(),
        };
        let works_without = |at: &usize| build(&[&settings[..*at], &settings[at + 1..]].concat()).is_ok();
        let unusable =
            if reason.starts_with("Missing") { None } else { (0..settings.len()).find(works_without) };
        match unusable {
            Some(at) => format!("{reason}: check {}", settings[at].variable),
            None => format!("{reason}: {}", credentials(scheme)),
        }
    })
}

/// Removes the final slashes of the endpoints. The crate `object_store` would add another one.
fn trim_endpoints<K: PartialEq>(settings: &mut [Setting<K>], keys: &[K]) {
    for setting in settings.iter_mut().filter(|setting| keys.contains(&setting.key)) {
        setting.value = setting.value.trim_end_matches('/').to_owned();
    }
}

/// The value of a setting. If several variables have this meaning, the last one counts, as in the builders.
fn value<K: PartialEq>(settings: &[Setting<K>], key: K) -> Option<&str> {
    settings.iter().rfind(|setting| setting.key == key).map(|setting| &setting.value[..])
}
