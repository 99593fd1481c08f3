//! The compression of headers, compared with the crate `loona-hpack`.
//!
//! Input: one piece for each block of headers on a connection.
//!
//! Laws
//!  1. Both decoders accept the same blocks, and find the same fields.
//!  2. The other decoder reads these fields back from our encoder.

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http2::hpack::{Decoder, Encoder, Field, Name};
use loona_hpack::decoder::DecoderError;

use crate::input::{Input, sample};

/// The headers that are encoded again, of each block. A block can refer to a long field thousands of times.
const ENCODED_MAX: usize = 20;

pub fn run(input: &[u8]) {
    let mut ours = Decoder::new();
    let mut theirs = loona_hpack::Decoder::new();
    theirs.set_max_allowed_table_size(4096);
    let mut encoder = Encoder::new();
    let mut client = loona_hpack::Decoder::new();
    for Input(block) in Input(input).pieces() {
        let mut fields = Vec::new();
        let our_result = ours.decode(block, |field, size| fields.push((summary(field), size)));
        let mut expected = Vec::new();
        let mut headers = HeaderMap::new();
        let their_result = theirs.decode_with_cb(block, |name, value| {
            let field = Name::parse(&name).with(Bytes::copy_from_slice(&value));
            expected.push((summary(&field), name.len() + value.len() + 32));
            if let Field::Header(name, value) = field
                && headers.len() < ENCODED_MAX
            {
                headers.append(name, value);
            }
        });
        // RFC 7541, section 4.2: the size of the table changes only before the first field. The other decoder allows it
        // anywhere but at the end.
        let is_valid =
            matches!(their_result, Ok(()) | Err(DecoderError::SizeUpdateAtEnd)) && !resizes_late(block);
        assert_eq!(our_result.is_ok(), is_valid, "{their_result:?}");
        if !is_valid {
            return;
        }
        assert_eq!(fields, expected);

        if let [0x20..0x40, ..] = block {
            encoder.resize(block.len() * 256);
        }
        let status = StatusCode::from_u16(200 + block.len() as u16 % 400);
        let mut encoded = BytesMut::new();
        let status = status.expect("three digits");
        encoder.encode(Some(status), &headers, &mut encoded);
        let texts = headers.iter().map(|(name, value)| (name.as_str().into(), value.as_bytes().to_vec()));
        let texts = [(b":status".to_vec(), status.as_str().into())].into_iter().chain(texts);
        assert_eq!(client.decode(&encoded), Ok(texts.collect()));
    }
}

/// The kind of a field, and the checksums of its name and value.
fn summary(field: &Field) -> (u8, u32, u32) {
    let (kind, name, value) = match field {
        Field::Method(method) => (0, "", method.as_str().as_bytes()),
        Field::Scheme(scheme) => (1, "", scheme.as_str().as_bytes()),
        Field::Authority(authority) => {
            (2, "", authority.as_ref().map_or("", |text| text.as_str()).as_bytes())
        }
        Field::Path(path) => (3, "", path.as_str().as_bytes()),
        Field::Header(name, value) => (4, name.as_str(), value.as_bytes()),
        Field::Malformed(_) => (5, "", &[][..]),
    };
    (kind, crc32c::crc32c(name.as_bytes()), crc32c::crc32c(value))
}

/// True if a header block resizes the dynamic table after a field. The rest of the block must be valid.
fn resizes_late(block: &[u8]) -> bool {
    fn number(block: &mut Input<'_>, mask: u8) -> usize {
        let mut number = usize::from(block.byte() & mask);
        let mut continues = number == usize::from(mask);
        let mut shift = 0;
        while continues {
            let next = block.byte();
            number += usize::from(next & 0x7f) << shift;
            continues = next >= 0x80;
            shift += 7;
        }
        number
    }
    let mut block = Input(block);
    let mut has_field = false;
    while let Some(&first) = block.0.first() {
        let (mask, is_literal) = match first {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. if has_field => return true,
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        has_field |= mask != 0x1f;
        let has_name = number(&mut block, mask) == 0;
        for _ in 0..usize::from(is_literal) * (1 + usize::from(has_name)) {
            let len = number(&mut block, 0x7f);
            block.bytes(len);
        }
    }
    false
}

pub fn samples() -> Vec<Vec<u8>> {
    let grpc: &[u8] =
        b"\x83\x86\x44\x05/a/b?\x5f\x10application/grpc\x40\x02te\x08trailers\x40\x0bgrpc-status\x010";
    // `www.example.com` and `no-cache` in the Huffman code.
    let huffman: &[u8] =
        b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff\x58\x86\xa8\xeb\x10\x64\x9c\xbf";
    vec![
        sample(&[], [grpc, b"\x83\x86\xc1\xc0\xbf\xbe"]),
        sample(&[], [huffman, b"\x3f\x45\xbe\x10\x01a\x01b", grpc, b"\x20\x3f\xe1\x1f\x82"]),
        sample(&[], [(0x81..=0xbd).collect::<Vec<u8>>()]),
    ]
}
