//! Implements openraft's storage traits with [`raftlog`].

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use base::shutdown::fatal;
use base::threads;
use bytes::Bytes;
use futures::stream::{self, Stream, TryStreamExt};
use numbering::{LogIndex, LogPosition};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use raftlog::{Callback, Log};
use tokio::sync::oneshot;

use crate::status::Shared;
use crate::storage::Feed;
use crate::storage::codec;
use crate::transport::peers::Peers;
use crate::transport::roster::Fact;
use crate::types::{
    Command, Indexed, NOBODY, OpenraftEntry, OpenraftLogId, TypeConfig, Vote, new_log_id, peer_urls,
    position_of,
};

/// Bytes of entries in one read: for one message to a follower, or for the state machine.
const READ_BYTES_MAX: usize = 2 << 20;

/// Both the writer and the reader of openraft's log. Clones share the log.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Log,
    status: Arc<Shared>,
    /// The term of the last vote that this store has written, if that vote was for a candidate.
    voted_in: Option<u64>,
    pub feed: Option<Arc<dyn Feed>>,
    /// The list of peers. It is told of each appended membership entry and each truncation of the log.
    pub peers: Option<Peers>,
}

impl LogStore {
    pub fn new(log: Log, status: Arc<Shared>) -> Self {
        Self { log, status, voted_in: None, feed: None, peers: None }
    }

    fn tell_peers(&self, fact: Fact) {
        if let Some(peers) = &self.peers {
            peers.learn(fact);
        }
    }

    /// Waits until all earlier writes are on disk.
    pub async fn sync(&self) -> io::Result<()> {
        // A log without a vote has no entries.
        let Some(vote) = self.log.vote() else { return Ok(()) };
        let (done, receiver) = waiter();
        // The log writes its operations in order. So when the same vote is on disk again, all earlier writes are too.
        self.log.save_vote(vote, done).map_err(raftlog::Error::into_io)?;
        durable(receiver).await
    }

    /// Puts the commands back into the entries of [`RaftLogReader::entries_stream`], a few at a time.
    pub fn with_commands<R>(
        &self,
        entries: impl Stream<Item = io::Result<(OpenraftEntry, R)>> + Unpin,
    ) -> impl Stream<Item = io::Result<(OpenraftEntry, R)>> {
        stream::try_unfold((entries, Vec::new().into_iter()), move |(mut entries, mut ahead)| async move {
            let Some((mut entry, responder)) = entries.try_next().await? else { return Ok(None) };
            let id = entry.log_id;
            let is_command = matches!(entry.payload, EntryPayload::Normal(_));
            if is_command && ahead.as_slice().is_empty() {
                let later = entries.size_hint().0 as u64;
                ahead = self.read_some(position_of(&id)..position_of(&id) + 1 + later).await?.into_iter();
            }
            match ahead.next() {
                Some(whole) if whole.log_id == id => entry = whole,
                None if !is_command => {}
                _ => return Err(io::Error::other(format!("the log has lost the committed entry {id}"))),
            }
            Ok(Some(((entry, responder), (entries, ahead))))
        })
    }

    /// The first entries after `after`, up to `last`. Empty if the first of them is purged.
    pub async fn entries_after(&mut self, after: LogIndex, last: LogIndex) -> io::Result<Vec<OpenraftEntry>> {
        self.limited_get_log_entries(after.next_position().get(), last.next_position().get()).await
    }

    async fn store_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if mutants::simulated(mutants::Simulated::VoteNotSaved) {
            return Ok(());
        }
        let (done, receiver) = waiter();
        self.log.save_vote(codec::encode_vote(vote), done).map_err(raftlog::Error::into_io)?;
        let term = vote.leader_id().term;
        let voted_in = std::mem::replace(&mut self.voted_in, (!vote.is_committed()).then_some(term));
        // A committed vote only records who won the election. If the previous vote was for a candidate in the same term,
        // the disk already has this term and this member's vote. That is all that Raft needs to prevent a second vote
        // after a crash. So the new record is queued, but this call does not wait for its sync. This saves each election
        // two syncs.
        if vote.is_committed() && voted_in == Some(term) {
            return Ok(());
        }
        durable(receiver).await
    }

    /// The first entries of the range. If they are not in memory, another thread reads them, because this one sends
    /// heartbeats.
    async fn read_some(&self, range: Range<LogPosition>) -> io::Result<Vec<OpenraftEntry>> {
        let entries = match self.log.read_recent(range.clone(), READ_BYTES_MAX) {
            Some(entries) => entries,
            None => {
                let log = self.log.clone();
                let read = threads::blocking(move || log.read(range, READ_BYTES_MAX)).await;
                read.map_err(io::Error::other)?.map_err(raftlog::Error::into_io)?
            }
        };
        entries.into_iter().map(codec::decode_entry).collect()
    }
}

/// The range's start, and the position after its last one.
fn half_open(range: &impl RangeBounds<u64>) -> Range<LogPosition> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    LogPosition::new(start)..LogPosition::new(end)
}

/// The last entry of the log. It may not be on disk yet.
pub(crate) fn last_log_id(log: &Log) -> Option<OpenraftLogId> {
    log.state().last.map(from_raftlog)
}

fn from_raftlog(log_id: raftlog::LogId) -> OpenraftLogId {
    new_log_id(log_id.term, log_id.position)
}

fn to_raftlog(log_id: &OpenraftLogId) -> raftlog::LogId {
    raftlog::LogId { term: log_id.leader_id.term, position: position_of(log_id) }
}

/// A callback for the log, and a receiver that waits for it. If the log cannot write, the member stops.
fn waiter() -> (Callback, oneshot::Receiver<()>) {
    let (sender, receiver) = oneshot::channel();
    let done = move |result: Result<(), raftlog::Error>| {
        if let Err(error) = result {
            fatal(&error);
        }
        sender.send(()).ok();
    };
    (Box::new(done), receiver)
}

async fn durable(receiver: oneshot::Receiver<()>) -> io::Result<()> {
    receiver.await.map_err(|_| raftlog::Error::Closed.into_io())
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(from_raftlog),
            last_log_id: state.last.map(from_raftlog),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let last = self.status.vote().leader_id;
        debug_assert!(vote.leader_id.term >= last.term, "the term of the vote never falls");
        // A vote for the winner only records the result of the election.
        debug_assert!(
            vote.leader_id.term > last.term
                || vote.is_committed()
                || [NOBODY, vote.leader_id.voted_for].contains(&last.voted_for),
            "a member has one vote in each term"
        );
        self.status.set_vote(*vote, true);
        self.store_vote(vote).await?;
        self.status.set_vote(*vote, false);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<OpenraftLogId>) -> io::Result<()> {
        if let Some(committed) = &committed {
            self.status.set_committed(committed.log_index());
        }
        self.log.hint_committed(committed.as_ref().map(to_raftlog));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<OpenraftLogId>> {
        Ok(self.log.committed().map(from_raftlog))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = OpenraftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encode = |mut entry: OpenraftEntry| {
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.status.set_not_alone();
                if self.feed.as_ref().is_some_and(|feed| feed.conceals_membership()) {
                    entry.payload = EntryPayload::Blank;
                } else {
                    self.tell_peers(Fact::Appended(entry.log_id.log_index(), peer_urls(membership)));
                }
            }
            codec::encode_entry(entry)
        };
        let entries: Vec<_> = entries.into_iter().map(encode).collect();
        self.feed.iter().for_each(|feed| feed.appended(&entries));
        let done = move |result: Result<(), raftlog::Error>| match result {
            Ok(()) => callback.io_completed(Ok(())),
            Err(error) => fatal(&error),
        };
        self.log.append(entries, Box::new(done)).map_err(raftlog::Error::into_io)
    }

    async fn truncate_after(&mut self, last: Option<OpenraftLogId>) -> io::Result<()> {
        let (done, receiver) = waiter();
        let kept = last.log_index();
        debug_assert!(
            kept >= self.status.status().applied.min(last_log_id(&self.log).log_index()),
            "an applied entry is never truncated"
        );
        self.feed.iter().for_each(|feed| feed.truncated(kept));
        self.tell_peers(Fact::Truncated(kept));
        self.log.truncate_after(last.as_ref().map(to_raftlog), done).map_err(raftlog::Error::into_io)?;
        durable(receiver).await
    }

    async fn purge(&mut self, upto: OpenraftLogId) -> io::Result<()> {
        self.log.purge(to_raftlog(&upto)).map_err(raftlog::Error::into_io)?;
        // The text and the level are etcd's.
        tracing::debug!(compact_index = upto.log_index().get(), "compacted Raft logs");
        Ok(())
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<OpenraftEntry>> {
        let entries = self.log.read(half_open(&range), usize::MAX).map_err(raftlog::Error::into_io)?;
        entries.into_iter().map(codec::decode_entry).collect()
    }

    /// The entries to apply, with empty commands. openraft keeps thousands of these entries in memory, whatever their
    /// size. `LogStore::with_commands` reads the commands again just before they go to the apply thread.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<OpenraftEntry>> + OptionalSend {
        let store = self.clone();
        let range = half_open(&range);
        let pieces = stream::try_unfold(range, move |range| {
            let store = store.clone();
            async move {
                let mut entries = store.read_some(range.clone()).await?;
                for entry in &mut entries {
                    if let EntryPayload::Normal(command) = &mut entry.payload {
                        *command = Command::new(None, Bytes::new());
                    }
                }
                let last = entries.last().map(|entry| position_of(&entry.log_id));
                Ok::<_, io::Error>(
                    last.map(|last| (stream::iter(entries.into_iter().map(Ok)), last + 1..range.end)),
                )
            }
        });
        pieces.try_flatten()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.log.vote().map(|vote| codec::decode_vote(&vote)).transpose()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<OpenraftEntry>> {
        let entries = self.read_some(half_open(&(start..end))).await?;
        // If the entry at `start` was purged meanwhile, the read begins at a later entry. openraft would send that entry
        // as if it were the one at `start`. So the result is empty in this case.
        let begins = entries.first().is_some_and(|first| first.log_id.index == start);
        Ok(if begins { entries } else { Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use raftlog::{NoObserver, Options, RealDisk};

    use super::*;

    /// If a member lost its vote in a power failure, it could vote again in the same term, and the term could have two
    /// leaders.
    #[tokio::test]
    async fn a_vote_counts_once_it_is_on_disk() {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
        let log = Log::open_manual(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
        let mut store = LogStore::new(log.clone(), Arc::new(Shared::new(7, Default::default())));
        let vote = Vote::new(3, 7);
        let mut saved = Box::pin(store.save_vote(&vote));
        assert!(poll!(&mut saved).is_pending());
        log.run_pending();
        saved.await.expect("written");
        assert!(
            poll!(Box::pin(store.save_vote(&Vote::new_committed(3, 7)))).is_ready(),
            "the term is on disk"
        );
        assert!(poll!(Box::pin(store.save_vote(&Vote::new_committed(4, 8)))).is_pending());
    }

    /// Old entries for a slow follower were read on the thread that sends heartbeats, 2 MiB at a time.
    #[test]
    fn the_disk_is_read_on_another_thread() {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
        let nothing_in_memory = Options { ring_bytes: 0, ..Options::default() };
        let log = Log::open_manual(disk, nothing_in_memory, Arc::new(NoObserver)).expect("a log");
        let entry = OpenraftEntry { log_id: new_log_id(1, LogPosition::FIRST), payload: EntryPayload::Blank };
        let written = Box::new(|written: Result<(), raftlog::Error>| written.expect("written"));
        log.append(vec![codec::encode_entry(entry)], written).expect("accepted");
        log.run_pending();
        let mut store = LogStore::new(log, Arc::new(Shared::new(7, Default::default())));
        threads::runtime("read", 1).expect("a runtime").block_on(async {
            let (release, released) = std::sync::mpsc::channel::<()>();
            let busy = tokio::task::spawn_blocking(move || released.recv().is_err());
            let mut read = Box::pin(store.limited_get_log_entries(0, 1));
            assert!(poll!(&mut read).is_pending(), "the only thread for files is busy");
            drop(release);
            assert_eq!(read.await.expect("a read").len(), 1);
            assert!(busy.await.expect("no panic"));
        });
    }

    /// openraft loads a whole committed range before it applies any of it. A follower whose state lagged would keep gigabytes.
    #[tokio::test]
    async fn entries_wait_for_the_state_without_their_commands() {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
        let log = Log::open_manual(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
        let entry = |index| OpenraftEntry {
            log_id: new_log_id(1, index),
            payload: match index.get() % 3 {
                0 => EntryPayload::Blank,
                _ => EntryPayload::Normal(Command::new(
                    None,
                    vec![index.get() as u8; READ_BYTES_MAX / 3].into(),
                )),
            },
        };
        let encoded = (0..12).map(LogPosition::new).map(entry).map(codec::encode_entry).collect();
        log.append(encoded, Box::new(|written| written.expect("written"))).expect("accepted");
        log.run_pending();
        let mut store = LogStore::new(log, Arc::new(Shared::new(7, Default::default())));
        let waiting: Vec<_> = store.entries_stream(0..12).await.try_collect().await.expect("a read");
        let bytes = |entry: &OpenraftEntry| codec::encode_entry(entry.clone()).payload.len();
        assert_eq!(waiting.iter().map(bytes).sum::<usize>(), 0);
        let whole = store.with_commands(stream::iter(waiting.into_iter().map(|entry| Ok((entry, ())))));
        let whole: Vec<_> = whole.map_ok(|(entry, ())| entry).try_collect().await.expect("a read");
        assert!(whole == (0..12).map(LogPosition::new).map(entry).collect::<Vec<_>>());
    }

    /// A leader sent the entries after a purge in place of the entries that had just been purged.
    #[tokio::test]
    async fn a_read_that_begins_with_a_purged_entry_is_empty() {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
        let log = Log::open_manual(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
        let blank = |index| OpenraftEntry { log_id: new_log_id(1, index), payload: EntryPayload::Blank };
        let entries = (0..6).map(LogPosition::new).map(blank).map(codec::encode_entry).collect();
        log.append(entries, Box::new(|written| written.expect("written"))).expect("accepted");
        log.purge(raftlog::LogId { term: 1, position: LogPosition::new(2) }).expect("accepted");
        log.run_pending();
        let mut store = LogStore::new(log, Arc::new(Shared::new(7, Default::default())));
        assert_eq!(store.limited_get_log_entries(2, 6).await.expect("a read").len(), 0);
        assert_eq!(store.limited_get_log_entries(3, 6).await.expect("a read").len(), 3);
    }
}
