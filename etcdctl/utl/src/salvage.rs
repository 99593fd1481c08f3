//! `snapshot salvage`: writes a snapshot file with all that is left in a damaged data directory.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use datadir::Places;
use gocli::failure::Failure;
use gocli::output::{self, line};
use state::snapshot::Copy;

use crate::archive::read::workspace;
use crate::workspace::{Workspace, deliver};

/// The help text.
pub const ABOUT: &str =
    "Writes a snapshot file with all that is left in the data directory of a stopped member. The
directory stays unchanged. The command prints one line for each lost part. If anything is lost,
it writes the file only with --accept-loss. If users may be lost, the snapshot has only the user root,
with authentication on, and the command prints its new password.

Use it for the last copy of the data. A member of a cluster that has a leader repairs itself instead.
The folder of the new file needs free space of three times the size of the data.";

const SAVED: &str = "salvaged.db";

/// The flags and arguments of `snapshot salvage`.
#[derive(Debug, clap::Args)]
pub struct Salvage {
    #[arg(long, value_name = "string", help = "the member's --wal-dir, if it has one")]
    wal_dir: Option<PathBuf>,
    #[arg(long, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "write the file even if it lacks data")]
    accept_loss: Option<bool>,
    #[arg(value_name = "<data-dir> <filename>")]
    words: Vec<OsString>,
}

impl Salvage {
    /// Prints the losses, and writes the file.
    ///
    /// # Errors
    /// If the file exists, the member runs, nothing is left, or a loss lacks consent.
    pub fn run(self) -> Result<(), Failure> {
        let [dir, to] = &self.words[..] else {
            return Err(Failure::args("snapshot salvage needs a data directory and the name of a new file"));
        };
        let dir = Path::new(dir);
        let to = Path::new(to);
        if to.exists() {
            return Err(Failure::general(format!("{} exists already", to.display())));
        }
        let parent = durable::parent(to);
        let saved = save(dir, self.wal_dir, parent)?;
        let file = saved.file();
        let recovery::Salvage { revision, keys, losses, root_password } = &saved.content;
        let mut out = Vec::new();
        losses.iter().for_each(|loss| line!(out, "lost: {loss}"));
        line!(out, "left: {keys} keys at revision {revision}");
        if !losses.is_empty() && !saved.copy_advice.is_empty() {
            line!(out, "{}", saved.copy_advice);
        }
        output::write(&out)?;
        if !losses.is_empty() && self.accept_loss != Some(true) {
            return Err(Failure::general(
                "data is lost, so no file was written: look for another member, a backup or an archive that has it, or repeat the command with --accept-loss",
            ));
        }
        deliver(&file, to)?;
        let advice = if losses.is_empty() {
            ""
        } else {
            ". Clients may know later revisions: restore it with --bump-revision=1000000000 --mark-compacted"
        };
        let mut out = Vec::new();
        line!(out, "Snapshot saved at {}{advice}", to.display());
        if let Some(password) = root_password {
            line!(
                out,
                "Users may be lost, so authentication is on, and root is the only user. Its new password: {password}"
            );
        }
        output::write(&out)
    }
}

/// A snapshot without a digest, in a temporary folder.
pub(crate) struct Saved {
    pub content: recovery::Salvage,
    /// The advice to use the member's copy in etcd's format. Empty: there is no copy.
    copy_advice: String,
    scratch: Workspace,
}

impl Saved {
    pub fn file(&self) -> PathBuf {
        self.scratch.path().join(SAVED)
    }
}

/// Saves all that is left in a data directory, below the folder `parent`.
pub(crate) fn save(dir: &Path, wal_dir: Option<PathBuf>, parent: &Path) -> Result<Saved, Failure> {
    // A repair or a removal sets the folder `member` aside under another name.
    let usual = Places::in_data_dir(dir);
    let aside = Places::in_folder(dir.to_owned());
    let is_set_aside = !usual.member.exists() && !dir.ends_with("member") && aside.snap().is_dir();
    let mut places = if is_set_aside { aside } else { usual };
    places.wal = wal_dir.unwrap_or(places.wal);
    let _lock = lock(dir, &places)?;
    let scratch = workspace(parent)?;
    let copy_advice = advise_copy(&places).unwrap_or_default();
    let content = recovery::salvage(&places, scratch.path(), &scratch.path().join(SAVED))
        .map_err(|error| format!("cannot salvage {}: {error:#}\n{copy_advice}", dir.display()))
        .map_err(|text| Failure::general(text.trim_end()))?;
    Ok(Saved { content, copy_advice, scratch })
}

/// Names the member's copy of its data in etcd's format, which the damage of the state does not touch.
fn advise_copy(places: &Places) -> Option<String> {
    let mut paths = [places.database(), places.last_copy()].into_iter();
    let (revision, path) = paths.find_map(|path| Some((Copy::revision_of(&path)?, path)))?;
    Some(format!(
        "{} has all data up to revision {revision}, and no later write: copy that file to another folder, and restore the copy with \
         --skip-hash-check --bump-revision=1000000000 --mark-compacted",
        path.display()
    ))
}

/// Keeps the member from starting, without a write to its lock file.
fn lock(dir: &Path, places: &Places) -> Result<Option<File>, Failure> {
    let refusal = |reason: &str| Err(Failure::general(format!("{} {reason}", dir.display())));
    if !places.member.is_dir() {
        return refusal("is not a data directory: name the directory that contains the folder member");
    }
    if places.has_foreign_database().unwrap_or(false) && !places.has_files_of_state() {
        return refusal("has a database of etcd: restore member/snap/db with --skip-hash-check");
    }
    if places.awaits_start() {
        return refusal(
            "has files of an earlier release, or its first start was interrupted: start the server on a copy first",
        );
    }
    let file = File::open(places.lock()).ok();
    match file.as_ref().map(File::try_lock_shared) {
        Some(Err(fs::TryLockError::WouldBlock)) => {
            refusal("is in use by another process: stop the member first")
        }
        _ => Ok(file),
    }
}
