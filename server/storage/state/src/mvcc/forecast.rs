//! Computes the length of the records that the operations of a command would return, without executing them.
//!
//! The changes of the command are kept beside the key space. So a later operation sees them, and nothing has to be
//! undone. Lengths come from the index. Rows are read only to sort by value, and to keep a value.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::PutRequest;
use proto::mvccpb::KeyValue;

use super::query::Query;
use super::rows::{Form, Hit};
use super::sort_filter::choose;
use super::view::{View, decode_row};
use super::writer::Mvcc;
use crate::cancel::is_wanted;
use crate::{Fault, KeyRange, Revision};

/// The key space as the next operation of a command would see it.
pub(crate) struct Forecast<'a> {
    base: Base<'a>,
    /// The revision before the command.
    revision: i64,
    /// The keys that the command has changed. `None`: it has deleted the key.
    changed: BTreeMap<Bytes, Option<Hit>>,
    /// The records that the command has written, by their sub revisions.
    rows: Vec<Bytes>,
}

/// The key space before the command.
enum Base<'a> {
    Committed(&'a View),
    Staged(&'a Mvcc),
}

type Visit<'a> = &'a mut dyn FnMut(Hit) -> Result<bool, Fault>;

impl<'a> Forecast<'a> {
    /// For a command that would be applied right after the view.
    pub(crate) fn after(view: &'a View) -> Self {
        Self::new(Base::Committed(view), view.revision())
    }

    /// For the writer's current command, which has changed nothing yet.
    pub(crate) fn of_current(mvcc: &'a mut Mvcc) -> Self {
        // Stages a group, so that the writer can be walked.
        mvcc.batch();
        Self::new(Base::Staged(mvcc), mvcc.revision())
    }

    fn new(base: Base<'a>, revision: i64) -> Self {
        Self { base, revision, changed: BTreeMap::new(), rows: Vec::new() }
    }

    /// The bytes that the rows of a range would take in the field `kvs` of a `RangeResponse`. If they exceed `max`, the
    /// result is any number greater than `max`.
    pub(crate) fn answer_len(&self, query: &Query, max: usize) -> Result<usize, Fault> {
        let form = Form::of(query);
        let walk = |visit: Visit<'_>| match query.revision {
            ..=0 => self.walk(&query.range, visit),
            past => self.walk_base(&query.range, past, visit),
        };
        if query.count_only {
            return Ok(0);
        }
        if query.is_sorted() {
            let choice = choose(query, walk, |revisions| revisions.iter().map(|at| self.row(*at)).collect())?;
            return Ok(choice.hits.iter().map(|hit| form.field_len(hit)).sum());
        }
        let limit = query.limit().unwrap_or(usize::MAX);
        let mut rows = 0;
        let mut len = 0;
        walk(&mut |hit| {
            if query.matches(&hit) {
                rows += 1;
                len += form.field_len(&hit);
            }
            Ok(rows < limit && len <= max && is_wanted())
        })?;
        Ok(len)
    }

    /// Shows a put to the later operations.
    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<(), Fault> {
        let mut before = None;
        self.walk(&KeyRange::Single(request.key.clone()), &mut |hit| {
            before = Some(hit);
            Ok(false)
        })?;
        let revision = Revision { main: self.revision + 1, sub: self.rows.len() as i64 };
        let record = KeyValue {
            key: request.key.clone(),
            create_revision: before.as_ref().map_or(revision.main, |hit| hit.created),
            mod_revision: revision.main,
            version: before.as_ref().map_or(1, |hit| hit.version + 1),
            value: match &before {
                Some(hit) if request.ignore_value => decode_row(self.row(hit.revision)?)?.value,
                _ => request.value.clone(),
            },
            lease: before.filter(|_| request.ignore_lease).map_or(request.lease, |hit| hit.lease),
        };
        let row = Bytes::from(record.encode_to_vec());
        self.changed.insert(record.key.clone(), Some(Hit::from_row(record.key, revision, row.clone())?));
        self.rows.push(row);
        Ok(())
    }

    /// Shows a delete to the later operations.
    pub(crate) fn delete(&mut self, range: &KeyRange) -> Result<(), Fault> {
        let mut deleted = Vec::new();
        self.walk(range, &mut |hit| {
            deleted.push((hit.key, None));
            Ok(is_wanted())
        })?;
        self.changed.extend(deleted);
        Ok(())
    }

    /// Visits the live records of a range in key order, until `visit` returns false.
    fn walk(&self, range: &KeyRange, visit: Visit<'_>) -> Result<(), Fault> {
        let changed = self.changed.range(range.start().clone()..).take_while(|(key, _)| range.contains(key));
        let mut written = changed.filter_map(|(_, hit)| hit.clone()).peekable();
        let mut goes_on = true;
        self.walk_base(range, self.revision, &mut |hit| {
            while goes_on && let Some(earlier) = written.next_if(|written| written.key < hit.key) {
                goes_on = visit(earlier)?;
            }
            if goes_on && !self.changed.contains_key(&hit.key) {
                goes_on = visit(hit)?;
            }
            Ok(goes_on)
        })?;
        while goes_on && let Some(later) = written.next() {
            goes_on = visit(later)?;
        }
        Ok(())
    }

    fn walk_base(&self, range: &KeyRange, revision: i64, visit: Visit<'_>) -> Result<(), Fault> {
        match self.base {
            Base::Committed(view) => view.lookup().walk(range, revision, visit),
            Base::Staged(mvcc) => mvcc.walk(range, revision, visit),
        }
    }

    fn row(&self, revision: Revision) -> Result<Bytes, Fault> {
        match self.base {
            _ if revision.main > self.revision => Ok(self.rows[revision.sub as usize].clone()),
            Base::Committed(view) => view.row(revision)?.ok_or_else(|| Fault::Corrupt {
                what: "index",
                detail: format!("the record of {revision:?} is missing"),
            }),
            Base::Staged(mvcc) => mvcc.row(revision),
        }
    }
}
