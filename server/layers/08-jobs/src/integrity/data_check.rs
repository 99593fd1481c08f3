//! The background check: compares the stored data of all members, piece by piece (`docs/internals/decisions/0026-data-check.md`).
//!
//! ```text
//!   leader    marker in the log ─► asks all members for a piece ─► round::advance ─► pause ─► …
//!   member    keeps its rows at the marker ─► hashes the piece        │ a row differs
//!                                                                     ▼
//!                                                the members outside the majority are fenced
//! ```
//!
//! Invariants
//!  1. Only pieces that were read after the same log entry are compared.
//!  2. Only an answer can cause a fence or an alarm. A member that is slow, absent, fenced or of an older release is left
//!     out of a piece. A member whose checksum fails fences itself.
//!  3. A member reads one piece at a time, and keeps the rows of a marker only for that piece.

mod pieces;
mod progress;
mod round;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use base::clock::unix_time;
use base::shutdown::stopped;
use config::flags::Flags;
use datadir::ids::hex;
use node::reads::long_read::blocking;
use node::{Encoded, Failure, Invalid, Node};
use numbering::LogIndex;
use observe::metrics::METRICS;
use proto::data_check::request::Task;
use proto::data_check::{Piece, Progress, Read, Request, Round, Span, Table, Verdict};
use proto::peer::Method;
use round::{Difference, Step};
use state::PinnedRows;
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout};
use tracing::{debug, info, warn};

/// The cost of a piece: that of one second, but no more than this.
const PIECE_COST_MAX: u64 = 1 << 20;
/// The pause after a piece is at least this many times as long as the slowest member read. So the check takes at most a
/// fifth of the time of a slow disk or a busy processor.
const PAUSE_PER_READ: u32 = 4;
/// The first round of a cluster begins after this part of the interval: a minute by default.
const FIRST_ROUND_DIVISOR: u32 = 60;

/// The settings of the check.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The pause between two rounds. Zero: this member takes no part.
    pub(super) interval: Duration,
    /// Bytes per second.
    pub(super) rate: u64,
    /// The file with the progress.
    file: PathBuf,
}

impl Settings {
    /// The settings from the flags. The progress is kept in `file`.
    pub fn new(flags: &Flags, file: PathBuf) -> Self {
        Self { interval: flags.data_check_interval.0, rate: flags.data_check_rate.0, file }
    }
}

/// Leads the check while this member is the leader, and answers the leader otherwise.
pub async fn run(node: Node, settings: Settings, mut stop: watch::Receiver<bool>) {
    let checking = async {
        let progress = progress::Stored::load(settings.file.clone(), node.clone()).await;
        let started = Instant::now();
        Check {
            node,
            settings,
            progress,
            started,
            marked: None,
            applied_before: LogIndex::NONE,
            logged: None,
        }
        .run()
        .await;
    };
    tokio::select! {
        () = checking => {}
        () = stopped(&mut stop) => {}
    }
}

struct Check {
    node: Node,
    settings: Settings,
    progress: progress::Stored,
    started: Instant,
    /// The rows at the last marker, and since when this task has them.
    marked: Option<(PinnedRows, Instant)>,
    /// The applied index at the end of the last step. If it is still the same, the next piece needs no marker.
    applied_before: LogIndex,
    /// The last difference that this member has logged.
    logged: Option<Difference>,
}

impl Check {
    async fn run(mut self) {
        let is_on = !self.settings.interval.is_zero();
        if !is_on {
            info!(
                "--data-check-interval is 0: this member's data is not checked, and no data while it leads"
            );
        }
        let mut calls = is_on.then(|| self.node.data_check_inbox().open());
        let mut next_tick = Instant::now();
        let mut next_piece = Instant::now();
        loop {
            tokio::select! {
                Some((request, respond)) = async { calls.as_mut()?.recv().await } => {
                    if respond.send(self.piece_for_peer(request).await).is_err() {
                        debug!("the leader no longer waits for a piece of the data check");
                    }
                    continue;
                }
                () = sleep_until(next_tick.into()) => self.collect_marked(),
            }
            let tick = self.node.settings().timeouts.election;
            let takes_part = is_on && !self.is_fenced(self.node.member_id());
            if !takes_part {
                // Otherwise the metrics would show the suspects of this round for ever.
                self.progress.set(Progress { round: None, ..self.progress.get().clone() }).await;
            }
            if !(takes_part && self.node.is_leader() && self.is_due()) {
                self.applied_before = self.node.status().applied;
                next_piece = Instant::now() + tick;
            } else if Instant::now() >= next_piece {
                let pause = self.step().await.unwrap_or_else(|error| {
                    debug!(error = format!("{error:#}"), "a piece of the data check is repeated");
                    self.node.settings().request_timeout()
                });
                next_piece = Instant::now() + pause;
            }
            next_tick = next_piece.min(Instant::now() + tick);
        }
    }

    fn is_due(&self) -> bool {
        let progress = self.progress.get();
        let interval = self.settings.interval;
        let due = match progress.finished_at {
            0 => self.started.elapsed() >= interval / FIRST_ROUND_DIVISOR,
            // The time may come from a clock that is ahead.
            finished_at => Duration::from_secs(unix_time().as_secs().abs_diff(finished_at)) >= interval,
        };
        due || progress.round.is_some()
    }

    /// Compares one piece. Returns the pause before the next one.
    async fn step(&mut self) -> anyhow::Result<Duration> {
        let all: Vec<u64> = self.node.reader().members().iter().map(|member| member.id).collect();
        let members: Vec<u64> = all.iter().copied().filter(|id| !self.is_fenced(*id)).collect();
        let mut progress = self.progress.get().clone();
        let mut round = progress.round.take().unwrap_or_else(|| round::begin(&members));
        let needs_marker = members.len() > 1 && self.node.status().applied != self.applied_before;
        let pinned = Arc::new(self.common_rows(needs_marker).await?);
        if round.last.is_none() {
            let pinned = pinned.clone();
            let table = round.table();
            // Without a last key, the round reads to the end of the table, and finds the reason for the error.
            round.last = blocking(move || pinned.last_key(table)).await.ok().flatten();
        }
        let mut pieces = self.read_all(&members, &round, &pinned).await?;
        let mut pause = pause(&pieces, self.settings.rate);
        if !needs_marker && pieces.iter().any(|(_, piece)| piece.too_late) {
            // Writes have begun meanwhile. The next attempt has a marker.
            self.applied_before = LogIndex::NONE;
            return Ok(pause);
        }
        self.applied_before = pinned.applied();
        pieces.retain(|(_, piece)| !piece.too_late);
        let (voters, fenced) = super::voters(&self.node);
        match round::advance(&mut round, &pieces, &members, (&voters, &fenced)) {
            Step::Waits => return Ok(pause.max(self.node.settings().request_timeout())),
            Step::Continues => {
                self.progress.set(Progress { round: Some(round), ..progress }).await;
            }
            Step::Ends => {
                let missed = all.iter().filter(|id| !round.compared.contains(id));
                let missed = missed.map(|id| hex(*id)).collect::<Vec<_>>().join(",");
                info!(
                    bytes = round.cost,
                    "members-not-compared" = missed,
                    "finished a round of the data check"
                );
                self.progress
                    .set(progress::finished(progress, unix_time().as_secs(), missed.is_empty()))
                    .await;
                self.tell(&members, None).await;
            }
            Step::Differs(difference) => {
                let table = round.table();
                self.progress.set(Progress { round: Some(round), ..progress }).await;
                self.tell(&members, None).await;
                self.report(difference, table, pinned).await;
                pause = pause.max(self.node.settings().request_timeout());
            }
        }
        Ok(pause)
    }

    /// This member's rows after an entry for which the other members have theirs too: a new marker, or without writes
    /// the last entry.
    async fn common_rows(&self, needs_marker: bool) -> anyhow::Result<PinnedRows> {
        let reader = self.node.reader().clone();
        if !needs_marker {
            return Ok(blocking(move || reader.pin_rows()).await?);
        }
        self.node.propose_in_term(self.node.status().term, Encoded::new(PinnedRows::marker())).await?;
        reader.take_marked().context("the state was replaced")
    }

    /// The next piece of all members that answer, beginning with this one's.
    async fn read_all(
        &self,
        members: &[u64],
        round: &Round,
        pinned: &Arc<PinnedRows>,
    ) -> anyhow::Result<Vec<(u64, Piece)>> {
        let cost_max = self.settings.rate.min(PIECE_COST_MAX);
        let span = Span { table: round.table, from: round.from.clone(), exact: round.exact, cost_max };
        // The rest of the call's time is for the way there and back.
        let time = self.node.settings().request_timeout() * 3 / 4;
        let task = Read {
            index: pinned.applied().get(),
            span: Some(span.clone()),
            time_ms: time.as_millis() as u64,
        };
        let (own, mut pieces) = tokio::join!(
            read(&self.node, pinned.clone(), span, Instant::now() + time),
            self.tell(members, Some(Task::Read(task)))
        );
        pieces.insert(0, (self.node.member_id(), own?));
        Ok(pieces)
    }

    /// Sends the progress and a task to these members, except for this one. Returns the answers.
    async fn tell(&self, members: &[u64], task: Option<Task>) -> Vec<(u64, Piece)> {
        let request = Request { progress: Some(self.progress.get().clone()), task };
        super::ask(&self.node, members, Method::DataCheck, &request).await
    }

    /// Logs a difference, and acts on it.
    async fn report(&mut self, difference: Difference, table: Table, pinned: Arc<PinnedRows>) {
        let index = pinned.applied();
        let mut key = difference.key.clone();
        if difference.damage.is_some() && key.ends_with(&[0]) {
            // The key of the damaged row is unknown. This is the key of the last good row, followed by a zero.
            key.truncate(key.len() - 1);
        }
        let mut place = blocking(move || pinned.describe(table, &key)).await;
        if let Some(damage) = &difference.damage {
            place = format!("damaged data after {place}: {damage}");
        }
        let verdict = Verdict { index: index.get(), place };
        if self.logged.as_ref() != Some(&difference) {
            super::log(&difference.ruling, &difference.groups, &verdict);
        }
        super::enforce(&self.node, &difference.ruling, verdict).await;
        self.logged = Some(difference);
    }

    /// Answers the leader.
    async fn piece_for_peer(&mut self, Request { progress, task }: Request) -> Result<Piece, Failure> {
        let began = Instant::now();
        if let Some(progress) = progress {
            self.progress.set(progress).await;
        }
        match task {
            // `node::peers::calls` takes verdicts.
            None | Some(Task::Verdict(_)) => {}
            Some(Task::Read(Read { index, span, time_ms })) => {
                let span = span.filter(|span| Table::try_from(span.table).is_ok());
                let span = span.ok_or(Invalid::NotImplemented("this table"))?;
                let time = Duration::from_millis(time_ms);
                let index = LogIndex::new(index);
                let applied = timeout(time / 2, self.node.raft().wait_applied(index)).await;
                applied.map_err(|_elapsed| Failure::ApplyTimedOut)??;
                return match self.rows_at(index).await? {
                    Some(pinned) => read(&self.node, Arc::new(pinned), span, began + time).await,
                    None => Ok(Piece { too_late: true, ..Piece::default() }),
                };
            }
        }
        Ok(Piece::default())
    }

    /// The rows after an entry that this member has applied. `None`: it has applied more, and the entry was no marker.
    async fn rows_at(&mut self, index: LogIndex) -> Result<Option<PinnedRows>, Failure> {
        self.collect_marked();
        if let Some((pinned, _)) = self.marked.take_if(|(pinned, _)| pinned.applied() == index) {
            return Ok(Some(pinned));
        }
        let reader = self.node.reader().clone();
        let now = blocking(move || reader.pin_rows()).await.map_err(unreadable)?;
        Ok(Some(now).filter(|now| now.applied() == index))
    }

    /// Takes over the rows at the last marker, and drops them once the leader's request cannot come any more.
    fn collect_marked(&mut self) {
        if let Some(pinned) = self.node.reader().take_marked() {
            self.marked = Some((pinned, Instant::now()));
        }
        // One timeout for the leader's proposal, and one for its call.
        self.marked.take_if(|(_, since)| since.elapsed() > 2 * self.node.settings().request_timeout());
    }

    fn is_fenced(&self, member: u64) -> bool {
        self.node.raft().is_fenced(member)
    }
}

/// Reads a piece on a thread that may wait for the disk. It ends early at the deadline.
async fn read(node: &Node, pinned: Arc<PinnedRows>, span: Span, deadline: Instant) -> Result<Piece, Failure> {
    let piece = blocking(move || {
        let began = Instant::now();
        let piece = pinned.piece(&span, || Instant::now() < deadline)?;
        Ok(Piece { read_time_us: began.elapsed().as_micros() as u64, ..piece })
    });
    let piece = piece.await.map_err(unreadable)?;
    METRICS.own.data_check_read_bytes.inc_by(piece.cost);
    // The read may have raised the fence. The others then have nothing to decide.
    if node.raft().is_fenced(node.member_id()) { Err(state::Refusal::Corrupt.into()) } else { Ok(piece) }
}

/// A failed read of the check does not end the member: it has changed nothing, and no client gets its result.
fn unreadable(fault: state::Fault) -> Failure {
    warn!(%fault, "failed to read a piece of the data check");
    Failure::IncompleteAnswer(fault.to_string())
}

/// The pause that keeps every member within the rate and its share of time.
fn pause(pieces: &[(u64, Piece)], rate: u64) -> Duration {
    let pauses = pieces.iter().map(|(_, piece)| {
        let for_rate = Duration::from_micros(piece.cost.saturating_mul(1_000_000) / rate);
        for_rate.max(Duration::from_micros(piece.read_time_us) * PAUSE_PER_READ)
    });
    pauses.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_follows_the_rate_or_the_slowest_member() {
        let piece = |cost, read_time_us| (1, Piece { cost, read_time_us, ..Piece::default() });
        assert_eq!(pause(&[piece(500, 10), piece(2000, 10)], 1000), Duration::from_secs(2));
        assert_eq!(pause(&[piece(500, 3_000_000), piece(2000, 10)], 1000), Duration::from_secs(12));
    }
}
