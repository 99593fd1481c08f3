//! The frames that a client sends.

use std::fmt::Display;

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use super::{Connection, PartialHeaders, SHUTDOWN, TOO_MANY_PINGS, Violation};
use crate::body::{COPIED_MAX, RequestBody};
use crate::frame::{self, Head as FrameHead, Reason};
use crate::head::{Head, Refused};
use crate::hpack::Field;
use crate::stream::{Stream, Work};

/// The headers of a request may have at most this many frames. Each one can be almost empty.
const HEADER_FRAMES_MAX: usize = 64;
/// How often a client may do what an honest client does rarely, in addition to the number of its finished requests.
const FAULTS_MAX: usize = 1024;
/// How many frames without an effect a client may send between two finished requests. An honest client sends some
/// thousands, if a stream is reset while a window full of short messages is under way.
const IGNORED_MAX: usize = 100_000;
const TOO_MUCH_WORK: Violation = (Reason::EnhanceYourCalm, "the client causes too much work");
const OWN_PARENT: Violation = (Reason::Protocol, "a stream must not depend on itself");
const WRONG_PADDING: Violation = (Reason::Protocol, "the padding is longer than the frame");
const WINDOW_TOO_LARGE: Violation = (Reason::FlowControl, "a window is too large");

impl<S, H, F, B> Connection<'_, S, H, F, B>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: Fn(Request<RequestBody>) -> F,
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes, Error: Display> + Unpin,
{
    /// Processes all complete frames.
    pub(super) fn receive(&mut self) -> Result<(), Violation> {
        let mut input = std::mem::take(&mut self.input);
        let received = self.receive_from(&mut input);
        self.input = input;
        received
    }

    fn receive_from(&mut self, input: &mut BytesMut) -> Result<(), Violation> {
        while let Some(head) = FrameHead::read(input) {
            if head.len > frame::PAYLOAD_MAX {
                return Err((Reason::FrameSize, "a frame is too long"));
            }
            if input.len() < frame::HEAD_LEN + head.len {
                break;
            }
            if !self.client.are_known && head.kind != frame::SETTINGS {
                return Err((Reason::Protocol, "the first frame must be SETTINGS"));
            }
            if self.headers.is_some() && head.kind != frame::CONTINUATION {
                return Err((Reason::Protocol, "headers must not be interrupted by other frames"));
            }
            input.advance(frame::HEAD_LEN);
            if head.kind != frame::DATA {
                self.on_frame(head, &input[..head.len])?;
                input.advance(head.len);
            } else if head.len > COPIED_MAX {
                self.on_data(head, input.split_to(head.len).freeze())?;
            } else {
                self.on_data(head, Bytes::copy_from_slice(&input[..head.len]))?;
                input.advance(head.len);
            }
        }
        Ok(())
    }

    fn on_frame(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Violation> {
        let is_for_stream = match head.kind {
            frame::HEADERS | frame::CONTINUATION | frame::PRIORITY | frame::RST_STREAM => Some(true),
            frame::SETTINGS | frame::PING | frame::GOAWAY => Some(false),
            _ => None,
        };
        if is_for_stream.is_some_and(|is_for_stream| is_for_stream != (head.stream != 0)) {
            return Err((Reason::Protocol, "a frame has the wrong stream"));
        }
        match head.kind {
            frame::HEADERS => self.on_headers(head, payload),
            frame::CONTINUATION => self.on_continuation(head, payload),
            frame::SETTINGS => self.on_settings(head, payload),
            frame::PUSH_PROMISE => Err((Reason::Protocol, "a client cannot push")),
            frame::PRIORITY => match payload.first_chunk().filter(|_| payload.len() == 5) {
                None => Err((Reason::FrameSize, "PRIORITY must have 5 bytes")),
                Some(parent) if is_same(*parent, head.stream) => Err(OWN_PARENT),
                // Priorities have no effect.
                Some(_) => self.ignore(),
            },
            frame::RST_STREAM => {
                if payload.len() != 4 {
                    return Err((Reason::FrameSize, "RST_STREAM must have 4 bytes"));
                }
                self.check_not_idle(head.stream)?;
                // Further frames for this stream are not just late.
                self.resets.remove(head.stream);
                let Some(place) = self.places.get(&head.stream) else { return self.ignore() };
                // This also drops the future of its response.
                self.remove(*place);
                Ok(())
            }
            frame::PING => self.on_ping(head, payload),
            frame::WINDOW_UPDATE => self.on_window_update(head, payload),
            frame::GOAWAY if payload.len() < 8 => {
                Err((Reason::FrameSize, "GOAWAY must have at least 8 bytes"))
            }
            // The client itself ends the connection after GOAWAY. Unknown frames must be ignored.
            _ => self.ignore(),
        }
    }

    fn on_headers(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Violation> {
        let mut block = payload;
        let mut padding = 0;
        if head.has(frame::PADDED) {
            let (len, rest) = block.split_first().ok_or(WRONG_PADDING)?;
            padding = usize::from(*len);
            block = rest;
        }
        if head.has(frame::WITH_PRIORITY) {
            let (parent, rest) = block.split_first_chunk().ok_or(WRONG_PADDING)?;
            block = rest.get(1..).ok_or(WRONG_PADDING)?;
            if is_same(*parent, head.stream) {
                return Err(OWN_PARENT);
            }
        }
        let block = &block[..block.len().checked_sub(padding).ok_or(WRONG_PADDING)?];
        let is_complete = head.has(frame::END_STREAM);
        if head.has(frame::END_HEADERS) {
            return self.on_whole_headers(head.stream, is_complete, block);
        }
        self.headers =
            Some(PartialHeaders { stream: head.stream, is_complete, block: block.into(), frames: 1 });
        Ok(())
    }

    fn on_continuation(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Violation> {
        let Some(mut headers) = self.headers.take().filter(|headers| headers.stream == head.stream) else {
            return Err((Reason::Protocol, "CONTINUATION must follow HEADERS"));
        };
        headers.block.extend_from_slice(payload);
        headers.frames += 1;
        if head.has(frame::END_HEADERS) {
            return self.on_whole_headers(headers.stream, headers.is_complete, &headers.block);
        }
        if headers.frames > HEADER_FRAMES_MAX || headers.block.len() > self.settings.headers_max as usize {
            return Err((Reason::EnhanceYourCalm, "the headers are too long"));
        }
        self.headers = Some(headers);
        Ok(())
    }

    /// Processes the headers of a new request, or the trailers of an open one.
    fn on_whole_headers(&mut self, id: u32, is_complete: bool, block: &[u8]) -> Result<(), Violation> {
        let undecodable = |_| (Reason::Compression, "the headers cannot be decoded");
        if id <= self.last {
            let mut is_valid = is_complete;
            self.decoder
                .decode(block, |field, _| is_valid &= matches!(field, Field::Header(..)))
                .map_err(undecodable)?;
            let ended = match self.places.get(&id) {
                None if self.resets.contains(id) => return self.ignore(),
                None => {
                    return Err((Reason::Protocol, "a new stream must have a higher number than all others"));
                }
                Some(place) if self.streams[*place].is_complete => Err(Reason::StreamClosed),
                Some(_) if !is_valid => Err(Reason::Protocol),
                Some(place) => self.streams[*place].complete(),
            };
            return ended.or_else(|reason| self.fault(id, reason));
        }
        if id.is_multiple_of(2) {
            return Err((Reason::Protocol, "the streams of a client have odd numbers"));
        }
        let max = self.settings.headers_max as usize;
        let mut head = Head::default();
        self.decoder.decode(block, |field, size| head.add(field, size, max)).map_err(undecodable)?;
        self.last = id;
        if self.is_stop_confirmed {
            // The client knows that this stream gets no answer.
            self.resets.add(id);
            return self.ignore();
        }
        self.book();
        let open = self.places.len();
        if open >= self.settings.streams_max as usize || self.limits.refuses(open) {
            self.reset(id, Reason::RefusedStream);
            return self.ignore();
        }
        let headers_len = head.size();
        let (request, length) = match head.finish(max) {
            Ok(request) => request,
            Err(Refused::Malformed) => return self.fault(id, Reason::Protocol),
            Err(Refused::TooLong) => {
                let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                self.put_headers(id, Some(status), &HeaderMap::new(), true);
                if !is_complete {
                    self.reset(id, Reason::NoError);
                }
                return self.count_fault();
            }
        };
        let mut stream = Stream::new(id, headers_len, length, self.stream_window(), self.client.window);
        stream.is_head = request.method() == Method::HEAD;
        if is_complete && let Err(reason) = stream.complete() {
            return self.fault(id, reason);
        }
        self.limits.streams += stream.bytes();
        self.places.insert(id, self.streams.insert(stream));
        self.new.push((id, request));
        Ok(())
    }

    fn on_data(&mut self, head: FrameHead, mut data: Bytes) -> Result<(), Violation> {
        self.check_not_idle(head.stream)?;
        self.window_in -= head.len as i64;
        if self.window_in < 0 {
            return Err((Reason::FlowControl, "the client sends more than the window allows"));
        }
        if head.has(frame::PADDED) {
            let padding = usize::from(*data.first().ok_or(WRONG_PADDING)?);
            let end = data.len().checked_sub(padding).filter(|end| *end > 0).ok_or(WRONG_PADDING)?;
            data = data.slice(1..end);
        }
        let Some(&place) = self.places.get(&head.stream) else {
            return match self.resets.contains(head.stream) {
                true => self.ignore(),
                false => self.fault(head.stream, Reason::StreamClosed),
            };
        };
        if data.is_empty() && !head.has(frame::END_STREAM) {
            self.ignore()?;
        }
        self.memory.count_received(data.len());
        let tolerated = if self.limits.is_shrinking() { self.settings.stream_window } else { 0 };
        let stream = &mut self.streams[place];
        let counted = match stream.is_complete {
            true => Err(Reason::StreamClosed),
            false => stream.count(head.len, data.len(), tolerated),
        };
        if let Err(reason) = counted {
            return self.fault(head.stream, reason);
        }
        if !matches!(stream.work, Work::Send(_)) {
            stream.keep(stream.received as usize, &mut self.limits.held);
        }
        let padding = head.len - data.len();
        if padding > 0 {
            stream.window_in += padding as i64;
            self.output.window_update(head.stream, padding);
        }
        let is_first = matches!(stream.work, Work::New) && stream.first.is_none() && stream.inbox.is_none();
        if is_first && !data.is_empty() {
            stream.first = Some(data);
        } else if !data.is_empty() {
            self.inbox(place).add(data);
        }
        if head.has(frame::END_STREAM) {
            return self.streams[place].complete().or_else(|reason| self.fault(head.stream, reason));
        }
        Ok(())
    }

    fn on_settings(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Violation> {
        if !payload.len().is_multiple_of(6) || head.has(frame::ACK) && !payload.is_empty() {
            return Err((Reason::FrameSize, "SETTINGS has a wrong length"));
        }
        if head.has(frame::ACK) {
            let Some(unconfirmed) = self.limits.unconfirmed.checked_sub(1) else { return self.ignore() };
            self.limits.unconfirmed = unconfirmed;
            return Ok(());
        }
        self.client.are_known = true;
        let mut window = self.client.window;
        for setting in payload.chunks_exact(6) {
            let name = u16::from_be_bytes([setting[0], setting[1]]);
            let value = u32::from_be_bytes([setting[2], setting[3], setting[4], setting[5]]);
            match name {
                frame::HEADER_TABLE_SIZE => self.encoder.resize(value as usize),
                frame::ENABLE_PUSH if value > 1 => {
                    return Err((Reason::Protocol, "ENABLE_PUSH must be 0 or 1"));
                }
                frame::INITIAL_WINDOW_SIZE if i64::from(value) > frame::WINDOW_MAX => {
                    return Err(WINDOW_TOO_LARGE);
                }
                frame::INITIAL_WINDOW_SIZE => window = i64::from(value),
                frame::MAX_FRAME_SIZE => {
                    if !(frame::PAYLOAD_MAX..1 << 24).contains(&(value as usize)) {
                        return Err((Reason::Protocol, "MAX_FRAME_SIZE is out of range"));
                    }
                    self.client.frame_max = value as usize;
                }
                _ => {}
            }
        }
        let more = window - std::mem::replace(&mut self.client.window, window);
        if more == 0 {
            self.output.frame(frame::SETTINGS, frame::ACK, 0, &[]);
            return self.ignore();
        }
        for (_, stream) in &mut self.streams {
            stream.window_out += more;
            if stream.window_out > frame::WINDOW_MAX {
                return Err(WINDOW_TOO_LARGE);
            }
        }
        // Some clients use their new settings only after this frame. So no data may come before it.
        self.output.frame(frame::SETTINGS, frame::ACK, 0, &[]);
        self.places.values().for_each(|place| self.without_window.add(*place));
        // This costs time for each open stream.
        self.count_fault()
    }

    fn on_ping(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Violation> {
        if payload.len() != 8 {
            return Err((Reason::FrameSize, "PING must have 8 bytes"));
        }
        if head.has(frame::ACK) {
            self.limits.transit.replied(payload);
            if self.is_stopping && payload == SHUTDOWN && !self.is_stop_confirmed {
                self.is_stop_confirmed = true;
                self.output.go_away(self.last, Reason::NoError, "");
            }
            return Ok(());
        }
        if self.pings.ping(Instant::now(), self.places.len()) {
            return Err((Reason::EnhanceYourCalm, TOO_MANY_PINGS));
        }
        self.output.frame(frame::PING, frame::ACK, 0, payload);
        Ok(())
    }

    fn on_window_update(&mut self, head: FrameHead, payload: &[u8]) -> Result<(), Violation> {
        let Some(payload) = payload.first_chunk().filter(|_| payload.len() == 4) else {
            return Err((Reason::FrameSize, "WINDOW_UPDATE must have 4 bytes"));
        };
        let more = i64::from(u32::from_be_bytes(*payload) & 0x7fff_ffff);
        if head.stream == 0 {
            self.window_out += more;
            return match more {
                0 => Err((Reason::Protocol, "WINDOW_UPDATE must not be 0")),
                _ if self.window_out > frame::WINDOW_MAX => Err(WINDOW_TOO_LARGE),
                _ => Ok(()),
            };
        }
        self.check_not_idle(head.stream)?;
        if more == 0 {
            return self.fault(head.stream, Reason::Protocol);
        }
        self.limits.transit.window_opened();
        // The client may not know yet that the stream has ended.
        let Some(&place) = self.places.get(&head.stream) else { return Ok(()) };
        let stream = &mut self.streams[place];
        stream.window_out += more;
        if stream.window_out > frame::WINDOW_MAX {
            return self.fault(head.stream, Reason::FlowControl);
        }
        // Not at once: other responses may have waited longer for the window of the connection.
        self.without_window.add(place);
        Ok(())
    }

    fn check_not_idle(&self, stream: u32) -> Result<(), Violation> {
        // The even numbers belong to the server, which opens no stream.
        match stream.is_multiple_of(2) || stream > self.last {
            true => Err((Reason::Protocol, "a frame belongs to a stream that was never opened")),
            false => Ok(()),
        }
    }

    /// Ends a stream because the client breaks the protocol.
    fn fault(&mut self, id: u32, reason: Reason) -> Result<(), Violation> {
        self.reset(id, reason);
        if let Some(place) = self.places.get(&id) {
            self.remove(*place);
        }
        self.count_fault()
    }

    fn count_fault(&mut self) -> Result<(), Violation> {
        self.faults += 1;
        if self.faults > FAULTS_MAX { Err(TOO_MUCH_WORK) } else { Ok(()) }
    }

    /// Counts a frame without an effect.
    fn ignore(&mut self) -> Result<(), Violation> {
        self.ignored += 1;
        if self.ignored > IGNORED_MAX { Err(TOO_MUCH_WORK) } else { Ok(()) }
    }
}

/// Compares four bytes with the number of a stream, without their first bit.
fn is_same(bytes: [u8; 4], stream: u32) -> bool {
    u32::from_be_bytes(bytes) << 1 == stream << 1
}
