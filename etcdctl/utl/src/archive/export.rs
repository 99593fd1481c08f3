//! `snapshot export`: writes a state of an archive to a snapshot file.

use std::ffi::OsString;
use std::path::Path;

use gocli::failure::Failure;
use gocli::output::print_line;

use super::read::open;
use super::{Checks, PastState};
use crate::deletion::Search;
use crate::file;
use crate::keys::KeyFile;
use crate::workspace::deliver;

/// The help text of `snapshot export`.
pub const ABOUT_EXPORT: &str =
    "Writes a state of the archive to a snapshot file. Then \"snapshot get\" shows keys of this file, also of
earlier revisions. The first argument is the URL of \"etcd --archive\".

With --before-deletion-of or --before-deletion-of-namespace, the command finds the deletion itself, and
writes the state from just before it, for \"etcdctl undo --from\". It searches backwards from the newest
state, or from --to-time or --to-revision. Of several deletions, it takes the one with the most
keys that are still missing.";

/// The flags and arguments of `snapshot export`.
#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    past: PastState,
    #[command(flatten)]
    search: Search,
    #[command(flatten)]
    keys: KeyFile,
    #[arg(long, help = "export a state that has another hash than the cluster recorded, or invalid rows")]
    skip_hash_check: bool,
    #[arg(value_name = "<url> <filename>")]
    words: Vec<OsString>,
}

impl Export {
    /// Writes the file.
    ///
    /// # Errors
    /// If the file exists, or the archive does not contain the state, or leaves it in doubt.
    pub fn run(self) -> Result<(), Failure> {
        let [archive, to] = &self.words[..] else {
            return Err(Failure::args("snapshot export needs a URL and the name of a new file"));
        };
        let to = Path::new(to);
        if to.exists() {
            return Err(Failure::general(format!(
                "{} exists already: move it away, or choose another name",
                to.display()
            )));
        }
        let parent = durable::parent(to);
        let archive = file::path(archive);
        let keys = self.keys.read()?;
        let mut past = self.past;
        let subject = self.search.subject()?;
        if let Some(subject) = &subject {
            if past.to_revision.is_some() {
                past.check()?;
            }
            let store = open(archive)?.with_keys(keys.clone());
            let (branch, revision) = subject.find(&store, past.branch()?, past.target()?, parent)?;
            let to_revision = Some(revision.unsigned_abs());
            past = PastState { to_revision, to_time: None, branch: Some(branch.to_string()) };
        }
        let past = past.fetch(archive, parent, keys, Checks::unless(self.skip_hash_check))?;
        deliver(&past.content, to)?;
        subject.map_or(Ok(()), |subject| {
            print_line(format!("This shows the plan:\n{}", subject.undo_command(to)))
        })
    }
}
