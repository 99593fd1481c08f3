//! The result of a range. The rows are counted first, and read when the caller
//! asks for them.
//!
//! A small or sorted result stores a list of its records, without their values. A large unsorted one stores only its
//! position in the key space, and walks the index a second time. So an unsorted range of any size needs limited memory. In
//! both cases the exact length is known before the first row is sent.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use super::entry::kv_len;
use super::lookup::Keep;
use super::query::Query;
use super::read_ahead::ReadAhead;
use super::sort_filter::choose;
use super::view::View;
use crate::cancel::is_wanted;
use crate::{Fault, Revision};

/// An unsorted result with more records than this keeps no list of them, and walks the index a second time.
const REMEMBERED_MAX: usize = 4096;
/// The rows of a result with more bytes would push too much out of the row cache.
const CACHED_BYTES_MAX: usize = 4 << 20;
/// How many rows are read from the database at once.
const READ_AT_ONCE: usize = 1024;
/// The field of a `RangeResponse` with the rows.
const KVS: u32 = 2;

/// A live record in a result. Some fields may be missing: see [`Fields`](super::lookup::Fields).
#[derive(Debug, Clone, Default)]
pub(super) struct Hit {
    pub key: Bytes,
    pub revision: Revision,
    pub created: i64,
    pub version: i64,
    pub lease: i64,
    pub value_len: usize,
    /// The length of the encoded record.
    pub row_len: usize,
}

impl Hit {
    /// The encoded record without its value, for `keys_only`. It has the lease, as in etcd 3.5 and 3.6: without it, an editor
    /// that puts a new value makes the key permanent. etcd 3.7 leaves it out by mistake (its issue 22209).
    pub(super) fn without_value(&self) -> Bytes {
        let kv = proto::mvccpb::KeyValue {
            key: self.key.clone(),
            create_revision: self.created,
            mod_revision: self.revision.main,
            version: self.version,
            value: Bytes::new(),
            lease: self.lease,
        };
        kv.encode_to_vec().into()
    }

    fn len_without_value(&self) -> usize {
        kv_len(self.key.len(), self.created, self.revision.main, self.version, 0, self.lease)
    }
}

/// The parts of a record that the result contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Full,
    KeysOnly,
}

impl Form {
    pub(super) fn of(query: &Query) -> Self {
        match query.keys_only {
            true => Self::KeysOnly,
            false => Self::Full,
        }
    }

    fn len(self, hit: &Hit) -> usize {
        match self {
            Self::Full => hit.row_len,
            Self::KeysOnly => hit.len_without_value(),
        }
    }

    /// The length of the row in the field `kvs`: tag, length and record.
    pub(super) fn field_len(self, hit: &Hit) -> usize {
        let len = self.len(hit);
        1 + encoded_len_varint(len as u64) + len
    }
}

/// The rows of a range, in order. They keep their view alive, so a compaction cannot remove them.
pub struct Rows {
    /// The number of keys in the range at the requested revision, regardless of limit and filters.
    pub count: i64,
    /// Whether the limit removed rows.
    pub more: bool,
    /// Set for a result with more than `REMEMBERED_MAX` rows. A caller that reads one list as several `Rows` moves this
    /// value from each of them to the next.
    pub read_ahead: Option<Box<ReadAhead>>,
    view: View,
    form: Form,
    len: usize,
    encoded_len: usize,
    /// The number of rows in the whole list, of which these may be a part.
    list_len: usize,
    source: Source,
}

enum Source {
    Hits(VecDeque<Hit>),
    Walk { query: Query, revision: i64, left: usize },
}

impl std::fmt::Debug for Rows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rows")
            .field("count", &self.count)
            .field("more", &self.more)
            .field("len", &self.len)
            .finish()
    }
}

impl Rows {
    /// The number of rows.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no row.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The revision of the view to which the rows belong.
    pub fn revision(&self) -> i64 {
        self.view.revision()
    }

    /// The length of all rows in the field `kvs` of a `RangeResponse`: tag, length and `mvccpb.KeyValue` of each row.
    pub fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// True if the rows can be read from memory. Always false for a result that walks the index a second time.
    pub fn are_cached(&self) -> bool {
        let Source::Hits(hits) = &self.source else { return false };
        self.form != Form::Full || hits.iter().all(|hit| self.view.is_cached(hit.revision))
    }

    /// Declares these rows to be a part of a list of `keys` rows.
    #[must_use]
    pub fn part_of(self, keys: i64) -> Self {
        Self { list_len: keys as usize, ..self }
    }

    /// The next rows, encoded: at least one, and more until they have `bytes_max` bytes or more. `None` after the last
    /// row.
    ///
    /// # Errors
    /// If RocksDB cannot read.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<Bytes>>, Fault> {
        let hits = self.next_hits(bytes_max)?;
        if hits.is_empty() {
            return Ok(None);
        }
        let lookup = self.view.lookup();
        match self.form {
            Form::KeysOnly => Ok(Some(hits.iter().map(Hit::without_value).collect())),
            Form::Full if self.is_read_once() => lookup.fetch_once(&revisions(&hits)).map(Some),
            Form::Full => lookup.fetch(&revisions(&hits)).map(Some),
        }
    }

    /// Reads all rows, and drops them. Ends early if the result is no longer [wanted](is_wanted).
    pub(crate) fn read_all(mut self) -> Result<(), Fault> {
        if self.form == Form::KeysOnly {
            return Ok(());
        }
        let mut all = Vec::with_capacity(self.len);
        while all.len() < self.len && is_wanted() {
            all.extend(revisions(&self.next_hits(usize::MAX)?));
        }
        let lookup = self.view.lookup();
        if !self.is_read_once() {
            return lookup.fetch(&all).map(drop);
        }
        // In the order of their keys, the rows would need each block many times.
        all.sort_unstable();
        let mut parts = all.chunks(READ_AT_ONCE).take_while(|_| is_wanted());
        parts.try_for_each(|part| lookup.visit(part, Keep::Nothing, &mut |_, _| {}))
    }

    /// Appends the next rows to `output`, each as the field `kvs` of a `RangeResponse`: as many as
    /// [`Rows::next_chunk`] returns. Returns the key of the last one, or `None` if there was no row left.
    ///
    /// # Errors
    /// If RocksDB cannot read, or if a row does not have the length that the index names.
    pub fn put_chunk(&mut self, output: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>, Fault> {
        if let (Source::Walk { query, left, .. }, Some(ahead)) = (&mut self.source, &mut self.read_ahead)
            && let Some((rows, last)) = ahead.put(query.range.start(), output, *left, bytes_max)?
        {
            query.range.begin_after(&last);
            *left -= rows;
            return Ok(Some(last));
        }
        let hits = self.next_hits(bytes_max)?;
        let Some(last) = hits.last() else { return Ok(None) };
        output.reserve(hits.iter().map(|hit| self.form.field_len(hit)).sum());
        if self.form == Form::KeysOnly {
            for hit in &hits {
                let row = hit.without_value();
                put_field_head(output, row.len());
                output.put_slice(&row);
            }
            return Ok(Some(last.key.clone()));
        }
        // The lengths are known. So each row has its place, and can be copied there in any order.
        let places: Vec<_> = hits.iter().map(|hit| put_field(output, hit.row_len)).collect();
        let mut wrong = None;
        let mut put = |at: usize, row: &[u8]| match &mut output[places[at].clone()] {
            place if place.len() == row.len() => place.copy_from_slice(row),
            _ => wrong = Some((at, row.len())),
        };
        let lookup = self.view.lookup();
        let revisions = revisions(&hits);
        if self.is_read_once() {
            match &mut self.read_ahead {
                Some(ahead) => ahead.visit(lookup, &hits, self.list_len, &mut put)?,
                None => lookup.visit(&revisions, Keep::Nothing, &mut put)?,
            }
        } else {
            lookup.fetch(&revisions)?.iter().enumerate().for_each(|(at, row)| put(at, row));
        }
        match wrong {
            None => {
                let last = key_of(&output[output.len() - last.row_len..])?;
                self.read_ahead.iter_mut().for_each(|ahead| ahead.pass(hits.len(), &last));
                Ok(Some(last))
            }
            Some((at, len)) => Err(Fault::Corrupt {
                what: "index",
                detail: format!(
                    "revision {:?} has {len} bytes instead of {}",
                    revisions[at],
                    places[at].len()
                ),
            }),
        }
    }

    /// Only [`ReadAhead`] adds the rows of a long list to the caches.
    fn is_read_once(&self) -> bool {
        is_long(self.list_len, self.encoded_len)
    }

    /// The next records: at least one, and more until their rows have `bytes_max` bytes or more. None after the last
    /// one.
    fn next_hits(&mut self, bytes_max: usize) -> Result<Vec<Hit>, Fault> {
        let mut bytes = 0;
        let form = self.form;
        match &mut self.source {
            Source::Hits(hits) => {
                let mut taken = 0;
                while taken < hits.len() && (taken == 0 || bytes < bytes_max) {
                    bytes += form.len(&hits[taken]);
                    taken += 1;
                }
                Ok(hits.drain(..taken).collect())
            }
            Source::Walk { left: 0, .. } => Ok(Vec::new()),
            Source::Walk { query, revision, left } => {
                let take = READ_AT_ONCE.min(*left);
                let mut hits = Vec::with_capacity(take);
                let end =
                    self.view.lookup().walk_for(query.fields(), &query.range, *revision, &mut |hit| {
                        if query.matches(&hit) {
                            bytes += form.len(&hit);
                            hits.push(hit);
                        }
                        Ok(hits.len() < take && bytes < bytes_max && is_wanted())
                    })?;
                match end {
                    Some(last) => query.range.begin_after(&last),
                    // The read was cancelled, so no client gets the incomplete result.
                    None if !is_wanted() => {}
                    None => {
                        let detail = format!("{left} keys fewer than counted before");
                        return Err(Fault::IncompleteAnswer { detail });
                    }
                }
                *left -= hits.len();
                Ok(hits)
            }
        }
    }
}

/// True if so many rows, or rows with so many bytes, would evict too much from the caches.
pub(super) fn is_long(rows: usize, bytes: usize) -> bool {
    rows > REMEMBERED_MAX || bytes > CACHED_BYTES_MAX
}

pub(super) fn revisions(hits: &[Hit]) -> Vec<Revision> {
    hits.iter().map(|hit| hit.revision).collect()
}

/// The key of an encoded record. Does not copy its value.
pub(super) fn key_of(row: &[u8]) -> Result<Bytes, Fault> {
    #[derive(Message)]
    struct OnlyKey {
        #[prost(bytes = "bytes", tag = "1")]
        key: Bytes,
    }
    let decoded = OnlyKey::decode(row).map(|row| row.key);
    decoded.map_err(|error| Fault::Corrupt { what: "record", detail: error.to_string() })
}

/// Appends the tag and the length of a field `kvs`.
pub(super) fn put_field_head(output: &mut BytesMut, len: usize) {
    encode_key(KVS, WireType::LengthDelimited, output);
    encode_varint(len as u64, output);
}

/// Appends a field `kvs` that is filled with zeros. Returns the place of its content.
fn put_field(output: &mut BytesMut, len: usize) -> Range<usize> {
    put_field_head(output, len);
    let start = output.len();
    output.put_bytes(0, len);
    start..start + len
}

/// Selects the rows of a query at a revision that the view contains. `counted`: the keys in its range, if known.
pub(super) fn select(view: &View, query: &Query, revision: i64, counted: Option<u64>) -> Result<Rows, Fault> {
    let form = Form::of(query);
    let rows = |count: u64, more, len, encoded_len, source| {
        Ok(Rows {
            count: count as i64,
            more,
            read_ahead: (len > REMEMBERED_MAX)
                .then(|| ReadAhead::new(Query { revision, ..query.clone() }, len)),
            view: view.clone(),
            form,
            len,
            encoded_len,
            list_len: len,
            source,
        })
    };
    if query.count_only {
        let count = view.lookup().count(&query.range, revision)?;
        return rows(count, false, 0, 0, Source::Hits(VecDeque::new()));
    }
    if query.is_sorted() {
        let lookup = view.lookup();
        let walk =
            |visit: &mut dyn FnMut(Hit) -> Result<bool, Fault>| lookup.walk(&query.range, revision, visit);
        let choice = choose(query, walk, |revisions| lookup.fetch_once(revisions))?;
        let count = choice.count.map_or_else(|| lookup.count(&query.range, revision), Ok)?;
        let bytes = choice.hits.iter().map(|hit| form.field_len(hit)).sum();
        return rows(count, choice.more, choice.hits.len(), bytes, Source::Hits(choice.hits.into()));
    }
    let limit = query.limit().unwrap_or(usize::MAX);
    let mut hits = VecDeque::new();
    let mut visited = 0;
    let mut len = 0;
    let mut bytes = 0;
    let mut more = false;
    view.lookup().walk_for(query.fields(), &query.range, revision, &mut |hit| {
        visited += 1;
        if !query.matches(&hit) {
            return Ok(is_wanted());
        }
        if len == limit {
            more = true;
            return Ok(false);
        }
        if !is_wanted() {
            return Ok(false);
        }
        len += 1;
        bytes += form.field_len(&hit);
        if len <= REMEMBERED_MAX {
            hits.push_back(hit);
        } else if !hits.is_empty() {
            hits = VecDeque::new();
        }
        Ok(true)
    })?;
    let count =
        if more { counted.map_or_else(|| view.lookup().count(&query.range, revision), Ok)? } else { visited };
    let source = match len > REMEMBERED_MAX {
        true => Source::Walk { query: query.clone(), revision, left: len },
        false => Source::Hits(hits),
    };
    rows(count, more, len, bytes, source)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::sample::Sample;
    use crate::storage::Column;
    use crate::{KeyRange, Options, State};

    /// A short list, and one that is long by each measure. The order of their keys differs from that of their revisions.
    fn samples() -> [Sample; 3] {
        [(10, 1), (REMEMBERED_MAX + 10, 1), (10, CACHED_BYTES_MAX / 8)].map(|(keys, value_len)| {
            let mut sample = Sample::new();
            for number in 0..keys {
                let key = format!("{}/{number}", number % 7);
                sample.mvcc.put(key.into(), vec![number as u8; value_len].into(), 0).expect("put");
            }
            sample.commit();
            sample.reopen();
            sample
        })
    }

    fn everything() -> Query {
        Query::all(KeyRange::From(vec![0].into()))
    }

    #[test]
    fn the_writer_reads_the_same_rows_together_as_singly() {
        for mut sample in samples() {
            sample.mvcc.put("3/staged".into(), "value".into(), 0).expect("put");
            let live = sample.mvcc.live(&everything().range).expect("read");
            let records = Vec::from_iter(live.into_iter().map(|(_, record)| record));
            let together = sample.mvcc.rows(&records).expect("read");
            sample.commit();
            sample.reopen();
            let singly = records.iter().map(|record| sample.mvcc.row(record.modified).expect("read"));
            assert!(singly.eq(together));
        }
    }

    #[test]
    fn a_read_of_all_rows_misses_none() {
        for mut sample in samples() {
            let read_all = |sample: &Sample| sample.view().range(&everything()).unwrap().unwrap().read_all();
            read_all(&sample).expect("read");
            let mut batch = sample.storage.batch();
            let (last, _) = sample.storage.scan(Column::Rev, b"", None).last().unwrap().unwrap();
            batch.delete(Column::Rev, &last);
            sample.storage.write(batch).expect("written");
            sample.reopen();
            assert!(matches!(read_all(&sample), Err(Fault::Corrupt { .. })));
        }
    }

    /// Regression: if a list had fewer rows than counted, the whole member stopped. Now only the answer ends.
    #[test]
    fn a_list_that_does_not_match_its_count_breaks_off() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (_state, reader) = State::open(Options::new(dir.path().join("db"))).expect("open");
        let query = Query::all(KeyRange::From(vec![0].into()));
        let rows = reader.view().range(&query).expect("read");
        let mut rows = rows.expect("the newest revision");
        rows.source = Source::Walk { query, revision: 1, left: 1 };
        assert!(matches!(rows.next_chunk(1), Err(Fault::IncompleteAnswer { .. })));
    }
}
