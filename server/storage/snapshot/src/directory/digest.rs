//! Hashes by which the databases of stopped members can be compared.
//!
//! The members stop at different revisions, and may have compacted at different ones. So a database has hashes for many
//! revisions: for each of the last ones, and in ever larger steps for older ones. Two members compare the hashes of all
//! revisions that both have.
//!
//! ```text
//!   n1   …   512     768     896   960  992 1000 1001 1002
//!   n2   …   512     768   832 896 900 901
//! ```
//!
//! Members of different builds exchange these hashes, so their definition must not change.

use std::collections::{BTreeMap, HashMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::bbolt::Database;
use crate::fingerprint::Fingerprints;
use crate::hash_kv::{Rows, compacted};
use crate::schema::{Bucket, KeyValue, Lease, Malformed, Meta, User};

/// The number of revisions for each size of step. If a member is n revisions behind, at most its last n/16 revisions are
/// not compared.
const REVISIONS_PER_STEP: usize = 32;

/// The hashes of a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The index of the last log entry in the database.
    applied: u64,
    revision: i64,
    compacted: i64,
    keys: BTreeMap<i64, Sums>,
    /// The hash of leases, users and roles as of `applied`. `None`: etcd 3.4 does not store this index with them.
    others: Option<u64>,
}

/// Sums over the hashes of rows, as of one revision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sums {
    /// The newest row of each existing key. A compaction does not change this sum.
    live: u64,
    /// All rows that a client can still read.
    history: u64,
}

impl Digest {
    /// Reads all rows once. Memory: at most 100 bytes for each live key.
    ///
    /// # Errors
    /// When the database is damaged so that it cannot be read.
    pub fn of(database: &Database) -> Result<Self, Error> {
        let meta = Meta::read(database)?;
        let compacted = compacted(database)?;
        let fingerprints = Fingerprints::default();
        let mut newest = HashMap::new();
        let mut sums = Sums::default();
        let mut steps = Steps::default();
        let mut revision = compacted.max(1);
        let mut rows = Rows::of(database)?;
        while let Some((at, value)) = rows.next(&mut |_| {})? {
            if at.main > revision {
                steps.record(revision, at.main - 1, sums);
                revision = at.main;
            }
            let row = hash(at.to_bytes().as_ref(), &value);
            let kv = KeyValue::parse(value)
                .map_err(|problem| Error::row(Bucket::Key, at.to_bytes().as_ref(), problem))?;
            let key = fingerprints.of(&kv.key);
            let replaced = if at.tombstone { newest.remove(&key) } else { newest.insert(key, row) };
            sums.live = sums.live.wrapping_sub(replaced.unwrap_or(0)).wrapping_add(if at.tombstone {
                0
            } else {
                row
            });
            sums.history = if at.main <= compacted { sums.live } else { sums.history.wrapping_add(row) };
        }
        steps.record(revision, revision, sums);
        Ok(Self {
            applied: meta.consistent_index.unwrap_or_default(),
            revision,
            compacted,
            keys: steps.0.into_iter().flatten().collect(),
            others: meta.conf_state.map(|_| others(database)).transpose()?,
        })
    }

    /// True if both databases can come from the same log. Returns `None` if they have no revision in common.
    pub fn agrees_with(&self, other: &Self) -> Option<bool> {
        let lacks_writes = |one: &Self, two: &Self| one.applied >= two.applied && one.revision < two.revision;
        let others = self.others.zip(other.others).filter(|_| self.applied == other.applied);
        if lacks_writes(self, other)
            || lacks_writes(other, self)
            || others.is_some_and(|(one, two)| one != two)
        {
            return Some(false);
        }
        let common = self.keys.iter().filter_map(|(revision, own)| Some((own, other.keys.get(revision)?)));
        let equal =
            common.map(
                |(one, two)| {
                    if self.compacted == other.compacted { one == two } else { one.live == two.live }
                },
            );
        equal.reduce(|all, one| all && one)
    }
}

/// For each n, the sums of the last revisions that are multiples of 2ⁿ.
#[derive(Default)]
struct Steps(Vec<VecDeque<(i64, Sums)>>);

impl Steps {
    /// Records that the revisions from `first` to `last` have these sums.
    fn record(&mut self, first: i64, last: i64, sums: Sums) {
        for power in 0..63 {
            let after = (first - 1) >> power;
            let until = last >> power;
            if after == until {
                break;
            }
            if self.0.len() == power {
                self.0.push(VecDeque::new());
            }
            let kept = &mut self.0[power];
            kept.extend(
                (after.max(until - REVISIONS_PER_STEP as i64)..until).map(|step| ((step + 1) << power, sums)),
            );
            kept.drain(..kept.len().saturating_sub(REVISIONS_PER_STEP));
        }
    }
}

/// The hash of the leases, users and roles. It omits the fields in which sound members differ: the remaining time of a
/// lease, and the password, which each member of etcd 3.4 salted itself.
fn others(database: &Database) -> Result<u64, Error> {
    let mut sum = 0_u64;
    for bucket in [Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles] {
        let Some(rows) = database.bucket(bucket.name().as_bytes())? else { continue };
        for row in rows.rows() {
            let (key, value) = row?;
            let compared: Result<Vec<u8>, Malformed> = match bucket {
                Bucket::Lease => {
                    Lease::parse(&value).map(|lease| Lease { remaining_ttl: 0, ..lease }.to_bytes())
                }
                Bucket::AuthUsers => User::parse(&value)
                    .map(|user| User { password: Vec::new(), options: None, ..user }.to_bytes()),
                _ => Ok(value.to_vec()),
            };
            sum =
                sum.wrapping_add(hash(&key, &compared.map_err(|problem| Error::row(bucket, &key, problem))?));
        }
    }
    Ok(sum)
}

/// The hash of a row. Squaring spreads the CRC over 64 bits, so that equal damage in two rows does not cancel out.
fn hash(key: &[u8], value: &[u8]) -> u64 {
    u64::from(crc32c::crc32c_append(crc32c::crc32c(key), value)).pow(2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::sample::{Compaction, OnDisk, Store};

    fn digest(store: &Store) -> Digest {
        let file = OnDisk::new(&store.memory().file());
        Digest::of(&Database::open(&file.path).expect("sound")).expect("sound")
    }

    /// Applies further entries, each with a put.
    fn advance(store: &mut Store, entries: u64) {
        for entry in 0..entries {
            store.begin();
            store.put(b"later", &entry.to_be_bytes(), 0);
        }
        store.meta.consistent_index = store.meta.consistent_index.map(|index| index + entries);
    }

    #[test]
    fn members_agree_whatever_their_lag_and_their_compaction() {
        for seed in 0..20 {
            let mut behind = Store::random(seed, Compaction::Scheduled);
            advance(&mut behind, 100);
            let mut ahead = Store::random(seed, Compaction::Finished);
            advance(&mut ahead, 100 + seed * 50);
            assert_eq!(digest(&behind).agrees_with(&digest(&ahead)), Some(true), "seed {seed}");
            ahead.meta.scheduled_compact_rev = Some(behind.revision - 70);
            assert_eq!(digest(&behind).agrees_with(&digest(&ahead)), Some(true), "seed {seed}");
            ahead.meta.scheduled_compact_rev = Some(behind.revision + 1);
            assert_ne!(digest(&behind).agrees_with(&digest(&ahead)), Some(true), "seed {seed}");
        }
    }

    #[test]
    fn a_changed_or_missing_row_makes_a_difference() {
        let sound = Store::random(1, Compaction::Never);
        for at in (0..sound.rows.len()).step_by(sound.rows.len() / 10 + 1).chain([sound.rows.len() - 1]) {
            let mut changed = Store::random(1, Compaction::Never);
            let mut lacking = Store::random(1, Compaction::Never);
            let row = *sound.rows.keys().nth(at).expect("a row");
            changed.rows.get_mut(&row).expect("the same rows").value = "damaged".into();
            advance(&mut changed, 5);
            lacking.rows.remove(&row);
            for damaged in [changed, lacking] {
                assert_eq!(digest(&sound).agrees_with(&digest(&damaged)), Some(false), "row {at}");
            }
        }
    }

    #[test]
    fn the_number_of_hashes_is_small_for_any_revision() {
        let mut steps = Steps::default();
        steps.record(1, i64::MAX, Sums::default());
        assert!(steps.0.iter().flatten().count() <= 63 * REVISIONS_PER_STEP);
        assert_eq!(steps.0[0].back().map(|(revision, _)| *revision), Some(i64::MAX));
    }
}
