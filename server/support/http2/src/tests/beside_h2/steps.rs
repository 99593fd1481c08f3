//! Random steps of a client. Most are valid, so that a sequence reaches all states of its streams.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};

use self::Kind::*;
use crate::frame::{self, ACK, END_HEADERS, END_STREAM, Head, PADDED, WITH_PRIORITY};

/// The state of a stream before a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum State {
    /// Stream 0.
    Connection,
    /// Its number is odd, and higher than all others.
    Idle,
    /// Its number is even.
    Even,
    /// The client has not used it, but a higher one.
    Skipped,
    Open,
    /// The request is complete, but not its response.
    Sent,
    Answered,
    /// The client has reset it.
    Cancelled,
    /// The server has reset it.
    Reset,
}

/// The content of a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    Request,
    MalformedRequest,
    Data,
    Trailers,
    Cancel,
    Priority,
    WindowUpdate,
    Settings,
    Ping,
    Unknown,
    // The following kinds are rare.
    /// A request with a character that no field may have.
    WrongCharacter,
    Confirmation,
    GoAway,
    WrongLength,
    WrongPadding,
    WrongSetting,
    TooLong,
    OwnParent,
    EmptyWindowUpdate,
    HugeWindowUpdate,
    Undecodable,
    Interrupted,
    Continuation,
    Push,
}

#[rustfmt::skip]
const USUAL: &[Kind] = &[
    Request, Request, Request, MalformedRequest, Data, Data, Data, Trailers, Cancel, Priority, WindowUpdate, Settings,
    Ping, Unknown,
];
#[rustfmt::skip]
const RARE: &[Kind] = &[
    Confirmation, GoAway, WrongLength, WrongPadding, WrongSetting, TooLong, OwnParent, EmptyWindowUpdate,
    HugeWindowUpdate, Undecodable, Interrupted, Continuation, Push, WrongCharacter,
];

/// One frame, or the frames of one block of headers.
pub struct Step {
    pub kind: Kind,
    pub stream: u32,
    pub state: State,
    pub frames: Bytes,
    /// True if the client has sent GOAWAY, in this step or before.
    pub is_leaving: bool,
}

pub struct Steps {
    random: StdRng,
    streams: BTreeMap<u32, State>,
    /// The fields in the server's table, the newest first. They are too few to fill it.
    table: Vec<(&'static str, &'static str)>,
    frames: BytesMut,
    is_leaving: bool,
}

impl Steps {
    pub fn new(random: StdRng) -> Self {
        Self {
            random,
            streams: BTreeMap::new(),
            table: Vec::new(),
            frames: BytesMut::new(),
            is_leaving: false,
        }
    }

    pub fn set(&mut self, stream: u32, state: State) {
        self.streams.insert(stream, state);
    }

    pub fn next(&mut self) -> Step {
        let kinds = if self.random.random_ratio(1, 25) { RARE } else { USUAL };
        let kind = self.choose(kinds);
        let last = self.streams.keys().last().copied().unwrap_or(0);
        let new = (last + 1 + self.choose(&[0, 0, 0, 2])) | 1;
        let open = self.streams.iter().filter(|(_, state)| **state == State::Open).map(|(stream, _)| *stream);
        let (kind, stream) = match (kind, open.choose(&mut self.random)) {
            _ if self.random.random_ratio(1, 20) => (kind, self.random.random_range(0..last + 4)),
            (Request | MalformedRequest | WrongCharacter | Undecodable | Interrupted, _) => (kind, new),
            (Settings | Ping | Confirmation | GoAway | WrongSetting, _) => (kind, 0),
            (WindowUpdate | Cancel, _) if last > 0 => {
                (kind, *self.streams.keys().choose(&mut self.random).expect("a stream"))
            }
            (_, Some(open)) => (kind, open),
            (_, None) => (Request, new),
        };
        let state = match self.streams.get(&stream) {
            Some(state) => *state,
            None if stream == 0 => State::Connection,
            None if stream % 2 == 0 => State::Even,
            None if stream < last => State::Skipped,
            None => State::Idle,
        };
        let ends = kind == Trailers || self.random.random_ratio(1, 3);
        self.write(kind, stream, if ends { END_STREAM } else { 0 });
        match (kind, state) {
            (Request | MalformedRequest | Trailers, State::Idle) | (Data | Trailers, State::Open) => {
                self.set(stream, if ends { State::Sent } else { State::Open });
            }
            (Cancel, State::Open | State::Sent | State::Reset) => self.set(stream, State::Cancelled),
            _ => {}
        }
        self.is_leaving |= kind == GoAway;
        Step { kind, stream, state, frames: self.frames.split().freeze(), is_leaving: self.is_leaving }
    }

    fn write(&mut self, kind: Kind, stream: u32, end: u8) {
        let setting = |(name, value): (u16, u32)| [&name.to_be_bytes()[..], &value.to_be_bytes()].concat();
        let (kind, flags, payload) = match kind {
            Request | MalformedRequest | WrongCharacter => {
                let mut fields = self.request(kind == MalformedRequest);
                if kind == WrongCharacter {
                    fields.push(self.choose(&[("A", "1"), ("a", "\n"), ("a b", "1")]));
                }
                return self.headers(stream, end, &fields);
            }
            Trailers => return self.headers(stream, end, &[("checksum", "1")]),
            Data => {
                let data = vec![self.random.random(); self.choose(&[0, 1, 2, 3, 50])];
                let (padded, payload) = self.pad(data);
                (frame::DATA, end | padded, payload)
            }
            Cancel => (frame::RST_STREAM, 0, self.choose(&[0_u32, 8, 99]).to_be_bytes().into()),
            Priority => (frame::PRIORITY, 0, vec![0x80, 0, 1, 0, 7]),
            WindowUpdate => {
                (frame::WINDOW_UPDATE, 0, self.choose(&[1_u32, 20, 0x8000_1000]).to_be_bytes().into())
            }
            Settings => {
                let valid =
                    [(1, 0), (1, 9999), (2, 0), (3, 0), (4, 0), (4, 10), (4, 70_000), (5, 20_000), (99, 1)];
                let count = self.random.random_range(0..3);
                (frame::SETTINGS, 0, (0..count).flat_map(|_| setting(self.choose(&valid))).collect())
            }
            Ping => (frame::PING, self.choose(&[0, 0, ACK, 0xfe]), self.random.random::<[u8; 8]>().into()),
            Unknown => (self.random.random_range(10..=255), self.random.random(), vec![1; 3]),
            Confirmation => (frame::SETTINGS, ACK, vec![]),
            GoAway => (frame::GOAWAY, 0, vec![0; 8]),
            WrongLength => {
                let kinds = [frame::PRIORITY, frame::RST_STREAM, frame::SETTINGS, frame::PING, frame::GOAWAY];
                (
                    self.choose(&[&kinds[..], &[frame::WINDOW_UPDATE]].concat()),
                    0,
                    vec![1; self.choose(&[3, 7])],
                )
            }
            WrongPadding => (self.choose(&[frame::DATA, frame::HEADERS]), PADDED | END_HEADERS, vec![2, 0]),
            WrongSetting => {
                (frame::SETTINGS, 0, setting(self.choose(&[(2, 2), (4, 1 << 31), (5, 99), (5, 1 << 24)])))
            }
            TooLong => (frame::DATA, 0, vec![0; frame::PAYLOAD_MAX + 1]),
            OwnParent => (frame::PRIORITY, 0, [&stream.to_be_bytes()[..], &[7]].concat()),
            EmptyWindowUpdate => (frame::WINDOW_UPDATE, 0, vec![0; 4]),
            HugeWindowUpdate => (frame::WINDOW_UPDATE, 0, vec![0x7f, 0xff, 0xff, 0xff]),
            Undecodable => {
                let blocks: [&[u8]; 5] =
                    [b"\x80", b"\xff\x70", b"\x82\x20", b"\x3f\xff\x7f", b"\x04\x81\x00"];
                (frame::HEADERS, END_HEADERS, self.choose(&blocks).into())
            }
            Interrupted => {
                self.frame(frame::HEADERS, 0, stream, &[0x82]);
                (self.choose(&[frame::DATA, frame::HEADERS, 99]), 0, vec![])
            }
            Continuation => (frame::CONTINUATION, END_HEADERS, vec![]),
            Push => (frame::PUSH_PROMISE, END_HEADERS, vec![0, 0, 0, 2, 0x82, 0x86, 0x84]),
        };
        self.frame(kind, flags, stream, &payload);
    }

    fn request(&mut self, is_malformed: bool) -> Vec<(&'static str, &'static str)> {
        let method = self.choose(&["GET", "POST", "POST", "PUT"]);
        let path = self.choose(&["/", "/a?b"]);
        let mut fields =
            vec![(":method", method), (":scheme", "http"), (":path", path), (":authority", "host")];
        for _ in 0..self.random.random_range(0..3) {
            fields.push(self.choose(&[("a", "1"), ("a", "2"), ("b", ""), ("te", "trailers")]));
        }
        if self.random.random_ratio(1, 6) {
            fields.push(("content-length", self.choose(&["0", "3"])));
        }
        match self.random.random_range(0..4) {
            _ if !is_malformed => {}
            0 => drop(fields.remove(self.random.random_range(0..3))),
            1 => fields.insert(0, self.choose(&[("a", "1"), (":path", "/"), (":status", "200")])),
            2 => fields[2].1 = "",
            _ => fields.push(self.choose(&[("connection", "close"), ("te", "gzip")])),
        }
        fields
    }

    /// Encodes the fields in random forms, and divides them into frames.
    fn headers(&mut self, stream: u32, end: u8, fields: &[(&'static str, &'static str)]) {
        let mut block = Vec::new();
        if self.random.random_ratio(1, 10) {
            // The sizes 0 and 4,096.
            block.extend([0x20, 0x3f, 0xe1, 0x1f]);
            self.table.clear();
        }
        for field @ (name, value) in fields {
            if let Some(at) = self.table.iter().position(|known| known == field) {
                block.push(0x80 + 62 + at as u8);
                continue;
            }
            let form = self.choose(&[0, 0x10, 0x40]);
            if form == 0x40 {
                self.table.insert(0, *field);
            }
            block.extend(
                [&[form, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat(),
            );
        }
        let rest = self
            .random
            .random_ratio(1, 5)
            .then(|| block.split_off(self.random.random_range(0..=block.len())));
        let priority = self.choose(&[0, 0, WITH_PRIORITY]);
        let (padded, payload) = self.pad([if priority == 0 { vec![] } else { vec![0; 5] }, block].concat());
        let flags = end | priority | padded | if rest.is_none() { END_HEADERS } else { 0 };
        self.frame(frame::HEADERS, flags, stream, &payload);
        rest.inspect(|rest| self.frame(frame::CONTINUATION, END_HEADERS, stream, rest));
    }

    /// Sometimes adds padding. Returns the flag and the payload.
    fn pad(&mut self, payload: Vec<u8>) -> (u8, Vec<u8>) {
        match self.choose(&[None, None, Some(0), Some(3)]) {
            Some(len) => (PADDED, [vec![len], payload, vec![0; len.into()]].concat()),
            None => (0, payload),
        }
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        Head { len: payload.len(), kind, flags, stream }.write(&mut self.frames);
        self.frames.extend_from_slice(payload);
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        *items.choose(&mut self.random).expect("some items")
    }
}
