//! Decides whether a member's stored data is usable, and saves what is left of damaged data
//! (`docs/internals/decisions/0030-damaged-files.md`).
//!
//! ```text
//!   state ──┐ read only
//!   log ────┼─► judge ─► refusal: the directory is unchanged ─► a new id, or salvage
//!   log-end ┘     ├────► the member opens the log, and an empty state stands in for its damaged one
//!                 └────► the member opens the state and the log
//! ```
//!
//! Invariants
//!  1. Nothing is opened for writing before the state, the log and the record of its end were found to fit together.
//!  2. A member that lacks what it acknowledged does not start, so it neither serves nor votes.
//!  3. Damage that costs nothing blocks nothing.

mod covered;
pub mod history;
mod judge;
mod log_end;
mod salvage;

use std::sync::Arc;

use anyhow::{Context, anyhow};
use datadir::mixed::Waiting;
use datadir::{Cause, Fence, Format, LoneLog, Places};
use mutants::Rule;
use numbering::{EtcdTerm, LogIndex};
use proto::peer::{History, Sample};
use raftlog::{Disk, RealDisk};
use state::LogId;
use tracing::warn;

pub use covered::Covered;
pub use judge::{Lack, judge};
pub use log_end::LogEnd;
pub use salvage::{Salvage, salvage};

/// The stored data of a member that may start.
pub struct Usable {
    /// The state.
    pub state: state::Inspection,
    /// The log.
    pub log: raftlog::Inspection,
    /// The fence with which the member starts. The inspection writes nothing, so the stored fence may still differ.
    pub fence: Option<Fence>,
    /// `Some` if `state` is an empty stand-in for an unusable state: the committed entry from which the log continues, and
    /// the membership at that entry.
    pub stands_in: Option<Covered>,
}

/// The losses that a start accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accepts {
    /// None.
    Nothing,
    /// A damaged state, if there are other members.
    Damage,
    /// Also an empty directory of the state or of the log: the operator has asked for a repair.
    MissingFiles,
    /// A lost end of the log, for `--force-new-cluster`. This does not include the losses above.
    LostEnd,
}

/// The reason why a member must not start on its stored data.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    /// The member can return to its cluster only under a new id.
    #[error("{cause:#}")]
    NeedsNewId {
        /// The finding.
        cause: anyhow::Error,
        /// Samples of the committed entries that the member still knows, for a comparison with the cluster's log.
        history: History,
    },
    /// The state ends before the log begins.
    #[error("{0:#}")]
    StateBehindLog(anyhow::Error),
    /// A new id would not help, or the operator must look first.
    #[error("{0:#}")]
    Other(anyhow::Error),
}

impl From<anyhow::Error> for Unusable {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

/// The log beside a blank directory. `None`: there is none, or it does not name its member.
pub fn lone_log(places: &Places) -> Option<LoneLog> {
    let disk = Arc::new(RealDisk::for_inspection(&places.wal, false));
    let log = raftlog::Inspection::read(disk, None, None).ok()?;
    let is_whole = log.state().purged.is_none();
    (log.owner() != 0).then_some(LoneLog { owner: log.owner(), is_whole })
}

/// Reads the stored data of a member, and changes nothing.
///
/// # Errors
/// When the member must not start.
pub fn inspect(
    places: &Places,
    member_id: u64,
    options: state::Options,
    accepts: Accepts,
) -> Result<Usable, Unusable> {
    inspect_on(Arc::new(RealDisk::for_inspection(&places.wal, true)), places, member_id, options, accepts)
}

/// Like [`inspect`], with the log on this disk.
///
/// # Errors
/// The same.
pub fn inspect_on(
    disk: Arc<dyn Disk>,
    places: &Places,
    member_id: u64,
    options: state::Options,
    accepts: Accepts,
) -> Result<Usable, Unusable> {
    let forces = accepts == Accepts::LostEnd;
    let stored = Stored { disk, places, member_id, accepts };
    let fence = Format::of(&places.member).fence()?;
    if mutants::breaks(Rule::JudgeFirst) {
        state::State::open(options.clone()).ok();
    }
    // After a failed checksum, the inspection verifies all blocks of the state. The fence is lifted only if all are valid.
    let was_damaged = fence.as_ref().is_some_and(|fence| fence.cause.is_damage());
    let state = state::Inspection::read(options.clone(), was_damaged);
    let applied = state.as_ref().map(state::Inspection::applied).unwrap_or_default();
    if let Some(Fence { cause: Cause::LostLog, reason }) = fence.as_ref().filter(|_| !forces) {
        return Err(stored.needs_new_id(anyhow!("this member is fenced: {reason}"), applied));
    }
    let state = match state {
        Ok(state) => state,
        Err(fault) => {
            let is_damage = fault.is_damaged_file();
            let error = anyhow!("state in {}: {fault}", places.state.display());
            return if is_damage { stored.without_state(options, error) } else { Err(error.into()) };
        }
    };
    // The last run could not apply an entry because of a damaged block, and the state is still damaged. If there are other
    // members, this member starts with an empty stand-in state, so that it can vote until the repair. If that is not
    // possible, the start continues below with the damaged state.
    if let Some(fault) = state.damage().filter(|_| fence.as_ref().is_some_and(|it| it.cause == Cause::Stuck))
        && let Ok(usable) = stored.without_state(options.clone(), anyhow!("{fault}"))
    {
        return Ok(usable);
    }
    // In a mixed cluster, a received snapshot of etcd may be waiting to replace the state. The log must then continue that
    // snapshot.
    let applied = waiting(places, applied)?.map_or(applied, |waiting| position(&waiting));
    let log = match stored.log(applied) {
        Err(Unusable::StateBehindLog(error)) => return stored.without_state(options, error),
        log => log?,
    };
    // Keeps the stored fence, unless the damage is gone, or `--force-new-cluster` lifts a fence with another cause.
    let fence = fence.filter(|Fence { cause, reason }| match cause {
        Cause::Damage | Cause::Stuck => state.damage().is_some(),
        _ if forces => {
            warn!(
                reason,
                "--force-new-cluster lifts the fence: the new cluster may have wrong data, or lack writes"
            );
            false
        }
        _ => true,
    });
    // The only member of a cluster, also after `--force-new-cluster`, has no peer from which to get a healthy state. So
    // `Stuck` becomes `Damage`, and the member tries again to apply its entries.
    let retry = |fence: Fence| {
        if fence.cause == Cause::Stuck { Fence { cause: Cause::Damage, ..fence } } else { fence }
    };
    let found = || state.damage().map(|fault| Fence { cause: Cause::Damage, reason: fault.to_string() });
    let is_alone = Covered::read(&places.member, member_id).is_some_and(|covered| covered.nodes().len() < 2);
    let fence = fence.map(|fence| if forces || is_alone { retry(fence) } else { fence }).or_else(found);
    Ok(Usable { state, log, fence, stands_in: None })
}

/// The files of one member.
struct Stored<'a> {
    disk: Arc<dyn Disk>,
    places: &'a Places,
    member_id: u64,
    accepts: Accepts,
}

impl Stored<'_> {
    /// The log, if it continues a state up to `applied`, and has all that the member acknowledged.
    fn log(&self, applied: LogId) -> Result<raftlog::Inspection, Unusable> {
        let Self { places, member_id, accepts, .. } = *self;
        let mut log = match self.read_log(applied) {
            Ok(log) => log,
            Err(error @ raftlog::Error::Damaged { .. }) => {
                return Err(self.needs_new_id(self.in_log(error), applied));
            }
            Err(error) => return Err(self.in_log(error).into()),
        };
        let end = LogEnd::read(&places.member, member_id).filter(|_| !mutants::breaks(Rule::NoticeLoss));
        // If both `wal` and `snap` are lost, `snap/log-end` is lost too, and the member looks new. But `member/covered` is
        // outside both directories, and proves that the member has had a log.
        let has_had_log =
            || Covered::read(&places.member, member_id).is_some() && !mutants::breaks(Rule::NoticeLoss);
        let judged = if !log.exists() && has_had_log() {
            Err(Lack::Log)
        } else {
            judge(&mut log, end.as_ref(), applied)
        };
        match judged {
            Err(lack) if accepts == Accepts::LostEnd && lack.may_be_forced() => {
                let applied_index = applied.index.max(raftlog::LogId::index_of(log.state().last)).get();
                warn!(%lack, applied_index, "--force-new-cluster accepts a loss: all writes after this entry are gone");
            }
            Err(lack @ Lack::State { .. }) => return Err(Unusable::StateBehindLog(self.in_log(lack))),
            // A directory without files may only be unmounted. So the member keeps its id, unless the operator has
            // requested a repair.
            Err(Lack::Log) if !places.has_files_of_log() && accepts != Accepts::MissingFiles => {
                let command = places.repair_command();
                let lack = anyhow!(
                    "{}; if the log is lost, `{command}` allows one repair, unless the member is alone or in a mixed cluster",
                    Lack::Log
                );
                return Err(self.in_log(lack).into());
            }
            Err(lack) => return Err(self.needs_new_id(self.in_log(lack), applied)),
            Ok(()) => log.damage().into_iter().for_each(|damage| {
                warn!(error = %damage.error, "the raft log is damaged, but nothing is lost: check the disk");
            }),
        }
        Ok(log)
    }

    /// Lets the member vote with its log alone. `error` says why its state is unusable.
    fn without_state(&self, options: state::Options, error: anyhow::Error) -> Result<Usable, Unusable> {
        let is_damage = self.accepts == Accepts::Damage && self.places.has_files_of_state();
        let covered = Covered::read(&self.places.member, self.member_id);
        if !is_damage && self.accepts != Accepts::MissingFiles {
            let may_repair =
                self.accepts == Accepts::Damage && covered.is_some_and(|covered| covered.nodes().len() > 1);
            let command = self.places.repair_command();
            return Err(Unusable::Other(match may_repair {
                true => anyhow!(
                    "{error:#}; first check that its disk is mounted; if the state is lost, `{command}` allows one repair"
                ),
                false => error,
            }));
        }
        let Some(covered) = covered else {
            return Err(self.needs_new_id(error, LogId::default()));
        };
        if covered.nodes().len() < 2 {
            return Err(anyhow!("{error:#}; it does not repair itself: it is the only member").into());
        }
        let log = match self.log(covered.last) {
            // The log begins after the entry in `member/covered`: a release that does not update this file has purged the
            // log. Changes of the membership may be missing in between, so the member cannot vote with its log alone.
            Err(Unusable::StateBehindLog(_)) => return Err(self.needs_new_id(error, covered.last)),
            log => log?,
        };
        let fence = Some(Fence { cause: Cause::Stuck, reason: format!("{error:#}") });
        Ok(Usable { state: state::Inspection::stand_in(options), log, fence, stands_in: Some(covered) })
    }

    fn in_log(&self, error: impl Into<anyhow::Error>) -> anyhow::Error {
        error.into().context(format!("Raft log in {}", self.places.wal.display()))
    }

    fn needs_new_id(&self, cause: anyhow::Error, applied: LogId) -> Unusable {
        let log = self.read_log(LogId::default()).ok();
        let read = |at| log.iter().flat_map(|log| log.entries(at..at + 1, 1)).flatten().collect();
        // Samples only committed entries. A leader may have replaced the later ones, so a difference there proves nothing.
        let committed = raftlog::LogId::index_of(log.as_ref().and_then(raftlog::Inspection::committed));
        let mut history =
            history::of(log.as_ref().map(|log| log.state()).unwrap_or_default(), &read, committed);
        let covered = Covered::read(&self.places.member, self.member_id).map(|covered| covered.last);
        let LogId { term, index } = applied.max(covered.unwrap_or_default());
        if history.samples.last().map_or(0, |last| last.index) < index.get() {
            history.samples.push(Sample { term, index: index.get(), crc: None });
        }
        Unusable::NeedsNewId { cause, history }
    }

    fn read_log(&self, applied: LogId) -> Result<raftlog::Inspection, raftlog::Error> {
        raftlog::Inspection::read(Arc::clone(&self.disk), Some(self.member_id), raftformat::log_id(applied))
    }
}

/// Reads the state of a member for a tool that does not know `--wal-dir`, and changes nothing.
///
/// # Errors
/// When the state is damaged, or older than the beginning of the log.
pub fn inspect_state(
    places: &Places,
    member_id: u64,
    options: state::Options,
) -> anyhow::Result<state::Inspection> {
    let state = state::Inspection::read(options, false)?;
    let applied = waiting(places, state.applied())?.map_or(state.applied(), |waiting| position(&waiting));
    let log = raftlog::Inspection::read(Arc::new(RealDisk::for_inspection(&places.wal, false)), None, None);
    let recorded = LogEnd::read(&places.member, member_id).and_then(|end| end.synced.state.purged);
    judge::reaches_log(applied, recorded.max(log.ok().and_then(|log| log.state().purged)))?;
    Ok(state)
}

/// A snapshot that this member has received from etcd, and that will replace the state at `applied`.
fn waiting(places: &Places, applied: LogId) -> anyhow::Result<Option<Waiting>> {
    let dir = places.mixed_dir();
    Waiting::find(&dir, applied.index.get()).with_context(|| format!("etcd's snapshot in {}", dir.display()))
}

fn position(waiting: &Waiting) -> LogId {
    LogId {
        term: EtcdTerm::new(waiting.applied.term).to_consensus(),
        index: LogIndex::new(waiting.applied.index),
    }
}
