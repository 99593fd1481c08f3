//! Creates the log of a member that is restored from a snapshot, or that continues on the directory of an etcd.
//!
//! ```text
//!   etcd's restore   entries 1…n, one for each member, committed in term 1
//!   here             no entries: 1…n count as purged, and the member with the lowest id led term 1
//! ```
//!
//! Members that are restored from the same snapshot get the same log, as if
//! they had stopped together. A member that continues on the directory of an
//! etcd is alone in the beginning. Its log contains the requests that etcd's
//! database lacks, in the term of etcd's last entry.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use numbering::{EtcdTerm, LogIndex};
use prost::Message;
use raftformat::{COMMAND, RESTORED_TERM, VoteRecord, log_options};
use raftlog::{Log, NoObserver, RealDisk};

/// The last purged entry in the log of a restored cluster with this number of members.
pub fn begin(members: usize) -> state::LogId {
    state::LogId { term: RESTORED_TERM, index: LogIndex::new(members as u64) }
}

/// The last purged entry in the log of a member that continues a cluster of etcd, whose log ends in this term.
///
/// The cluster keeps its ID, so its term must not fall: Patroni refuses a member whose term is below the highest one
/// that it has seen in that cluster.
pub fn continuation(members: usize, last_term: EtcdTerm) -> state::LogId {
    state::LogId { term: RESTORED_TERM.max(last_term.to_consensus()), ..begin(members) }
}

/// The encoded membership of a cluster, for the state. The other members get their vote once they have caught up,
/// except learners.
///
/// # Errors
/// When a voter is not a member, or there are no voters.
pub fn membership(members: &[state::Node], voters: BTreeSet<u64>) -> anyhow::Result<Bytes> {
    let is_member = |voter: &u64| members.iter().any(|member| member.id == *voter);
    ensure!(!voters.is_empty() && voters.iter().all(is_member), "a cluster has voters, and they are members");
    Ok(raftformat::encode_membership(&[voters], members.to_vec()))
}

/// Creates the log of a member in the empty directory `dir`. The log begins after the entry `last`, and contains the
/// encoded commands, which count as committed. It is on disk when the call returns.
///
/// # Errors
/// When the disk fails.
pub fn create_log(
    dir: &Path,
    member_id: u64,
    last: state::LogId,
    voters: &BTreeSet<u64>,
    commands: Vec<Bytes>,
) -> anyhow::Result<()> {
    let leader = *voters.first().context("a cluster has voters")?;
    let term = last.term;
    let first = last.index.next_position();
    let entries = (0..).zip(commands).map(|(before, payload)| raftlog::Entry {
        log_id: raftlog::LogId { term, position: first + before },
        tag: COMMAND,
        payload,
    });
    let vote = VoteRecord { term, voted_for: leader, committed: true };
    Content { purged: last, entries: entries.collect(), committed: LogIndex::MAX, vote }.write(dir, member_id)
}

/// The content of a new log.
pub struct Content {
    pub purged: state::LogId,
    pub entries: Vec<raftlog::Entry>,
    pub committed: LogIndex,
    pub vote: VoteRecord,
}

impl Content {
    /// Creates the log in the empty directory `dir`. It is on disk when the call returns.
    pub fn write(self, dir: &Path, member_id: u64) -> anyhow::Result<()> {
        let log = open(dir, member_id)?;
        log.purge(raftformat::log_id(self.purged).context("the log begins behind an entry")?)?;
        let committed = self
            .entries
            .iter()
            .map(|entry| entry.log_id)
            .rfind(|id| id.position.log_index() <= self.committed);
        if !self.entries.is_empty() {
            // The vote below reports a failure of this write too.
            log.append(self.entries, Box::new(|_| {}))?;
            log.hint_committed(committed);
        }
        let (sender, written) = std::sync::mpsc::channel();
        // All other writes were queued before the vote. So they are on disk when the vote is.
        log.save_vote(self.vote.encode_to_vec().into(), Box::new(move |result| drop(sender.send(result))))?;
        written.recv()??;
        Ok(log.close()?)
    }
}

/// Creates the log of a member, for a directory of format 6.
fn open(dir: &Path, member_id: u64) -> anyhow::Result<Log> {
    let options = log_options(member_id);
    Ok(Log::open(Arc::new(RealDisk::open(dir)?), options, Arc::new(NoObserver))?)
}

#[cfg(test)]
mod tests {
    use numbering::LogPosition;
    use raftformat::MembershipRecord;
    use raftlog::Options;

    use super::*;

    #[test]
    fn the_log_begins_after_the_state_and_has_a_vote() {
        let dir = tempfile::tempdir().expect("a folder");
        let node = |id| state::Node { id, name: "m".into(), peer_urls: vec![], learner: false };
        let members = [node(7), node(3), node(u64::MAX)];
        let voters = BTreeSet::from([3, 7, u64::MAX]);
        create_log(dir.path(), 7, begin(3), &voters, vec!["a command".into()]).expect("written");
        let options = Options { owner: 7, ..Options::default() };
        let disk = Arc::new(RealDisk::open(dir.path()).expect("there"));
        let log = Log::open(disk, options, Arc::new(NoObserver)).expect("a log");
        let at = |index| Some(raftlog::LogId { term: 1, position: index });
        assert_eq!(
            (log.state().purged, log.state().last),
            (at(LogPosition::new(2)), at(LogPosition::new(3)))
        );
        let vote = VoteRecord::decode(log.vote().expect("a vote")).expect("a vote");
        assert_eq!(vote, VoteRecord { term: 1, voted_for: 3, committed: true });
        let membership = membership(&members, voters).expect("members");
        assert_eq!(MembershipRecord::decode(membership).expect("as written").nodes.len(), 3);
    }
}
