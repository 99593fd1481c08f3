//! Encodes events, and reads single fields of encoded ones.
//!
//! A change is encoded as one element of `WatchResponse.events`, with tag and length. So a response only needs its own
//! few fields and copies of these bytes.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{encode_varint, encoded_len_varint};
use state::Fault;

/// `mvccpb.Event`: `type` is field 1, `kv` 2, `prev_kv` 3; `WatchResponse.events` is field 11.
const EVENT_TYPE: [u8; 2] = [0x08, 0x01];
const EVENT_KV: u8 = 0x12;
const EVENT_PREV_KV: u8 = 0x1a;
const RESPONSE_EVENTS: u8 = 0x5a;
/// `mvccpb.KeyValue`: `key` is field 1, `create_revision` 2, `mod_revision` 3.
const KV_KEY: u8 = 0x0a;
const KV_CREATE_REVISION: u8 = 0x10;
const KV_MOD_REVISION: u8 = 0x18;

/// The key of an encoded `mvccpb.KeyValue`. It is always the first field.
pub fn key_of(kv: &Bytes) -> Result<Bytes, Fault> {
    // A restore that raises the revision writes an empty record, without a key.
    if kv.is_empty() {
        return Ok(Bytes::new());
    }
    let corrupt = || Fault::Corrupt { what: "record", detail: format!("{} bytes without a key", kv.len()) };
    Ok(kv.slice_ref(take_field(&mut &kv[..], KV_KEY).ok_or_else(corrupt)?))
}

/// The create revision of an encoded `mvccpb.KeyValue`. A deleted key has none.
pub(super) fn created_at(mut kv: &[u8]) -> Option<i64> {
    take_field(&mut kv, KV_KEY)?;
    take_number(&mut kv, KV_CREATE_REVISION).map(u64::cast_signed)
}

/// The events of the first revision. `events` must not be empty.
pub fn first_revision(events: &[u8]) -> Prefix {
    let mut rest = events;
    let revision = take_event(&mut rest);
    let mut count = 1;
    loop {
        let len = events.len() - rest.len();
        if rest.is_empty() || take_event(&mut rest) != revision {
            return Prefix { len, count, last: revision };
        }
        count += 1;
    }
}

/// The beginning of concatenated events.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Prefix {
    /// Its length, in bytes.
    pub len: usize,
    /// The number of its events.
    pub count: u32,
    /// Its last revision; 0 if it is empty.
    pub last: i64,
}

/// The longest beginning of concatenated events that has whole revisions below `end`, and at most this many bytes.
pub fn whole_revisions(events: &[u8], end: i64, bytes_max: usize) -> Prefix {
    let mut prefix = Prefix::default();
    while prefix.len < events.len() {
        let next = first_revision(&events[prefix.len..]);
        if next.last >= end || prefix.len + next.len > bytes_max {
            break;
        }
        prefix.len += next.len;
        prefix.count += next.count;
        prefix.last = next.last;
    }
    prefix
}

/// Removes the first event, and returns its revision.
fn take_event(events: &mut &[u8]) -> i64 {
    let event = take_field(events, RESPONSE_EVENTS).expect("written by `encode`");
    let mut event = event.strip_prefix(&EVENT_TYPE).unwrap_or(event);
    let mut kv = take_field(&mut event, EVENT_KV).expect("written by `encode`");
    take_field(&mut kv, KV_KEY);
    take_number(&mut kv, KV_CREATE_REVISION);
    take_number(&mut kv, KV_MOD_REVISION).unwrap_or_default().cast_signed()
}

/// Removes the first field if it has this tag, and returns its bytes.
fn take_field<'a>(message: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(message, tag)?).ok()?;
    message.split_off(..len)
}

/// Removes the first field if it has this tag, and returns its number.
fn take_number(message: &mut &[u8], tag: u8) -> Option<u64> {
    *message = message.strip_prefix(&[tag])?;
    prost::encoding::decode_varint(message).ok()
}

/// Splits concatenated events into the first event and the rest.
pub fn first_event(events: &Bytes) -> (Bytes, Bytes) {
    let mut rest = &events[..];
    take_field(&mut rest, RESPONSE_EVENTS).expect("written by `encode`");
    let end = events.len() - rest.len();
    (events.slice(..end), events.slice(end..))
}

/// The `mvccpb.KeyValue` in the event of a delete.
pub(super) fn deleted(key: &Bytes, revision: i64) -> Bytes {
    let mut kv = BytesMut::with_capacity(key.len() + 17);
    put_bytes(&mut kv, KV_KEY, key);
    kv.put_u8(KV_MOD_REVISION);
    encode_varint(revision.cast_unsigned(), &mut kv);
    kv.freeze()
}

pub(super) fn encode(delete: bool, kv: &Bytes, previous: Option<&Bytes>) -> Bytes {
    let field = |bytes: &Bytes| 1 + encoded_len_varint(bytes.len() as u64) + bytes.len();
    let body = if delete { EVENT_TYPE.len() } else { 0 } + field(kv) + previous.map_or(0, field);
    let mut event = BytesMut::with_capacity(1 + encoded_len_varint(body as u64) + body);
    event.put_u8(RESPONSE_EVENTS);
    encode_varint(body as u64, &mut event);
    if delete {
        event.put_slice(&EVENT_TYPE);
    }
    put_bytes(&mut event, EVENT_KV, kv);
    if let Some(previous) = previous {
        put_bytes(&mut event, EVENT_PREV_KV, previous);
    }
    event.freeze()
}

fn put_bytes(buffer: &mut BytesMut, tag: u8, bytes: &Bytes) {
    buffer.put_u8(tag);
    encode_varint(bytes.len() as u64, buffer);
    buffer.put_slice(bytes);
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::WatchResponse;
    use proto::mvccpb;

    use super::*;

    fn decode(events: &[u8]) -> Vec<mvccpb::Event> {
        WatchResponse::decode(events).unwrap().events
    }

    #[test]
    fn events_are_encoded_as_by_prost() {
        let kv = mvccpb::KeyValue {
            key: "k".into(),
            value: vec![7; 300].into(),
            mod_revision: 9,
            ..Default::default()
        };
        let previous = mvccpb::KeyValue { key: "k".into(), version: 3, ..Default::default() };
        for delete in [false, true] {
            for prev_kv in [None, Some(previous.clone())] {
                let encoded = prev_kv.as_ref().map(|p| Bytes::from(p.encode_to_vec()));
                let bytes = encode(delete, &kv.encode_to_vec().into(), encoded.as_ref());
                let event = mvccpb::Event { r#type: delete.into(), kv: Some(kv.clone()), prev_kv };
                assert_eq!(
                    bytes,
                    WatchResponse { events: vec![event], ..Default::default() }.encode_to_vec()
                );
            }
        }
    }

    #[test]
    fn a_tombstone_shows_key_and_revision() {
        let key = Bytes::from_static(b"gone");
        let kv = mvccpb::KeyValue::decode(deleted(&key, 1 << 40)).unwrap();
        assert_eq!(kv, mvccpb::KeyValue { key, mod_revision: 1 << 40, ..Default::default() });
    }

    #[test]
    fn a_prefix_ends_between_revisions() {
        let event = |revision| encode(true, &deleted(&Bytes::from_static(b"k"), revision), None);
        let events = [2, 2, 3, 5, 5].map(event).concat();
        let len = event(2).len();
        assert_eq!(whole_revisions(&events, 9, 2 * len - 1), Prefix::default());
        assert_eq!(whole_revisions(&events, 3, 99), Prefix { len: 2 * len, count: 2, last: 2 });
        assert_eq!(whole_revisions(&events, 9, 4 * len), Prefix { len: 3 * len, count: 3, last: 3 });
        assert_eq!(whole_revisions(&events, 9, 5 * len), Prefix { len: 5 * len, count: 5, last: 5 });
    }

    #[test]
    fn a_create_revision_is_found() {
        let kv = |create_revision| -> Bytes {
            let kv =
                mvccpb::KeyValue { key: "k".into(), create_revision, mod_revision: 9, ..Default::default() };
            kv.encode_to_vec().into()
        };
        assert_eq!(created_at(&kv(1 << 40)), Some(1 << 40));
        assert_eq!(created_at(&kv(0)), None);
        assert_eq!(created_at(&deleted(&Bytes::from_static(b"k"), 7)), None);
    }

    #[test]
    fn concatenated_events_are_split() {
        let kv = |key: &str| -> Bytes {
            mvccpb::KeyValue { key: key.to_owned().into(), ..Default::default() }.encode_to_vec().into()
        };
        let a = encode(false, &kv("a"), None);
        let b = encode(true, &kv(&"b".repeat(200)), None);
        let both: Bytes = [&a[..], &b[..]].concat().into();
        let (first, rest) = first_event(&both);
        assert_eq!((first, rest), (a, b));
        assert_eq!(decode(&both).len(), 2);
    }

    #[test]
    fn a_row_without_key_is_corrupt() {
        for bad in [&b"\x0a"[..], b"\x0a\x05ab", b"\x18\x01", b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"]
        {
            assert!(key_of(&Bytes::from_static(bad)).is_err());
        }
        assert_eq!(key_of(&Bytes::new()).ok(), Some(Bytes::new()), "an empty record raises the revision");
    }
}
