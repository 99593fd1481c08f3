//! The adapter in a simulation: the log with which etcd founds a cluster, and messages that are lost, late or repeated.

use std::path::Path;
use std::sync::Arc;

use adoption::entries::to_log;
use base::simulation;
use datadir::mixed::RELEASE;
use numbering::EtcdTerm;
use proto::command::command::Op;
use proto::command::{ClusterVersion, EtcdEntry};
use proto::raftpb::{Entry, Kind, Message};
use raftlog::Log;

use super::{Etcd, Proposal, Release};
use crate::storage::codec;
use crate::types::{Change, NOBODY, Vote};

/// Fills an empty log and the adapter's directory, as if etcd had founded a cluster and set its version.
///
/// # Errors
/// When a disk fails.
pub fn found(log: &Log, dir: &Path, founders: &[state::Node], rules: &EtcdEntry) -> anyhow::Result<()> {
    datadir::make_dir(dir)?;
    datadir::write(dir, RELEASE, Release { minor: rules.minor, patch: rules.patch }.to_string())?;
    let term = EtcdTerm::from_consensus(1);
    let version = Op::ClusterVersion(ClusterVersion { version: format!("3.{}.0", rules.minor) });
    let additions =
        founders.iter().map(|node| (EtcdTerm::FOUNDING, Proposal::of_change(Change::Add(node.clone()), &[])));
    let mut entries = Vec::new();
    for (index, (term, proposal)) in
        (1..).zip(additions.chain([(term, Proposal::of_command(version.into()))]))
    {
        entries.push(to_log(Entry { term: term.get(), index, ..proposal?.entry(index) }, rules));
    }
    let last = entries.last().map(|entry| entry.log_id);
    // `close` reports a failure of both writes.
    log.append(entries, Box::new(|_| {}))?;
    log.hint_committed(last);
    log.save_vote(codec::encode_vote(&Vote::new(term.to_consensus(), NOBODY)), Box::new(|_| {}))?;
    log.run_pending();
    Ok(log.close()?)
}

impl Etcd {
    /// Delivers the late copies of a message. Returns true if the message also arrives now.
    pub(super) fn arrives_now(self: &Arc<Self>, message: &Message, release: Option<Release>) -> bool {
        let Some(delays) = simulation::late_copies() else { return true };
        // No transport repeats a proposal: etcd would apply it twice too.
        let copies_max = if message.kind() == Kind::Proposal { 1 } else { usize::MAX };
        for delay in delays.into_iter().take(copies_max) {
            let etcd = Arc::clone(self);
            let message = message.clone();
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                etcd.dispatch(message, release).await;
            });
        }
        false
    }
}
