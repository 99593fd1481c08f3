//! Receives the whole state from a leader.
//!
//! ```text
//!   <dir>/<name>/000012.sst        complete and synced
//!   <dir>/<name>/000013.sst.part   incomplete: continued, or received again after a crash
//! ```
//!
//! The files are used only when all of them are complete, and match the checksums that they got when they were written. Then they replace the state in one step.

use std::collections::{HashSet, VecDeque};
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::threads;
use durable::Syncing;
use observe::metrics::METRICS;
use parking_lot::Mutex;
use proto::peer as pb;
use tokio::time::Instant;
use tonic::Status;

use crate::storage::machine::Verifier;

const PART: &str = "part";
/// A file is synced after this many bytes. A single large sync at its end would delay other writes to the same disk.
const SYNC_BYTES: u64 = 4 << 20;
/// So many syncs may run while further bytes arrive.
const SYNCS_MAX: usize = 8;
/// If no leader continues a transfer for this time, its files are removed: the member got the missing entries in
/// another way.
const ABANDONED: Duration = Duration::from_secs(600);

/// Receives states, one transfer at a time.
pub(crate) struct ReceiveState {
    dir: PathBuf,
    verify: Verifier,
    current: Mutex<Current>,
}

struct Current {
    receiving: Option<Receiving>,
    /// Complete states that are being installed, or wait for it.
    complete: Vec<PathBuf>,
    /// When the directory is emptied, unless a transfer continues before. `None`: it is empty, or a state is being
    /// installed.
    abandoned_at: Option<Instant>,
}

struct Receiving {
    manifest: pb::StateManifest,
    dir: PathBuf,
    /// The number of complete files.
    files: usize,
    /// The number of bytes received of the next file.
    offset: u64,
    open: Option<Arc<fs::File>>,
    /// The running syncs, the oldest first.
    syncs: VecDeque<FileSync>,
}

struct FileSync {
    syncing: Syncing,
    /// The position of the file in the manifest.
    file: usize,
    /// True: the sync covers the whole file, which then gets its name.
    is_last: bool,
}

impl Current {
    fn postpone_removal(&mut self) {
        self.abandoned_at = Some(Instant::now() + ABANDONED);
    }
}

impl ReceiveState {
    /// Stores the files below `dir`, which must be on the file system of the state. An earlier process may have left
    /// files there.
    pub fn new(dir: PathBuf, verify: Verifier) -> Self {
        let mut current = Current { receiving: None, complete: Vec::new(), abandoned_at: None };
        current.postpone_removal();
        Self { dir, verify, current: Mutex::new(current) }
    }

    /// Begins or continues a transfer. Returns how much has been received already.
    ///
    /// # Errors
    /// When the disk fails or has too little space for the rest, or a file name is invalid.
    pub fn offer(&self, manifest: pb::StateManifest) -> Result<pb::StateProgress, Status> {
        let mut current = self.current.lock();
        current.postpone_removal();
        let receiving = match current.receiving.take() {
            Some(receiving) if receiving.manifest == manifest => receiving,
            _ => self.begin(manifest, &current.complete).map_err(failed)?,
        };
        let missing = receiving.missing();
        let free = free_bytes(&receiving.dir).map_err(failed)?;
        if missing > free {
            // An incomplete state would only fill the disk.
            remove(&receiving.dir).map_err(failed)?;
            return Err(Status::resource_exhausted(format!(
                "the state does not fit on the disk of {}: {missing} more bytes are needed, {free} are free",
                self.dir.display()
            )));
        }
        Ok(current.receiving.insert(receiving).progress())
    }

    fn begin(&self, manifest: pb::StateManifest, complete: &[PathBuf]) -> io::Result<Receiving> {
        let plain = |name: &str| !name.is_empty() && !name.starts_with('.') && !name.contains('/');
        // Such a file could take the place of another file that is incomplete.
        let is_part = |name: &str| Path::new(name).extension().is_some_and(|extension| extension == PART);
        let mut names = HashSet::new();
        if !plain(&manifest.name)
            || !manifest
                .files
                .iter()
                .all(|file| plain(&file.name) && !is_part(&file.name) && names.insert(&file.name))
        {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid file name"));
        }
        let dir = self.dir.join(&manifest.name);
        // The files of other transfers are removed. Complete states stay: a new leader may send its state while the one
        // from the previous leader waits to be installed.
        match fs::read_dir(&self.dir) {
            Ok(entries) => {
                for entry in entries {
                    let path = entry?.path();
                    if path != dir && !complete.contains(&path) {
                        fs::remove_dir_all(path)?;
                    }
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        fs::create_dir_all(&dir)?;
        let there = |file: &pb::StateFile| {
            fs::metadata(dir.join(&file.name)).is_ok_and(|found| found.len() == file.size)
        };
        let files = manifest.files.iter().take_while(|file| there(file)).count();
        Ok(Receiving { manifest, dir, files, offset: 0, open: None, syncs: VecDeque::new() })
    }

    /// Writes the next bytes of a file.
    ///
    /// # Errors
    /// When these are not the next bytes, when they are damaged, or when the disk fails.
    pub fn chunk(&self, chunk: &pb::StateChunk) -> Result<(), Status> {
        let mut current = self.current.lock();
        current.postpone_removal();
        match &mut current.receiving {
            Some(receiving) if receiving.manifest.name == chunk.name => receiving.take(chunk),
            _ => Err(Status::aborted("another transfer has begun")),
        }
    }

    /// How much of the state has been received.
    pub fn progress(&self) -> pb::StateProgress {
        self.current.lock().receiving.as_ref().map(Receiving::progress).unwrap_or_default()
    }

    /// Ends a transfer whose files are complete. Returns their directory, which stays unchanged until
    /// [`ReceiveState::installed`].
    ///
    /// # Errors
    /// When a file is missing, or the disk fails.
    pub fn finish(&self, name: &str) -> Result<PathBuf, Status> {
        let mut current = self.current.lock();
        let mut receiving = match current.receiving.take() {
            Some(receiving) if receiving.manifest.name == name => receiving,
            other => {
                current.receiving = other;
                return Err(Status::aborted("no such transfer"));
            }
        };
        if receiving.files < receiving.manifest.files.len() {
            let missing = receiving.manifest.files[receiving.files].name.clone();
            current.receiving = Some(receiving);
            return Err(Status::aborted(format!("file {missing} is not complete")));
        }
        // The state syncs the folder when it takes the files.
        receiving.await_syncs(0).map_err(failed)?;
        current.abandoned_at = None;
        current.complete.push(receiving.dir.clone());
        Ok(receiving.dir)
    }

    /// Returns the directory of a complete state, unless its files are damaged.
    ///
    /// # Errors
    /// When they are. They are then removed.
    pub fn verified(&self, dir: PathBuf) -> Result<PathBuf, Status> {
        let Err(fault) = (self.verify)(&dir) else { return Ok(dir) };
        tracing::warn!(%fault, "refused a damaged state: the sender's disk or this member's has a fault");
        self.installed(&dir);
        Err(Status::data_loss(format!("the received state is damaged: {fault}")))
    }

    /// Removes the files of a complete state that was installed, or was not newer than this member's own.
    pub fn installed(&self, dir: &Path) {
        let mut current = self.current.lock();
        current.complete.retain(|complete| complete != dir);
        // The same transfer may have begun again.
        if current.receiving.as_ref().is_none_or(|receiving| receiving.dir != dir)
            && let Err(error) = remove(dir)
        {
            tracing::warn!(dir = %dir.display(), %error, "cannot remove a state that was not needed");
        }
    }

    /// Removes the files of a transfer that no leader continues.
    pub fn prune(self: &Arc<Self>) {
        let now = Instant::now();
        let abandoned = move |current: &Current| {
            current.complete.is_empty() && current.abandoned_at.is_some_and(|at| at <= now)
        };
        // If the lock is taken, bytes are being written, so the transfer continues.
        if !self.current.try_lock().is_some_and(|current| abandoned(&current)) {
            return;
        }
        let this = Arc::clone(self);
        threads::spawn_or_run("received-state", move || {
            let mut current = this.current.lock();
            if abandoned(&current) {
                this.remove_all(&mut current);
            }
        });
    }

    /// Removes the files of all transfers.
    pub fn clear(&self) {
        self.remove_all(&mut self.current.lock());
    }

    fn remove_all(&self, current: &mut Current) {
        *current = Current { receiving: None, complete: Vec::new(), abandoned_at: None };
        if let Err(error) = remove(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove a state that is not needed");
        }
    }
}

impl Receiving {
    fn progress(&self) -> pb::StateProgress {
        pb::StateProgress { files: self.files as u64, bytes: self.offset, verifies: false }
    }

    fn missing(&self) -> u64 {
        let sizes = self.manifest.files.iter().skip(self.files).map(|file| file.size);
        sizes.fold(0, u64::saturating_add).saturating_sub(self.offset)
    }

    fn take(&mut self, chunk: &pb::StateChunk) -> Result<(), Status> {
        let expected = (self.files as u64, self.offset);
        if (chunk.file, chunk.offset) != expected {
            return Err(Status::aborted(format!(
                "{expected:?} comes next, not {:?}",
                (chunk.file, chunk.offset)
            )));
        }
        let Some(file) = self.manifest.files.get(self.files).cloned() else {
            return Err(Status::aborted("there is no such file"));
        };
        if crc32c::crc32c(&chunk.data) != chunk.crc || self.offset + chunk.data.len() as u64 > file.size {
            return Err(Status::data_loss(format!("damaged bytes of {} at {}", file.name, self.offset)));
        }
        self.write(&file, &chunk.data).map_err(failed)
    }

    fn write(&mut self, file: &pb::StateFile, data: &[u8]) -> io::Result<()> {
        let part = self.part(self.files);
        let open = match &mut self.open {
            Some(open) => open,
            None => self.open.insert(Arc::new(fs::File::create(part)?)),
        };
        // A failed write may have written some of the bytes. So the next write has the same position.
        open.write_all_at(data, self.offset)?;
        let before = self.offset;
        self.offset += data.len() as u64;
        let is_last = self.offset == file.size;
        if is_last || self.offset / SYNC_BYTES > before / SYNC_BYTES {
            self.syncs.push_back(FileSync { syncing: Syncing::begin(open), file: self.files, is_last });
        }
        if is_last {
            self.continue_with(self.files + 1);
        }
        self.await_syncs(SYNCS_MAX)
    }

    /// Waits until only `left` syncs run. After a failed sync, the content on disk is unknown, so the transfer goes back to
    /// that file.
    fn await_syncs(&mut self, left: usize) -> io::Result<()> {
        while self.syncs.len() > left
            && let Some(sync) = self.syncs.pop_front()
        {
            let file = sync.file;
            if let Err(error) = self.complete(sync) {
                // The later files are written again too.
                self.syncs.drain(..).for_each(|later| drop(later.syncing.wait()));
                self.continue_with(file);
                return Err(error);
            }
        }
        Ok(())
    }

    fn complete(&self, FileSync { syncing, file, is_last }: FileSync) -> io::Result<()> {
        let took = syncing.wait()?;
        if is_last {
            METRICS.storage.snap_db_fsync_seconds.observe(took.as_secs_f64());
            fs::rename(self.part(file), self.dir.join(&self.manifest.files[file].name))?;
        }
        Ok(())
    }

    fn continue_with(&mut self, file: usize) {
        self.files = file;
        self.offset = 0;
        self.open = None;
    }

    fn part(&self, file: usize) -> PathBuf {
        self.dir.join(format!("{}.{PART}", self.manifest.files[file].name))
    }
}

/// Removes a directory with its content, if it exists.
fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn free_bytes(dir: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn failed(error: io::Error) -> Status {
    Status::internal(format!("receiving a state: {error}"))
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, Write};

    use bytes::Bytes;

    use super::*;

    fn manifest(files: &[(&str, &str)]) -> pb::StateManifest {
        let files = files
            .iter()
            .map(|(name, content)| pb::StateFile { name: (*name).to_owned(), size: content.len() as u64 });
        pb::StateManifest { name: "one".to_owned(), files: files.collect() }
    }

    fn chunk(file: u64, offset: u64, data: &'static str) -> pb::StateChunk {
        let data = Bytes::from_static(data.as_bytes());
        pb::StateChunk { name: "one".to_owned(), file, offset, crc: crc32c::crc32c(&data), data }
    }

    fn await_syncs(receive: &ReceiveState) -> io::Result<()> {
        receive.current.lock().receiving.as_mut().expect("begun").await_syncs(0)
    }

    #[test]
    fn a_transfer_continues_where_it_stopped() {
        let dir = tempfile::tempdir().expect("a folder");
        let manifest = manifest(&[("a", "12345"), ("b", ""), ("c", "678")]);
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        assert_eq!(receive.offer(manifest.clone()).expect("new"), pb::StateProgress::default());
        receive.chunk(&chunk(0, 0, "123")).expect("next");
        let again = receive.offer(manifest.clone()).expect("the same");
        assert_eq!((again.files, again.bytes), (0, 3));
        receive.chunk(&chunk(0, 0, "123")).expect_err("was there");
        receive.chunk(&chunk(0, 3, "456")).expect_err("too long");
        let damaged = pb::StateChunk { crc: 1, ..chunk(0, 3, "45") };
        receive.chunk(&damaged).expect_err("damaged");
        receive.chunk(&chunk(0, 3, "45")).expect("next");
        receive.finish("one").expect_err("not complete");
        receive.chunk(&chunk(1, 0, "")).expect("an empty file");
        receive.chunk(&chunk(2, 0, "6")).expect("next");

        // A new process continues after the files that are known to be on disk.
        await_syncs(&receive).expect("synced");
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        let progress = receive.offer(manifest).expect("the same");
        assert_eq!((progress.files, progress.bytes), (2, 0));
        receive.chunk(&chunk(2, 0, "678")).expect("next");
        let files = receive.finish("one").expect("complete");
        assert_eq!(fs::read(files.join("a")).expect("there"), b"12345");
        assert_eq!(fs::read(files.join("c")).expect("there"), b"678");
    }

    #[test]
    fn names_cannot_leave_the_folder() {
        let dir = tempfile::tempdir().expect("a folder");
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        receive.offer(manifest(&[("../a", "")])).expect_err("not a name");
        receive.offer(manifest(&[("..", "")])).expect_err("not a name");
    }

    /// On a disk that was full for a moment, half of a chunk was written. The chunk was sent again and written after
    /// that half, and the damaged state ended the member.
    #[test]
    fn a_half_written_chunk_is_repeated_at_the_same_position() {
        let dir = tempfile::tempdir().expect("a folder");
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        receive.offer(manifest(&[("a", "12345678")])).expect("new");
        receive.chunk(&chunk(0, 0, "123")).expect("next");
        {
            let mut current = receive.current.lock();
            let open = current.receiving.as_mut().and_then(|receiving| receiving.open.as_mut());
            let mut open = &**open.expect("begun");
            open.seek(io::SeekFrom::Start(3)).expect("a file");
            open.write_all(b"45").expect("there is space for half of it");
        }
        receive.chunk(&chunk(0, 3, "4567")).expect("next");
        receive.chunk(&chunk(0, 7, "8")).expect("next");
        let files = receive.finish("one").expect("complete");
        assert_eq!(fs::read(files.join("a")).expect("there"), b"12345678");
    }

    #[test]
    fn a_file_that_could_not_be_completed_is_received_again() {
        let dir = tempfile::tempdir().expect("a folder");
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        receive.offer(manifest(&[("a", "123")])).expect("new");
        receive.chunk(&chunk(0, 0, "12")).expect("next");
        let in_the_way = dir.path().join("receive/one/a");
        fs::create_dir(&in_the_way).expect("a folder with the name of the file");
        receive.chunk(&chunk(0, 2, "3")).expect("next");
        await_syncs(&receive).expect_err("cannot take its name");
        assert_eq!(receive.progress(), pb::StateProgress::default());
        fs::remove_dir(&in_the_way).expect("removed");
        receive.chunk(&chunk(0, 0, "123")).expect("from its beginning");
        let files = receive.finish("one").expect("complete");
        assert_eq!(fs::read(files.join("a")).expect("there"), b"123");
    }

    #[test]
    fn a_state_that_does_not_fit_is_refused_before_the_transfer() {
        let dir = tempfile::tempdir().expect("a folder");
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        let mut manifest = manifest(&[("a", "123"), ("b", "")]);
        manifest.files[1].size = 1 << 60;
        let refused = receive.offer(manifest).expect_err("no disk is that large");
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert!(refused.message().contains("does not fit"), "{}", refused.message());
        assert_eq!(fs::read_dir(dir.path().join("receive")).expect("there").count(), 0);
    }

    /// A new leader's offer removed files that waited to be installed, and the member ended.
    #[test]
    fn a_complete_state_stays_until_it_is_installed() {
        let dir = tempfile::tempdir().expect("a folder");
        let receive = ReceiveState::new(dir.path().join("receive"), |_| Ok(()));
        receive.offer(manifest(&[("a", "123")])).expect("new");
        receive.chunk(&chunk(0, 0, "123")).expect("next");
        let files = receive.finish("one").expect("complete");
        for name in ["two", "three"] {
            let other = pb::StateManifest { name: name.to_owned(), ..manifest(&[("a", "1")]) };
            receive.offer(other).expect("of another leader");
            let chunk = pb::StateChunk { name: name.to_owned(), ..chunk(0, 0, "1") };
            receive.chunk(&chunk).expect("next");
            receive.finish(name).expect("complete");
        }
        assert_eq!(fs::read(files.join("a")).expect("there"), b"123");
        receive.installed(&files);
        assert!(!files.exists());
    }

    #[tokio::test(start_paused = true)]
    async fn files_of_an_abandoned_transfer_are_removed() {
        let dir = tempfile::tempdir().expect("a folder");
        let folder = dir.path().join("receive");
        let receive = Arc::new(ReceiveState::new(folder.clone(), |_| Ok(())));
        receive.offer(manifest(&[("a", "123")])).expect("new");
        tokio::time::advance(ABANDONED / 2).await;
        receive.chunk(&chunk(0, 0, "12")).expect("next");
        tokio::time::advance(ABANDONED / 2).await;
        receive.prune();
        receive.chunk(&chunk(0, 2, "3")).expect("still there");
        tokio::time::advance(ABANDONED).await;
        receive.prune();
        while folder.exists() {
            std::thread::yield_now();
        }
        receive.finish("one").expect_err("gone");
    }
}
