//! Decides whether the log, the record of its end and the state fit together. It does no I/O.

use bytes::Bytes;
use mutants::Rule;
use numbering::{EtcdTerm, LogIndex, LogPosition};
use prost::Message;
use raftformat::VoteRecord;
use raftlog::{Inspection, LogId};

use crate::LogEnd;

/// A missing part of the stored data.
#[derive(Debug, thiserror::Error)]
pub enum Lack {
    /// The entries between the state and the log.
    #[error(
        "the state ends at entry {applied}, but the raft log begins only after entry {purged}: files of the state are damaged or lost"
    )]
    State {
        /// The state's last entry.
        applied: LogIndex,
        /// The last purged entry.
        purged: LogIndex,
    },
    /// Entries in the middle of the log, which the state does not have.
    #[error(transparent)]
    Entries(raftlog::Error),
    /// The whole log.
    #[error(
        "the raft log is empty, although this member had one: first check --wal-dir, and that its disk is mounted"
    )]
    Log,
    /// The last entries or the last vote.
    #[error(
        "the raft log has lost its end: it ends at entry {found} and term {term}, but it had reached entry {recorded} and term {recorded_term}"
    )]
    End {
        /// Its last entry.
        found: LogIndex,
        /// The term of its last vote, as `endpoint status` counts.
        term: EtcdTerm,
        /// The last entry by the record.
        recorded: LogIndex,
        /// The term of the last vote by the record.
        recorded_term: EtcdTerm,
    },
    /// Records that may have been the last entries or the last vote.
    #[error("{0}; it may hide the last entries or the last vote")]
    Unknown(raftlog::Error),
}

impl Lack {
    /// True if `--force-new-cluster` may accept this loss. A missing log does not count: `--wal-dir` may be wrong.
    pub fn may_be_forced(&self) -> bool {
        matches!(self, Self::End { .. } | Self::Unknown(_))
    }
}

/// Checks that the log and a state up to `applied` still contain all entries and the vote that the member has acknowledged.
/// `end` is the content of the file `log-end`. If the log has lost only its last vote and `end` has that vote, this
/// function restores it in `log`, in memory.
///
/// # Errors
/// The part that is lost.
pub fn judge(log: &mut Inspection, end: Option<&LogEnd>, applied: state::LogId) -> Result<(), Lack> {
    let damage = log.damage().cloned();
    let last = log.state().last;
    if let Some(damage) =
        damage.as_ref().filter(|it| it.lacks_entries || mutants::breaks(Rule::IgnoreHarmless))
    {
        return Err(Lack::Entries(damage.error.clone()));
    }
    reaches_log(applied, log.state().purged)?;
    // A member that has just received its state also has no entries, but it has a vote.
    let is_blank = last.is_none() && log.vote().is_none() && damage.is_none();
    if !log.exists() && end.is_some() || is_blank && applied.index > LogIndex::NONE {
        return Err(Lack::Log);
    }
    // Without `log-end`, only visible damage at the end of the log can reveal a loss.
    let Some(LogEnd { synced, is_closed }) = end else {
        return damage
            .filter(|it| it.hides_end || it.hides_vote)
            .map_or(Ok(()), |it| Err(Lack::Unknown(it.error)));
    };
    // After a clean shutdown, `log-end` names the exact last entry. If the log or the state ends there, no entry is lost,
    // even if the end of the log is damaged.
    let has_all = *is_closed && last.max(raftformat::log_id(applied)) == synced.state.last;
    let hides_vote = damage.as_ref().is_some_and(|damage| damage.hides_vote);
    let is_newer = |vote: &Bytes| term_of(Some(vote)) > term_of(log.vote().as_ref()) || log.vote().is_none();
    if let Some(vote) = synced.vote.clone().filter(|vote| (has_all || hides_vote) && is_newer(vote)) {
        log.set_vote(vote);
    }
    if has_all {
        return Ok(());
    }
    let term = term_of(log.vote().as_ref());
    let recorded_term = term_of(synced.vote.as_ref());
    if reach(term, last) < reach(recorded_term, synced.state.last) {
        let [found, recorded] = [last, synced.state.last].map(LogId::index_of);
        let [term, recorded_term] = [term, recorded_term].map(EtcdTerm::from_consensus);
        return Err(Lack::End { found, term, recorded, recorded_term });
    }
    // The log has reached `log-end`. But that record lags behind the log, so damage may still hide later entries. It has
    // also hidden a vote if the last entry has a higher term than the last known vote.
    let is_unknown =
        |it: &raftlog::Damage| it.hides_end || it.hides_vote && last.is_some_and(|last| last.term > term);
    damage.filter(is_unknown).map_or(Ok(()), |damage| Err(Lack::Unknown(damage.error)))
}

/// Checks that the log continues the state.
pub(crate) fn reaches_log(applied: state::LogId, purged: Option<LogId>) -> Result<(), Lack> {
    let applied = applied.index;
    let purged = LogId::index_of(purged);
    if applied < purged { Err(Lack::State { applied, purged }) } else { Ok(()) }
}

/// The progress of a log, as a pair that can be compared: the term of the vote, and the position of the last entry if that
/// entry has the same term. The last index alone would not do, because a new leader may truncate a healthy log. This pair
/// never decreases, whichever release writes the log: a leader replaces only entries of earlier terms. Those entries are
/// left out, because a leader counts only the acknowledgements of entries of its own term.
fn reach(term: u64, last: Option<LogId>) -> (u64, Option<LogPosition>) {
    (term, last.filter(|last| last.term == term).map(|last| last.position))
}

fn term_of(vote: Option<&Bytes>) -> u64 {
    vote.and_then(|vote| VoteRecord::decode(vote.clone()).ok()).map_or(0, |vote| vote.term)
}

#[cfg(test)]
mod tests;
