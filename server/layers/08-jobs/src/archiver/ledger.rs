//! Says which member uploads, and stores the progress of the archive.
//!
//! The leader uploads, and the progress is in the replicated state. But etcd's log takes no command of ours. So a member
//! that follows etcd always uploads, and keeps the progress in a file. The last step of the move copies it into the state.

use anyhow::{Context, Result};
use archive::Branch;
use archive::marks::Origin;
use archive::plan::Record;
use base::shutdown::fatal;
use base::threads;
use datadir::mixed::ARCHIVED;
use node::{Encoded, Node};
use numbering::{EtcdTerm, LogIndex};
use proto::command::{Archived, command::Op};

/// The term in which this member uploads; always 0 if the log cannot record the progress. `None`: it does not upload.
pub(super) fn turn(node: &Node) -> Option<EtcdTerm> {
    let status = node.status();
    match node.raft().is_mixed() {
        _ if status.is_fenced => None,
        true => (status.applied > LogIndex::NONE).then_some(EtcdTerm::default()),
        false => (status.leader == node.member_id()).then_some(status.term),
    }
}

/// The recorded progress.
pub(super) async fn read(node: &Node) -> Result<Option<Archived>> {
    if node.local_progress_dir().is_some() {
        return node.local_progress().await;
    }
    let reader = node.reader().clone();
    match threads::blocking(move || reader.archived()).await? {
        Err(fault) if !fault.is_bad_block() => fatal(&fault),
        read => Ok(read?),
    }
}

/// The origin of the data of a cluster that has recorded no progress.
pub(super) async fn first_origin(node: &Node) -> Result<Origin> {
    // In a mixed cluster, another member may have uploaded before, and has the progress in its own file.
    if node.local_progress_dir().is_some() {
        return Ok(Origin::Unknown);
    }
    let reader = node.reader().clone();
    let is_restored = threads::blocking(move || reader.is_restored()).await??;
    Ok(if is_restored { Origin::Restore } else { Origin::Empty })
}

/// Records the progress.
pub(super) async fn write(
    node: &Node,
    term: EtcdTerm,
    branch: Branch,
    Record { index, complete_until }: Record,
) -> Result<()> {
    if let Some(dir) = node.local_progress_dir() {
        let text = serde_json::to_string(&(branch.id, index, complete_until))?;
        return threads::blocking(move || datadir::write(&dir, ARCHIVED, &text)).await?;
    }
    if term == EtcdTerm::default() {
        // The move has ended during this upload. The next one finds its objects.
        return Ok(());
    }
    let progress = Archived { branch: branch.id, index, complete_until };
    let proposed = node.propose_in_term(term, Encoded::new(Op::Archived(progress))).await;
    proposed.map(drop).context("record the progress of the archive")
}
