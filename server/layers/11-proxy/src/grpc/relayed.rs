//! The body of a member's response, on its way to the client.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use client::api::body::trailers;
use client::api::{BoxError, Counter, PREFIX_LEN, framed_len};
use http::HeaderMap;
use http_body::{Body, Frame};
use tonic::Status;

/// Converts a message. The result has the gRPC prefix.
pub type Convert = Box<dyn Fn(Bytes) -> Result<Bytes, Status> + Send>;

/// Forwards the bytes of a response. If they contain messages to convert, forwards whole messages. An error becomes the
/// status of the call.
pub struct Relayed<B> {
    body: B,
    convert: Option<Convert>,
    /// The beginning of a message to convert.
    partial: BytesMut,
    counter: Counter,
    message_bytes_max: usize,
    ended: bool,
}

impl<B> Relayed<B> {
    /// A body with the bytes of `body`. A message with more than `message_bytes_max` bytes ends the call.
    pub fn new(body: B, convert: Option<Convert>, message_bytes_max: usize) -> Relayed<B> {
        let partial = BytesMut::new();
        let counter = Counter::default();
        Relayed { body, convert, partial, counter, message_bytes_max, ended: false }
    }

    /// Returns the bytes to send to the client after the member has sent `data`. There may be none.
    fn forward(&mut self, data: Bytes) -> Result<Bytes, Status> {
        self.counter.count(&data);
        let longest = self.counter.longest();
        let max = self.message_bytes_max;
        if longest > max {
            let reason = format!("grpc: received message larger than max ({longest} vs. {max})");
            return Err(Status::resource_exhausted(reason));
        }
        let Some(convert) = &self.convert else { return Ok(data) };
        self.partial.extend_from_slice(&data);
        let mut converted = BytesMut::new();
        while let Some(whole) = framed_len(&self.partial) {
            if self.partial.len() < whole {
                break;
            }
            let mut message = self.partial.split_to(whole).freeze();
            message.advance(PREFIX_LEN);
            converted.extend_from_slice(&convert(message)?);
        }
        Ok(converted.freeze())
    }
}

impl<B> Body for Relayed<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let end: HeaderMap = loop {
            if self.ended {
                return Poll::Ready(None);
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                None => return Poll::Ready(None),
                Some(Err(error)) => {
                    break trailers(&Status::unavailable(format!(
                        "the connection to the member broke: {error}"
                    )));
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Err(frame) => return Poll::Ready(Some(Ok(frame))),
                    Ok(data) => match self.forward(data) {
                        Ok(data) if data.is_empty() => {}
                        Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                        Err(status) => break trailers(&status),
                    },
                },
            }
        };
        self.ended = true;
        Poll::Ready(Some(Ok(Frame::trailers(end))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended || self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use client::api::put_prefix;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn message(payload: &[u8]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        put_prefix(&mut bytes, payload.len());
        bytes.extend_from_slice(payload);
        bytes.to_vec()
    }

    async fn relay(size: usize, convert: Option<Convert>, max: usize) -> (Vec<u8>, HeaderMap) {
        let bytes = [message(b"one"), message(b""), message(b"three")].concat();
        let pieces: Vec<_> = bytes
            .chunks(size)
            .map(|piece| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(piece))))
            .collect();
        let body = StreamBody::new(futures::stream::iter(pieces));
        let whole = Relayed::new(body, convert, max).collect().await.unwrap();
        let trailers = whole.trailers().cloned().unwrap_or_default();
        (whole.to_bytes().to_vec(), trailers)
    }

    #[tokio::test]
    async fn messages_are_converted_in_pieces_of_any_size() {
        for size in 1..20 {
            let double = |text: Bytes| Ok(message(&[&text[..], &text[..]].concat()).into());
            let (bytes, _) = relay(size, Some(Box::new(double)), 100).await;
            assert_eq!(bytes, [message(b"oneone"), message(b""), message(b"threethree")].concat());
        }
    }

    #[tokio::test]
    async fn a_long_message_ends_the_call() {
        let (bytes, trailers) = relay(8, None, 4).await;
        assert_eq!(bytes, [message(b"one"), message(b""), message(b"three")[..3].to_vec()].concat());
        assert_eq!(trailers["grpc-status"], "8");
        assert_eq!(trailers["grpc-message"], "grpc: received message larger than max (5 vs. 4)");
    }
}
