//! Checks the rows of each bucket, and the references between them.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::history::History;
use super::{Place, Report};
use crate::bbolt::{self, Database};
use crate::schema::{
    AUTH_ENABLED, AUTH_REVISION, Alarm, Bucket, CLUSTER_VERSION, DOWNGRADE, Downgrade, Lease, MEMBER_REMOVED,
    Malformed, Member, Meta, Role, User, Version, lease_id, member_id, member_key,
};
use crate::{Buckets, Error, hash_kv};

/// Rows between two calls of `progress`.
const PROGRESS_EVERY: u64 = 1 << 14;

/// Checks all rows. Calls `progress` with the number of bytes done.
///
/// # Errors
/// When a row cannot be read. The findings about earlier rows are in the report.
pub(super) fn check(
    database: &Database,
    report: &mut Report,
    progress: &mut impl FnMut(u64),
) -> Result<(), bbolt::Error> {
    // An error here is reported below, with the malformed row.
    report.compact_revision = hash_kv::compacted(database).unwrap_or(-1);
    let mut facts = Facts::new(report.compact_revision);
    let buckets = database.buckets()?;
    for bucket in Bucket::ALL {
        if !buckets.iter().any(|there| there.name() == bucket.name()) {
            let place = Place::bucket(bucket.name());
            match bucket {
                Bucket::Key | Bucket::Meta => report.error(place, "the bucket is missing"),
                _ => report.note(place, "the bucket is missing; etcd creates it"),
            }
        }
    }
    let mut done = 0;
    for bucket in buckets {
        let name = String::from_utf8_lossy(bucket.name()).into_owned();
        let known = Bucket::from_name(bucket.name());
        if known.is_none() {
            report.note(Place::bucket(&name), "etcd has no such bucket");
        }
        let mut rows = bucket.rows();
        let mut count = 0_u64;
        let ended = loop {
            let (key, value) = match rows.next() {
                Some(Ok(row)) => row,
                Some(Err(error)) => break Err(error),
                None => break Ok(()),
            };
            count += 1;
            let place = Place { bucket: Some(&name), key: Some(&key), page: Some(rows.page()) };
            if let Some(bucket) = known
                && let Err(problem) = facts.row(bucket, place, &key, value, report)
            {
                report.error(place, problem.to_string());
            }
            if count.is_multiple_of(PROGRESS_EVERY) {
                progress(done + rows.bytes_read());
            }
        };
        report.buckets.push((name, count));
        ended?;
        done += rows.bytes_read();
    }
    facts.compare(report);
    Ok(())
}

/// Checks the rows of buckets that are in no file, as [`verify`](super::verify) checks those of a file.
///
/// # Errors
/// When a row cannot be read.
pub fn verify_rows(buckets: &dyn Buckets) -> Result<Report, Error> {
    let mut report = Report { compact_revision: hash_kv::compacted_in(buckets)?, ..Report::default() };
    let mut facts = Facts::new(report.compact_revision);
    for bucket in Bucket::ALL {
        buckets.copy(bucket.name().as_bytes(), &mut |key, value| {
            let place = Place { key: Some(key), ..Place::bucket(bucket.name()) };
            if let Err(problem) = facts.row(bucket, place, key, Bytes::copy_from_slice(value), &mut report) {
                report.error(place, problem.to_string());
            }
            Ok(())
        })?;
    }
    facts.compare(&mut report);
    Ok(report)
}

/// The content of the rows read so far, as far as later rows refer to it.
struct Facts {
    history: History,
    leases: BTreeSet<i64>,
    roles: BTreeSet<Vec<u8>>,
    members: BTreeSet<u64>,
    learners: BTreeSet<u64>,
    meta: Meta,
}

impl Facts {
    fn new(compacted: i64) -> Self {
        Self {
            history: History::new(compacted),
            leases: BTreeSet::new(),
            roles: BTreeSet::new(),
            members: BTreeSet::new(),
            learners: BTreeSet::new(),
            meta: Meta::default(),
        }
    }

    fn row(
        &mut self,
        bucket: Bucket,
        place: Place<'_>,
        key: &[u8],
        value: Bytes,
        report: &mut Report,
    ) -> Result<(), Malformed> {
        match bucket {
            Bucket::Key => self.history.row(place, key, value, report),
            Bucket::Lease => self.lease(place, key, &value, report)?,
            Bucket::Alarm => {
                let alarm = Alarm::parse(key)?;
                if !(1..=2).contains(&alarm.alarm) || !value.is_empty() {
                    let kind = alarm.alarm;
                    let len = value.len();
                    report
                        .note(place, format!("unexpected alarm of type {kind}, with a value of {len} bytes"));
                }
            }
            Bucket::Auth => match std::str::from_utf8(key) {
                Ok(AUTH_ENABLED) if matches!(&value[..], [0] | [1]) => {}
                Ok(AUTH_REVISION) if value.len() == 8 => {}
                Ok(AUTH_ENABLED | AUTH_REVISION) => report.error(place, format!("invalid value {value:?}")),
                _ => report.note(place, "etcd has no such row"),
            },
            Bucket::AuthRoles => self.role(place, key, &value, report)?,
            Bucket::AuthUsers => self.user(place, key, &value, report)?,
            Bucket::Cluster => match std::str::from_utf8(key) {
                Ok(CLUSTER_VERSION) => drop(Version::from_bytes(&value)?),
                Ok(DOWNGRADE) => {
                    let downgrade = Downgrade::from_json(&value)?;
                    if downgrade.enabled {
                        let _: Version = downgrade.target_version.parse()?;
                    }
                }
                _ => report.note(place, "etcd has no such row"),
            },
            Bucket::Members => self.member(place, key, &value, report)?,
            Bucket::MembersRemoved => {
                let id = member_id(key)?;
                if self.members.contains(&id) {
                    report.error(place, "a removed member is still in the bucket members");
                }
                if value != MEMBER_REMOVED {
                    report.note(place, format!("unexpected value {value:?}"));
                }
            }
            Bucket::Meta => {
                if !self.meta.take(key, &value)? {
                    report.note(place, "etcd has no such row");
                }
            }
        }
        Ok(())
    }

    fn lease(
        &mut self,
        place: Place<'_>,
        key: &[u8],
        value: &[u8],
        report: &mut Report,
    ) -> Result<(), Malformed> {
        let id = lease_id(key)?;
        let lease = Lease::parse(value)?;
        self.leases.insert(id);
        if lease.id != id {
            report.error(place, format!("lease {:x} is stored under the key of lease {id:x}", lease.id));
        }
        if lease.ttl <= 0 || lease.remaining_ttl > lease.ttl {
            report.note(place, format!("{} of {} seconds remain", lease.remaining_ttl, lease.ttl));
        }
        Ok(())
    }

    fn role(
        &mut self,
        place: Place<'_>,
        key: &[u8],
        value: &[u8],
        report: &mut Report,
    ) -> Result<(), Malformed> {
        let role = Role::parse(value)?;
        self.roles.insert(key.into());
        if role.name != key {
            report.error(place, "the name of the role differs from the row's key");
        }
        // etcd stores any type that a client sends.
        if role.key_permission.iter().any(|permission| !(0..=2).contains(&permission.perm_type)) {
            report.note(place, "a permission has an unknown type, and so grants nothing");
        }
        Ok(())
    }

    fn user(
        &mut self,
        place: Place<'_>,
        key: &[u8],
        value: &[u8],
        report: &mut Report,
    ) -> Result<(), Malformed> {
        let user = User::parse(value)?;
        if user.name != key {
            report.error(place, "the name of the user differs from the row's key");
        }
        // All roles are known: their bucket comes before the one of the users.
        for role in user.roles.iter().filter(|role| !self.roles.contains(*role)) {
            report.note(place, format!("role {:?} does not exist", String::from_utf8_lossy(role)));
        }
        Ok(())
    }

    fn member(
        &mut self,
        place: Place<'_>,
        key: &[u8],
        value: &[u8],
        report: &mut Report,
    ) -> Result<(), Malformed> {
        let id = member_id(key)?;
        let member = Member::from_json(value)?;
        self.members.insert(id);
        if member.is_learner {
            self.learners.insert(id);
        }
        if member.id != id || member_key(id).as_bytes() != key {
            report.error(place, format!("member {:x} is stored under another key", member.id));
        }
        if member.peer_urls.is_empty() {
            report.note(place, "a member without peer URLs");
        }
        Ok(())
    }

    /// Checks the references between buckets.
    fn compare(&self, report: &mut Report) {
        report.live_keys = self.history.live_keys();
        report.revision = self.history.revision();
        for (lease, (keys, main)) in self.history.leases() {
            if !self.leases.contains(&lease) {
                let place = Place::bucket(Bucket::Lease.name());
                let text = format!(
                    "lease {lease:x} does not exist; number of its keys: {keys}, the last one at revision {main}"
                );
                report.error(place, text);
            }
        }
        let meta = Place::bucket(Bucket::Meta.name());
        let finished = self.meta.finished_compact_rev;
        let scheduled = self.meta.scheduled_compact_rev;
        if finished > scheduled {
            let finished = finished.unwrap_or(0);
            let scheduled = scheduled.unwrap_or(0);
            report.note(
                meta,
                format!("finishedCompactRev {finished} is greater than scheduledCompactRev {scheduled}"),
            );
        }
        if self.meta.consistent_index.is_none() {
            report.note(meta, "consistent_index is missing");
        }
        if self.meta.storage_version.is_none() && self.meta.term.unwrap_or(0) == 0 {
            report.error(meta, "neither storageVersion nor term: etcd 3.6 and later do not start on it");
        }
        if let Some(state) = &self.meta.conf_state {
            let voters: BTreeSet<u64> = state.voters.iter().copied().collect();
            let learners: BTreeSet<u64> = state.learners.iter().copied().collect();
            if voters != &self.members - &self.learners || learners != self.learners {
                report.note(meta, "confState has other members than the bucket members");
            }
        }
    }
}
