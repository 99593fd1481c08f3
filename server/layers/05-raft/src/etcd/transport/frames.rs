//! The frames of etcd's streams: a length of eight bytes, big-endian, and a message.
//!
//! The stream for appends has a kind before each frame:
//!
//! ```text
//!   0                                      keeps the stream open
//!   1  count  (length entry)…  commit      continues the last append, in its term
//!   2  length message
//! ```

use anyhow::{Context, bail, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message as _;
use proto::peer::MESSAGE_BYTES_MAX;
use proto::raftpb::{Entry, Message};

const PREFIX_LEN: usize = 8;

/// Splits the bytes of a stream into messages. It takes memory only for bytes that have arrived.
#[derive(Default)]
pub struct Frames {
    bytes: BytesMut,
    /// An append without entries that continues the last one.
    sequel: Option<Message>,
}

impl Frames {
    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// The next message, if it is complete.
    ///
    /// # Errors
    /// When the frame is too long, or has no message.
    pub fn pop(&mut self) -> anyhow::Result<Option<Message>> {
        self.message_after(0)
    }

    /// Like [`Frames::pop`], on the stream for appends.
    ///
    /// # Errors
    /// The same.
    pub fn pop_append(&mut self) -> anyhow::Result<Option<Message>> {
        self.bytes.advance(self.bytes.iter().take_while(|kind| **kind == 0).count());
        let append = match self.bytes.first() {
            None => None,
            Some(1) => self.entries()?,
            Some(2) => self.message_after(1)?,
            Some(kind) => bail!("a frame has the unknown kind {kind}"),
        };
        if let Some(Message { kind, to, from, term, index, ref entries, .. }) = append {
            let index = entries.last().map_or(index, |last| last.index);
            self.sequel = Some(Message { kind, to, from, term, log_term: term, index, ..Message::default() });
        }
        Ok(append)
    }

    /// The bytes after the last message.
    pub fn into_rest(self) -> BytesMut {
        self.bytes
    }

    fn message_after(&mut self, start: usize) -> anyhow::Result<Option<Message>> {
        let Some(end) = self.end_of_part(start)? else { return Ok(None) };
        Ok(Some(Message::decode(self.bytes.split_to(end).freeze().slice(start + PREFIX_LEN..))?))
    }

    fn entries(&mut self) -> anyhow::Result<Option<Message>> {
        let Some(count) = self.number(1) else { return Ok(None) };
        let mut parts = Vec::new();
        let mut at = 1 + PREFIX_LEN;
        for _ in 0..count {
            let Some(end) = self.end_of_part(at)? else { return Ok(None) };
            parts.push(at + PREFIX_LEN..end);
            at = end;
        }
        let Some(commit) = self.number(at) else { return Ok(None) };
        let frame = self.bytes.split_to(at + PREFIX_LEN).freeze();
        let entries =
            parts.into_iter().map(|part| Entry::decode(frame.slice(part))).collect::<Result<_, _>>()?;
        Ok(Some(Message { entries, commit, ..self.sequel.take().context("entries continue no append")? }))
    }

    /// The end of the bytes whose length stands at `start`, if they have arrived.
    fn end_of_part(&self, start: usize) -> anyhow::Result<Option<usize>> {
        let Some(len) = self.number(start).map(|len| len.saturating_add(start as u64)) else {
            return Ok(None);
        };
        ensure!(
            len <= MESSAGE_BYTES_MAX as u64,
            "a frame of {len} bytes is too large: the limit is {MESSAGE_BYTES_MAX}, and etcd's --max-request-bytes must be lower"
        );
        Ok(Some(len as usize + PREFIX_LEN).filter(|end| *end <= self.bytes.len()))
    }

    fn number(&self, at: usize) -> Option<u64> {
        self.bytes.get(at..)?.first_chunk().copied().map(u64::from_be_bytes)
    }
}

/// The frame of a message.
pub fn frame(message: &Message) -> Bytes {
    frame_after(&[], message)
}

/// The frame of a message on the stream for appends.
pub fn append_frame(message: &Message) -> Bytes {
    frame_after(&[2], message)
}

fn frame_after(kind: &[u8], message: &Message) -> Bytes {
    let len = message.encoded_len();
    let mut bytes = Vec::with_capacity(kind.len() + PREFIX_LEN + len);
    bytes.put_slice(kind);
    bytes.put_u64(len as u64);
    message.encode(&mut bytes).expect("a vector grows");
    bytes.into()
}
