//! etcd's write-ahead log, beside a fixed database.
//!
//! Input: one piece for each record: its type and its data. The target adds the frame and the checksum. Two further types
//! begin a new file, and add bytes without a frame.
//!
//! Laws
//!  1. An accepted log names its own member, and the members are in order.
//!  2. The requests that the database lacks are the data of entries, in their order.
//!  3. A log with a changed checksum is refused.

use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use prost::encoding::{WireType, encode_key, encode_varint};
use snapshot::directory::{FIRST, Restored};

use super::bbolt::{Rows, member};
use crate::input::{Input, directory, sample};

// The types of pieces.
const METADATA: u8 = 1;
const ENTRY: u8 = 2;
const STATE: u8 = 3;
const CRC: u8 = 4;
const SNAPSHOT: u8 = 5;
const NEW_FILE: u8 = 6;
const VERBATIM: u8 = 7;

const FILES_MAX: usize = 4;

static DATABASE: LazyLock<PathBuf> = LazyLock::new(|| {
    let path = directory("database").join("db");
    fs::write(&path, Rows::sample(2, 1).image().expect("valid rows")).expect("space");
    path
});

pub fn run(input: &[u8]) {
    let mut files = vec![(FIRST.to_owned(), Vec::new())];
    let mut crc = 0;
    let mut is_framed = true;
    for mut piece in Input(input).pieces() {
        let number = files.len();
        let kind = piece.byte() % 8;
        let (_, file) = &mut files[number - 1];
        match kind {
            NEW_FILE if number < FILES_MAX => {
                let first = u64::from_le_bytes(piece.array());
                files.retain(|(_, bytes)| !bytes.is_empty());
                files.push((format!("{number:016x}-{first:016x}.wal"), Vec::new()));
            }
            VERBATIM => {
                file.extend_from_slice(piece.0);
                is_framed = false;
            }
            _ => {
                crc = crc32c::crc32c_append(crc, piece.0);
                file.extend(record(kind, crc, piece.0));
            }
        }
    }
    let wal = directory("wal");
    files.iter().for_each(|(name, bytes)| fs::write(wal.join(name), bytes).expect("space"));
    Restored::read(&DATABASE, &wal).ok().inspect(check_members);
    let Ok((restored, end)) = Restored::read_stopped(&DATABASE, &wal) else { return };
    check_members(&restored);
    let mut rest = input;
    for request in &end.requests {
        let at = rest.windows(request.len()).position(|data| data == request).expect("the data of an entry");
        rest = &rest[at + request.len()..];
    }
    if let (true, Some((name, bytes))) = (is_framed, files.last()) {
        let wrong = record(STATE, !crc, &[]).repeat(2);
        fs::write(wal.join(name), [&bytes[..], &wrong, &record(STATE, crc, &[])].concat()).expect("space");
        assert!(Restored::read_stopped(&DATABASE, &wal).is_err(), "a wrong checksum is accepted");
    }
}

fn check_members(restored: &Restored) {
    assert!(restored.members.iter().any(|member| member.id == restored.member_id));
    assert!(restored.members.is_sorted_by_key(|member| member.id));
}

fn record(kind: u8, crc: u32, data: &[u8]) -> Vec<u8> {
    let mut record = message(1, &[kind.into(), crc.into()], data);
    let len = record.len() as u64;
    let padding = record.len().wrapping_neg() % 8;
    record.resize(record.len() + padding, 0);
    let mark = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
    [&(mark | len).to_le_bytes(), &record[..]].concat()
}

/// A protobuf message with consecutive fields from the number `first` on: integers, then bytes if there are any.
fn message(first: u32, integers: &[u64], bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (field, integer) in (first..).zip(integers) {
        encode_key(field, WireType::Varint, &mut encoded);
        encode_varint(*integer, &mut encoded);
    }
    if !bytes.is_empty() {
        encode_key(first + integers.len() as u32, WireType::LengthDelimited, &mut encoded);
        encode_varint(bytes.len() as u64, &mut encoded);
        encoded.extend_from_slice(bytes);
    }
    encoded
}

/// The log after a restore, and the same log after the member has run.
pub fn samples() -> Vec<Vec<u8>> {
    let piece = |kind, integers: &[u64], bytes: &[u8]| [vec![kind], message(1, integers, bytes)].concat();
    let change = |term, index, kind, id| {
        piece(ENTRY, &[1, term, index], &message(2, &[kind, id], member(id).to_json().as_bytes()))
    };
    let restored = [
        vec![CRC],
        piece(METADATA, &[7, 1], b""),
        piece(SNAPSHOT, &[0, 0], b""),
        change(1, 1, 0, 7),
        piece(STATE, &[1, 7, 1], b""),
        piece(SNAPSHOT, &[1, 1], b"\x08\x07"),
    ];
    let later = [
        piece(ENTRY, &[0, 2, 2], b"replaced"),
        piece(ENTRY, &[0, 3, 2], b"request"),
        piece(STATE, &[3, u64::MAX, 2], b""),
        vec![NEW_FILE, 3],
        vec![CRC],
        change(3, 3, 0, 8),
        change(3, 4, 2, 8),
        change(3, 5, 1, 8),
        piece(SNAPSHOT, &[u64::MAX, 2], b""),
    ];
    vec![sample(&[], &restored), sample(&[], restored.iter().chain(&later))]
}
