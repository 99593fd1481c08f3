//! A temporary state to which the entries of the archive are applied.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use objects::Store;
use snapshot::bbolt::Database;
use state::snapshot::ImportError;
use state::{Block, Fault, HashKv, Options, Reader, State, View};

use crate::error::BaseError;
use crate::restore::{Phase, Progress};
use crate::{Base, Error, Moment, Part, Replayed};

/// The number of entries that are applied at once. This limits the memory for their results.
const GROUP_ENTRIES_MAX: u64 = 4096;
/// No further entry is applied at once when the results have this many bytes.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// How long to wait for the end of a compaction. It deletes more than 100,000 records in a second.
const COMPACTION_MAX: Duration = Duration::from_secs(3600);

/// Is called with the changes of applied entries, and with the time by which the cluster had made them.
pub(crate) type Observer<'a> = &'a mut dyn FnMut(&[Block], u64);

/// The state.
pub(crate) struct Replay {
    state: State,
    reader: Reader,
    dir: PathBuf,
    /// The replay ends at this revision.
    revision: i64,
    /// The last known time, and the revision then.
    time: u64,
    timed_revision: i64,
}

impl Replay {
    /// Downloads a state and opens it. Removes what a failed call has left in `dir`.
    pub(crate) async fn begin(
        store: &Store,
        base: Base,
        dir: &Path,
        revision: i64,
        progress: Progress<'_>,
    ) -> Result<Self, Error> {
        let name = base.to_string();
        let copy = dir.join("base.db");
        let dir = dir.join("state");
        if dir.exists() {
            remove(fs::remove_dir_all(&dir), &dir)?;
        }
        let file = fetch(store, &name, &copy, progress).await?;
        let failed = |error| match error {
            BaseError::Import(ImportError::Fault(fault)) => Error::Fault(fault),
            error => Error::Base { url: store.url_of(&name), error },
        };
        let (state, reader) = import(&file, &dir).map_err(failed)?;
        if file == copy {
            remove(fs::remove_file(&copy), &copy)?;
        }
        Ok(Self { state, reader, dir, revision, time: base.at.time, timed_revision: base.at.revision })
    }

    pub(crate) fn applied(&self) -> u64 {
        self.state.applied().index.get()
    }

    pub(crate) fn revision(&self) -> i64 {
        self.reader.view().revision()
    }

    pub(crate) fn view(&self) -> View {
        self.reader.view()
    }

    /// Lets the replay end at this revision.
    pub(crate) fn end_at(&mut self, revision: i64) {
        self.revision = revision;
    }

    /// Returns true if the state has this entry, or the revision at which the replay ends.
    pub(crate) fn has_reached(&self, index: u64) -> bool {
        self.applied() >= index || self.revision() >= self.revision
    }

    pub(crate) fn hash_kv(&self) -> Result<HashKv, Error> {
        hash_kv(&self.reader)
    }

    /// Applies the entries that the state lacks, until it [has reached](Self::has_reached) the entry `until`.
    pub(crate) fn apply(&mut self, part: Part, until: u64, observe: Observer<'_>) -> Result<(), Error> {
        let applied = self.applied();
        let last = part.last();
        let mut entries = part.entries.into_iter().skip_while(|entry| entry.log_id.index.get() <= applied);
        // Of two moments with one index, the first has the time of the entry.
        let moments = part.moments.chunk_by(|a, b| a.index == b.index).map(|same| &same[0]);
        let moments = moments.filter(|moment| moment.index > applied && moment.index <= last);
        let ends = moments.map(|moment| (moment.index, Some(moment))).chain([(last, None)]);
        for (end, moment) in ends {
            while self.applied() < end && !self.has_reached(until) {
                let left = end.min(until) - self.applied();
                // An entry raises the revision by at most 1. So this stops at the first state with the revision.
                let to_revision = self.revision.abs_diff(self.reader.view().revision());
                let count = left.min(to_revision).min(GROUP_ENTRIES_MAX);
                let applied = self.state.apply_some(
                    &mut entries.by_ref().take(count as usize),
                    REPLY_BYTES_MAX,
                    &|_| false,
                )?;
                observe(&applied.blocks, moment.map_or(self.time, |moment| moment.time));
            }
            let index = self.applied();
            let found = self.reader.view().revision();
            if let Some(Moment { revision: expected, time, .. }) =
                moment.filter(|moment| moment.index == index)
            {
                if *expected != found {
                    return Err(Error::Differs { index, expected: *expected, found });
                }
                self.time = *time;
                self.timed_revision = found;
            }
        }
        Ok(())
    }

    /// Returns false if the last known time is that of an earlier revision.
    pub(crate) fn is_timed(&self) -> bool {
        self.timed_revision == self.revision()
    }

    /// Ends the changes of the state.
    pub(crate) fn end(self) -> (Moment, Replayed) {
        let Self { state, reader, dir, time, .. } = self;
        // Each member of the new cluster may restore by itself, and all must get the same records.
        reader.wait_compacted(reader.view().compacted(), COMPACTION_MAX);
        let at = Moment { index: state.applied().index.get(), revision: reader.view().revision(), time };
        (at, Replayed { reader, dir })
    }
}

/// etcd's HashKV of the current revision, after the end of a running compaction.
pub(crate) fn hash_kv(reader: &Reader) -> Result<HashKv, Error> {
    reader.wait_compacted(reader.view().compacted(), COMPACTION_MAX);
    let refused = |refusal: state::Refusal| Fault::Corrupt { what: "hash", detail: refusal.to_string() };
    Ok(reader.hash_kv(0)?.map_err(refused)?)
}

/// Builds the state in `dir`, and checks the file's digest meanwhile.
fn import(file: &Path, dir: &Path) -> Result<(State, Reader), BaseError> {
    let options = Options { compaction_sleep: Duration::ZERO, ..Options::new(dir) };
    std::thread::scope(|threads| {
        let digest = threads.spawn(|| snapshot::file::verify(file, &mut |_, _| {}));
        let imported =
            Database::open(file).map(|image| state::snapshot::continue_from(options.clone(), &image));
        digest.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        // Opening continues a compaction, which must not meet damaged rows.
        imported?.and_then(|_| Ok(State::open(options)?)).map_err(BaseError::Import)
    })
}

/// Returns a file with the content of an object: the store's own, or else a download at `path`.
async fn fetch(store: &Store, name: &str, path: &Path, progress: Progress<'_>) -> Result<PathBuf, Error> {
    let (len, mut content) = store.get(name).await?;
    let mut done = 0;
    if let Some(file) = store.plain_file(name) {
        return Ok(file);
    }
    let failed = |error| Error::File { path: path.to_owned(), error };
    let mut file = File::create(path).map_err(failed)?;
    while let Some(piece) = content.next().await {
        let piece = piece?;
        file.write_all(&piece).map_err(failed)?;
        done += piece.len() as u64;
        progress(Phase::Download, done, len);
    }
    Ok(path.to_owned())
}

fn remove(result: std::io::Result<()>, path: &Path) -> Result<(), Error> {
    result.map_err(|error| Error::File { path: path.to_owned(), error })
}
