//! The files of a member's repairs (`docs/internals/decisions/0031-repairs.md`).
//!
//! ```text
//!   member/repair          the operator's request; the repair removes it
//!   member/repairs         the last repairs
//!   member/damaged/        the files before the last repair, until a round of the data check has passed
//!   member/outvoted-TIME/  a state that differed from the majority's; only the operator deletes it
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use durable::Batch;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::files::{make_dir, remove_all, write_at};
use crate::layout::{ASIDE_REPLACED, DAMAGED, OUTVOTED, Places, STATE};
use crate::moves::aside;
use crate::record::Cause;

/// The list has at least this many of the last repairs.
const LISTED: usize = 8;
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// A completed repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// Its number on this directory, from 1.
    pub number: u64,
    /// Its end, in seconds since 1970.
    pub unix_seconds: u64,
    /// True: the member got a new id. False: it got only a new state.
    pub has_new_id: bool,
    /// The finding that caused it.
    pub reason: String,
}

/// The reason why a member waits for its operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Forbidden {
    /// The flag is 0.
    #[error("--max-repairs-per-day is 0")]
    Off,
    /// The flag's limit is reached.
    #[error("its disk is probably faulty: it has needed {0} repairs within a day (--max-repairs-per-day)")]
    TooOften(usize),
    /// The member's data is readable, but differs from that of other members. The operator must decide which side is
    /// right.
    #[error("its data is readable, so the majority may be the wrong side")]
    Readable,
}

/// The repairs of one member. Clones share them.
#[derive(Debug, Clone)]
pub struct Repairs {
    places: Places,
    per_day_max: usize,
    done: Arc<Mutex<Vec<Repair>>>,
}

impl Repairs {
    /// Reads the list. A damaged one counts as empty.
    pub fn open(places: Places, per_day_max: usize) -> Self {
        let done = Arc::new(Mutex::new(read_list(&places)));
        Self { places, per_day_max, done }
    }

    /// The places of the member's files.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// The last repairs, the oldest first. This only reads memory.
    pub fn done(&self) -> Vec<Repair> {
        self.list().clone()
    }

    /// Allows one repair of the member with these files, whatever its flags say.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn request(places: &Places) -> anyhow::Result<()> {
        write_at(&places.repair_request(), "")
    }

    /// Returns true if the operator has asked for a repair.
    pub fn is_requested(&self) -> bool {
        self.places.repair_request().exists()
    }

    /// Removes the request, so that it allows no repair of a later fault.
    pub fn forget_request(&self) {
        if let Err(error) = remove_all(&[self.places.repair_request()]) {
            warn!(error = format!("{error:#}"), "cannot remove the request for a repair");
        }
    }

    /// Decides whether a fault with this cause may be repaired now.
    ///
    /// # Errors
    /// If the rules forbid the repair, and the operator has not requested one with `etcdutl repair`.
    pub fn allow(&self, cause: Cause) -> Result<(), Forbidden> {
        // `abs_diff`: if the clock was set back, a repair lies in the future. It counts only while it is less than a day
        // away.
        let is_recent = |repair: &&Repair| now().abs_diff(repair.unix_seconds) < DAY_SECONDS;
        let recent = self.list().iter().filter(is_recent).count();
        match cause {
            _ if self.is_requested() => Ok(()),
            _ if self.per_day_max == 0 => Err(Forbidden::Off),
            Cause::Outvoted => Err(Forbidden::Readable),
            _ if recent >= self.per_day_max => Err(Forbidden::TooOften(recent)),
            _ => Ok(()),
        }
    }

    /// Adds a repair to the list, and removes the request. If the list cannot be written, that is only logged: after a
    /// restart, this repair then does not count towards `--max-repairs-per-day`.
    pub fn record(&self, has_new_id: bool, reason: &str) {
        let mut done = self.done();
        let number = done.last().map_or(1, |last| last.number + 1);
        done.push(Repair { number, unix_seconds: now(), has_new_id, reason: reason.to_owned() });
        done.drain(..done.len().saturating_sub(self.per_day_max.max(LISTED)));
        let text = serde_json::to_string(&done).expect("the keys are strings");
        *self.list() = done;
        if let Err(error) = write_at(&self.places.repair_list(), text) {
            warn!(error = format!("{error:#}"), "cannot record the repair");
        }
        self.forget_request();
    }

    /// Continues the list of the member that this one replaces.
    pub(crate) fn continue_list(&self, former: &Places) {
        *self.list() = read_list(former);
    }

    /// Keeps the files of a damaged state, in place of earlier ones. Returns their folder.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_damaged(&self) -> anyhow::Result<PathBuf> {
        let kept = self.places.member.join(DAMAGED);
        self.copy_state(&kept)
            .with_context(|| format!("keep the damaged state in {}", kept.display()))
            .map(|()| kept)
    }

    /// Keeps an outvoted state. `copy` writes it to a new directory. Returns its folder.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_outvoted(&self, copy: impl FnOnce(&Path) -> anyhow::Result<()>) -> anyhow::Result<PathBuf> {
        let folders = (now()..).map(|second| self.places.member.join(format!("{OUTVOTED}{second}")));
        let kept = folders.into_iter().find(|folder| !folder.exists()).context("no name is free")?;
        let to = Places::in_folder(kept.clone());
        let copied = make_dir(&to.states()).and_then(|()| copy(&to.state));
        let copied = copied.inspect_err(|_| drop(fs::remove_dir_all(&kept)));
        copied.with_context(|| format!("keep the outvoted state in {}", kept.display())).map(|()| kept)
    }

    /// Deletes the files from before the last repair. The cluster must have compared this member's new data.
    pub fn forget_damaged(&self) {
        let path = self.places.member.join(DAMAGED);
        match path.exists().then(|| self.clear_damaged()) {
            None => {}
            Some(Ok(())) => {
                info!(path = %path.display(), "the data check has passed: deleted the damaged files")
            }
            Some(Err(error)) => warn!(path = %path.display(), %error, "cannot delete the damaged files"),
        }
    }

    fn copy_state(&self, kept: &Path) -> io::Result<()> {
        self.clear_damaged()?;
        let mut batch = Batch::default();
        let to = aside::snap_folder(&self.places, ASIDE_REPLACED, kept, &mut batch)?.join(STATE);
        batch.create_folder(&to)?;
        link_all(&self.places.states(), &to, &|name| name.starts_with("db") && name != "db.empty")?;
        batch.sync()
    }

    fn clear_damaged(&self) -> io::Result<()> {
        aside::delete(&self.places, ASIDE_REPLACED, &self.places.member.join(DAMAGED))
    }

    fn list(&self) -> MutexGuard<'_, Vec<Repair>> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_list(places: &Places) -> Vec<Repair> {
    fs::read(places.repair_list())
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs())
}

/// Copies and syncs a file. If that fails, for example at an unreadable sector, this makes a hard link instead.
fn copy_or_link(from: &Path, to: &Path) -> io::Result<()> {
    let copied = durable::copy(from, to);
    copied.or_else(|error| fs::remove_file(to).and_then(|()| fs::hard_link(from, to)).map_err(|_| error))
}

/// Copies the chosen entries of a folder. Table files never change, so they are hard links where possible.
fn link_all(from: &Path, to: &Path, is_chosen: &dyn Fn(&str) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let from = from.join(&name);
        let to = to.join(&name);
        let name = name.to_string_lossy();
        if !is_chosen(&name) || name.ends_with(".sst") && fs::hard_link(&from, &to).is_ok() {
            continue;
        }
        let copied = match from.is_dir() {
            true => fs::create_dir(&to).and_then(|()| link_all(&from, &to, &|_| true)),
            false => copy_or_link(&from, &to),
        };
        // The database may still be open, so RocksDB may have deleted this file since the folder was listed.
        copied.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    durable::sync_folder(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_allows_one_repair_that_the_rules_forbid() {
        let root = tempfile::tempdir().unwrap();
        let places = Places::of(root.path(), &root.path().join("wal"));
        make_dir(&places.member).unwrap();
        let allow = |per_day_max, cause| Repairs::open(places.clone(), per_day_max).allow(cause);
        assert_eq!(allow(0, Cause::Damage), Err(Forbidden::Off));
        assert_eq!(allow(2, Cause::Outvoted), Err(Forbidden::Readable));
        for cause in [Cause::Stuck, Cause::LostLog] {
            assert_eq!(allow(2, cause), Ok(()));
            Repairs::open(places.clone(), 2).record(false, "a bad block");
        }
        assert_eq!(allow(2, Cause::Damage), Err(Forbidden::TooOften(2)));
        Repairs::request(&places).unwrap();
        assert_eq!([allow(0, Cause::Outvoted), allow(2, Cause::Damage)], [Ok(()), Ok(())]);
        Repairs::open(places.clone(), 2).record(false, "a bad block");
        assert_eq!(allow(2, Cause::Damage), Err(Forbidden::TooOften(3)));

        let mut old = read_list(&places);
        old.iter_mut().for_each(|repair| repair.unix_seconds -= DAY_SECONDS);
        write_at(&places.repair_list(), serde_json::to_string(&old).unwrap()).unwrap();
        assert_eq!(allow(2, Cause::Damage), Ok(()));
    }
}
