//! The content that a restore copies.

use std::path::Path;

use crate::Error;
use crate::bbolt::Database;

/// Receives a row: its key and its value.
pub type AddRow<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>;

/// The buckets of etcd's database, in a file or in another form.
pub trait Buckets {
    /// Their place, for errors.
    fn path(&self) -> &Path;

    /// An estimate of their size, for the progress.
    fn bytes(&self) -> u64;

    /// Their names.
    ///
    /// # Errors
    /// When they cannot be read.
    fn names(&self) -> Result<Vec<Vec<u8>>, Error>;

    /// Passes the rows of a bucket to `add_row`, in order. A missing bucket has none.
    ///
    /// # Errors
    /// When they cannot be read, and the first one of `add_row`.
    fn copy(&self, bucket: &[u8], add_row: AddRow<'_>) -> Result<(), Error>;
}

impl Buckets for Database {
    fn path(&self) -> &Path {
        self.path()
    }

    fn bytes(&self) -> u64 {
        self.image_len()
    }

    fn names(&self) -> Result<Vec<Vec<u8>>, Error> {
        Ok(self.buckets()?.iter().map(|bucket| bucket.name().to_vec()).collect())
    }

    fn copy(&self, bucket: &[u8], add_row: AddRow<'_>) -> Result<(), Error> {
        let Some(bucket) = self.bucket(bucket)? else { return Ok(()) };
        for row in bucket.rows() {
            let (key, value) = row?;
            add_row(&key, &value)?;
        }
        Ok(())
    }
}
