//! Keeps the old values in a temporary file, so that memory does not grow with them.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};

use bytes::Bytes;

use crate::failure::Failure;

/// The file has no name, and only its owner may read it.
#[derive(Debug)]
pub struct Spool {
    file: Option<File>,
    len: u64,
}

/// The place of a value.
#[derive(Debug, Clone, Copy)]
pub struct Stored {
    offset: u64,
    /// The length of the value in bytes.
    pub len: usize,
}

impl Spool {
    /// Creates the file.
    pub fn create() -> Result<Self, Failure> {
        let file = tempfile::tempfile_in(etcdutl::temporary_directory()).map_err(failure)?;
        Ok(Self { file: Some(file), len: 0 })
    }

    /// A spool that only counts, for a plan that is not applied.
    pub fn discarding() -> Self {
        Self { file: None, len: 0 }
    }

    /// Appends a value. All values must be added before the first read.
    pub fn add(&mut self, value: &[u8]) -> Result<Stored, Failure> {
        if let Some(file) = &mut self.file {
            file.write_all(value).map_err(failure)?;
        }
        let stored = Stored { offset: self.len, len: value.len() };
        self.len += value.len() as u64;
        Ok(stored)
    }

    /// Reads a value.
    pub fn read(&mut self, stored: Stored) -> Result<Bytes, Failure> {
        let file = self.file.as_mut().expect("only a run with --apply reads, and it has a file");
        let mut value = vec![0; stored.len];
        file.seek(SeekFrom::Start(stored.offset)).map_err(failure)?;
        file.read_exact(&mut value).map_err(failure)?;
        Ok(value.into())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` calls it so")]
fn failure(error: io::Error) -> Failure {
    Failure::general(format!(
        "cannot keep the old values in {}: {}; name another folder in TMPDIR",
        etcdutl::temporary_directory().display(),
        gotext::io_error(&error)
    ))
}
