//! The frames of etcd's streams: a length of eight bytes, big-endian, and a message.

use anyhow::ensure;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use proto::peer::MESSAGE_BYTES_MAX;
use proto::raftpb::Message;

const PREFIX_LEN: usize = 8;

/// Splits the bytes of a stream into messages. It takes memory only for bytes that have arrived.
#[derive(Default)]
pub struct Frames(BytesMut);

impl Frames {
    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// The next message, if it is complete.
    ///
    /// # Errors
    /// When the frame is too long, or has no message.
    pub fn pop(&mut self) -> anyhow::Result<Option<Message>> {
        let Some((prefix, rest)) = self.0.split_first_chunk::<PREFIX_LEN>() else { return Ok(None) };
        let len = u64::from_be_bytes(*prefix);
        ensure!(
            len <= MESSAGE_BYTES_MAX as u64,
            "a frame of {len} bytes is too large: the limit is {MESSAGE_BYTES_MAX}, and etcd's --max-request-bytes must be lower"
        );
        if (rest.len() as u64) < len {
            return Ok(None);
        }
        self.0.advance(PREFIX_LEN);
        Ok(Some(Message::decode(self.0.split_to(len as usize).freeze())?))
    }

    /// The bytes after the last message.
    pub fn into_rest(self) -> BytesMut {
        self.0
    }
}

/// The frame of a message.
pub fn frame(message: &Message) -> Bytes {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_LEN + len);
    bytes.put_u64(len as u64);
    message.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}
