//! Commands for the continuous archive of a cluster (`etcd --archive`).
//!
//! The archive contains log entries, and applying them needs RocksDB. So these commands need the feature `state`.

#[cfg(feature = "state")]
pub(crate) mod choices;
#[cfg(feature = "state")]
mod export;
#[cfg(feature = "state")]
mod periods;
#[cfg(feature = "state")]
pub(crate) mod read;

use std::path::{Path, PathBuf};

use gocli::failure::Failure;
use objects::Keys;
use snapshot::Buckets;

#[cfg(feature = "state")]
use crate::workspace::Workspace;

#[cfg(feature = "state")]
pub use export::{ABOUT_EXPORT, Export};
#[cfg(feature = "state")]
pub(crate) use periods::periods;

/// The flags that select a state in an archive.
#[derive(Debug, clap::Args)]
pub struct PastState {
    #[arg(long, value_name = "uint", value_parser = gotext::parse_decimal)]
    #[arg(help = "take the state with this revision from an archive (the argument is the URL of --archive)")]
    to_revision: Option<u64>,
    #[arg(long, value_name = "string")]
    #[arg(
        help = "take the last state before this time from an archive, such as 2026-12-20T22:50:00Z or -10m (\"now\": the newest state)"
    )]
    to_time: Option<String>,
    #[arg(
        long,
        value_name = "string",
        help = "the branch of the archive, as \"etcdutl snapshot list\" shows it"
    )]
    branch: Option<String>,
}

/// A state of an archive, in a temporary directory that is removed with this value.
#[derive(Debug)]
pub struct Fetched<T> {
    /// A snapshot file without a digest, or the rows.
    pub content: T,
    #[cfg(feature = "state")]
    _dir: Workspace,
}

/// The checks of a whole state. The checksums of the objects and the recorded revisions are always compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checks {
    /// Its hash and its rows, as in `snapshot verify`.
    All,
    /// None.
    Skipped,
}

impl Checks {
    /// All checks, unless `--skip-hash-check` is set.
    pub fn unless(skip_hash_check: bool) -> Self {
        if skip_hash_check { Self::Skipped } else { Self::All }
    }
}

impl PastState {
    /// Selects the state with this revision, unless a flag names a revision or a time.
    pub fn default_to_revision(&mut self, revision: u64) {
        if self.to_time.is_none() {
            self.to_revision.get_or_insert(revision);
        }
    }

    /// Returns true if a flag selects a state.
    pub fn is_given(&self) -> bool {
        self.has_target() || self.branch.is_some()
    }

    /// Returns true if a flag names a revision or a time.
    pub(crate) fn has_target(&self) -> bool {
        self.to_revision.is_some() || self.to_time.is_some()
    }

    /// Writes the selected state to a snapshot file in a new directory below `parent`. `keys` are those of the archive.
    ///
    /// # Errors
    /// If the flags contradict each other, or the archive does not contain the state.
    #[cfg_attr(not(feature = "state"), expect(unused_variables, reason = "it only refuses"))]
    pub fn fetch(
        &self,
        archive: &Path,
        parent: &Path,
        keys: Option<Keys>,
        checks: Checks,
    ) -> Result<Fetched<PathBuf>, Failure> {
        self.check()?;
        #[cfg(feature = "state")]
        return read::read(self, archive, parent, keys, checks, archive::Replayed::into_file);
        #[cfg(not(feature = "state"))]
        Err(crate::needs_etcdutl("an archive"))
    }

    /// Like [`PastState::fetch`], but writes no snapshot file.
    ///
    /// # Errors
    /// The same.
    #[cfg_attr(not(feature = "state"), expect(unused_variables, reason = "it only refuses"))]
    pub fn fetch_rows(
        &self,
        archive: &Path,
        parent: &Path,
        keys: Option<Keys>,
        checks: Checks,
    ) -> Result<Fetched<Box<dyn Buckets + Send>>, Failure> {
        self.check()?;
        #[cfg(feature = "state")]
        return read::read(self, archive, parent, keys, checks, |state| Ok(Box::new(state) as _));
        #[cfg(not(feature = "state"))]
        Err(crate::needs_etcdutl("an archive"))
    }

    pub(crate) fn check(&self) -> Result<(), Failure> {
        match (self.to_revision, &self.to_time) {
            (None, None) => Err(Failure::args(
                "--to-revision or --to-time is missing: --to-time=now selects the newest state",
            )),
            (Some(_), Some(_)) => Err(Failure::args("--to-revision and --to-time exclude each other")),
            _ => Ok(()),
        }
    }
}

/// The id of the cluster that has written an archive. `None`: the archive is empty.
///
/// # Errors
/// If the store does not answer.
#[cfg_attr(not(feature = "state"), expect(unused_variables, reason = "it only refuses"))]
pub fn owner(archive: &Path) -> Result<Option<u64>, Failure> {
    #[cfg(feature = "state")]
    return read::owner(archive);
    #[cfg(not(feature = "state"))]
    Err(crate::needs_etcdutl("an archive"))
}
