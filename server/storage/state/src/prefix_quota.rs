//! Limits for the size of the keys with a prefix (`docs/internals/decisions/0028-prefix-quotas.md`).
//!
//! The state stores the settings of each member. A write carries the limits that concern it, and only these decide.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use prost::Message;
use proto::command::{PrefixLimit, PrefixQuotas};
use proto::etcdserverpb::PutRequest;

use crate::error::Stop;
use crate::mvcc::Mvcc;
use crate::storage::{Batch, Column, Storage};
use crate::{Fault, Refusal};

/// The beginning of the keys in the meta column. The member's id follows. The value is an encoded [`PrefixQuotas`].
const ROWS: &[u8] = b"prefix-quotas/";
/// The end of these keys.
const ROWS_END: &[u8] = b"prefix-quotas0";
/// A value may grow by this many bytes in a full prefix, or by half of its length if that is more. Kubernetes adds a
/// timestamp and changes the status before it deletes an object.
const SMALL_GROWTH: u64 = 256;

/// The limits of each member that has any, by its id.
pub type Settings = BTreeMap<u64, Vec<PrefixLimit>>;

/// The settings. Clones share them.
#[derive(Clone)]
pub(crate) struct Table(Arc<ArcSwap<Settings>>);

impl Table {
    pub(crate) fn load(storage: &Storage) -> Result<Self, Fault> {
        let corrupt = |e: prost::DecodeError| Fault::Corrupt { what: "prefix quotas", detail: e.to_string() };
        let rows = storage.scan(Column::Meta, ROWS, Some(ROWS_END));
        let settings = rows
            .map(|row| PrefixQuotas::decode(row?.1).map(|row| (row.member_id, row.limits)).map_err(corrupt));
        Ok(Self(Arc::new(ArcSwap::from_pointee(settings.collect::<Result<_, _>>()?))))
    }

    pub(crate) fn settings(&self) -> Arc<Settings> {
        self.0.load_full()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.load().is_empty()
    }

    /// Replaces the limits of a member.
    pub(crate) fn set(&self, batch: &mut Batch, quotas: PrefixQuotas) {
        let key = [ROWS, &quotas.member_id.to_be_bytes()].concat();
        let mut settings = Settings::clone(&self.0.load());
        if quotas.limits.is_empty() {
            batch.delete(Column::Meta, &key);
            settings.remove(&quotas.member_id);
        } else {
            batch.put(Column::Meta, &key, &quotas.encode_to_vec());
            settings.insert(quotas.member_id, quotas.limits);
        }
        self.0.store(Arc::new(settings));
    }
}

/// Refuses puts that together would exceed a limit. Small growth of existing values may reach twice the limit.
pub(crate) fn check(mvcc: &mut Mvcc, limits: &[PrefixLimit], puts: &[&PutRequest]) -> Result<(), Stop> {
    let mut puts: Vec<_> = puts.iter().filter(|put| !put.ignore_value).collect();
    puts.sort_by_key(|put| &put.key);
    for PrefixLimit { prefix, bytes: limit } in limits {
        let mut before = 0;
        let mut after = 0;
        let mut is_small = true;
        let first = puts.partition_point(|put| put.key < prefix);
        for put in puts[first..].iter().take_while(|put| put.key.starts_with(prefix)) {
            let old = mvcc.lookup(&put.key)?.map(|record| u64::from(record.value_len));
            let new = put.value.len() as u64;
            is_small &= old.is_some_and(|old| new <= old + SMALL_GROWTH.max(old / 2));
            before += old.unwrap_or(0);
            after += new + if old.is_some() { 0 } else { put.key.len() as u64 };
        }
        let allowed = if is_small { limit.saturating_mul(2).saturating_add(SMALL_GROWTH) } else { *limit };
        if after > before && mvcc.usage(prefix)?.bytes + (after - before) > allowed {
            return Err(Refusal::PrefixFull { prefix: prefix.clone(), limit: *limit }.into());
        }
    }
    Ok(())
}
