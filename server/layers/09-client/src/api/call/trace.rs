//! Traced calls. The span of a call lasts until the whole response is sent. Those of its parts have etcd's attributes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body::{Frame, SizeHint};
use observe::spans::{Call, Part, part};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Operation;
use tonic::Code;

use crate::api::wire::body::Body;
use crate::api::wire::request_body::BoxError;

/// Waits for the response to a call, and ends its span. `streams`: the method sends any number of messages.
pub async fn traced(
    mut call: Call,
    streams: bool,
    responding: impl Future<Output = Response<Body>>,
) -> Response<Body> {
    let response = call.run(responding).await;
    if end(&mut call, response.headers()) {
        return response;
    }
    let sending = (!streams).then(|| call.run_now(|| part("send")));
    response.map(|body| Body::other(Traced { body, sending, call }))
}

/// Begins the part of a call that reads a range.
pub fn range(name: &str, request: &pb::RangeRequest) -> Part {
    part(name)
        .text("range_begin", &request.key)
        .text("range_end", &request.range_end)
        .number("rev", request.revision)
        .number("limit", request.limit)
        .flag("count_only", request.count_only)
        .flag("keys_only", request.keys_only)
}

/// Begins the part of a call that runs a transaction.
pub fn txn(request: &pb::TxnRequest, is_read_only: bool) -> Part {
    let part = part("txn");
    if part.is_empty() {
        return part;
    }
    let operations = || request.success.iter().filter_map(|operation| operation.request.as_ref());
    let compared = request.compare.iter().map(|compare| &compare.key[..]).find(|key| !key.is_empty());
    let mut keys = operations().filter_map(|operation| match operation {
        Operation::RequestPut(request) => Some(&request.key[..]),
        Operation::RequestRange(request) => Some(&request.key[..]),
        Operation::RequestDeleteRange(request) => Some(&request.key[..]),
        Operation::RequestTxn(_) => None,
    });
    let key = keys.find(|key| !key.is_empty());
    let kind = operations().next().map_or("", |operation| match operation {
        Operation::RequestPut(_) => "put",
        Operation::RequestRange(_) => "range",
        Operation::RequestDeleteRange(_) => "delete_range",
        Operation::RequestTxn(_) => "txn",
    });
    let lease = operations().find_map(|operation| match operation {
        Operation::RequestPut(request) => Some(request.lease),
        _ => None,
    });
    let count = |list: usize| i64::try_from(list).unwrap_or(i64::MAX);
    part.text("compare_first_key", compared.unwrap_or_default())
        .text("success_first_key", key.unwrap_or_default())
        .text("success_first_type", kind.as_bytes())
        .number("success_first_lease", lease.unwrap_or(-1))
        .number("compare_len", count(request.compare.len()))
        .number("success_len", count(request.success.len()))
        .number("failure_len", count(request.failure.len()))
        .flag("read_only", is_read_only)
}

/// Ends the call if these headers or trailers have its status.
fn end(call: &mut Call, headers: &HeaderMap) -> bool {
    let Some(code) = headers.get("grpc-status") else { return false };
    let message = headers.get("grpc-message").map(|message| message.as_bytes()).unwrap_or_default();
    call.end(Code::from_bytes(code.as_bytes()), message);
    true
}

/// A body that ends the call with its trailers.
struct Traced {
    body: Body,
    /// The part of the call in which a single message is sent.
    sending: Option<Part>,
    /// The last field: its span must end after that of `sending`.
    call: Call,
}

impl http_body::Body for Traced {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { body, sending, call } = self.get_mut();
        // The code that makes a stream runs here.
        let frame = ready!(call.run_now(|| Pin::new(body).poll_frame(context)));
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            sending.take();
            end(call, trailers);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
