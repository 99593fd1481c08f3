//! The HTTP bodies of responses.
//!
//! Most responses are one message in one piece. Long lists, streams and
//! responses other than gRPC have their own body types.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::Stream;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::{Frame, SizeHint};
use http_body_util::{BodyExt, Full};
use node::Permit;
use node::admission::{Connection, SHORT_BYTES};
use observe::metrics::METRICS;
use observe::metrics::grpc::Method as Series;
use tonic::{Code, Status};

use super::dialect::{Dialect, GRPC_MESSAGE, GRPC_STATUS};
use super::message::{Counter, GRPC_ENCODING, GZIP, zipped};
use super::request_body::BoxError;

pub(in crate::api) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const OK: HeaderValue = HeaderValue::from_static("0");

/// The body of a response.
pub struct Body {
    kind: Kind,
    /// The memory of a long response, until the client has received it.
    memory: Option<Memory>,
    /// A value that is dropped with the body, such as the timer of a long response.
    _kept: Option<Box<dyn Send>>,
    /// Decides on the trailers after a single message.
    dialect: Dialect,
}

struct Memory {
    permit: Permit,
    /// The bytes that the response needs at least. A longer piece counts while it is sent.
    least: usize,
}

enum Kind {
    /// There is no body, only headers.
    Empty,
    /// One message, then the trailers.
    Message(Bytes),
    Trailers,
    Other(Pin<Box<dyn http_body::Body<Data = Bytes, Error = BoxError> + Send>>),
}

impl Body {
    /// An empty body.
    pub fn empty() -> Self {
        Kind::Empty.into()
    }

    /// A body of another type.
    pub fn other(body: impl http_body::Body<Data = Bytes, Error = BoxError> + Send + 'static) -> Self {
        Kind::Other(Box::pin(body)).into()
    }

    /// A body in one piece.
    pub fn whole(body: impl Into<Full<Bytes>>) -> Self {
        Self::other(body.into().map_err(|never| match never {}))
    }

    /// The same body, which keeps this memory until the client has received it.
    #[must_use]
    pub fn keeping(self, memory: Option<Permit>) -> Self {
        let memory = memory.map(|permit| Memory { least: permit.amount(), permit });
        Self { memory, ..self }
    }

    /// Books the real size of a response. A message replaces its estimate; pieces count while they are sent.
    pub(in crate::api) fn book(&mut self, connection: &Connection) {
        let least = match (&self.kind, &self.memory) {
            (Kind::Message(message), _) if message.len() > SHORT_BYTES => message.len(),
            (Kind::Other(_), memory) => memory.as_ref().map_or(0, |memory| memory.least),
            _ => return self.memory = None,
        };
        let mut permit =
            self.memory.take().map_or_else(|| connection.book_response(0), |memory| memory.permit);
        permit.resize(least);
        self.memory = Some(Memory { permit, least });
    }

    /// Returns false for an empty body and for a short message.
    pub(in crate::api) fn is_long(&self) -> bool {
        self.memory.is_some() || matches!(self.kind, Kind::Other(_))
    }

    /// Sets the trailers of a body that is one message. Returns false for any other body.
    pub(in crate::api) fn end_message_with(&mut self, dialect: Dialect) -> bool {
        self.dialect = dialect;
        matches!(self.kind, Kind::Message(_))
    }

    /// Keeps the value until the client has received the body, or has given up.
    pub(in crate::api) fn keep(&mut self, value: impl Send + 'static) {
        self._kept = Some(Box::new(value));
    }
}

impl From<Kind> for Body {
    fn from(kind: Kind) -> Self {
        Self { kind, memory: None, _kept: None, dialect: Dialect::GrpcGo }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.kind {
            Kind::Empty => Poll::Ready(None),
            Kind::Message(message) => {
                let message = std::mem::take(message);
                sent(message.len());
                self.kind = Kind::Trailers;
                Poll::Ready(Some(Ok(Frame::data(message))))
            }
            Kind::Trailers => {
                self.kind = Kind::Empty;
                Poll::Ready(Some(Ok(Frame::trailers(self.dialect.trailers(OK, None)))))
            }
            Kind::Other(body) => {
                let polled = body.as_mut().poll_frame(context);
                if let Some(Memory { permit, least }) = &mut self.memory {
                    let piece = match &polled {
                        Poll::Ready(Some(Ok(frame))) => frame.data_ref().map(Bytes::len),
                        _ => None,
                    };
                    permit.resize(piece.filter(|len| *len > SHORT_BYTES).unwrap_or(0).max(*least));
                }
                polled
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            Kind::Empty => true,
            Kind::Message(_) | Kind::Trailers => false,
            Kind::Other(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            Kind::Empty => SizeHint::with_exact(0),
            Kind::Message(message) => {
                let mut hint = SizeHint::new();
                hint.set_lower(message.len() as u64);
                hint
            }
            Kind::Trailers => SizeHint::new(),
            Kind::Other(body) => body.size_hint(),
        }
    }
}

/// A response with one message. `message` includes the gRPC prefix.
pub fn reply(message: Bytes) -> Response<Body> {
    grpc(Kind::Message(message).into())
}

/// Like [`reply`]. `memory` was taken for the message.
pub fn reply_with(message: Bytes, memory: Option<Permit>) -> Response<Body> {
    grpc(Body::from(Kind::Message(message)).keeping(memory))
}

/// Compresses a response that has one message in one piece.
pub(in crate::api) async fn compress(response: &mut Response<Body>, connection: &Connection) {
    if let Kind::Message(message) = &mut response.body_mut().kind {
        let plain = std::mem::take(message);
        *message = match plain.len() {
            ..=SHORT_BYTES => zipped(&plain),
            _ => connection.blocking(move || zipped(&plain)).await,
        };
        response.headers_mut().insert(GRPC_ENCODING, HeaderValue::from_static(GZIP));
    }
}

/// A response whose body contains the gRPC prefixes and the trailers.
pub fn stream(body: impl http_body::Body<Data = Bytes, Error = BoxError> + Send + 'static) -> Response<Body> {
    grpc(Body::other(body))
}

/// A response that is only an error.
pub fn refusal(status: &Status) -> Response<Body> {
    let mut response = grpc(Body::empty());
    *response.headers_mut() = trailers(status);
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

fn grpc(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC);
    response
}

/// The status of a call as fields. `Dialect::trailers` gives them the form of the port.
pub fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(3);
    trailers.insert(GRPC_STATUS, HeaderValue::from(status.code() as i32));
    if !status.message().is_empty() {
        trailers.insert(GRPC_MESSAGE, header_text(status.message()));
    }
    trailers
}

/// Encodes a text for the header `grpc-message`. Spaces are not encoded, as in grpc-go.
fn header_text(text: &str) -> HeaderValue {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'%' | ..b' ' | 0x7f.. => encoded.push_str(&format!("%{byte:02X}")),
            plain => encoded.push(char::from(plain)),
        }
    }
    HeaderValue::try_from(encoded).expect("printable ASCII")
}

/// Counts bytes that are sent to clients.
fn sent(bytes: usize) {
    METRICS.network.client_sent_bytes.inc_by(bytes as u64);
}

/// A body from a stream of bytes, which are gRPC messages with their prefixes, in pieces of any size. The end of the
/// stream or its error becomes the trailers.
pub struct Pieces<S> {
    stream: Option<Pin<Box<S>>>,
}

impl<S> Pieces<S> {
    /// A body with the bytes of this stream.
    pub fn new(stream: S) -> Self {
        Self { stream: Some(Box::pin(stream)) }
    }
}

impl<S: Stream<Item = Result<Bytes, Status>>> http_body::Body for Pieces<S> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(None) };
        let last = match ready!(stream.as_mut().poll_next(context)) {
            Some(Ok(piece)) => {
                sent(piece.len());
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            Some(Err(status)) => trailers(&status),
            None => trailers(&Status::ok("")),
        };
        self.stream = None;
        Poll::Ready(Some(Ok(Frame::trailers(last))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_none()
    }
}

/// Wraps the body of a streaming call. Counts its messages and its final status. Ends it early, between two
/// messages: at its deadline, when the member stops, or when the leader is lost and the client asked to be told.
pub struct Monitored<B> {
    body: Pin<Box<B>>,
    counter: Counter,
    series: Option<&'static Series>,
    started: Instant,
    /// Resolves to the status for the client when the stream must end early.
    end_signal: Pin<Box<dyn Future<Output = Status> + Send>>,
    ended: bool,
}

impl<B> Monitored<B> {
    /// Wraps this body.
    pub fn new(
        body: B,
        series: Option<&'static Series>,
        end_signal: Pin<Box<dyn Future<Output = Status> + Send>>,
    ) -> Self {
        let body = Box::pin(body);
        let counter = Counter::default();
        let started = Instant::now();
        Self { body, counter, series, started, end_signal, ended: false }
    }

    fn end(&mut self, code: Code) {
        if !std::mem::replace(&mut self.ended, true)
            && let Some(series) = self.series
        {
            series.handled(code);
            series.observe_seconds(self.started.elapsed().as_secs_f64());
        }
    }
}

impl<B> http_body::Body for Monitored<B>
where
    B: http_body::Body<Data = Bytes>,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if self.counter.is_between_messages()
            && let Poll::Ready(status) = self.end_signal.as_mut().poll(context)
        {
            self.end(status.code());
            return Poll::Ready(Some(Ok(Frame::trailers(trailers(&status)))));
        }
        let frame = ready!(self.body.as_mut().poll_frame(context));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    let messages = self.counter.count(data);
                    if let Some(series) = self.series {
                        series.sent.inc_by(messages);
                    }
                } else if let Some(trailers) = frame.trailers_ref() {
                    let code =
                        trailers.get(GRPC_STATUS).map_or(Code::Unknown, |v| Code::from_bytes(v.as_bytes()));
                    self.end(code);
                }
            }
            Some(Err(_)) => self.end(Code::Unknown),
            None => self.end(Code::Ok),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.ended || self.body.is_end_stream()
    }
}

impl<B> Drop for Monitored<B> {
    fn drop(&mut self) {
        // If the stream has not ended yet, the client has cancelled it.
        self.end(Code::Cancelled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: at SIGTERM, the trailers came in the middle of a long watch response.
    #[tokio::test]
    async fn a_stream_ends_only_between_messages() {
        let pieces = [&[0, 0, 0, 0, 2, 7][..], &[7], &[0; 5]].map(|piece| Ok(Bytes::from_static(piece)));
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let end = Box::pin(async { stopped.await.expect("sent") });
        let mut body = Monitored::new(Pieces::new(futures::stream::iter(pieces)), None, end);
        body.frame().await.expect("a piece").expect("no error");
        stop.send(Status::unavailable("stopped")).expect("it waits");
        let rest = body.collect().await.expect("no error");
        assert_eq!(rest.trailers().expect("trailers")[GRPC_MESSAGE], "stopped");
        assert_eq!(rest.to_bytes(), [7][..]);
    }

    #[test]
    fn header_texts_are_encoded_as_in_grpc_go() {
        assert_eq!(header_text("etcdserver: no leader"), "etcdserver: no leader");
        assert_eq!(header_text("100% \n\u{e9}"), "100%25 %0A%C3%A9");
    }
}
