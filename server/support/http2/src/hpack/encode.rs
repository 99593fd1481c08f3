//! Encodes the headers of responses.

use bytes::{BufMut, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::TABLE_BYTES;
use super::field::is_for_http1;

/// The number of the newest field in the client's table. Lower numbers belong to the static table.
const NEWEST: u8 = 62;
/// The statuses in the static table, from number 8 on.
const STATUSES: [u16; 7] = [200, 204, 206, 304, 400, 404, 500];

/// Encodes the headers of one connection, in the order in which they are sent.
///
/// Only a few fields are added to the client's table. They are in almost every response of gRPC.
pub struct Encoder {
    repeated: [(HeaderName, HeaderValue); 6],
    /// Which repeated fields the table contains, the newest first.
    added: Vec<usize>,
    /// The size that the client allows for its table, in bytes.
    max: usize,
    /// Whether `max` has changed since the last headers.
    is_resized: bool,
}

impl Encoder {
    pub fn new() -> Self {
        let repeated = [
            ("content-type", "application/grpc"),
            ("grpc-status", "0"),
            ("grpc-message", ""),
            ("trailer", "Grpc-Status"),
            ("trailer", "Grpc-Message"),
            ("trailer", "Grpc-Status-Details-Bin"),
        ];
        let repeated =
            repeated.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        Self { repeated, added: Vec::new(), max: TABLE_BYTES, is_resized: false }
    }

    /// The client has set a new limit for its table, in bytes.
    pub fn resize(&mut self, max: usize) {
        let max = max.min(TABLE_BYTES);
        self.is_resized |= max != self.max;
        self.max = max;
    }

    /// Appends the encoded headers to a buffer. Trailers have no status.
    pub fn encode(&mut self, status: Option<StatusCode>, headers: &HeaderMap, into: &mut BytesMut) {
        if std::mem::take(&mut self.is_resized) {
            // Size 0 empties the table. So it does not matter which fields would remain.
            put_number(0, 0x20, 5, into);
            put_number(self.max, 0x20, 5, into);
            self.added.clear();
        }
        if let Some(status) = status {
            match STATUSES.iter().position(|known| *known == status.as_u16()) {
                Some(at) => into.put_u8(0x88 + at as u8),
                None => {
                    put_number(8, 0, 4, into);
                    put_text(status.as_str().as_bytes(), into);
                }
            }
        }
        for (name, value) in headers {
            let repeated = self.repeated.iter().position(|(known, text)| known == name && text == value);
            match repeated.filter(|_| self.max == TABLE_BYTES) {
                Some(field) => match self.added.iter().position(|added| *added == field) {
                    Some(at) => into.put_u8(0x80 | (NEWEST + at as u8)),
                    None => {
                        self.added.insert(0, field);
                        put_literal(0x40, name, value, into);
                    }
                },
                None if is_for_http1(name) => {}
                None => put_literal(0, name, value, into),
            }
        }
    }
}

fn put_literal(kind: u8, name: &HeaderName, value: &HeaderValue, into: &mut BytesMut) {
    into.put_u8(kind);
    put_text(name.as_str().as_bytes(), into);
    put_text(value.as_bytes(), into);
}

fn put_text(text: &[u8], into: &mut BytesMut) {
    put_number(text.len(), 0, 7, into);
    into.put_slice(text);
}

/// Writes a number into the lowest `prefix` bits of a byte, and into further bytes if it is long. The other bits are
/// `kind`.
fn put_number(mut number: usize, kind: u8, prefix: u32, into: &mut BytesMut) {
    let max = (1 << prefix) - 1;
    if number < max {
        return into.put_u8(kind | number as u8);
    }
    into.put_u8(kind | max as u8);
    number -= max;
    while number >= 0x80 {
        into.put_u8(0x80 | (number & 0x7f) as u8);
        number >>= 7;
    }
    into.put_u8(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hpack::Decoder;

    fn decoded(decoder: &mut Decoder, bytes: &[u8]) -> Vec<String> {
        let mut fields = Vec::new();
        decoder.decode(bytes, |field, _| fields.push(format!("{field:?}"))).expect("valid");
        fields
    }

    #[test]
    fn repeated_headers_need_one_byte() {
        let mut encoder = Encoder::new();
        let mut decoder = Decoder::new();
        let headers = HeaderMap::from_iter(encoder.repeated[..2].to_vec());
        let fields = ["Header(\"content-type\", \"application/grpc\")", "Header(\"grpc-status\", \"0\")"];
        for len in [46, 2, 2] {
            let mut bytes = BytesMut::new();
            encoder.encode(None, &headers, &mut bytes);
            assert_eq!(bytes.len(), len);
            assert_eq!(decoded(&mut decoder, &bytes), fields);
        }
        // A client may forbid its table, and allow it again.
        for (max, len) in [(0, 48), (TABLE_BYTES, 50), (TABLE_BYTES, 2)] {
            encoder.resize(max);
            let mut bytes = BytesMut::new();
            encoder.encode(None, &headers, &mut bytes);
            assert_eq!(bytes.len(), len, "{max}");
            assert_eq!(decoded(&mut decoder, &bytes), fields);
        }
    }

    #[test]
    fn long_texts_and_rare_statuses_are_encoded() {
        let mut headers = HeaderMap::new();
        let text = "x".repeat(1000);
        headers.insert("grpc-message", HeaderValue::try_from(&text).unwrap());
        headers.insert(http::header::CONNECTION, HeaderValue::from_static("close"));
        let mut bytes = BytesMut::new();
        Encoder::new().encode(Some(StatusCode::MISDIRECTED_REQUEST), &headers, &mut bytes);
        let fields = decoded(&mut Decoder::new(), &bytes);
        assert_eq!(fields.len(), 2);
        assert_eq!(fields[1], format!("Header(\"grpc-message\", \"{text}\")"));
        assert!(bytes.starts_with(b"\x08\x03421"));
    }
}
