//! `--force-new-cluster`: makes a member the only one of its cluster, before openraft starts.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use raftlog::Log;

use super::codec;
use crate::types::{Indexed, Membership, OpenraftEntry, Vote, new_log_id};

/// Appends a membership to the log in which this member is alone, and marks all earlier entries as committed. No other
/// member is left that could have a different log. Returns that entry, unless the member has no data.
pub(crate) fn force_new_cluster(
    cluster_id: u64,
    own: state::Node,
    log: &Log,
    applied: state::LogId,
) -> anyhow::Result<Option<state::LogId>> {
    let last = match log.state().last {
        Some(last) if applied.index <= last.log_index() => last,
        // The log has lost its end, or the state has just been received from a leader. The new entry must come after
        // the last applied one, because the state ignores older entries.
        _ => {
            // A new member creates a new cluster anyway.
            let Some(last) = raftformat::log_id(applied) else { return Ok(None) };
            log.purge(last)?;
            last
        }
    };
    // The last vote may be lost too, and openraft refuses a vote that is older than the last entry. The append below reports
    // a failure of this write too.
    let vote = log.vote().map(|vote| codec::decode_vote(&vote)).transpose()?;
    if vote.is_none_or(|vote| vote.leader_id().term < last.term) {
        log.save_vote(codec::encode_vote(&Vote::new(last.term, own.id)), Box::new(|_| {}))?;
    }
    let id = own.id;
    let alone = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, own.into())]))?;
    let entry = OpenraftEntry {
        log_id: new_log_id(last.term, last.position + 1),
        payload: EntryPayload::Membership(alone),
    };
    let entry = codec::encode_entry(entry);
    let at = entry.log_id;
    let (sender, written) = std::sync::mpsc::channel();
    log.append(vec![entry], Box::new(move |result| drop(sender.send(result))))?;
    // A simulated log has no thread.
    #[cfg(feature = "simulation")]
    log.run_pending();
    written.recv()??;
    log.hint_committed(Some(at));
    tracing::warn!(
        cluster_id = format!("{cluster_id:x}"),
        local_member_id = format!("{id:x}"),
        log_index = at.log_index().get(),
        "forced a new cluster: all other members are removed"
    );
    Ok(Some(raftformat::state_id(at)))
}
