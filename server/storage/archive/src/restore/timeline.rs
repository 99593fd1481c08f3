//! Finds the state that the cluster had at a time.
//!
//! The members note moments: at this time, the cluster had this entry. A moment shortly before the requested time selects
//! the state. Without one, the cluster may have been idle, or the members may have lost their notes. The entries tell which:
//!
//! ```text
//!   ●──────────────────┬──────────────●      no change of data between the two moments: the first one is right
//!   ●───────put────────┬──────────────●      the put may have been before the requested time, or after it
//!                 requested time
//! ```

use objects::Store;
use prost::Message;
use proto::command::{Command, command::Op};
use state::{Entry, EntryBody};

use super::{Target, parts, read};
use crate::plan::{Listing, Selected};
use crate::{Error, Moment, Refusal, clocks};

/// A restore may lack the writes of this many milliseconds before the requested time.
const PRECISION: u64 = 1000;

/// The state at a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Found {
    /// The last moment before that time.
    pub(super) moment: Moment,
    /// True: the archive ends before that time.
    pub(super) is_after_end: bool,
}

/// Finds the last entry that the cluster had applied at `time`.
pub(super) async fn find(
    store: &Store,
    listing: &Listing,
    selected: &Selected,
    time: u64,
) -> Result<Found, Refusal> {
    let found = async {
        clocks::check_time(store, &selected.states, &selected.logs, time).await?;
        let (moment, after) = moments_around(store, selected, time).await?;
        let end = selected.end_after(selected.base().at);
        if moment.index > end.index {
            listing.check_end(selected, end)?;
        }
        let is_after_end =
            time - moment.time > PRECISION && !check_pause(store, selected, moment, after, time).await?;
        if is_after_end {
            listing.check_end(selected, end)?;
        }
        Ok::<_, Refusal>(Found { moment, is_after_end })
    };
    found.await.map_err(|refusal| match refusal.error.is_damage() {
        true => selected.stopped_at(last_named_revision(selected, time), refusal.error),
        false => refusal,
    })
}

/// The last moment before a time: that of the selected state, or a later one in the log. And the next moment, if the same objects
/// have one.
///
/// The clocks of two leaders may differ a little. So the last known time before `time` counts, in the order of the log, and not the
/// first one after it. Two leaders may have uploaded the same entries, each with the moments that it knew.
async fn moments_around(
    store: &Store,
    selected: &Selected,
    time: u64,
) -> Result<(Moment, Option<Moment>), Error> {
    let logs = &selected.logs;
    let until = logs.iter().rposition(|log| log.name.end.time <= time).map_or(0, |at| at + 1);
    // The object after them may begin before that time.
    let bound = logs.get(until).map_or(u64::MAX, |log| log.name.end.index);
    let mut before = selected.base().at;
    let mut later = Vec::new();
    for log in logs.iter().rev().filter(|log| log.name.first <= bound) {
        if log.name.end.index < before.index {
            break;
        }
        for moment in read(store, &log.name).await?.moments {
            match moment.time <= time {
                true => before = std::cmp::max_by_key(before, moment, position),
                false => later.push(moment),
            }
        }
    }
    Ok((before, later.into_iter().filter(|moment| moment.index >= before.index).min_by_key(position)))
}

fn position(moment: &Moment) -> (u64, u64) {
    (moment.index, moment.time)
}

/// Checks that no data has changed between `before` and the first moment after `time`. Returns false if the entries end before
/// such a moment. `after` is that moment, if it is known.
async fn check_pause(
    store: &Store,
    selected: &Selected,
    before: Moment,
    after: Option<Moment>,
    time: u64,
) -> Result<bool, Refusal> {
    let mut index = before.index;
    let mut has_changed = false;
    let next_state =
        selected.states.get(selected.at + 1).map(|next| next.name.at).filter(|next| next.index == index);
    let mut after = next_state.or(after);
    while after.is_none_or(|after| index < after.index)
        && let Some(part) = parts::after(store, &selected.logs, index, &mut Vec::new()).await?
    {
        if !part.marks_pauses && !has_changed {
            return Ok(true);
        }
        after = after.or_else(|| part.moments.iter().find(|moment| moment.time > time).copied());
        let unknown = index + 1..=after.map_or(u64::MAX, |after| after.index);
        let mut entries = part.entries.iter().filter(|entry| unknown.contains(&entry.log_id.index.get()));
        has_changed = has_changed || entries.any(changes_data);
        index = part.last();
    }
    if !has_changed {
        return Ok(after.is_some_and(|after| after.index <= index));
    }
    let after = after.unwrap_or_else(|| selected.end_after(before));
    let [earlier, later] = match before.revision == after.revision {
        true => [before.time, after.time].map(Target::Time),
        false => [before.revision, after.revision].map(Target::Revision),
    };
    let branch = selected.base().branch;
    Err(Refusal::from(Error::TimeUnknown { time, before, after })
        .or(branch, earlier, "the data without those changes")
        .or(branch, later, "the data with those changes"))
}

/// Returns false for the entries that members write by themselves, and for others that no restore keeps.
fn changes_data(entry: &Entry) -> bool {
    let EntryBody::Command(command) = &entry.body else { return false };
    !matches!(
        Command::decode(command.clone()).ok().and_then(|command| command.op),
        Some(
            Op::Archived(_)
                | Op::Begin(_)
                | Op::MemberAttributes(_)
                | Op::ClusterVersion(_)
                | Op::PrefixQuotas(_)
                | Op::LeaseCheckpoint(_)
                | Op::Login(_)
        )
    )
}

/// A revision before the objects that have the moments around a time.
fn last_named_revision(selected: &Selected, time: u64) -> i64 {
    let ends = selected.logs.iter().map(|log| log.name.end).filter(|end| end.time <= time);
    let state = selected.base().at;
    ends.rev().nth(1).map_or(state.revision, |end| end.revision.max(state.revision))
}
