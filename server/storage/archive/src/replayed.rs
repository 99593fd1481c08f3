//! The temporary state at the end of a replay.

use std::path::{Path, PathBuf};
use std::{fs, io};

use snapshot::schema::Bucket;
use snapshot::verify::{Severity, verify_rows};
use snapshot::{AddRow, Buckets};
use state::snapshot::ExportError;
use state::{HashKv, Reader};

use crate::{Error, replay, save};

/// A state that changes no more. A data directory can be written directly from its [`Buckets`].
#[derive(Debug)]
pub struct Replayed {
    pub(crate) reader: Reader,
    pub(crate) dir: PathBuf,
}

impl Replayed {
    /// etcd's HashKV of the state.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn hash_kv(&self) -> Result<HashKv, Error> {
        replay::hash_kv(&self.reader)
    }

    /// Checks that the rows fit each other. Returns the number of keys.
    pub(crate) fn check_rows(&self) -> Result<u64, Error> {
        let unreadable = |error| Error::File { path: self.dir.clone(), error: io::Error::other(error) };
        let report = verify_rows(self).map_err(unreadable)?;
        let mut errors = report.findings.into_iter().filter(|finding| finding.severity == Severity::Error);
        // A restore replaces the members. Their log entries may name a removed ID again.
        match errors.find(|finding| finding.bucket.as_deref() != Some(Bucket::MembersRemoved.name())) {
            Some(first) => Err(Error::Rows { first: first.text, count: report.errors }),
            None => Ok(report.live_keys),
        }
    }

    /// Replaces the state by a snapshot file without a digest ([`snapshot::file::append_digest`]). Returns its path.
    ///
    /// # Errors
    /// If the state cannot be read, or the disk is full.
    pub fn into_file(self) -> Result<PathBuf, Error> {
        let Self { reader, dir } = self;
        let file = dir.with_file_name("snapshot.db");
        save::file(&reader, &file)?;
        drop(reader);
        fs::remove_dir_all(&dir).map_err(|error| Error::File { path: dir, error })?;
        Ok(file)
    }
}

impl Buckets for Replayed {
    fn path(&self) -> &Path {
        &self.dir
    }

    fn bytes(&self) -> u64 {
        self.reader.bytes_in_use().unsigned_abs()
    }

    fn names(&self) -> Result<Vec<Vec<u8>>, snapshot::Error> {
        Ok(Bucket::ALL.map(|bucket| bucket.name().into()).into())
    }

    fn copy(&self, bucket: &[u8], add_row: AddRow<'_>) -> Result<(), snapshot::Error> {
        let Some(bucket) = Bucket::from_name(bucket) else { return Ok(()) };
        let mut added = Ok(());
        let read = self.reader.image(&|| true, |image| {
            image.rows(bucket, false, &mut |key, value| {
                added = add_row(key, value);
                if added.is_ok() { Ok(()) } else { Err(ExportError::Unwanted) }
            })
        });
        added?;
        let failed = |error| snapshot::Error::Io { path: self.dir.clone(), source: io::Error::other(error) };
        read.map_err(ExportError::from).flatten().map_err(failed)
    }
}
