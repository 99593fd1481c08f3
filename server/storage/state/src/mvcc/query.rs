//! A range request, and the rules that select and sort its rows.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::lookup::Fields;
use super::rows::Hit;
use crate::KeyRange;
use crate::validate::Invalid;

/// The direction in which rows are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    /// In the order of the keys. With another target than the key: ascending.
    #[default]
    None,
    /// Smallest first.
    Ascending,
    /// Largest first.
    Descending,
}

/// The field by which rows are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Target {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// The requested order of the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sort {
    /// The direction.
    pub order: Order,
    /// The field.
    pub target: Target,
}

/// A parsed range request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    /// The requested keys.
    pub range: KeyRange,
    /// The main revision to read at; 0 or less means the current one.
    pub revision: i64,
    /// The maximum number of rows; 0 or less means no limit.
    pub limit: i64,
    /// The order of the rows.
    pub sort: Sort,
    /// Return the rows without values (and without leases).
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Only rows modified at or after this revision; 0 means no bound.
    pub min_mod: i64,
    /// Only rows modified at or before this revision; 0 means no bound.
    pub max_mod: i64,
    /// Only rows created at or after this revision; 0 means no bound.
    pub min_create: i64,
    /// Only rows created at or before this revision; 0 means no bound.
    pub max_create: i64,
}

impl Query {
    /// The newest state of all keys of a range.
    pub fn all(range: KeyRange) -> Self {
        Self {
            range,
            revision: 0,
            limit: 0,
            sort: Sort::default(),
            keys_only: false,
            count_only: false,
            min_mod: 0,
            max_mod: 0,
            min_create: 0,
            max_create: 0,
        }
    }

    /// Parses a request.
    ///
    /// # Errors
    /// The first rule that the request breaks.
    pub fn from_request(request: &pb::RangeRequest) -> Result<Self, Invalid> {
        if request.key.is_empty() {
            return Err(Invalid::KeyNotProvided);
        }
        let order = match request.sort_order {
            0 => Order::None,
            1 => Order::Ascending,
            2 => Order::Descending,
            _ => return Err(Invalid::InvalidSortOption),
        };
        let target = match request.sort_target {
            0 => Target::Key,
            1 => Target::Version,
            2 => Target::Create,
            3 => Target::Mod,
            4 => Target::Value,
            _ => return Err(Invalid::InvalidSortOption),
        };
        Ok(Self {
            range: KeyRange::parse(request.key.clone(), request.range_end.clone()),
            revision: request.revision,
            limit: request.limit,
            sort: Sort { order, target },
            keys_only: request.keys_only,
            count_only: request.count_only,
            min_mod: request.min_mod_revision,
            max_mod: request.max_mod_revision,
            min_create: request.min_create_revision,
            max_create: request.max_create_revision,
        })
    }

    /// Whether all keys of the range must be read, even with a small limit: the rows are sorted or filtered.
    pub fn reads_all_keys(&self) -> bool {
        let bounds = [self.min_mod, self.max_mod, self.min_create, self.max_create];
        self.sort != Sort::default() || bounds.iter().any(|bound| *bound != 0)
    }

    /// The maximum number of rows. `None`: no limit.
    pub(super) fn limit(&self) -> Option<usize> {
        usize::try_from(self.limit).ok().filter(|limit| *limit > 0)
    }

    /// Whether the rows may be in another order than the keys.
    pub(super) fn is_sorted(&self) -> bool {
        self.sort.target != Target::Key || self.sort.order == Order::Descending
    }

    /// The fields that an unsorted result needs from a walk: for [`Query::matches`], and for rows without values.
    pub(super) fn fields(&self) -> Fields {
        let needs_created = self.min_create != 0 || self.max_create != 0;
        if self.keys_only || needs_created { Fields::All } else { Fields::Position }
    }

    /// Whether the record's revisions are within the bounds of the query.
    pub(super) fn matches(&self, hit: &Hit) -> bool {
        let within =
            |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
        within(hit.revision.main, self.min_mod, self.max_mod)
            && within(hit.created, self.min_create, self.max_create)
    }

    /// How many matching records, in key order, the answer is selected from.
    ///
    /// Without a filter and a sort order, etcd 3.7 fetches only `limit + 1` keys. If the request has a sort target
    /// other than the key, it then sorts only these.
    pub(super) fn candidates_max(&self) -> usize {
        let takes_first = !self.is_sorted() || self.sort.order == Order::None && !self.is_filtered();
        self.limit().filter(|_| takes_first).map_or(usize::MAX, |limit| limit.saturating_add(1))
    }

    fn is_filtered(&self) -> bool {
        [self.min_mod, self.max_mod, self.min_create, self.max_create].iter().any(|bound| *bound != 0)
    }
}

/// The result of a range inside a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection {
    /// The number of keys in the range, regardless of limit and filters.
    pub count: i64,
    /// Whether the limit removed rows.
    pub more: bool,
    /// Encoded `mvccpb.KeyValue`s.
    pub kvs: Vec<Bytes>,
}
