//! The frames of HTTP/2 (RFC 9113, sections 4 and 6).

use bytes::{BufMut, BytesMut};

/// The length of the head of a frame, in bytes.
pub const HEAD_LEN: usize = 9;
/// The longest payload that every endpoint accepts, in bytes.
pub const PAYLOAD_MAX: usize = 16_384;
/// The initial size of all windows, in bytes.
pub const WINDOW: u32 = 65_535;
/// The largest window.
pub const WINDOW_MAX: i64 = 0x7fff_ffff;

// Frame types.
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

// Flags. `ACK` belongs to SETTINGS and PING.
pub const ACK: u8 = 1;
pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const PADDED: u8 = 8;
pub const WITH_PRIORITY: u8 = 32;

// Settings.
pub const HEADER_TABLE_SIZE: u16 = 1;
pub const ENABLE_PUSH: u16 = 2;
pub const MAX_CONCURRENT_STREAMS: u16 = 3;
pub const INITIAL_WINDOW_SIZE: u16 = 4;
pub const MAX_FRAME_SIZE: u16 = 5;
pub const MAX_HEADER_LIST_SIZE: u16 = 6;

/// An error code for the other side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Nothing is wrong.
    NoError = 0,
    /// The other side broke the protocol.
    Protocol = 1,
    /// The server failed.
    Internal = 2,
    /// More bytes arrived than the window allows.
    FlowControl = 3,
    /// A frame arrived for a stream that has ended.
    StreamClosed = 5,
    /// The length of a frame is wrong.
    FrameSize = 6,
    /// The stream was not processed, so the client may try again.
    RefusedStream = 7,
    /// The headers cannot be decompressed.
    Compression = 9,
    /// The client causes too much work.
    EnhanceYourCalm = 11,
}

/// The head of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The length of the payload in bytes.
    pub len: usize,
    pub kind: u8,
    pub flags: u8,
    /// The stream, or 0 for the connection.
    pub stream: u32,
}

impl Head {
    /// Reads the head at the beginning of `bytes`. `None`: too few bytes.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let head: &[u8; HEAD_LEN] = bytes.first_chunk()?;
        Some(Self {
            len: u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize,
            kind: head[3],
            flags: head[4],
            stream: u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & 0x7fff_ffff,
        })
    }

    /// Appends the head to a buffer.
    pub fn write(self, into: &mut BytesMut) {
        into.put_slice(&self.bytes());
    }

    /// The encoded head.
    pub fn bytes(self) -> [u8; HEAD_LEN] {
        let len = (self.len as u32).to_be_bytes();
        let stream = self.stream.to_be_bytes();
        [len[1], len[2], len[3], self.kind, self.flags, stream[0], stream[1], stream[2], stream[3]]
    }

    /// Whether the frame has this flag.
    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_read_as_it_was_written() {
        let head = Head { len: 0x12_3456, kind: HEADERS, flags: END_HEADERS, stream: 0x7654_3210 };
        let mut bytes = BytesMut::new();
        head.write(&mut bytes);
        assert_eq!(Head::read(&bytes), Some(head));
        assert_eq!(Head::read(&bytes[1..]), None);
    }
}
