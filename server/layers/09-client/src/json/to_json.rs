//! Converts gRPC messages to JSON while their bytes arrive, so that a long response needs little memory.
//!
//! `prost-reflect` and `pbjson` need the whole decoded message first.
//!
//! The text equals that of Go's `protojson` without spaces: names from the schema, no default values, 64-bit numbers as
//! strings, bytes as base64, and the names of enum values. The fields of a message must arrive in the order of their
//! numbers, as all our encoders write them.

use std::io::Write;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use proto::schema::{Field, Kind, Message};
use tonic::Status;

use crate::api::PREFIX_LEN;

/// The longest key and length of a field, in bytes.
const HEAD_MAX: usize = 20;

/// Converts the messages of a response.
pub struct Writer {
    of: &'static Message,
    /// Whether the response is a stream: a line for each message.
    is_stream: bool,
    /// Received bytes that are not converted yet.
    received: BytesMut,
    /// The messages that have begun but not ended, outermost first.
    open: Vec<Open>,
    json: Vec<u8>,
}

/// A message that is not complete.
struct Open {
    of: &'static Message,
    /// How many of its bytes are missing.
    left: usize,
    /// The last field.
    last: Option<&'static Field>,
}

impl Writer {
    /// Converts messages of this type.
    pub fn new(of: &'static Message, is_stream: bool) -> Self {
        Self { of, is_stream, received: BytesMut::new(), open: Vec::new(), json: Vec::new() }
    }

    /// Adds received bytes.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    /// The next text. In a stream it is always a whole line, because some clients, such as etcd3gw, expect one in each
    /// chunk of the HTTP response. `None`: more bytes are needed.
    ///
    /// # Errors
    /// When the bytes are not a valid message.
    pub fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let mut has_text = false;
        while !has_text && self.step()? {
            has_text = self.open.is_empty();
        }
        has_text |= !self.is_stream && !self.json.is_empty();
        Ok(has_text.then(|| std::mem::take(&mut self.json).into()))
    }

    /// Whether all received messages are complete.
    pub fn is_complete(&self) -> bool {
        self.open.is_empty() && self.received.is_empty()
    }

    /// Converts the beginning of a message, a field, or the end of a message. False: more bytes are needed.
    fn step(&mut self) -> Result<bool, Status> {
        let Some(open) = self.open.last_mut() else {
            if self.received.len() < PREFIX_LEN {
                return Ok(false);
            }
            self.received.advance(1);
            let left = self.received.get_u32() as usize;
            self.json.extend_from_slice(if self.is_stream { b"{\"result\":{" } else { b"{" });
            self.open.push(Open { of: self.of, left, last: None });
            return Ok(true);
        };
        if open.left == 0 {
            if open.last.is_some_and(|last| last.is_list) {
                self.json.push(b']');
            }
            self.json.push(b'}');
            self.open.pop();
            if self.open.is_empty() && self.is_stream {
                self.json.extend_from_slice(b"}\n");
            }
            return Ok(true);
        }
        if self.received.len() < open.left.min(HEAD_MAX) {
            return Ok(false);
        }
        let mut rest = &self.received[..];
        let (number, value, len) = head(&mut rest).ok_or_else(invalid)?;
        let head = self.received.len() - rest.len();
        let field = open.of.fields.iter().find(|field| field.number == number);
        let inner = match field.map(|field| &field.kind) {
            Some(Kind::Message(of)) => Some(of),
            _ => None,
        };
        let left = head.checked_add(len).and_then(|len| open.left.checked_sub(len)).ok_or_else(invalid)?;
        if inner.is_none() && rest.len() < len {
            return Ok(false);
        }
        open.left = left;
        if let Some(field) = field {
            begin_value(&mut self.json, open.last.replace(field), field);
        }
        if let Some(of) = inner {
            self.json.push(b'{');
            self.open.push(Open { of, left: len, last: None });
            self.received.advance(head);
            return Ok(true);
        }
        // A field that the schema does not have is skipped.
        if let Some(field) = field {
            write_value(&mut self.json, field, value, &rest[..len]);
        }
        self.received.advance(head + len);
        Ok(true)
    }
}

fn invalid() -> Status {
    Status::internal("the response is not a valid message")
}

/// Reads the number of a field, its value if it is a number, and the length of its value if it has one.
fn head(bytes: &mut &[u8]) -> Option<(u32, u64, usize)> {
    let (number, wire_type) = decode_key(bytes).ok()?;
    let value = decode_varint(bytes).ok()?;
    match wire_type {
        WireType::Varint => Some((number, value, 0)),
        WireType::LengthDelimited => Some((number, 0, usize::try_from(value).ok()?)),
        _ => None,
    }
}

/// Writes the text between two values of a message: the end of a list, a comma, a name, the beginning of a list.
fn begin_value(json: &mut Vec<u8>, last: Option<&Field>, field: &Field) {
    match last {
        Some(last) if last.number == field.number => return json.push(b','),
        Some(last) if last.is_list => json.extend_from_slice(b"],"),
        Some(_) => json.push(b','),
        None => {}
    }
    json.push(b'"');
    json.extend_from_slice(field.name.as_bytes());
    json.extend_from_slice(if field.is_list { b"\":[" } else { b"\":" });
}

/// Writes a value that is not a message: a number, or `bytes`.
fn write_value(json: &mut Vec<u8>, field: &Field, number: u64, bytes: &[u8]) {
    let written = match field.kind {
        Kind::Bool => write!(json, "{}", number != 0),
        Kind::Int32 => write!(json, "{}", number as i32),
        Kind::Uint32 => write!(json, "{}", number as u32),
        Kind::Int64 => write!(json, "\"{}\"", number as i64),
        Kind::Uint64 => write!(json, "\"{number}\""),
        Kind::Enum(values) => match values.iter().find(|(_, value)| *value == number as i32) {
            Some((name, _)) => write!(json, "\"{name}\""),
            None => write!(json, "{}", number as i32),
        },
        Kind::Bytes => write!(json, "\"{}\"", Base64Display::new(bytes, &STANDARD)),
        Kind::String => {
            serde_json::to_writer(&mut *json, &*String::from_utf8_lossy(bytes)).map_err(Into::into)
        }
        Kind::Message(_) => unreachable!("messages have their own state"),
    };
    written.expect("a vector takes every byte");
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::mvccpb::KeyValue;
    use proto::schema::METHODS;

    use super::*;
    use crate::api::framed;

    fn response_of(path: &str) -> &'static Message {
        METHODS.iter().find(|method| method.path == path).expect("a method").response
    }

    /// The texts of a response that arrives in pieces of this size.
    fn texts(bytes: &[u8], size: usize, mut writer: Writer) -> Vec<String> {
        let mut texts = Vec::new();
        for piece in bytes.chunks(size) {
            writer.receive(piece);
            while let Some(text) = writer.next().expect("valid") {
                texts.push(String::from_utf8(text.to_vec()).expect("text"));
            }
        }
        assert!(writer.is_complete());
        texts
    }

    /// Regression: etcd3gw could not read an event whose line came in two chunks.
    #[test]
    fn messages_are_converted_in_pieces_of_any_size() {
        let row =
            |key: &str| KeyValue { key: key.to_owned().into(), version: 1, lease: -1, ..Default::default() };
        let header = Some(pb::ResponseHeader { cluster_id: u64::MAX, ..Default::default() });
        let kvs = vec![row("a"), row(&"b".repeat(40))];
        let response = framed(&pb::RangeResponse { header, kvs, more: true, count: 2 });
        let b = "YmJi".repeat(13) + "Yg==";
        let want = [
            r#"{"header":{"cluster_id":"18446744073709551615"},"kvs":["#,
            r#"{"key":"YQ==","version":"1","lease":"-1"},"#,
            &format!(r#"{{"key":"{b}","version":"1","lease":"-1"}}],"#),
            r#""more":true,"count":"2"}"#,
        ]
        .concat();
        let two = [response.clone(), framed(&pb::RangeResponse::default())].concat();
        let lines = [format!("{{\"result\":{want}}}\n"), "{\"result\":{}}\n".to_owned()];
        let of = response_of("/etcdserverpb.KV/Range");
        for size in 1..=two.len() {
            assert_eq!(texts(&response, size, Writer::new(of, false)).concat(), want, "pieces of {size}");
            assert_eq!(texts(&two, size, Writer::new(of, true)), lines, "pieces of {size}");
        }
    }

    #[test]
    fn strings_are_escaped_and_lists_of_strings_end() {
        let response = framed(&pb::StatusResponse {
            version: "\"\\\n\u{1}é".to_owned(),
            errors: vec![String::new(), "x".to_owned()],
            ..Default::default()
        });
        let writer = Writer::new(response_of("/etcdserverpb.Maintenance/Status"), false);
        let want = r#"{"version":"\"\\\n\u0001é","errors":["","x"]}"#;
        assert_eq!(texts(&response, response.len(), writer).concat(), want);
    }

    #[test]
    fn unknown_fields_are_skipped_and_invalid_bytes_are_an_error() {
        let of = response_of("/etcdserverpb.KV/Range");
        let convert = |message: &[u8]| {
            let mut writer = Writer::new(of, false);
            writer.receive(&[&[0, 0, 0, 0, message.len() as u8], message].concat());
            writer.next().map_err(|status| status.code())
        };
        let unknown = [(9 << 3) | 2, 1, 7, 10 << 3, 7, 4 << 3, 5];
        assert_eq!(convert(&unknown), Ok(Some(r#"{"count":"5"}"#.into())));
        // A length beyond the end of the message, a type that no field has, and an endless number.
        for invalid in
            [&[(4 << 3) | 2, 9][..], &[(2 << 3) | 2, 9, 0], &[(4 << 3) | 5, 0, 0, 0, 0], &[0xff; 20]]
        {
            assert_eq!(convert(invalid), Err(tonic::Code::Internal), "{invalid:?}");
        }
    }
}
