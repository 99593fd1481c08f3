//! Serves one connection, from the TLS handshake to its end.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::CONTENT_TYPE;
use ::http::{Method, Request, Response, StatusCode, Version};
use base::shutdown::stopped;
use futures::FutureExt;
use http2::Memory;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use net::http::Visitor;
use net::http::{self, HttpContext};
use net::listen::{Accepted, FirstRequest, HEAD_BYTES_MAX, OpeningTimeout, Stream};
use net::tls;
use node::insight::INSIGHT;
use observe::spans;
use proto::insight::{REPORT_MARK, REPORT_PATH};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tonic::Status;
use tracing::{debug, warn};

use super::Transport;
use super::report::Reporter;
use super::stalling::Stalling;
use crate::api::{self, Body, Client, Dialect, RequestBody, Wire};
use crate::json;

/// The headers of an HTTP/1 request must arrive within this time. For the first one, [`OpeningTimeout`] is stricter.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The settings of the port that accepted a connection.
pub(super) struct Port {
    pub(super) tls: Option<tls::Acceptor>,
    pub(super) http: Option<HttpContext>,
    pub(super) grpc: bool,
    pub(super) reporter: Arc<Reporter>,
    /// True when the member serves clients.
    pub(super) started: watch::Receiver<bool>,
}

/// Serves a connection until either side ends it, or the member's fence closes. etcd's clients spread their requests over all
/// connections, whatever errors they get. They leave a member alone only if they have no connection to it.
pub(super) async fn serve(
    accepted: Accepted,
    port: Arc<Port>,
    service: Arc<api::Service>,
    transport: Arc<Transport>,
    stop: watch::Receiver<bool>,
) {
    let (mut stream, remote) = match Stream::new(accepted) {
        Ok(opened) => opened,
        Err(error) => return debug!(%error, "a connection was closed before it was served"),
    };
    if !*port.started.borrow()
        && Box::pin(unless_stopped(&stop, may_begin(&mut stream, &port))).await != Some(true)
    {
        return debug!("a connection ended before the member had started");
    }
    let mut fenced = service.fence().closed();
    let serving = serve_any(stream, remote, port, service, transport, stop, fenced.clone());
    let closes =
        async { fenced.wait_for(|is| !*is).await.is_ok() && fenced.wait_for(|is| *is).await.is_ok() };
    tokio::select! {
        biased;
        () = serving => {}
        true = closes => debug!("closed a connection, because this member is fenced"),
    }
}

/// Waits until the member has started, or the client turns out to want only the report. Returns false if the client has left.
async fn may_begin(stream: &mut Stream, port: &Port) -> bool {
    tokio::select! {
        started = has_started(port) => started.is_some(),
        marked = stream.until_sent(REPORT_MARK) => marked.is_ok(),
    }
}

async fn serve_any(
    mut stream: Stream,
    remote: Option<SocketAddr>,
    port: Arc<Port>,
    service: Arc<api::Service>,
    transport: Arc<Transport>,
    stop: watch::Receiver<bool>,
    fenced: watch::Receiver<bool>,
) {
    let service = Arc::new(service.for_connection());
    stream.limit_unsent();
    if let Some(remote) = remote {
        service.connection().address.get_or_init(|| remote);
    }
    let acceptor = match &port.tls {
        Some(acceptor) if acceptor.is_optional() => {
            match unless_stopped(&stop, stream.begins_with_tls()).await {
                Some(Ok(begins)) => begins.then_some(acceptor),
                Some(Err(error)) => return debug!(%error, "a connection ended before its first byte"),
                None => return,
            }
        }
        acceptor => acceptor.as_ref(),
    };
    let first_request = stream.first_request();
    let mut client = Client {
        address: remote.filter(|_| service.has_audit_log()),
        server: spans::enabled().then(|| stream.local_address()).flatten(),
        common_name: None,
    };
    let answers = |visitor: Visitor, client: Client| {
        let entrance =
            Arc::new(Entrance { port: Arc::clone(&port), visitor, is_early: !*port.started.borrow() });
        let is_known = |client: &Client| {
            client.common_name.is_some() || client.address.is_some() || client.server.is_some()
        };
        let client = Some(client).filter(is_known);
        let service = Arc::clone(&service);
        move |mut request: Request<RequestBody>| {
            if let Some(client) = &client {
                request.extensions_mut().insert(client.clone());
            }
            let entrance = Arc::clone(&entrance);
            let service = Arc::clone(&service);
            async move { route(request, &entrance, &service).await }
        }
    };
    let memory = Arc::clone(service.connection());
    match acceptor {
        None => {
            let visitor = Visitor { address: remote, ..Visitor::default() };
            serve_http(
                stream,
                first_request,
                &transport,
                memory,
                stop,
                Some(fenced),
                answers(visitor, client),
            )
            .await
        }
        Some(acceptor) => match unless_stopped(&stop, acceptor.accept(stream, remote)).await {
            None => {}
            Some(Ok(stream)) => {
                let visitor = Visitor::with_tls(acceptor, &stream, remote);
                client.common_name.clone_from(&visitor.common_name);
                let _in_use = tls::Acceptor::client_certificate(&stream).map(|certificate| {
                    let name = certificate.common_name().unwrap_or_default();
                    INSIGHT.client_certificates.presented(
                        name,
                        certificate.validity(),
                        remote.map(|it| it.ip()),
                    )
                });
                // If a port has TLS and serves HTTP, etcd uses Go's HTTP/2 server, which allows any number of pings.
                let ping_min_time = transport.ping_min_time.filter(|_| port.http.is_none());
                let transport = Transport { ping_min_time, ..*transport };
                serve_http(
                    stream,
                    first_request,
                    &transport,
                    memory,
                    stop,
                    Some(fenced),
                    answers(visitor, client),
                )
                .await
            }
            Some(Err(rejected)) => rejected.log("client", remote),
        },
    }
}

/// Waits for the future. `None`: the member stops.
async fn unless_stopped<T>(stop: &watch::Receiver<bool>, future: impl Future<Output = T>) -> Option<T> {
    let mut stop = stop.clone();
    tokio::select! {
        done = future => Some(done),
        () = stopped(&mut stop) => None,
    }
}

/// Serves HTTP/1 or HTTP/2 on a connection until either side ends it. `answer` returns the response to each request.
///
/// While `fenced` is true, HTTP/2 begins only with the client's first request. gRPC's libraries wait for the server's settings
/// instead, and meanwhile use their other endpoints. A client that asks anyway learns the reason.
pub async fn serve_http<S, F>(
    stream: S,
    first_request: FirstRequest,
    transport: &Transport,
    memory: Arc<dyn Memory>,
    mut stop: watch::Receiver<bool>,
    fenced: Option<watch::Receiver<bool>>,
    answer: impl Fn(Request<RequestBody>) -> F,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let mut stream = OpeningTimeout::new(stream, first_request.clone());
    let Some(is_http2) = unless_stopped(&stop, stream.begins_with_http2()).await else { return };
    let answer = |request| {
        first_request.arrived();
        answer(request)
    };
    match is_http2 {
        Ok(true) => {
            if let Some(mut fenced) = fenced {
                tokio::select! {
                    biased;
                    _ = fenced.wait_for(|is| !*is) => {}
                    asked = stream.first_http2_request() => if asked.is_err() { return },
                    () = stopped(&mut stop) => return,
                }
            }
            let answer = |request: Request<_>| answer(request.map(RequestBody::Http2));
            let settings = transport.http2();
            match http2::serve(stream, &settings, &*memory, stopped(&mut stop), answer).await {
                Ok(()) => {}
                Err(http2::Error::TooManyPings) => {
                    warn!("got too many pings from a client, closing its connection");
                }
                // This is normal: clients may disconnect at any time.
                Err(error) => debug!(%error, "a connection ended early"),
            }
        }
        Ok(false) => {
            let answer = |request: Request<_>| answer(request.map(RequestBody::Http1));
            serve_http1(Stalling::new(stream, memory), stop, answer).await;
        }
        Err(error) => debug!(%error, "a connection ended before its first request"),
    }
}

async fn serve_http1<S, F>(
    stream: S,
    mut stop: watch::Receiver<bool>,
    answer: impl Fn(Request<Incoming>) -> F,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let service = service_fn(|request| answer(request).map(Ok::<_, Infallible>));
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stopped(&mut stop) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        debug!(%error, "a connection ended early");
    }
}

/// The port of a connection, and its client.
struct Entrance {
    port: Arc<Port>,
    visitor: Visitor,
    /// True if the connection has begun before the member had started.
    is_early: bool,
}

async fn route(
    request: Request<RequestBody>,
    entrance: &Entrance,
    service: &Arc<api::Service>,
) -> Response<Body> {
    let Entrance { port, visitor, is_early } = entrance;
    let encrypted = visitor.encrypted;
    if request.uri().path() == REPORT_PATH && request.method() == Method::GET {
        return Box::pin(report(request, entrance)).await;
    }
    // Any client can send the mark of the report.
    if *is_early && Box::pin(has_started(port)).await.is_none() {
        return http::plain_error(StatusCode::SERVICE_UNAVAILABLE, "the member stops").map(Body::whole);
    }
    if port.grpc && is_grpc(&request) {
        let method = request.method().clone();
        let dialect = if encrypted && port.http.is_some() { Dialect::NetHttp } else { Dialect::GrpcGo };
        let wire = Wire::new(dialect, request.headers());
        let response = service.call(request).await;
        if dialect == Dialect::NetHttp && response.status() != StatusCode::OK {
            return as_plain_error(&method, &response);
        }
        return wire.shape(response).await;
    }
    match &port.http {
        Some(context) if context.serves_json && json::serves(request.uri()) => {
            match http::check_host(&request, context, encrypted) {
                // Boxed, so that the future of a gRPC call stays small.
                Ok(cors) => cors.add_to(Box::pin(json::convert_call(request, service)).await),
                Err(response) => {
                    Box::pin(without_body(request)).await;
                    response.map(Body::whole)
                }
            }
        }
        Some(context) => {
            http::handle(Box::pin(without_body(request)).await, context, visitor).await.map(Body::whole)
        }
        None => {
            let mut response = Response::new(Body::whole("this port serves only gRPC\n"));
            *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            response
        }
    }
}

async fn report(request: Request<RequestBody>, Entrance { port, visitor, .. }: &Entrance) -> Response<Body> {
    let request = without_body(request).await;
    let host = port.http.as_ref().map(|context| http::check_host(&request, context, visitor.encrypted));
    match host {
        Some(Err(response)) => response.map(Body::whole),
        _ => port.reporter.respond(request.headers(), visitor).await,
    }
}

/// Waits until the member serves clients. `None`: it never will.
async fn has_started(port: &Port) -> Option<()> {
    port.started.clone().wait_for(|is| *is).await.ok().map(drop)
}

async fn without_body(request: Request<RequestBody>) -> Request<()> {
    let (parts, body) = request.into_parts();
    api::skip_body(&parts.headers, body).await;
    Request::from_parts(parts, ())
}

/// A refusal for the headers of a call, as Go's HTTP/2 server sends it: a text without a gRPC status.
fn as_plain_error(method: &Method, refusal: &Response<Body>) -> Response<Body> {
    let text = match Status::from_header_map(refusal.headers()) {
        Some(status) if method == Method::POST => status.message().to_owned(),
        _ => format!("invalid gRPC request method {:?}", method.as_str()),
    };
    http::plain_error(refusal.status(), &text).map(Body::whole)
}

/// Whether a request is gRPC. gRPC-Web is not: its content type only begins with the same text.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE).map(|kind| kind.as_bytes());
    let rest = kind.and_then(|kind| kind.strip_prefix(b"application/grpc"));
    request.version() == Version::HTTP_2 && rest.is_some_and(|rest| matches!(rest, [] | [b'+' | b';', ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_needs_its_exact_content_type_and_http2() {
        let request = |kind: &str, version| {
            let request = Request::builder().version(version).header(CONTENT_TYPE, kind);
            is_grpc(&request.body(()).expect("valid"))
        };
        assert!(request("application/grpc", Version::HTTP_2));
        assert!(request("application/grpc+proto", Version::HTTP_2));
        assert!(!request("application/grpc-web", Version::HTTP_2));
        assert!(!request("application/grpc", Version::HTTP_11));
        assert!(!request("application/json", Version::HTTP_2));
    }
}
