//! Steps through the keys with a prefix.

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;
use state::mvcc::{Query, View};
use state::{Fault, KeyRange};

/// The number of keys in one read.
const KEYS_PER_READ: i64 = 128;

/// The first keys with a prefix from `from` on, at most 128, and whether there are more.
///
/// # Errors
/// When the disk refuses.
pub fn keys_from(view: &View, prefix: &[u8], from: &[u8]) -> Result<(Vec<Bytes>, bool), Fault> {
    let range = match end_of(prefix) {
        Some(end) => KeyRange::Span { start: from.to_vec().into(), end: end.into() },
        None => KeyRange::From(from.to_vec().into()),
    };
    let query = Query { keys_only: true, limit: KEYS_PER_READ, ..Query::all(range) };
    let mut rows = view.range(&query)?.expect("the current revision is never compacted");
    let mut keys = Vec::with_capacity(rows.len());
    while let Some(chunk) = rows.next_chunk(usize::MAX)? {
        for row in chunk {
            let row = KeyValue::decode(row);
            keys.push(row.map_err(|e| Fault::Corrupt { what: "record", detail: e.to_string() })?.key);
        }
    }
    Ok((keys, rows.more))
}

/// The first key after all keys with this prefix. `None` if there is no such key.
pub fn end_of(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}
