//! `--archive-key-file`: the keys of encrypted objects.

use std::path::{Path, PathBuf};

use gocli::failure::Failure;
use gocli::log::{Value, console};
use objects::Keys;

/// The flag of all commands that read or write objects.
#[derive(Debug, clap::Args)]
pub struct KeyFile {
    #[arg(long, value_name = "string", help = "the file with the keys of an encrypted archive or snapshot")]
    archive_key_file: Option<PathBuf>,
}

impl KeyFile {
    /// The value of the flag.
    pub fn path(&self) -> Option<&Path> {
        self.archive_key_file.as_deref()
    }

    /// Reads the keys. `None`: the flag is missing.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub fn read(&self) -> Result<Option<Keys>, Failure> {
        let Some(path) = &self.archive_key_file else { return Ok(None) };
        let keys = Keys::read(path);
        let keys = keys.map_err(|error| Failure::args(format!("--archive-key-file: {error}")))?;
        if keys.others_can_read() {
            let text = "check file permission: every user of this host can read the keys of the archive";
            console("warn", text, &[("file", Value::Text(&path.to_string_lossy()))]);
        }
        Ok(Some(keys))
    }
}
