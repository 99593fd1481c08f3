//! `defrag`: rewrites the files of a data directory without the deleted data.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Instant;

use gocli::args;
use gocli::failure::Failure;
use gocli::log::{Value, console};

use crate::Settings;
use crate::cli::TOOL;
use crate::directory::Directory;

/// The help text.
pub const ABOUT: &str =
    "Rewrites the files of a data directory without the deleted data. The member must be stopped. For a
running member, use \"etcdctl defrag\".";

/// The flag of `defrag`.
#[derive(Debug, clap::Args)]
pub struct Defrag {
    #[arg(long, value_name = "string", help = "the data directory of a stopped member (required)")]
    data_dir: Option<PathBuf>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

impl Defrag {
    /// Rewrites the files. The command can be killed at any time: the remaining files then stay unchanged.
    ///
    /// # Errors
    /// With etcd's text around the reason.
    pub fn run(self, settings: &Settings) -> Result<(), Failure> {
        let Some(dir) = self.data_dir else {
            return Err(args::usage_error(&TOOL, &["defrag"], "required flag(s) \"data-dir\" not set"));
        };
        defragment(&dir, settings).map_err(|reason| {
            Failure::general(format!("Failed to defragment etcd data[{}] ({reason})", dir.display()))
        })
    }
}

fn defragment(dir: &Path, settings: &Settings) -> Result<(), String> {
    let directory = Directory::open(dir, settings.lock_timeout, "defragment")?;
    let size = || -> Result<u64, String> {
        Ok(directory.reader.sizes().map_err(|error| error.to_string())?.total as u64)
    };
    let shown = directory.path().display().to_string();
    let before = size()?;
    console(
        "info",
        "defragmenting",
        &[
            ("path", Value::Text(&shown)),
            ("current-db-size-bytes", Value::Number(before)),
            ("current-db-size", Value::Text(&gotext::size(before))),
        ],
    );
    let start = Instant::now();
    directory.reader.defragment().map_err(|error| error.to_string())?;
    let after = size()?;
    let took = gotext::duration(start.elapsed());
    console(
        "info",
        "finished defragmenting directory",
        &[
            ("path", Value::Text(&shown)),
            ("current-db-size-bytes-diff", Value::Signed(after as i64 - before as i64)),
            ("current-db-size-bytes", Value::Number(after)),
            ("current-db-size", Value::Text(&gotext::size(after))),
            ("took", Value::Text(&took)),
        ],
    );
    directory.close();
    Ok(())
}
