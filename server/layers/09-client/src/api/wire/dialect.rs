//! The two forms in which etcd sends the status of a call.

use http::{HeaderMap, HeaderName, HeaderValue};

pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The HTTP/2 server whose habits a port follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// grpc-go's own server. An early error is in the headers, and `grpc-message` is never missing.
    GrpcGo,
    /// Go's `net/http`, for a port with TLS that also serves HTTP. The status is always in trailers, and the headers
    /// announce them.
    NetHttp,
}

impl Dialect {
    /// The trailers of a call with this `grpc-status` and `grpc-message`.
    pub(super) fn trailers(self, code: HeaderValue, text: Option<HeaderValue>) -> HeaderMap {
        let mut trailers = HeaderMap::with_capacity(2);
        match self {
            Self::GrpcGo => {
                trailers.insert(GRPC_STATUS, code);
                trailers.insert(GRPC_MESSAGE, text.unwrap_or(HeaderValue::from_static("")));
            }
            Self::NetHttp => {
                if let Some(text) = text.filter(|text| !text.is_empty()) {
                    trailers.insert(GRPC_MESSAGE, text);
                }
                trailers.insert(GRPC_STATUS, code);
            }
        }
        trailers
    }

    /// Moves the status out of these fields, and into trailers.
    pub(super) fn take_status(self, fields: &mut HeaderMap) -> Option<HeaderMap> {
        let code = fields.remove(GRPC_STATUS)?;
        Some(self.trailers(code, fields.remove(GRPC_MESSAGE)))
    }
}
