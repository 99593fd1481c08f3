//! Calls the handler, and sends the responses.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Connection, FIRST, OUTPUT_MAX};
use crate::body::{Inbox, RequestBody};
use crate::frame::{self, Reason};
use crate::stream::Work;

impl<S, H, F, B> Connection<'_, S, H, F, B>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: Fn(Request<RequestBody>) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    /// Calls the handler for all new requests.
    pub(super) fn begin_calls(&mut self) {
        let mut new = std::mem::take(&mut self.new);
        for (id, request) in new.drain(..) {
            // The client may have cancelled the request already.
            let Some(&place) = self.places.get(&id) else { continue };
            let rest = match self.streams[place].is_complete {
                true => self.streams[place].inbox.clone(),
                false => Some(self.inbox(place)),
            };
            let first = self.streams[place].first.take();
            let request = request.map(|()| RequestBody::new(first, rest));
            self.streams[place].work = Work::Call(Box::pin((self.handle)(request)));
            self.resume(place);
        }
        self.new = new;
    }

    /// The inbox of a stream, which gets one if it has none.
    pub(super) fn inbox(&mut self, place: usize) -> Arc<Inbox> {
        let stream = &mut self.streams[place];
        let inbox = stream.inbox.get_or_insert_with(|| {
            let waker = self.ready.waker(place + FIRST).clone();
            let read = stream.first.as_ref().map_or(0, Bytes::len) as i64;
            Arc::new(Inbox::new(Arc::clone(&self.limits.unread), waker, read))
        });
        Arc::clone(inbox)
    }

    /// Continues a stream whose future was woken.
    pub(super) fn resume(&mut self, place: usize) {
        // The stream may have ended meanwhile.
        if !self.streams.contains(place) {
            return;
        }
        self.open_stream_window(place);
        match &mut self.streams[place].work {
            Work::New => {}
            Work::Call(call) => {
                let mut context = Context::from_waker(self.ready.waker(place + FIRST));
                if let Poll::Ready(response) = call.as_mut().poll(&mut context) {
                    self.respond(place, response);
                }
            }
            Work::Send(_) => self.send(place),
        }
    }

    /// Sends the head of a response, and begins with its body.
    fn respond(&mut self, place: usize, response: Response<B>) {
        let (mut parts, body) = response.into_parts();
        let is_empty = body.is_end_stream();
        if !is_empty
            && let Some(length) = body.size_hint().exact()
            && !parts.headers.contains_key(CONTENT_LENGTH)
        {
            parts.headers.insert(CONTENT_LENGTH, length.into());
        }
        let stream = &self.streams[place];
        let id = stream.id;
        let is_last = is_empty || stream.is_head;
        self.put_headers(id, Some(parts.status), &parts.headers, is_last);
        if is_last {
            return self.finish(place);
        }
        self.streams[place].work = Work::Send(body);
        self.send(place);
    }

    pub(super) fn put_headers(
        &mut self,
        id: u32,
        status: Option<StatusCode>,
        headers: &HeaderMap,
        is_last: bool,
    ) {
        self.pings.replied = true;
        let encoder = &mut self.encoder;
        let flags = if is_last { frame::END_STREAM } else { 0 };
        self.output.headers(flags, id, self.client.frame_max, |block| encoder.encode(status, headers, block));
    }

    /// Sends as much of a response's body as the windows allow.
    fn send(&mut self, place: usize) {
        loop {
            let stream = &mut self.streams[place];
            let Work::Send(body) = &mut stream.work else { return };
            if self.output.len() >= OUTPUT_MAX {
                self.without_space.add(place);
                return self.block(place);
            }
            if stream.data.is_empty() && !stream.is_last {
                let mut context = Context::from_waker(self.ready.waker(place + FIRST));
                let Poll::Ready(next) = Pin::new(&mut *body).poll_frame(&mut context) else {
                    stream.stalled = None;
                    return stream.keep(0, &mut self.limits.held);
                };
                let id = stream.id;
                match next.map(|frame| frame.map(http_body::Frame::into_data)) {
                    Some(Ok(Ok(data))) => {
                        stream.is_last = body.is_end_stream();
                        stream.data = data;
                        if stream.data.is_empty() && !stream.is_last {
                            continue;
                        }
                    }
                    Some(Ok(Err(trailers))) => {
                        let trailers = trailers.into_trailers().unwrap_or_default();
                        self.put_headers(id, None, &trailers, true);
                        return self.finish(place);
                    }
                    Some(Err(_)) => {
                        // The response is incomplete.
                        self.reset(id, Reason::Internal);
                        return self.remove(place);
                    }
                    None => stream.is_last = true,
                }
            }
            // Only data needs a window, not the end of the response.
            let mut part = Bytes::new();
            if !stream.data.is_empty() {
                if stream.window_out <= 0 {
                    // The next WINDOW_UPDATE for the stream continues.
                    return self.block(place);
                }
                if self.window_out <= 0 {
                    self.without_window.add(place);
                    return self.block(place);
                }
                let window = stream.window_out.min(self.window_out) as usize;
                part = stream.data.split_to(stream.data.len().min(window).min(self.client.frame_max));
            }
            stream.window_out -= part.len() as i64;
            self.window_out -= part.len() as i64;
            stream.sent += part.len();
            self.limits.sent += part.len();
            self.pings.replied = true;
            let is_last = stream.is_last && stream.data.is_empty();
            self.output.data(if is_last { frame::END_STREAM } else { 0 }, stream.id, part);
            if is_last {
                return self.finish(place);
            }
        }
    }

    /// Records that a response waits for its client.
    fn block(&mut self, place: usize) {
        let stream = &mut self.streams[place];
        let Work::Send(body) = &stream.work else { return };
        let bytes = stream.data.len().saturating_add(body.size_hint().lower() as usize);
        stream.keep(bytes, &mut self.limits.held);
        stream.stalled.get_or_insert_default();
        self.tick_later();
    }

    /// Continues the responses that waited for the connection, in turns.
    pub(super) fn unblock(&mut self) {
        while self.output.len() < OUTPUT_MAX {
            let next = match self.without_space.take() {
                None if self.window_out > 0 => self.without_window.take(),
                next => next,
            };
            let Some(place) = next else { return };
            // The stream may have ended meanwhile.
            if self.streams.contains(place) {
                self.send(place);
            }
        }
    }

    /// The response is complete.
    fn finish(&mut self, place: usize) {
        if !self.streams[place].is_complete {
            // The client need not send the rest of its request.
            self.reset(self.streams[place].id, Reason::NoError);
        }
        self.faults = self.faults.saturating_sub(1);
        self.ignored = 0;
        self.remove(place);
    }

    /// Tells the client that a stream has ended early.
    pub(super) fn reset(&mut self, id: u32, reason: Reason) {
        self.output.reset(id, reason);
        self.resets.add(id);
    }

    pub(super) fn remove(&mut self, place: usize) {
        let mut stream = self.streams.remove(place);
        self.places.remove(&stream.id);
        self.limits.streams -= stream.bytes();
        stream.keep(0, &mut self.limits.held);
        if matches!(stream.work, Work::New) {
            // Nobody will read this request.
            stream.inbox.as_ref().inspect(|inbox| inbox.close());
        }
    }
}
