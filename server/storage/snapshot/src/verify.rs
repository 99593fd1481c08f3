//! Checks a whole snapshot file: the digest, the pages and the rows.

mod history;
mod rows;
#[cfg(test)]
mod tests;

use std::path::Path;

use crate::Error;
use crate::bbolt::{self, Database};
use crate::file::{self, DIGEST_LEN};

pub use rows::verify_rows;

/// A report lists at most this many findings; the others are only counted.
pub const FINDINGS_MAX: usize = 1000;

/// A problem in a file. Its place is given as far as it is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The bucket.
    pub bucket: Option<String>,
    /// The key of the row.
    pub key: Option<Vec<u8>>,
    /// The number of the page.
    pub page: Option<u64>,
    /// Whether a restore is affected.
    pub severity: Severity,
    /// The description.
    pub text: String,
}

/// How bad a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Unusual, but a restore works.
    Note,
    /// A restore would fail, or lose or change data.
    Error,
}

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The length of the file in bytes.
    pub file_len: u64,
    /// The length of the image in bytes.
    pub image_len: u64,
    /// The name and the number of rows of each bucket.
    pub buckets: Vec<(String, u64)>,
    /// The number of deletes in the bucket `key`.
    pub tombstones: u64,
    /// The number of keys whose last change is not a delete.
    pub live_keys: u64,
    /// The newest revision.
    pub revision: i64,
    /// The revision of the last compaction, -1 if there was none.
    pub compact_revision: i64,
    /// The first findings, at most [`FINDINGS_MAX`].
    pub findings: Vec<Finding>,
    /// The number of findings of [`Severity::Error`], with those not listed.
    pub errors: u64,
    /// The number of findings of [`Severity::Note`], with those not listed.
    pub notes: u64,
}

impl Report {
    /// Whether there is no finding of [`Severity::Error`].
    pub fn is_sound(&self) -> bool {
        self.errors == 0
    }
}

/// Checks a file: its digest, its pages with [`Database::check`], and its rows.
///
/// Every row must be decodable, and the rows must be consistent: no revision is missing after the last compaction,
/// each key has the right version and create revision, and the leases, roles and members that rows refer to exist.
///
/// Calls `progress(done, total)` with numbers of bytes; the file is read several times, and all passes count. Memory:
/// as [`Database::check`], and at most 170 bytes for each live key, whatever its length.
///
/// # Errors
/// [`Error::Io`] or [`Error::Image`] when the file cannot be read. Damage of the content is in the report.
pub fn verify(path: &Path, progress: &mut impl FnMut(u64, u64)) -> Result<Report, Error> {
    let mut report = Report { compact_revision: -1, ..Report::default() };
    report.file_len = path.metadata().map_err(|e| Error::io(path, e))?.len();
    let file_len = report.file_len;
    let opened = Database::open(path);
    let image_len = opened.as_ref().map_or(0, Database::image_len);
    let of = file_len + 2 * image_len;
    let is_copy = crate::marker::is_copy(path);
    match file::verify(path, &mut |done, _| progress(done, of)) {
        Ok(_) => {}
        Err(Error::DigestMissing { .. }) if is_copy => {
            report.note(
                Place::NONE,
                "a copy of member/snap/db has no SHA-256: restore it with --skip-hash-check",
            );
        }
        Err(Error::DigestMissing { .. }) => report.error(Place::NONE, "no SHA-256 at the end of the file"),
        Err(Error::DigestMismatch { expected, got, .. }) => {
            report.error(
                Place::NONE,
                format!("SHA-256 {got} of the image differs from {expected} at the end of the file"),
            );
        }
        Err(error) => return Err(error),
    }
    let database = match opened {
        Ok(database) => database,
        Err(error) => return report.damage(error).map(|()| report),
    };
    report.image_len = image_len;
    let tail = file_len - image_len;
    if tail != 0 && tail != DIGEST_LEN as u64 && !is_copy {
        report.note(Place::NONE, format!("{tail} bytes after the image"));
    }
    let problems = database.check(&mut |done, _| progress(file_len + done, of))?;
    let damaged = !problems.is_empty();
    for problem in problems {
        report.problem(problem);
    }
    let rows = rows::check(&database, &mut report, &mut |done| progress(file_len + image_len + done, of));
    match rows {
        // The check of the pages has reported it already.
        Err(bbolt::Error::Damaged { .. }) if damaged => {}
        Err(error) => report.damage(error)?,
        Ok(()) => {}
    }
    progress(of, of);
    Ok(report)
}

/// A place in the file, as far as it is known.
#[derive(Debug, Clone, Copy)]
struct Place<'a> {
    bucket: Option<&'a str>,
    key: Option<&'a [u8]>,
    page: Option<u64>,
}

impl<'a> Place<'a> {
    const NONE: Place<'static> = Place { bucket: None, key: None, page: None };

    fn bucket(bucket: &'a str) -> Self {
        Self { bucket: Some(bucket), ..Place::NONE }
    }
}

impl Report {
    fn error(&mut self, place: Place<'_>, text: impl Into<String>) {
        self.errors += 1;
        self.add(place, Severity::Error, text.into());
    }

    fn note(&mut self, place: Place<'_>, text: impl Into<String>) {
        self.notes += 1;
        self.add(place, Severity::Note, text.into());
    }

    fn add(&mut self, place: Place<'_>, severity: Severity, text: String) {
        if self.findings.len() < FINDINGS_MAX {
            let bucket = place.bucket.map(str::to_owned);
            let key = place.key.map(<[u8]>::to_vec);
            self.findings.push(Finding { bucket, key, page: place.page, severity, text });
        }
    }

    fn problem(&mut self, problem: bbolt::Problem) {
        let place = Place { page: Some(problem.page), ..Place::NONE };
        self.error(place, problem.to_string());
    }

    /// Reports damage as a finding, and returns other errors.
    fn damage(&mut self, error: bbolt::Error) -> Result<(), Error> {
        match error {
            bbolt::Error::Damaged { problem, .. } => {
                self.problem(problem);
                Ok(())
            }
            error => Err(error.into()),
        }
    }
}
