//! Gives a gRPC response the frames, headers and trailers that etcd would send.
//!
//! Some clients decode one message for each DATA frame, expect certain trailers, or take the headers for the sign of a first
//! message. So:
//!
//! 1. The headers wait for the first message, or for the end of the call.
//! 2. Each message begins a DATA frame. A message that fits into one frame is not divided.
//! 3. Headers and trailers have the fields of the HTTP/2 server that etcd uses for this kind of port.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, TRAILER};
use http::{HeaderMap, HeaderValue, Response};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use super::body::{Body, GRPC};
use super::dialect::Dialect;
use super::message::framed_len;
use super::request_body::BoxError;

/// The longest DATA frame that each client must accept, in bytes.
const FRAME_BYTES: usize = 16 << 10;
/// The trailers that Go's server announces in the headers.
const ANNOUNCED: [&str; 3] = ["Grpc-Status", "Grpc-Message", "Grpc-Status-Details-Bin"];

/// The form of the response to one call.
pub struct Wire {
    dialect: Dialect,
    /// Set if the request has a content type with a suffix, such as `+proto`.
    content_type: Option<HeaderValue>,
}

impl Wire {
    /// The form of the response to a request with these headers.
    pub fn new(dialect: Dialect, request: &HeaderMap) -> Self {
        let content_type = request.get(CONTENT_TYPE).filter(|kind| **kind != GRPC).cloned();
        Self { dialect, content_type }
    }

    /// Waits until the headers of the response are due, and returns it in this form.
    pub async fn shape(self, mut response: Response<Body>) -> Response<Body> {
        if !response.body_mut().end_message_with(self.dialect) {
            response = Box::pin(Frames::around(self.dialect, response)).await;
        }
        let headers = response.headers_mut();
        if let Some(content_type) = self.content_type {
            headers.insert(CONTENT_TYPE, content_type);
        }
        if self.dialect == Dialect::NetHttp {
            for name in ANNOUNCED {
                headers.append(TRAILER, HeaderValue::from_static(name));
            }
        }
        response
    }
}

/// A body whose pieces end where its messages end.
struct Frames {
    body: Body,
    dialect: Dialect,
    /// The frame for which the headers have waited.
    next: Option<Result<Frame<Bytes>, BoxError>>,
    /// Bytes of the body that are not sent yet.
    data: Bytes,
    /// The unsent bytes of the message that has begun.
    owed: usize,
}

impl Frames {
    /// Shapes a refusal, or a response whose body is a stream of bytes.
    async fn around(dialect: Dialect, response: Response<Body>) -> Response<Body> {
        let (mut head, body) = response.into_parts();
        // A proxy has the headers of a member.
        head.headers.remove(TRAILER);
        let mut frames = Frames { body, dialect, next: None, data: Bytes::new(), owed: 0 };
        let first = match dialect.take_status(&mut head.headers) {
            Some(status) => Some(Ok(Frame::trailers(status))),
            None => frames.frame().await,
        };
        let status = first.as_ref().and_then(|first| first.as_ref().ok()?.trailers_ref());
        if let (Some(status), Dialect::GrpcGo) = (status, dialect) {
            head.headers.extend(status.clone());
            return Response::from_parts(head, Body::empty());
        }
        frames.next = first;
        Response::from_parts(head, Body::other(frames))
    }

    /// Removes the next message, or the next bytes of a long one. None if more data is needed.
    fn cut(&mut self) -> Option<Bytes> {
        if self.owed == 0 {
            let len = framed_len(&self.data)?;
            if len <= FRAME_BYTES && self.data.len() < len {
                return None;
            }
            self.owed = len;
        }
        let len = self.owed.min(self.data.len());
        self.owed -= len;
        (len > 0).then(|| self.data.split_to(len))
    }
}

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(next) = self.next.take() {
            return Poll::Ready(Some(next));
        }
        loop {
            if let Some(piece) = self.cut() {
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            match frame?.into_data() {
                Ok(data) if self.data.is_empty() => self.data = data,
                Ok(data) => self.data = [&self.data[..], &data[..]].concat().into(),
                Err(trailers) => {
                    let mut fields = trailers.into_trailers().unwrap_or_default();
                    let trailers = self.dialect.take_status(&mut fields).unwrap_or(fields);
                    return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                }
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        let mut hint = SizeHint::new();
        hint.set_lower(self.data.len() as u64 + self.body.size_hint().lower());
        hint
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tonic::Status;

    use super::*;
    use crate::api::wire::body::{Pieces, stream};
    use crate::api::wire::dialect::GRPC_MESSAGE;
    use crate::api::wire::message::{PREFIX_LEN, put_prefix};

    fn message(len: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_prefix(&mut bytes, len);
        bytes.resize(PREFIX_LEN + len, 7);
        bytes
    }

    fn wire() -> Wire {
        Wire::new(Dialect::GrpcGo, &HeaderMap::new())
    }

    #[tokio::test]
    async fn a_short_message_is_one_piece_however_it_arrives() {
        let messages = [3, 0, FRAME_BYTES - PREFIX_LEN, 40_000, 1].map(message);
        let bytes = Bytes::from(messages.concat());
        for size in [1, 4, 9, 5000, bytes.len()] {
            let pieces = Vec::from_iter(bytes.chunks(size).map(|piece| Ok(bytes.slice_ref(piece))));
            let mut body = wire().shape(stream(Pieces::new(futures::stream::iter(pieces)))).await.into_body();
            for message in &messages {
                let mut got = Vec::new();
                while got.len() < message.len() {
                    got.extend(body.frame().await.unwrap().unwrap().into_data().unwrap());
                    assert!(got.len() == message.len() || message.len() > FRAME_BYTES, "pieces of {size}");
                }
                assert!(got == *message, "pieces of {size}");
            }
            assert_eq!(body.frame().await.unwrap().unwrap().into_trailers().unwrap()[GRPC_MESSAGE], "");
        }
    }

    #[test]
    fn the_headers_wait_for_the_first_message() {
        let silent = stream(Pieces::new(futures::stream::pending::<Result<Bytes, Status>>()));
        assert!(wire().shape(silent).now_or_never().is_none());
    }
}
