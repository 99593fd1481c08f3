//! The caller of a request, for requests that the proxy sends on its behalf.

use http::HeaderMap;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

/// The headers by which a member identifies the caller, or changes its response.
const HEADERS: [&str; 4] = ["token", "authorization", "hasleader", "client-api-version"];

/// The headers of a caller. Clients with equal headers get equal responses.
#[derive(Clone, Debug, Default)]
pub struct Caller(HeaderMap);

impl Caller {
    /// The caller of a request with these headers.
    pub fn new(headers: &HeaderMap) -> Caller {
        let known = HEADERS
            .iter()
            .filter_map(|name| Some((http::HeaderName::from_static(name), headers.get(*name)?)));
        Caller(known.map(|(name, value)| (name, value.clone())).collect())
    }

    /// Whether the caller has logged in.
    pub fn has_token(&self) -> bool {
        self.0.contains_key("token") || self.0.contains_key("authorization")
    }

    /// A request from this caller.
    pub fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(MetadataMap::from_headers(self.0.clone()), Extensions::default(), message)
    }

    /// A text that is equal for equal callers only.
    pub fn identity(&self) -> Vec<u8> {
        let mut identity = Vec::new();
        for name in HEADERS {
            let value = self.0.get(name).map(|value| value.as_bytes()).unwrap_or_default();
            identity.extend_from_slice(&value.len().to_be_bytes());
            identity.extend_from_slice(value);
        }
        identity
    }
}

/// Whether a member refused the proxy's own request because the proxy is not logged in.
pub fn is_refused_without_login(status: &Status) -> bool {
    matches!(status.message(), proto::refusal::DENIED | proto::refusal::NO_USER)
}
