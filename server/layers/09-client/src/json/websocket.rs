//! The JSON gateway over a WebSocket, for streams in browsers.
//!
//! Each message from the client is a JSON object, and each line of the response is a message to the client. A browser
//! cannot set the header `Authorization` for a WebSocket. So the token is in the sub-protocol `Bearer, TOKEN` or in the
//! cookie `token` (as in etcd 3.7, which uses grpc-websocket-proxy).

mod booked;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::{Sink, SinkExt, StreamExt};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use net::http::plain_error;
use sha1::{Digest, Sha1};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tracing::debug;

use super::{find, json_bytes_max, respond};
use crate::api::{self, Body, RequestBody};

/// The text that a server adds to the client's key (RFC 6455, section 1.3).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The sub-protocol whose next item is a token.
const BEARER: &str = "Bearer";
/// The size of the buffer for reading, in bytes. An idle WebSocket keeps it.
const READ_BYTES: usize = 4 << 10;
/// A line of the response is sent in several frames once this many bytes of it wait.
const FRAGMENT_BYTES: usize = 64 << 10;
/// How long the reason for closing a WebSocket waits for a client that reads nothing.
const CLOSING_MAX: Duration = Duration::from_secs(2);

/// Whether a request asks for a WebSocket.
pub fn is_requested(headers: &HeaderMap) -> bool {
    let has = |name: HeaderName, wanted: &str| {
        let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|item| item.trim().eq_ignore_ascii_case(wanted))
    };
    has(CONNECTION, "upgrade") && has(UPGRADE, "websocket")
}

/// Accepts a WebSocket. Its own task serves it after the response.
pub fn accept(mut request: Request<RequestBody>, service: Arc<api::Service>) -> Response<Body> {
    let headers = request.headers();
    let key = headers.get(SEC_WEBSOCKET_KEY).filter(|_| request.method() == Method::GET);
    let (Some(key), Some("13")) = (key, text(headers, &SEC_WEBSOCKET_VERSION)) else {
        let mut refusal = plain_error(StatusCode::BAD_REQUEST, "Bad Request").map(Body::whole);
        refusal.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return refusal;
    };
    let accept = STANDARD.encode(Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize());
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(UPGRADE, HeaderValue::from_static("websocket"));
    response.headers_mut().insert(SEC_WEBSOCKET_ACCEPT, HeaderValue::try_from(accept).expect("base64"));
    if text(headers, &SEC_WEBSOCKET_PROTOCOL).is_some_and(|protocols| protocols.starts_with(BEARER)) {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let served = match upgrade.await {
            Ok(upgraded) => {
                serve(TokioIo::new(upgraded), request, &service).await.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = served {
            debug!(%error, "a WebSocket ended early");
        }
    });
    response
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The token of a request, as the value of the header `Authorization`. The cookie wins.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = text(headers, &COOKIE).unwrap_or_default().split(';');
    let cookie = cookies.filter_map(|cookie| cookie.trim().strip_prefix("token=")).next();
    let protocol = || Some(text(headers, &SEC_WEBSOCKET_PROTOCOL)?.split_once("Bearer,")?.1.trim());
    HeaderValue::try_from(format!("{BEARER} {}", cookie.or_else(protocol)?)).ok()
}

/// Answers the request with the messages of the client as its body, until either side ends the connection.
async fn serve(
    io: TokioIo<hyper::upgrade::Upgraded>,
    request: Request<RequestBody>,
    service: &api::Service,
) -> Result<(), Error> {
    let limit = json_bytes_max(service);
    let config = WebSocketConfig::default().max_message_size(Some(limit)).max_frame_size(Some(limit));
    let (reader, writer) = tokio::io::split(io);
    let (reader, arriving) = booked::reader(reader, Arc::clone(service.connection()), limit);
    let io = tokio::io::join(reader, writer);
    let config = config.read_buffer_size(READ_BYTES);
    let (mut outgoing, mut incoming) =
        WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await.split();

    let (mut parts, _) = request.into_parts();
    parts.method = Method::POST;
    parts.headers = token(&parts.headers).map(|token| (AUTHORIZATION, token)).into_iter().collect();
    let has_one_message = find(&parts).is_ok_and(|method| !method.streams_requests);
    // The client must wait while a message is not used yet.
    let (received, messages) = mpsc::channel(1);
    let messages = ReceiverStream::new(messages).map(Ok);
    let request = Request::from_parts(parts, RequestBody::converted(messages));

    let read = async move {
        let mut received = Some(received);
        // The library keeps a buffer of up to twice the longest message.
        let mut _buffer = None;
        let mut longest = READ_BYTES;
        while let Some(message) = incoming.next().await {
            let data = match message? {
                Message::Text(text) => Bytes::from(text),
                Message::Binary(data) => data,
                Message::Ping(data) | Message::Pong(data) => {
                    arriving.skip_control(data.len()).await;
                    continue;
                }
                // The next read sends the reply to a close, and then ends.
                Message::Close(_) | Message::Frame(_) => continue,
            };
            arriving.finish().await;
            if data.len() > longest && !has_one_message {
                _buffer = None;
                longest = data.len();
                let booked = service.connection().take_for_watch(2 * longest);
                _buffer = Some(booked.map_err(|_| Error::Io(ErrorKind::OutOfMemory.into()))?);
            }
            if let Some(received) = &received {
                // An error means that the request has ended. Then the response ends the connection.
                received.send(data).await.ok();
            }
            if has_one_message {
                received = None;
            }
        }
        Ok(())
    };
    let write = async { send_lines(respond(request, service).await.into_body(), &mut outgoing).await };
    let ended = tokio::select! {
        ended = read => ended,
        ended = write => ended,
    };
    if let Some(reason) = ended.as_ref().err().and_then(|error| reason(error, limit)) {
        // The client may be gone.
        timeout(CLOSING_MAX, outgoing.send(Message::Close(Some(reason)))).await.ok();
    }
    ended
}

/// Tells the client which limit ends its WebSocket. `None`: the error has another cause.
fn reason(error: &Error, message_bytes_max: usize) -> Option<CloseFrame> {
    let (code, reason) = match error {
        Error::Capacity(_) => {
            (CloseCode::Size, format!("a message is longer than {message_bytes_max} bytes"))
        }
        Error::Io(error) if error.kind() == ErrorKind::OutOfMemory => {
            (CloseCode::Again, "etcdserver: too many requests".to_owned())
        }
        Error::Io(error) if error.kind() == ErrorKind::TimedOut => {
            (CloseCode::Again, "a message stalled while other requests needed its memory".to_owned())
        }
        _ => return None,
    };
    Some(CloseFrame { code, reason: reason.into() })
}

/// Sends each line as a message, and then closes the WebSocket. A long line is never in memory as a whole.
async fn send_lines(
    mut body: Body,
    mut outgoing: impl Sink<Message, Error = Error> + Unpin,
) -> Result<(), Error> {
    let mut line = BytesMut::new();
    let mut kind = Data::Text;
    let frame =
        |text: BytesMut, kind, is_last| Message::Frame(Frame::message(text, OpCode::Data(kind), is_last));
    while let Some(Ok(piece)) = body.frame().await {
        for part in piece.into_data().unwrap_or_default().split_inclusive(|byte| *byte == b'\n') {
            let ended = part.strip_suffix(b"\n");
            line.extend_from_slice(ended.unwrap_or(part));
            if ended.is_some() || line.len() >= FRAGMENT_BYTES {
                outgoing.send(frame(std::mem::take(&mut line), kind, ended.is_some())).await?;
                kind = if ended.is_some() { Data::Text } else { Data::Continue };
            }
        }
    }
    if !line.is_empty() || kind == Data::Continue {
        outgoing.send(frame(line, kind, true)).await?;
    }
    outgoing.close().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_in_a_cookie_or_the_sub_protocol() {
        let token = |headers: &[(HeaderName, &'static str)]| {
            let headers = headers.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value)));
            token(&headers.collect())
        };
        let protocol = (SEC_WEBSOCKET_PROTOCOL, "Bearer, abc.1");
        assert_eq!(token(std::slice::from_ref(&protocol)).unwrap(), "Bearer abc.1");
        assert_eq!(token(&[protocol, (COOKIE, "a=b; token=xyz.2")]).unwrap(), "Bearer xyz.2");
        assert_eq!(token(&[(SEC_WEBSOCKET_PROTOCOL, "other")]), None);
    }
}
