//! The rows of an image, changed for a new cluster.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use super::{Bumped, Restored, TERM};
use crate::bbolt::{Source, Visitor};
use crate::schema::{Bucket, ConfState, Meta, RevisionKey, member_key};
use crate::{Buckets, Error};

/// Replaces the members and the log position, and raises the revision on request. Other rows stay as they are.
pub(super) struct Rewritten<'a> {
    image: &'a dyn Buckets,
    restored: &'a Restored,
    bump: Option<u64>,
    bumped: Cell<Option<Bumped>>,
}

impl<'a> Rewritten<'a> {
    pub(super) fn new(image: &'a dyn Buckets, restored: &'a Restored, bump: Option<u64>) -> Self {
        Self { image, restored, bump, bumped: Cell::default() }
    }

    /// The revision bump. Known only after a visit.
    pub(super) fn bumped(&self) -> Option<Bumped> {
        self.bumped.get()
    }

    fn keys(&self, visitor: &mut dyn Visitor<Error>) -> Result<(), Error> {
        let bucket = Bucket::Key;
        if !self.image.names()?.contains(&bucket.name().into()) {
            return Err(Error::BucketMissing { path: self.image.path().into(), bucket });
        }
        let mut last = Vec::new();
        self.image.copy(bucket.name().as_bytes(), &mut |key, value| {
            last.clear();
            last.extend_from_slice(key);
            visitor.row(key, value)
        })?;
        let Some(bump) = self.bump else { return Ok(()) };
        let latest = match &last[..] {
            [] => 0,
            key => RevisionKey::parse(key).map_err(|problem| Error::row(bucket, key, problem))?.main,
        };
        let raised = i64::try_from(bump).ok().and_then(|bump| latest.checked_add(bump));
        // A range of revisions ends with the revision after its last one, which must exist too.
        let raised = raised.filter(|raised| *raised < i64::MAX).ok_or(Error::Bump { latest, bump })?;
        let at = RevisionKey { main: raised, sub: 0, tombstone: false };
        visitor.row(at.to_bytes().as_ref(), &[])?;
        self.bumped.set(Some(Bumped { latest, raised }));
        Ok(())
    }

    fn members(&self, visitor: &mut dyn Visitor<Error>) -> Result<(), Error> {
        let mut rows: Vec<(String, String)> =
            self.restored.members.iter().map(|member| (member_key(member.id), member.to_json())).collect();
        rows.sort_unstable();
        rows.iter().try_for_each(|(key, row)| visitor.row(key.as_bytes(), row.as_bytes()))
    }

    /// Replaces the rows that depend on members, log position and revision bump. Other rows stay, even unknown ones.
    fn meta(&self, visitor: &mut dyn Visitor<Error>) -> Result<(), Error> {
        let voters = self.restored.members.iter().map(|member| member.id).collect();
        let replaced = Meta {
            conf_state: Some(ConfState { voters, ..ConfState::default() }),
            consistent_index: Some(self.restored.last_index()),
            term: Some(TERM),
            scheduled_compact_rev: self.bumped.get().map(|bumped| bumped.raised),
            ..Meta::default()
        };
        let mut rows = BTreeMap::new();
        self.image.copy(Bucket::Meta.name().as_bytes(), &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;
        rows.extend(replaced.rows().into_iter().map(|(key, value)| (key.as_bytes().to_vec(), value)));
        rows.iter().try_for_each(|(key, value)| visitor.row(key, value))
    }
}

impl Source for Rewritten<'_> {
    type Error = Error;

    /// Visits all buckets of the image, and those of etcd that the image lacks.
    fn visit(&self, visitor: &mut dyn Visitor<Error>) -> Result<(), Error> {
        let mut names = BTreeSet::from_iter(self.image.names()?);
        names.extend(Bucket::ALL.map(|bucket| bucket.name().as_bytes().to_vec()));
        for name in names {
            visitor.bucket(&name)?;
            match Bucket::from_name(&name) {
                Some(Bucket::Key) => self.keys(visitor)?,
                Some(Bucket::Members) => self.members(visitor)?,
                Some(Bucket::MembersRemoved) => {}
                Some(Bucket::Meta) => self.meta(visitor)?,
                _ => self.image.copy(&name, &mut |key, value| visitor.row(key, value))?,
            }
        }
        Ok(())
    }
}
