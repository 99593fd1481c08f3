//! The changes that are offered to the watchers together. Each one is encoded only once.
//!
//! A change is encoded as one element of `WatchResponse.events`, with tag and length. So a response only needs its own
//! few fields and copies of these bytes. There are two encodings, with and without the previous record. Each one is
//! made when the first watcher needs it.

use bytes::{BufMut, Bytes, BytesMut};
use mutants::Mutant;
use prost::encoding::{encode_varint, encoded_len_varint};
use state::{Block, Fault, Revision};

use super::store::{Record, View};

/// `mvccpb.Event`: `type` is field 1, `kv` 2, `prev_kv` 3; `WatchResponse.events` is field 11.
const EVENT_TYPE: [u8; 2] = [0x08, 0x01];
const EVENT_KV: u8 = 0x12;
const EVENT_PREV_KV: u8 = 0x1a;
const RESPONSE_EVENTS: u8 = 0x5a;
/// `mvccpb.KeyValue`: `key` is field 1, `create_revision` 2, `mod_revision` 3.
const KV_KEY: u8 = 0x0a;
const KV_CREATE_REVISION: u8 = 0x10;
const KV_MOD_REVISION: u8 = 0x18;

/// Changes in the order of their revisions. A revision is never split.
#[derive(Default)]
pub(super) struct Slice {
    changes: Vec<Change>,
    bytes: usize,
}

/// One change of one key.
pub(super) struct Change {
    pub(super) revision: i64,
    /// Its number among the changes of the revision.
    pub(super) sub: i64,
    pub(super) delete: bool,
    pub(super) key: Bytes,
    kv: Bytes,
    previous: Previous,
    plain: Option<Bytes>,
    full: Option<Bytes>,
}

/// Where to find the record for `prev_kv`: the one before the whole revision. As in etcd, a put that created its key
/// has none, even if the same command deleted the key before.
enum Previous {
    None,
    At(Revision),
    Search,
    Read(Bytes),
}

impl Change {
    /// The size of the encoded `mvccpb.KeyValue`, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.kv.len()
    }

    /// True if the event with `prev_kv` needs a read of the store.
    fn lacks_previous(&self) -> bool {
        matches!(self.previous, Previous::At(_) | Previous::Search)
    }

    /// Reads the previous record, and keeps it. Returns its length.
    pub(super) fn read_previous(&mut self, view: &dyn View) -> Result<usize, Fault> {
        self.previous = self.previous(view)?.map_or(Previous::None, Previous::Read);
        Ok(self.previous_bytes())
    }

    fn previous_bytes(&self) -> usize {
        if let Previous::Read(record) = &self.previous { record.len() } else { 0 }
    }

    fn previous(&self, view: &dyn View) -> Result<Option<Bytes>, Fault> {
        match self.previous {
            Previous::None => Ok(None),
            Previous::Read(ref record) => Ok(Some(record.clone())),
            Previous::At(old) if mutants::on(Mutant::StalePrevious) => view.previous(&self.key, old.main),
            Previous::At(old) => view.replaced_row(old, Revision { main: self.revision, sub: self.sub }),
            // As in etcd, compacted records are not shown, even if the store still has them.
            Previous::Search if self.revision <= view.compacted() => Ok(None),
            Previous::Search => view.previous(&self.key, self.revision),
        }
    }
}

impl Slice {
    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// The size of all keys and values, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory of the slice without its encoded events, in bytes.
    pub(super) fn memory(&self) -> usize {
        let previous: usize = self.changes.iter().map(Change::previous_bytes).sum();
        self.bytes + previous + self.changes.capacity() * size_of::<Change>()
    }

    pub(super) fn clear(&mut self) {
        self.changes.clear();
        self.bytes = 0;
    }

    pub(super) fn change(&self, at: usize) -> &Change {
        &self.changes[at]
    }

    /// The changes whose previous records are not read yet.
    pub(super) fn lacking_previous(&mut self) -> impl Iterator<Item = &mut Change> {
        self.changes.iter_mut().filter(|change| change.lacks_previous())
    }

    /// Adds the changes of a revision that was just applied.
    pub(super) fn push_block(&mut self, block: Block) {
        for (sub, event) in (0..).zip(block.events) {
            let previous = match event.previous {
                None => Previous::None,
                Some(at) if at.main < block.revision => Previous::At(at),
                // The command changed the key before. `prev_kv` has the record before the whole command.
                Some(_) if created_at(&event.kv) == Some(block.revision) => Previous::None,
                Some(_) => Previous::Search,
            };
            self.push(Revision { main: block.revision, sub }, event.delete, event.key, event.kv, previous);
        }
    }

    /// Adds a change that was read from the history.
    pub(super) fn push_record(&mut self, key: Bytes, record: Record) {
        let revision = record.revision.main;
        let kv = if record.tombstone { deleted(&key, revision) } else { record.kv };
        let created = created_at(&kv) == Some(revision);
        let previous = if created { Previous::None } else { Previous::Search };
        self.push(record.revision, record.tombstone, key, kv, previous);
    }

    fn push(&mut self, at: Revision, delete: bool, key: Bytes, kv: Bytes, previous: Previous) {
        self.bytes += key.len() + kv.len();
        let Revision { main: revision, sub } = at;
        self.changes.push(Change { revision, sub, delete, key, kv, previous, plain: None, full: None });
    }

    /// Frees the encoded events of one change.
    pub(super) fn forget_encoded(&mut self, at: usize) {
        let change = &mut self.changes[at];
        (change.plain, change.full) = (None, None);
    }

    /// The encoded event of one change, as part of a response.
    pub(super) fn encoded(
        &mut self,
        at: usize,
        with_previous: bool,
        view: &dyn View,
    ) -> Result<&Bytes, Fault> {
        let change = &mut self.changes[at];
        if !with_previous {
            return Ok(change.plain.get_or_insert_with(|| encode(change.delete, &change.kv, None)));
        }
        if change.full.is_none() {
            let previous = change.previous(view)?;
            let encoded = match (&previous, &change.plain) {
                (None, Some(plain)) => plain.clone(),
                _ => encode(change.delete, &change.kv, previous.as_ref()),
            };
            change.full = Some(encoded);
        }
        Ok(change.full.as_ref().expect("made above"))
    }
}

/// The key of an encoded `mvccpb.KeyValue`. It is always the first field.
pub(super) fn key_of(kv: &Bytes) -> Result<Bytes, Fault> {
    // A restore that raises the revision writes an empty record, without a key.
    if kv.is_empty() {
        return Ok(Bytes::new());
    }
    let corrupt = || Fault::Corrupt { what: "record", detail: format!("{} bytes without a key", kv.len()) };
    Ok(kv.slice_ref(take_field(&mut &kv[..], KV_KEY).ok_or_else(corrupt)?))
}

/// The create revision of an encoded `mvccpb.KeyValue`. A deleted key has none.
fn created_at(mut kv: &[u8]) -> Option<i64> {
    take_field(&mut kv, KV_KEY)?;
    take_number(&mut kv, KV_CREATE_REVISION).map(u64::cast_signed)
}

/// The first revision in concatenated events, and the length of its events.
pub fn first_revision(events: &[u8]) -> (i64, usize) {
    let mut rest = events;
    let first = take_event(&mut rest);
    loop {
        let len = events.len() - rest.len();
        if rest.is_empty() || take_event(&mut rest) != first {
            return (first, len);
        }
    }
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
fn deleted(key: &Bytes, revision: i64) -> Bytes {
    let mut kv = BytesMut::with_capacity(key.len() + 17);
    put_bytes(&mut kv, KV_KEY, key);
    kv.put_u8(KV_MOD_REVISION);
    encode_varint(revision.cast_unsigned(), &mut kv);
    kv.freeze()
}

fn encode(delete: bool, kv: &Bytes, previous: Option<&Bytes>) -> Bytes {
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
        let mut slice = Slice::default();
        let key = Bytes::from_static(b"gone");
        let row = mvccpb::KeyValue { key: key.clone(), ..Default::default() }.encode_to_vec().into();
        assert_eq!(key_of(&row).unwrap(), key);
        let revision = Revision { main: 1 << 40, sub: 2 };
        slice.push_record(key.clone(), Record { revision, tombstone: true, kv: row });
        let plain = slice.changes[0].kv.clone();
        let kv = mvccpb::KeyValue::decode(plain).unwrap();
        assert_eq!(kv, mvccpb::KeyValue { key, mod_revision: 1 << 40, ..Default::default() });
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
        let (a, b) = (encode(false, &kv("a"), None), encode(true, &kv(&"b".repeat(200)), None));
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
