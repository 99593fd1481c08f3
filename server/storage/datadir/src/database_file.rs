//! The files of a member's copy of its state in etcd's format (`docs/internals/decisions/0013-place-of-the-database.md`).
//!
//! Invariants
//!  1. A file that passes `test -f` is at `member/snap/db` at each moment.
//!  2. The directory has format 7, and the log has its guard, before a copy is there.
//!  3. A database that somebody else has put there is never replaced.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use durable::Batch;
use snapshot::marker::{GUARD, is_copy};
use tracing::warn;

use crate::format::Format;
use crate::layout::Places;
use crate::marker::{self, Marker};

/// The content of the guard. Jobs that clean up delete empty files.
const GUARD_TEXT: &str =
    "Keep this file. It makes an etcd exit, which would otherwise replace this folder.\n";

/// The place of the copy.
#[derive(Debug, Clone)]
pub struct DatabaseFile {
    places: Places,
}

impl DatabaseFile {
    pub(crate) fn of(places: &Places) -> Self {
        Self { places: places.clone() }
    }

    /// The path of the copy.
    pub fn path(&self) -> PathBuf {
        self.places.database()
    }

    /// The format of the directory.
    pub fn format(&self) -> Format {
        Format::of(&self.places.member)
    }

    /// The free space of its disk in bytes.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(self.places.snap())?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Creates the file for a new copy.
    ///
    /// # Errors
    /// If the disk fails, or has a database of etcd at the path.
    pub fn begin(&self) -> anyhow::Result<File> {
        self.ensure_own()?;
        let path = self.places.unfinished_copy();
        File::create(&path).with_context(|| format!("create {}", path.display()))
    }

    /// Removes that file.
    pub fn abandon(&self) {
        // Usually there is none. The next one replaces it.
        fs::remove_file(self.places.unfinished_copy()).ok();
    }

    /// Puts that file at the path. It must be synced.
    ///
    /// # Errors
    /// As for [`DatabaseFile::begin`].
    pub fn finish(&self) -> anyhow::Result<()> {
        self.ensure_own()?;
        self.guard()?;
        let mut batch = Batch::default();
        let moved = batch.rename(&self.places.unfinished_copy(), &self.path());
        let moved = moved.and_then(|()| batch.remove(&self.places.last_copy())).and_then(|()| batch.sync());
        moved.with_context(|| format!("replace {}", self.path().display()))
    }

    /// Makes copies of the path fail. `keeps`: the last copy moves aside, and is not deleted.
    ///
    /// # Errors
    /// As for [`DatabaseFile::begin`].
    pub fn give_up(&self, keeps: bool) -> anyhow::Result<()> {
        self.ensure_own()?;
        let path = self.path();
        let last = self.places.last_copy();
        let has_copy = is_copy(&path) || self.places.has_changed_copy();
        if has_copy || !keeps {
            Batch::default().remove(&last).with_context(|| format!("remove {}", last.display()))?;
        }
        if has_copy && keeps {
            durable::link_or_copy(&path, &last).with_context(|| format!("create {}", last.display()))?;
        }
        // Some shares have no links.
        let replaced = Marker::Unreadable.put(&path).or_else(|_| Marker::Text.put(&path));
        replaced.with_context(|| format!("replace {}", path.display()))
    }

    /// At a start: keeps a copy or the mark of a missing one, or else puts the text there.
    pub(crate) fn prepare(&self) {
        self.abandon();
        let path = self.path();
        let prepared = if is_copy(&path) {
            self.guard()
        } else if self.places.has_changed_copy() {
            warn!(path = %path.display(), "another program has changed this file: the member ignores it, and writes it anew");
            self.give_up(true)
        } else if Marker::Unreadable.is_at(&path) {
            Ok(())
        } else {
            return marker::set(&path, Marker::Text);
        };
        if let Err(error) = prepared {
            warn!(error = format!("{error:#}"), "cannot prepare the copy of the data in etcd's format");
        }
    }

    /// At a start without a copy: puts this marker at the path. The copy of a fenced member moves aside, because it may be the last sound one.
    pub(crate) fn replace_by(&self, marker: Marker) {
        self.abandon();
        let is_needed = is_copy(&self.path()) && !matches!(self.format().fence(), Ok(None));
        if is_needed && let Err(error) = self.give_up(true) {
            return warn!(
                error = format!("{error:#}"),
                "cannot set the copy of the data in etcd's format aside"
            );
        }
        marker::set(&self.path(), marker);
        if !is_copy(&self.path()) {
            // Usually there is none, and it does no harm.
            fs::remove_file(self.places.wal.join(GUARD)).ok();
        }
    }

    /// Creates the file that makes an etcd exit, unless it exists.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn guard(&self) -> anyhow::Result<()> {
        let guard = self.places.wal.join(GUARD);
        if !guard.exists() {
            let created = fs::write(&guard, GUARD_TEXT).and_then(|()| durable::sync_parent(&guard));
            created.with_context(|| format!("create {}", guard.display()))?;
        }
        Ok(())
    }

    fn ensure_own(&self) -> anyhow::Result<()> {
        let path = self.path();
        let is_foreign = self.places.has_foreign_database().unwrap_or(false);
        ensure!(!is_foreign, "another program has put a database at {}: move it away", path.display());
        Ok(())
    }
}
