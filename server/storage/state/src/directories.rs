//! The directories of the state on disk, and the switch to a state that another member sent.
//!
//! ```text
//!   db            the first state
//!   db.<n>        a received state; the highest number is the newest
//!   db.empty      an empty state that stands in for a damaged one, until another member's arrives
//!   db.current    the name of the current state's directory; missing: db
//! ```
//!
//! A received state becomes `db.<n>` and is opened there. After that succeeds, a single rename makes `db.current` name
//! it. After a crash before the rename the old state is current, after a later crash the new one. No directory is
//! renamed or removed while its database is open. A number is used again only after its directory is gone.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::storage::{Memory, Storage};
use crate::{Fault, Options};

/// The directories of one state.
#[derive(Clone)]
pub(crate) struct Directories {
    options: Options,
    memory: Memory,
}

impl Directories {
    pub(crate) fn new(options: Options) -> Self {
        let memory = Memory::new(&options);
        Self { options, memory }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// The directory of the current state, which may not exist yet, and whether `db.current` agrees. If that file is lost or
    /// damaged, the newest received state is the current one.
    pub(crate) fn current(&self) -> Result<(PathBuf, bool), Fault> {
        let pointer = self.sibling(".current");
        let existing = self.existing()?;
        let newest = existing.iter().flatten().max().map(|number| (self.numbered(*number), false));
        let name = match fs::read(&pointer) {
            Ok(name) => String::from_utf8_lossy(&name).trim_end().to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(newest
                    .filter(|_| !self.options.dir.exists())
                    .unwrap_or((self.options.dir.clone(), true)));
            }
            // The newest state counts, as for a file with a wrong name.
            Err(_) if badsector::is_in(&pointer, 0..1) => String::new(),
            Err(source) => return Err(Fault::Io { path: pointer, source }),
        };
        let named =
            name.strip_prefix(&self.name()).and_then(number).map(|number| (self.numbered(number), true));
        named.filter(|(dir, _)| dir.is_dir()).or(newest).ok_or_else(|| Fault::Pointer {
            path: pointer,
            detail: format!("it names {name:?}, which is not a state directory"),
        })
    }

    /// Opens the current state in `dir`, or creates an empty one. Removes the other directories, which an install left behind.
    pub(crate) fn open(&self, dir: &Path, is_damaged: bool) -> Result<Storage, Fault> {
        let memory = if is_damaged { self.memory.for_damage() } else { self.memory.clone() };
        let storage = Storage::open(dir, dir == self.options.dir, &memory)?;
        // The Raft log drops entries that the state contains. So the state's directory must survive a power failure.
        sync(self.parent())?;
        // Only after the state has opened: if it does not, the other directories may hold the only usable copy.
        self.remove_others(dir)?;
        remove(&self.stand_in());
        Ok(storage)
    }

    /// Removes all state directories but this one. None of them may be open.
    pub(crate) fn remove_others(&self, dir: &Path) -> Result<(), Fault> {
        self.all()?.iter().filter(|other| *other != dir).for_each(|other| remove(other));
        Ok(())
    }

    /// The directory of the empty state that stands in for a damaged one.
    pub(crate) fn stand_in(&self) -> PathBuf {
        self.sibling(".empty")
    }

    /// Creates that state. The other directories stay as they are.
    pub(crate) fn open_stand_in(&self) -> Result<Storage, Fault> {
        remove(&self.stand_in());
        Storage::open(&self.stand_in(), true, &self.memory)
    }

    /// Opens a copy of a state that may be damaged.
    pub(crate) fn open_damaged(&self, dir: &Path) -> Result<Storage, Fault> {
        Storage::open_damaged(dir, &self.memory)
    }

    /// A directory for a short-lived copy of the state.
    pub(crate) fn trial(&self) -> PathBuf {
        self.sibling(".trial")
    }

    /// Opens the state for a restore, or creates it.
    pub(crate) fn open_for_restore(&self) -> Result<Storage, Fault> {
        match fs::create_dir(&self.options.dir) {
            Err(source) if source.kind() != io::ErrorKind::AlreadyExists => {
                Err(Fault::Io { path: self.options.dir.clone(), source })
            }
            _ => Storage::open(&self.options.dir, true, &self.memory),
        }
    }

    /// Moves the files of a received state to a new directory beside the current state. `files` does not exist
    /// afterwards.
    pub(crate) fn receive(&self, files: &Path) -> Result<PathBuf, Fault> {
        let number = self.existing()?.into_iter().flatten().max().unwrap_or(0) + 1;
        let dir = self.numbered(number);
        sync(files)?;
        fs::rename(files, &dir).map_err(|source| Fault::Io { path: files.to_owned(), source })?;
        sync(self.parent())?;
        Ok(dir)
    }

    /// Opens a received state. It is not the current one yet.
    pub(crate) fn open_received(&self, dir: &Path) -> Result<Storage, Fault> {
        Storage::open(dir, false, &self.memory)
    }

    /// Makes a received state the current one, durably.
    pub(crate) fn make_current(&self, dir: &Path) -> Result<(), Fault> {
        write_name(&self.sibling(".current"), dir)
    }

    /// The state directories that exist.
    pub(crate) fn all(&self) -> Result<Vec<PathBuf>, Fault> {
        let dir =
            |number: Option<u64>| number.map_or_else(|| self.options.dir.clone(), |it| self.numbered(it));
        Ok(self.existing()?.into_iter().map(dir).collect())
    }

    /// The numbers of the state directories: `None` for the first one, a number for each other one.
    fn existing(&self) -> Result<Vec<Option<u64>>, Fault> {
        let parent = self.parent();
        let list = || -> io::Result<Vec<Option<u64>>> {
            let mut found = Vec::new();
            for entry in fs::read_dir(parent)? {
                let entry = entry?;
                let name = entry.file_name();
                let Some(rest) = name.to_str().and_then(|name| name.strip_prefix(&self.name())) else {
                    continue;
                };
                let known = rest.is_empty() || number(rest).is_some();
                if known && entry.file_type()?.is_dir() {
                    found.push(number(rest));
                }
            }
            Ok(found)
        };
        match list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            found => found.map_err(|source| Fault::Io { path: parent.to_owned(), source }),
        }
    }

    fn name(&self) -> String {
        self.options.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn parent(&self) -> &Path {
        durable::parent(&self.options.dir)
    }

    fn numbered(&self, number: u64) -> PathBuf {
        self.sibling(&format!(".{number}"))
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        self.options.dir.with_file_name(self.name() + suffix)
    }
}

/// Removes a state directory that is not needed any more. If that fails, the next start removes it; until then it takes
/// space.
pub(crate) fn remove(dir: &Path) {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(dir = %dir.display(), %error, "cannot remove an unused state directory");
        }
        _ => {}
    }
}

/// Writes the name of `target` to a file, durably and in one step.
pub(crate) fn write_name(pointer: &Path, target: &Path) -> Result<(), Fault> {
    let name = target.file_name().unwrap_or_default().as_encoded_bytes();
    durable::replace(pointer, [name, b"\n"].concat())
        .map_err(|source| Fault::Io { path: pointer.to_owned(), source })
}

fn number(suffix: &str) -> Option<u64> {
    suffix.strip_prefix('.').filter(|digits| digits.bytes().all(|b| b.is_ascii_digit()))?.parse().ok()
}

fn sync(dir: &Path) -> Result<(), Fault> {
    durable::sync_folder(dir).map_err(|source| Fault::Io { path: dir.to_owned(), source })
}
