//! `undo-adoption`: gives the data directory of a stopped member back to etcd.

use std::path::PathBuf;

use gocli::failure::Failure;
use gocli::{args, output};

use crate::Settings;
use crate::cli::TOOL;
use crate::directory::wait_until_free;

/// The help text.
pub const ABOUT: &str =
    "Converts the data directory of a stopped member back to etcd's format, with all its writes. The other
members keep running. This works until \"etcdctl finish-adoption\". The disk needs space for etcd's database.
After an interruption, run the command again.";

/// The flags of `undo-adoption`.
#[derive(Debug, clap::Args)]
pub struct UndoAdoption {
    #[arg(long, value_name = "string", help = "the data directory of a stopped member (required)")]
    data_dir: Option<PathBuf>,
    #[arg(long, value_name = "string", help = "the member's --wal-dir, if it has one")]
    wal_dir: Option<PathBuf>,
}

impl UndoAdoption {
    /// Converts the directory.
    ///
    /// # Errors
    /// With the reason and the next step.
    pub fn run(self, settings: &Settings) -> Result<(), Failure> {
        let Some(dir) = self.data_dir else {
            return Err(args::usage_error(
                &TOOL,
                &["undo-adoption"],
                "required flag(s) \"data-dir\" not set",
            ));
        };
        let member = dir.join("member");
        let shown = dir.display();
        // The conversion takes the lock itself, and explains a failure.
        wait_until_free(&member.join("lock"), settings.lock_timeout).ok();
        adoption::undo(&dir, &self.wal_dir.unwrap_or_else(|| member.join("wal")))
            .map_err(|error| Failure::general(format!("cannot give {shown} back to etcd: {error:#}")))?;
        output::print_line(format!(
            "{shown} has etcd's format. Start the release of etcd that the cluster ran before."
        ))
    }
}
