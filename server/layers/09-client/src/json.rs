//! The JSON gateway: etcd's API as JSON over HTTP, at `/v3/` on the client port.
//!
//! ```text
//!   POST /v3/kv/range  {"key":"YQ=="}
//!     └─ routes ─► from_json ─► gRPC request ─► api::Service ─► gRPC response ─► to_json ─► {"header":…,"kvs":[…]}
//! ```
//!
//! Every request becomes a gRPC call. So authentication, limits, metrics and the audit log also apply here. The caller
//! is identified by the token alone, never by the certificate of the connection: a proxy may use one connection for
//! many users (CVE-2018-16886).
//!
//! etcd 3.7 uses grpc-gateway 2. The responses are the same, except for spaces and the texts of errors in JSON.

mod from_json;
mod numbers;
mod objects;
mod routes;
mod to_json;
mod websocket;

use std::future::ready;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, request};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use net::http::{paths, plain_error};
use node::Permit;
use objects::Objects;
use proto::schema;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use crate::api::{self, Body, BodyReader, BoxError, Client, RequestBody, put_prefix, skip_body};

/// The old name of [`PREFIX`], which still works.
const OLD_PREFIX: &str = "/v3beta/";
/// All paths of the JSON gateway begin with this.
const PREFIX: &str = "/v3/";
/// The prefix of headers that become metadata of the gRPC request.
const METADATA: &str = "grpc-metadata-";
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// True if the JSON gateway serves this path.
pub fn serves(uri: &Uri) -> bool {
    let path = paths::clean(uri.path());
    path == "/v3" || path.starts_with(PREFIX) || path.starts_with(OLD_PREFIX)
}

/// Answers a request for which [`serves`] is true.
pub async fn convert_call(request: Request<RequestBody>, service: &Arc<api::Service>) -> Response<Body> {
    if let Some(response) = redirect_or_refusal(&request, service) {
        let (parts, body) = request.into_parts();
        skip_body(&parts.headers, body).await;
        return response.map(Body::whole);
    }
    if websocket::is_requested(request.headers()) {
        return websocket::accept(request, Arc::clone(service));
    }
    respond(request, service).await
}

fn redirect_or_refusal<B>(request: &Request<B>, service: &api::Service) -> Option<Response<Full<Bytes>>> {
    let is_root = paths::clean(request.uri().path()) == "/v3";
    let redirect = if is_root { Some(paths::redirect(request, PREFIX)) } else { paths::to_clean(request) };
    let has_name = request.extensions().get::<Client>().is_some_and(|client| client.common_name.is_some());
    // etcd 3.7: `accessController.ServeHTTP`. Scripts look for this text.
    let text =
        "CommonName of client sending a request against gateway will be ignored and not used as expected";
    redirect
        .or_else(|| (has_name && service.auth_enabled()).then(|| plain_error(StatusCode::BAD_REQUEST, text)))
}

/// Answers a request, whose body may also come from a WebSocket.
async fn respond(request: Request<RequestBody>, service: &api::Service) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let refusal = match find(&parts).and_then(|method| Ok((method, deadline(&parts.headers)?))) {
        Ok((method, deadline)) => match call(method, deadline, &parts, body, service).await {
            Ok(response) => return response,
            Err(refusal) => refusal,
        },
        Err(refusal) => {
            skip_body(&parts.headers, body).await;
            refusal
        }
    };
    let mut response = error(&refusal, error_text(&refusal));
    if refusal.code() == Code::Unauthenticated {
        let reason = HeaderValue::try_from(refusal.message()).ok();
        response.headers_mut().extend(reason.map(|reason| (WWW_AUTHENTICATE, reason)));
    }
    response
}

/// The longest JSON object of a request, in bytes. Base64 needs 4 bytes for 3, and the names of fields need some more.
fn json_bytes_max(service: &api::Service) -> usize {
    2 * service.message_bytes_max()
}

/// The method for a request.
fn find(parts: &request::Parts) -> Result<&'static schema::Method, Status> {
    let path = parts.uri.path();
    let name = path.strip_prefix(PREFIX).or_else(|| path.strip_prefix(OLD_PREFIX)).unwrap_or_default();
    match routes::find(name) {
        None => Err(Status::not_found("Not Found")),
        Some(_) if parts.method != Method::POST => Err(Status::unimplemented("Method Not Allowed")),
        Some(method) => Ok(method),
    }
}

/// Converts a request, calls the gRPC method, and converts its response.
async fn call(
    method: &'static schema::Method,
    deadline: Option<Instant>,
    parts: &request::Parts,
    body: RequestBody,
    service: &api::Service,
) -> Result<Response<Body>, Status> {
    let body = BodyReader::new(body, Some(Arc::clone(service.connection())));
    let objects = Objects::new(body, api::announced_len(&parts.headers), json_bytes_max(service));
    let (body, _memory) = match method.streams_requests {
        true => (messages(method, objects).await?, None),
        false => message(method, objects).await?,
    };
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(method.path);
    *request.headers_mut() = metadata(&parts.headers);
    if let Some(client) = parts.extensions.get::<Client>() {
        request.extensions_mut().insert(Client { common_name: None, ..client.clone() });
    }
    let response = within(deadline, service.call(request)).await?;
    let refusal = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
    let texts = Texts {
        body: response.into_body(),
        writer: to_json::Writer::new(method.response, method.streams_responses),
        deadline,
    };
    match (refusal, method.streams_responses) {
        (None, false) => unary(texts).await,
        (Some(refusal), false) => Err(refusal),
        (None, true) => Ok(streamed(texts).await),
        (Some(refusal), true) => Ok(error(&refusal, error_line(&refusal))),
    }
}

/// The body of a gRPC request with one message. An empty JSON body is a message without fields. Only the first JSON
/// object is used. Returns also its memory.
async fn message(
    method: &schema::Method,
    mut objects: Objects,
) -> Result<(RequestBody, Option<Permit>), Status> {
    let object = objects.next().await;
    // A response before the end of the body would break the connection of some clients.
    let memory = objects.skip_rest().await?;
    let message = encode(method, &object.unwrap_or(Ok(Bytes::from_static(b"{}")))?)?;
    Ok((RequestBody::converted(stream::once(ready(Ok(message)))), memory))
}

/// The body of a gRPC request with a message for each JSON object. If the first object is invalid, the request fails;
/// etcd sends no response. A later invalid object ends the request stream, as in etcd.
async fn messages(method: &'static schema::Method, mut objects: Objects) -> Result<RequestBody, Status> {
    let first =
        objects.next().await.unwrap_or_else(|| Err(Status::invalid_argument("the request is empty")))?;
    let first = encode(method, &first)?;
    let others = stream::unfold(Some(objects), move |objects| async move {
        let mut objects = objects?;
        match objects.next().await?.and_then(|object| encode(method, &object)) {
            Ok(message) => Some((Ok(message), Some(objects))),
            // The client has disconnected, so the call ends, too.
            Err(disconnected) if disconnected.code() == Code::Cancelled => {
                Some((Err(BoxError::from(disconnected)), None))
            }
            Err(invalid) => {
                tracing::debug!(%invalid, "a stream of JSON objects ended early");
                None
            }
        }
    });
    Ok(RequestBody::converted(stream::once(ready(Ok(first))).chain(others)))
}

/// A gRPC message with its prefix.
fn encode(method: &schema::Method, object: &[u8]) -> Result<Bytes, Status> {
    let invalid = |reason| Status::invalid_argument(format!("invalid JSON: {reason}"));
    let message = from_json::message(method.request, object).map_err(invalid)?;
    let mut bytes = BytesMut::with_capacity(api::PREFIX_LEN + message.len());
    put_prefix(&mut bytes, message.len());
    bytes.extend_from_slice(&message);
    Ok(bytes.freeze())
}

/// The metadata of the gRPC request: the headers with [`METADATA`], and the token.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix(METADATA) {
            Some(name) => HeaderName::try_from(name).ok().filter(|_| !name.starts_with("grpc-")),
            None => Some(name.clone()).filter(|name| *name == AUTHORIZATION),
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

/// The time until which the client waits, from the header `Grpc-Timeout`.
fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(text) = headers.get(api::deadline::GRPC_TIMEOUT) else { return Ok(None) };
    let invalid = || {
        Status::invalid_argument(format!(
            "invalid grpc-timeout: {}",
            String::from_utf8_lossy(text.as_bytes())
        ))
    };
    let limit = api::deadline::parse(text.as_bytes()).ok_or_else(invalid)?;
    // As in etcd, zero means no limit.
    Ok(api::deadline::after(Instant::now(), limit).filter(|_| !limit.is_zero()))
}

async fn within<F: Future>(deadline: Option<Instant>, future: F) -> Result<F::Output, Status> {
    match deadline {
        None => Ok(future.await),
        Some(deadline) => timeout_at(deadline, future)
            .await
            .map_err(|_| Status::deadline_exceeded("context deadline exceeded")),
    }
}

/// The body of a gRPC response, converted to JSON in pieces.
struct Texts {
    body: Body,
    writer: to_json::Writer,
    deadline: Option<Instant>,
}

impl Texts {
    /// The next piece. `None` at the end of a successful response.
    async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        loop {
            if let Some(text) = self.writer.next().transpose() {
                return Some(text);
            }
            let frame = match within(self.deadline, self.body.frame()).await {
                Ok(Some(frame)) => frame,
                Ok(None) if self.writer.is_complete() => return None,
                Ok(None) => return Some(Err(Status::internal("the response ended too early"))),
                Err(too_late) => return Some(Err(too_late)),
            };
            match frame.map(Frame::into_data) {
                Ok(Ok(data)) => self.writer.receive(&data),
                Ok(Err(frame)) => {
                    let status = frame.trailers_ref().and_then(Status::from_header_map);
                    if let Some(refusal) = status.filter(|status| status.code() != Code::Ok) {
                        return Some(Err(refusal));
                    }
                }
                Err(broken) => return Some(Err(Status::internal(broken.to_string()))),
            }
        }
    }
}

/// The response to a call with one response message. A long one is sent while it is converted.
async fn unary(mut texts: Texts) -> Result<Response<Body>, Status> {
    let first = texts.next().await.unwrap_or_else(|| Err(Status::internal("the response is empty")))?;
    let response = if texts.writer.is_complete() {
        texts.next().await.transpose()?;
        let length = first.len().into();
        let mut response = Response::new(Body::whole(first));
        response.headers_mut().insert(CONTENT_LENGTH, length);
        response
    } else {
        Response::new(pieces(first, texts, |broken| Err(broken.into())))
    };
    Ok(success(response))
}

/// The response to a call with a stream of response messages: a line for each one. It begins with the first message.
async fn streamed(mut texts: Texts) -> Response<Body> {
    success(Response::new(match texts.next().await {
        Some(Ok(first)) => pieces(first, texts, |status| Ok(error_line(&status).into())),
        Some(Err(refusal)) => return error(&refusal, error_line(&refusal)),
        None => Body::empty(),
    }))
}

/// A body that continues with the rest of the response. `end` converts an error.
fn pieces(first: Bytes, texts: Texts, end: fn(Status) -> Result<Bytes, BoxError>) -> Body {
    let rest = stream::unfold(Some(texts), move |texts| async move {
        let mut texts = texts?;
        match texts.next().await? {
            Ok(text) => Some((Ok(text), Some(texts))),
            Err(status) => Some((end(status), None)),
        }
    });
    Body::other(StreamBody::new(
        stream::once(ready(Ok(first))).chain(rest).map(|piece| piece.map(Frame::data)),
    ))
}

fn success(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert(
        HeaderName::from_static("grpc-metadata-content-type"),
        HeaderValue::from_static("application/grpc"),
    );
    response
}

/// A response that is only an error.
fn error(status: &Status, text: String) -> Response<Body> {
    let mut response = Response::new(Body::whole(text));
    *response.status_mut() = http_status(status.code());
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

fn error_text(status: &Status) -> String {
    let message = serde_json::Value::from(status.message());
    format!("{{\"code\":{},\"message\":{message}}}", status.code() as i32)
}

/// An error in a stream.
fn error_line(status: &Status) -> String {
    format!("{{\"error\":{}}}\n", error_text(status))
}

/// The HTTP status of an error (grpc-gateway 2: `HTTPStatusFromCode`).
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("a valid status"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn paths_are_cleaned_as_in_go() {
        for (path, want) in [
            ("/v3/kv/range", "/v3/kv/range"),
            ("//v3//kv/./range", "/v3/kv/range"),
            ("/v3/kv/range/", "/v3/kv/range/"),
            ("/x/../v3/watch", "/v3/watch"),
            ("/../..", "/"),
            ("*", "/*"),
        ] {
            assert_eq!(paths::clean(path), want);
        }
        assert!(serves(&Uri::from_static("/v3")) && serves(&Uri::from_static("//v3/watch")));
        assert!(!serves(&Uri::from_static("/v3alpha/watch")) && !serves(&Uri::from_static("/health")));
    }

    #[test]
    fn only_tokens_and_marked_headers_become_metadata() {
        let headers = [
            ("authorization", "t"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-grpc-encoding", "gzip"),
            ("token", "x"),
            ("cookie", "y"),
        ];
        let headers =
            headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let metadata = metadata(&headers.into_iter().collect());
        assert_eq!(metadata.len(), 2);
        assert_eq!(
            (&metadata["authorization"], &metadata["hasleader"]),
            (&"t".parse().unwrap(), &"true".parse().unwrap())
        );
    }

    #[test]
    fn timeouts_have_a_unit() {
        let parse = |text| {
            deadline(&HeaderMap::from_iter([(
                "grpc-timeout".parse().unwrap(),
                HeaderValue::from_static(text),
            )]))
        };
        for invalid in ["", "1", "x", "5x", "-1S", "m"] {
            assert_eq!(
                parse(invalid).expect_err("refused").message(),
                format!("invalid grpc-timeout: {invalid}")
            );
        }
        // Regression: with some of the largest values, tokio panicked.
        for unlimited in ["0S", "9223372036854775807S", "18446744073709551615H"] {
            assert_eq!(parse(unlimited).expect("valid"), None);
        }
        assert!(parse("5M").expect("valid").expect("a limit") > Instant::now() + Duration::from_secs(299));
    }
}
