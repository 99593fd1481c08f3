//! Keeps a copy of the state at the path of etcd's database (`docs/internals/decisions/0013-place-of-the-database.md`).
//!
//! ```text
//!   each second    append ─► is the file missing, unfit or wasteful? ─► write a new one, and go on appending to the old one ─► rename
//!   a defrag       the same at once, and always a new file; the request waits for it only if the old one is wasteful
//!   an obstacle    the disk is short: give the file up at once          any other: after a minute, or at a stop
//! ```
//!
//! Invariants
//!  1. No write waits for this thread, and no start reads its data from the file.
//!  2. A fenced member begins no new file, so damaged data does not replace a good one.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use datadir::{Cause, DatabaseFile};
use diagnosis::GUIDES;
use node::insight::INSIGHT;
use node::{CopyRequest, Node};
use observe::metrics::METRICS;
use state::snapshot::{Copy, ExportError, Resumed};
use tokio::sync::oneshot;
use tracing::{info, warn};

const INTERVAL: Duration = Duration::from_secs(1);
/// A file that lacks older changes is given up.
const AGE_MAX: Duration = Duration::from_secs(60);
/// The pause after a new file has failed.
const RETRY: Duration = Duration::from_secs(20);
/// A stop waits so long for a new file, if there is no other one.
const STOP_MAX: Duration = Duration::from_secs(3);
/// The file leaves this space for the log, and the size of the state for a merge or a transfer.
const SPARE_BYTES: u64 = 192 << 20;

/// The running thread.
#[derive(Debug)]
pub struct Running {
    /// The thread ends when this sender is dropped.
    requests: Arc<mpsc::Sender<CopyRequest>>,
    ended: oneshot::Receiver<()>,
}

impl Running {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the system has no more threads.
    pub fn start(node: Node, file: DatabaseFile) -> std::io::Result<Self> {
        // Only one defragmentation runs at a time, so the channel has at most one request.
        let (requests, queue) = mpsc::channel();
        let requests = Arc::new(requests);
        node.send_copy_requests_to(Arc::downgrade(&requests));
        let (end, ended) = oneshot::channel();
        let keeper = Keeper {
            node,
            file,
            queue,
            next_request: None,
            is_requested: false,
            stop_began: None,
            is_allowed: false,
            may_resume: true,
            copy: None,
            current_at: Instant::now(),
            failure: None,
            is_given_up: false,
        };
        std::thread::Builder::new().name("database-file".into()).spawn(move || {
            keeper.run();
            end.send(()).ok();
        })?;
        Ok(Self { requests, ended })
    }

    /// Adds the last changes to the file, and ends the thread. The state must apply no more entries.
    pub async fn finish(self) {
        drop(self.requests);
        // An error is a panic, which ends the process.
        self.ended.await.ok();
    }
}

/// The reason why the file is not up to date.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("its disk lacks at least {} for it; enlarge the disk, or move other files off it", diagnosis::text::size(*.0 as i64))]
    NoRoom(u64),
    #[error(
        "the member's data is damaged, or differs from the others'; the file comes back after a repair or a restore"
    )]
    Fenced,
    #[error("a new file is not whole yet")]
    Unfinished,
    #[error("{0}")]
    Failed(String),
}

struct Keeper {
    node: Node,
    file: DatabaseFile,
    /// Its sender is dropped at a stop.
    queue: mpsc::Receiver<CopyRequest>,
    /// A request for the next round.
    next_request: Option<CopyRequest>,
    /// True from the round of a request until there is a new file.
    is_requested: bool,
    stop_began: Option<Instant>,
    /// True once the directory has the format for the file.
    is_allowed: bool,
    /// True until the file of the last process was judged.
    may_resume: bool,
    /// `None`: the path has no file that this thread can continue.
    copy: Option<Copy>,
    /// When the file last had all changes.
    current_at: Instant,
    /// The last failure of a new file, and its time.
    failure: Option<(Obstacle, Instant)>,
    is_given_up: bool,
}

impl Keeper {
    fn run(mut self) {
        loop {
            let is_last = self.is_stopping();
            let request = self.next_request.take();
            if self.is_due() {
                let updated = self.update(request);
                self.judge(updated, is_last);
            } else {
                drop(request);
            }
            if is_last {
                break;
            }
            // The first file follows the start soon.
            let pause = if self.is_allowed { INTERVAL } else { INTERVAL / 4 };
            if self.next_request.is_none() {
                self.next_request = self.queue.recv_timeout(pause).ok();
            }
        }
        if let Some(Err(error)) = self.copy.as_mut().map(Copy::sync) {
            warn!(%error, "cannot sync the copy of the data in etcd's format");
        }
    }

    fn is_stopping(&mut self) -> bool {
        match self.queue.try_recv() {
            Ok(request) => self.next_request = Some(request),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                self.stop_began.get_or_insert_with(Instant::now);
            }
        }
        self.stop_began.is_some()
    }

    /// Returns false until the member has a history and a state in it, and all members know the format.
    fn is_due(&mut self) -> bool {
        if !self.is_allowed {
            let has_state =
                self.node.reader().first_history().is_some() || self.node.raft().fence().is_stuck();
            self.is_allowed = has_state && self.file.format().has_format_7();
            self.current_at = Instant::now();
        }
        self.is_allowed
    }

    fn update(&mut self, request: Option<CopyRequest>) -> Result<(), Obstacle> {
        self.is_requested |= request.is_some();
        let cause = self.node.raft().fence().finding().map(|finding| finding.cause);
        // Mere damage fails a read, and gives no wrong value.
        if cause > Some(Cause::Damage) {
            return Err(Obstacle::Fenced);
        }
        self.check_room(0)?;
        if self.may_resume {
            match Copy::resume(self.node.reader(), &self.file.path(), self.owner()).map_err(failed)? {
                Resumed::Continued(copy) => self.copy = Some(*copy),
                Resumed::Ahead => return Ok(()),
                Resumed::Unfit => {}
            }
            self.may_resume = false;
        }
        self.append();
        if self.copy.is_some() {
            self.file.guard().map_err(failed)?;
        }
        let is_wasteful = self.copy.as_ref().is_some_and(|copy| copy.is_wasteful(self.node.reader()));
        // On a slow disk, the syncs of a new file would make even the defragmentation of a tiny database time out.
        let _waiting = request.filter(|_| is_wasteful);
        let is_wanted =
            self.copy.is_none() || self.stop_began.is_none() && (self.is_requested || is_wasteful);
        let rewritten = match is_wanted {
            true if cause.is_some() => Err(Obstacle::Fenced),
            true => self.rewrite(),
            false => Ok(()),
        };
        // An old file that has all changes serves as well.
        if self.copy.is_some() { Ok(()) } else { rewritten }
    }

    /// Brings the file up to date, or else forgets it.
    fn append(&mut self) {
        let began = Instant::now();
        let copy = self.copy.take().filter(|copy| copy.is_at(&self.file.path()));
        match copy.map(|copy| copy.append(self.node.reader())) {
            Some(Ok(copy)) => {
                self.copy = Some(copy);
                self.current_at = began;
            }
            None | Some(Err(ExportError::Unwanted)) => {}
            Some(Err(error)) => warn!(%error, "cannot append to the copy of the data in etcd's format"),
        }
    }

    fn rewrite(&mut self) -> Result<(), Obstacle> {
        let reader = self.node.reader().clone();
        let estimate = u64::try_from(reader.bytes_in_use()).unwrap_or(0) / 2 * 3;
        let needed = self.copy.as_ref().map_or(estimate, |copy| copy.needed_bytes(&reader));
        // The further space keeps a file from being given up as soon as it is whole.
        self.check_room(needed + SPARE_BYTES / 2)?;
        if let Some((obstacle, _)) = self.failure.as_ref().filter(|(_, at)| at.elapsed() < RETRY) {
            return Err(obstacle.clone());
        }
        let began = Instant::now();
        match self.write_new() {
            Ok(copy) => {
                info!(took = ?began.elapsed(), "wrote a new copy of the data in etcd's format");
                self.copy = Some(copy);
                self.is_requested = false;
                self.failure = None;
                Ok(())
            }
            Err(obstacle) => {
                self.file.abandon();
                if obstacle != Obstacle::Unfinished {
                    warn!("cannot write a new copy of the data in etcd's format: {obstacle}");
                    self.failure = Some((obstacle.clone(), Instant::now()));
                }
                Err(obstacle)
            }
        }
    }

    fn write_new(&mut self) -> Result<Copy, Obstacle> {
        let reader = self.node.reader().clone();
        let file = self.file.begin().map_err(failed)?;
        let path = self.file.path();
        let owner = self.owner();
        let mut obstacle = None;
        let mut goes_on = || self.between_steps().map_err(|found| obstacle = Some(found)).is_ok();
        let mut copy = match Copy::create(&reader, file, &path, owner, &mut goes_on) {
            // Without an obstacle, the state was replaced or compacted very often meanwhile.
            Err(ExportError::Unwanted) => return Err(obstacle.unwrap_or(Obstacle::Unfinished)),
            created => created.map_err(failed)?,
        };
        copy.sync().map_err(failed)?;
        if self.node.raft().fence().finding().is_some() {
            return Err(Obstacle::Fenced);
        }
        self.file.finish().map_err(failed)?;
        Ok(copy)
    }

    /// The duties during a long rewrite.
    fn between_steps(&mut self) -> Result<(), Obstacle> {
        self.check_room(0)?;
        let is_late = self.is_stopping() && self.stop_began.is_some_and(|began| began.elapsed() > STOP_MAX);
        if is_late || self.stop_began.is_some() && self.copy.is_some() {
            return Err(Obstacle::Unfinished);
        }
        if self.current_at.elapsed() >= INTERVAL {
            self.append();
        }
        if self.copy.is_none() {
            self.judge(Err(Obstacle::Unfinished), false);
        }
        Ok(())
    }

    fn check_room(&self, new_bytes: u64) -> Result<(), Obstacle> {
        let state_bytes = u64::try_from(self.node.reader().bytes_in_use()).unwrap_or(0);
        let free = self.file.free_bytes().map_err(failed)?;
        match (SPARE_BYTES + state_bytes + new_bytes).saturating_sub(free) {
            0 => Ok(()),
            lacking => Err(Obstacle::NoRoom(lacking)),
        }
    }

    /// Gives the file up if it is too old, and reports each change.
    fn judge(&mut self, updated: Result<(), Obstacle>, is_last: bool) {
        let path = self.file.path();
        let Err(obstacle) = updated else {
            self.current_at = Instant::now();
            if std::mem::take(&mut self.is_given_up) {
                info!("{} has the data again", path.display());
                report(String::new());
            }
            return;
        };
        let is_short = matches!(obstacle, Obstacle::NoRoom(_));
        if !is_short && !is_last && !self.is_given_up && self.current_at.elapsed() < AGE_MAX {
            return;
        }
        self.copy = None;
        // A damaged member may need its last copy more than the space.
        let keeps = !is_short || self.node.raft().fence().finding().is_some();
        let text = match self.file.give_up(keeps) {
            Ok(()) => format!("{} has no data, so a copy of it fails: {obstacle}", path.display()),
            Err(error) => format!("{} is outdated: {obstacle}; {error:#}", path.display()),
        };
        if !std::mem::replace(&mut self.is_given_up, true) {
            warn!("{text}; see {GUIDES}/{}", diagnosis::NO_DATABASE_FILE);
        }
        report(text);
    }

    /// Names this member and its history. Only then do equal revisions have equal data.
    fn owner(&self) -> u64 {
        let history = self.node.raft().ancestry().pedigree().id().map_or(0, |id| id.0);
        history ^ self.node.member_id() ^ self.node.cluster_id().rotate_left(1)
    }
}

fn report(obstacle: String) {
    METRICS.own.database_file_missing.set((!obstacle.is_empty()).into());
    *INSIGHT.database_file_obstacle.lock() = obstacle;
}

fn failed(error: impl Into<anyhow::Error>) -> Obstacle {
    Obstacle::Failed(format!("{:#}", error.into()))
}
