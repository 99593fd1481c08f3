//! Decides whether a member's stored data is usable, and saves what is left of damaged data
//! (`docs/decisions/0030-damaged-files.md`).
//!
//! ```text
//!   state ──┐ read only
//!   log ────┼─► judge ─► refusal: the directory is unchanged ─► salvage
//!   log-end ┘     └────► the member opens the state and the log
//! ```
//!
//! Invariants
//!  1. Nothing is opened for writing before the state, the log and the record of its end were found to fit together.
//!  2. A member that lacks what it acknowledged does not start, so it neither serves nor votes.
//!  3. Damage that costs nothing blocks nothing.

mod judge;
mod log_end;
mod salvage;

use std::sync::Arc;

use anyhow::{Context, bail};
use datadir::beside::Waiting;
use datadir::{Cause, Fence, Format, Places};
use mutants::Rule;
use raftformat::log_index;
use raftlog::{Disk, RealDisk};
use state::LogId;
use state::etcd_log::FOUNDING_TERM;
use tracing::warn;

pub use judge::{Lack, judge};
pub use log_end::LogEnd;
pub use salvage::{Salvage, salvage};

/// The stored data of a member that may start.
pub struct Usable {
    /// The state.
    pub state: state::Inspection,
    /// The log.
    pub log: raftlog::Inspection,
    /// The fence that holds from now on. The directory may still have another one.
    pub fence: Option<Fence>,
}

/// Reads the stored data of a member, and changes nothing. `forces`: `--force-new-cluster` accepts a loss.
///
/// # Errors
/// When the member must not start.
pub fn inspect(
    places: &Places,
    member_id: u64,
    options: state::Options,
    forces: bool,
) -> anyhow::Result<Usable> {
    inspect_on(Arc::new(RealDisk::for_inspection(&places.wal, true)), places, member_id, options, forces)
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
    forces: bool,
) -> anyhow::Result<Usable> {
    let fence = Format::of(&places.member).fence()?;
    if let Some(Fence { cause: Cause::LostLog, reason }) = fence.as_ref().filter(|_| !forces) {
        bail!("this member is fenced: {reason}");
    }
    if mutants::breaks(Rule::JudgeFirst) {
        state::State::open(options.clone()).ok();
    }
    let was_damaged = fence.as_ref().is_some_and(|fence| fence.cause.is_damage());
    let state = state::Inspection::read(options, was_damaged)
        .with_context(|| format!("state in {}", places.state.display()))?;
    let applied = waiting(places, state.applied())?.map_or(state.applied(), |waiting| position(&waiting));
    let in_log = || format!("Raft log in {}", places.wal.display());
    let mut log =
        raftlog::Inspection::read(disk, Some(member_id), in_the_log(applied)).with_context(in_log)?;
    let end = LogEnd::read(&places.member, member_id).filter(|_| !mutants::breaks(Rule::NoticeLoss));
    match judge(&mut log, end.as_ref(), applied) {
        Err(lack) if forces && lack.may_be_forced() => {
            let applied_index = applied.index.max(log.state().last.map_or(0, |last| last.index + 1));
            warn!(%lack, applied_index, "--force-new-cluster accepts a loss: all writes after this entry are gone");
        }
        Err(lack) => return Err(lack).with_context(in_log),
        Ok(()) => log.damage().into_iter().for_each(|damage| {
            warn!(error = %damage.error, "the raft log is damaged, but nothing is lost: check the disk");
        }),
    }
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
    // A lone member must apply its entries.
    let fence = fence.map(|fence| if forces { Fence { cause: Cause::Damage, ..fence } } else { fence });
    Ok(Usable { state, log, fence })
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

/// A database of etcd that will replace the state.
fn waiting(places: &Places, applied: LogId) -> anyhow::Result<Option<Waiting>> {
    let dir = places.beside_etcd();
    Waiting::find(&dir, applied.index).with_context(|| format!("etcd's snapshot in {}", dir.display()))
}

fn position(waiting: &Waiting) -> LogId {
    LogId { term: waiting.applied.term.saturating_sub(FOUNDING_TERM), index: waiting.applied.index }
}

/// The id of an applied entry, as the log counts.
fn in_the_log(applied: LogId) -> Option<raftlog::LogId> {
    log_index(applied.index).map(|index| raftlog::LogId { term: applied.term, index })
}
