//! Makes a snapshot file of the state that the cluster had at a revision or time.
//!
//! ```text
//!   newest state before it ─► temporary state ─► log entries, one after the other ─► snapshot file
//! ```
//!
//! The revisions in the archive are compared with those of the temporary state. So a difference is noticed.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use objects::Store;
use snapshot::bbolt::Database;
use state::{Options, Reader, State};

use crate::catalog::{self, Listed};
use crate::error::BaseError;
use crate::part::Damage;
use crate::{Base, Branch, Error, Log, Moment, Part, clocks, save};

/// The number of entries that are applied at once. This limits the memory for their results.
const GROUP_ENTRIES_MAX: u64 = 4096;
/// No further entry is applied at once when the results have this many bytes.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// How long to wait for the end of a compaction. It deletes more than 100,000 records in a second.
const COMPACTION_MAX: Duration = Duration::from_secs(3600);

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The newest state in the archive. If entries are missing after the newest whole state: the last state before the
    /// gap.
    Newest,
    /// A state with this revision: the first one, or the one that was archived as a whole.
    Revision(i64),
    /// The last state before this time, in milliseconds since 1970. The archive knows the state after each second.
    Time(u64),
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The snapshot file.
    pub file: PathBuf,
    /// The branch.
    pub branch: Branch,
    /// The last applied entry, the revision, and the last known time before it.
    pub at: Moment,
    /// True: the archive has no entries between this state and the requested time, or entries are missing after this
    /// state. So the cluster may have had later states.
    pub may_be_older: bool,
}

/// Writes the state at `target` to a snapshot file in `dir`, which must be empty. The directory needs disk space for
/// three copies of the state. `branch` selects a branch; by default, the newest one that begins before the target.
/// `progress` is called with the number of log entries that were applied and that will be applied at most.
///
/// The call blocks its thread while it applies entries. So it is for tools, not for members.
///
/// # Errors
/// If the archive does not contain the state, an object is damaged, the store does not answer, or the disk is full.
pub async fn snapshot(
    store: &Store,
    branch: Option<Branch>,
    target: Target,
    dir: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Restored, Error> {
    let bases = catalog::all_bases(store).await?;
    let (history, chosen) = choose(store, &bases, branch, target).await?;
    let base = history[chosen].name;
    // All entries are listed: while a state is written, they still refer to an earlier one, which may be removed by now.
    let mut listed = catalog::logs(store, base.branch).await?;
    listed.sort_by_key(|log| (log.name.end.index, log.name.first));
    if let Target::Time(time) = target {
        clocks::check_time(store, history, &listed, time).await?;
    }
    // Only the entries between this state and the next one may be needed.
    let next = history.get(chosen + 1).map_or(u64::MAX, |next| next.name.at.index);
    let logs = listed.into_iter().map(|log| log.name);
    let logs: Vec<Log> = logs.filter(|log| log.end.index > base.at.index && log.first <= next).collect();
    let newest = logs.iter().map(|log| log.end.index).max().unwrap_or(0);
    let last = match target {
        Target::Newest => catalog::end_without_gap(base.at, logs.clone()).index,
        Target::Revision(_) => u64::MAX,
        Target::Time(time) => last_entry_before(store, &logs, time).await?,
    };
    let revision = if let Target::Revision(revision) = target { revision } else { i64::MAX };
    let mut replay = Replay::begin(store, base, dir, revision, last).await?;
    let of = newest.min(last).saturating_sub(base.at.index);
    while !replay.is_done() {
        let applied = replay.state.applied().index;
        progress(applied - base.at.index, of);
        let next = logs.iter().filter(|log| log.first <= applied + 1 && log.end.index > applied);
        match next.max_by_key(|log| log.end.index) {
            Some(log) => replay.apply(read(store, log).await?)?,
            None => match logs.iter().map(|log| log.first).filter(|first| *first > applied + 1).min() {
                Some(first) => return Err(Error::Gap { from: applied + 1, to: first - 1 }),
                None => return Err(Error::TooLate { revision: replay.reader.view().revision() }),
            },
        }
    }
    progress(of, of);
    let file = dir.join("snapshot.db");
    let at = replay.end(&file)?;
    let may_be_older = match target {
        Target::Newest => last < newest,
        Target::Revision(_) => false,
        Target::Time(time) => {
            let goes_on = logs.iter().any(|log| log.first <= at.index + 1 && log.end.index > at.index);
            let is_current =
                |base: &Listed<Base>| base.name.at.time > time && base.name.at.revision == at.revision;
            !goes_on && !history.iter().any(is_current)
        }
    };
    Ok(Restored { file, branch: base.branch, at, may_be_older })
}

/// Returns the states of the chosen branch, and the position of the newest state before the target.
async fn choose<'a>(
    store: &Store,
    bases: &'a [Listed<Base>],
    branch: Option<Branch>,
    target: Target,
) -> Result<(&'a [Listed<Base>], usize), Error> {
    let mut branches: Vec<&[Listed<Base>]> = bases.chunk_by(|a, b| a.name.branch == b.name.branch).collect();
    branches.retain(|bases| branch.is_none_or(|branch| bases[0].name.branch == branch));
    branches.sort_by_key(|bases| clocks::start_of(bases));
    let Some(first) = branches.first().map(|bases| bases[0].name) else {
        return Err(match branch {
            Some(branch) if !bases.is_empty() => Error::NoBranch { branch },
            _ => Error::NoArchive { url: store.url().to_owned() },
        });
    };
    if branches.iter().any(|bases| bases[0].name.branch.cluster_id != first.branch.cluster_id) {
        return Err(Error::SeveralClusters {
            branches: branches.iter().map(|bases| bases[0].name.branch).collect(),
        });
    }
    let before = |bases: &[Listed<Base>]| match target {
        Target::Newest => bases.len().checked_sub(1),
        Target::Time(time) => bases.iter().rposition(|base| base.name.at.time <= time),
        Target::Revision(revision) => bases.iter().rposition(|base| base.name.at.revision <= revision),
    };
    let found = branches.iter().enumerate().rev().find_map(|(at, bases)| Some((at, before(bases)?)));
    let Moment { revision, time, .. } = first.at;
    let (at, base) = found.ok_or(Error::TooEarly { revision, time })?;
    clocks::check_earlier_branches(store, &branches[..at], branches[at]).await?;
    Ok((branches[at], base))
}

/// The last entry that was applied before a time; 0 if all are later. `logs` must be ordered by their last entries.
///
/// The clocks of two leaders may differ a little. So the last known time before `time` counts, in the order of the log, and not the
/// first one after it.
async fn last_entry_before(store: &Store, logs: &[Log], time: u64) -> Result<u64, Error> {
    let until = logs.iter().rposition(|log| log.end.time <= time).map_or(0, |at| at + 1);
    // The object after them may begin before that time.
    for log in logs.iter().take(until + 1).rev() {
        let part = read(store, log).await?;
        if let Some(moment) = part.moments.iter().rfind(|moment| moment.time <= time) {
            return Ok(moment.index);
        }
    }
    Ok(0)
}

/// Reads an object with log entries.
///
/// # Errors
/// If the object is damaged, or the store does not answer.
pub async fn read(store: &Store, log: &Log) -> Result<Part, Error> {
    let name = log.to_string();
    let content = store.read(&name).await?;
    let part = Part::decode(&content).and_then(|part| {
        let named = (part.branch, part.first(), part.last()) == (log.branch, log.first, log.end.index);
        if named { Ok(part) } else { Err(Damage::Name) }
    });
    part.map_err(|damage| Error::Damaged { url: store.url_of(&name), damage })
}

/// A temporary state to which entries are applied.
struct Replay {
    state: State,
    reader: Reader,
    dir: PathBuf,
    /// The replay ends at this revision …
    revision: i64,
    /// … or after this entry.
    last: u64,
    /// The last known time.
    time: u64,
}

impl Replay {
    /// Downloads a state and opens it.
    async fn begin(store: &Store, base: Base, dir: &Path, revision: i64, last: u64) -> Result<Self, Error> {
        let (name, file) = (base.to_string(), dir.join("base.db"));
        download(store, &name, &file).await?;
        let failed = |error| Error::Base { url: store.url_of(&name), error };
        snapshot::file::verify(&file, &mut |_, _| {}).map_err(|error| failed(error.into()))?;
        let image = Database::open(&file).map_err(|error| failed(error.into()))?;
        let dir = dir.join("state");
        let mut options = Options::new(&dir);
        options.compaction_sleep = Duration::ZERO;
        let opened = state::snapshot::continue_from(options, &image);
        let (state, reader) = opened.map_err(|error| failed(BaseError::Import(error)))?;
        drop(image);
        remove(fs::remove_file(&file), &file)?;
        Ok(Self { state, reader, dir, revision, last, time: base.at.time })
    }

    fn is_done(&self) -> bool {
        self.state.applied().index >= self.last || self.reader.view().revision() >= self.revision
    }

    /// Applies the entries that the state lacks, until the replay is done.
    fn apply(&mut self, part: Part) -> Result<(), Error> {
        let (applied, last) = (self.state.applied().index, part.last());
        let mut entries = part.entries.into_iter().skip_while(|entry| entry.log_id.index <= applied);
        let moments = part.moments.iter().filter(|moment| moment.index > applied && moment.index <= last);
        let ends = moments.map(|moment| (moment.index, Some(moment))).chain([(last, None)]);
        for (end, moment) in ends {
            while self.state.applied().index < end && !self.is_done() {
                let left = end.min(self.last) - self.state.applied().index;
                // An entry raises the revision by at most 1. So this stops at the first state with the revision.
                let to_revision = self.revision.abs_diff(self.reader.view().revision());
                let count = left.min(to_revision).min(GROUP_ENTRIES_MAX);
                self.state.apply_some(&mut entries.by_ref().take(count as usize), REPLY_BYTES_MAX)?;
            }
            let (index, found) = (self.state.applied().index, self.reader.view().revision());
            if let Some(Moment { revision: expected, time, .. }) =
                moment.filter(|moment| moment.index == index)
            {
                if *expected != found {
                    return Err(Error::Differs { index, expected: *expected, found });
                }
                self.time = *time;
            }
        }
        Ok(())
    }

    /// Writes the state to a snapshot file, and removes the state.
    fn end(self, file: &Path) -> Result<Moment, Error> {
        let Self { state, reader, dir, time, .. } = self;
        // Each member of the new cluster may restore by itself, and all must get the same records.
        reader.wait_compacted(reader.view().compacted(), COMPACTION_MAX);
        save::file(&reader, file)?;
        let at = Moment { index: state.applied().index, revision: reader.view().revision(), time };
        drop((state, reader));
        remove(fs::remove_dir_all(&dir), &dir)?;
        Ok(at)
    }
}

async fn download(store: &Store, name: &str, path: &Path) -> Result<(), Error> {
    let failed = |error| Error::File { path: path.to_owned(), error };
    let mut file = File::create_new(path).map_err(failed)?;
    let (_, mut content) = store.get(name).await?;
    while let Some(piece) = content.next().await {
        file.write_all(&piece?).map_err(failed)?;
    }
    Ok(())
}

fn remove(result: std::io::Result<()>, path: &Path) -> Result<(), Error> {
    result.map_err(|error| Error::File { path: path.to_owned(), error })
}
