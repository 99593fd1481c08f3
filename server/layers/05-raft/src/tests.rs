//! Consensus with a state machine in memory: restarts and crashes.

mod forged;
mod fuzz;
mod memory;
mod storage_suite;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::error::Unavailable;
use bytes::Bytes;
use futures::poll;
use net::dial::Dialer;
use numbering::{ClusterId, EtcdTerm, LogIndex, LogPosition};
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use raftlog::{Log, NoObserver, Options, RealDisk};
use state::{Block, Entry, EntryBody, LeaseChange, LogId};
use tokio::sync::oneshot;

pub(super) use self::memory::Memory;
use self::memory::{Content, Disk};
use crate::status::Shared;
use crate::storage::apply::{Applier, BYTES_MAX, Record, Surroundings};
use crate::storage::apply_timing::Timing;
use crate::storage::codec;
use crate::storage::machine::Machine;
use crate::transport::peers::Peers;
use crate::*;

/// Remembers the last applied entry.
#[derive(Clone, Default)]
struct Sink(Arc<Mutex<LogId>>);

impl ApplySink for Sink {
    fn applied(&mut self, _: Vec<Block>, _: Vec<LeaseChange>, applied: LogId) {
        let mut last = self.0.lock();
        assert!(*last < applied, "told out of order");
        *last = applied;
    }

    fn replaced(&mut self, applied: LogId) {
        *self.0.lock() = applied;
    }
}

/// Ignores everything, because openraft's tests apply entries in any order.
struct Quiet;

impl ApplySink for Quiet {
    fn applied(&mut self, _: Vec<Block>, _: Vec<LeaseChange>, _: LogId) {}

    fn replaced(&mut self, _: LogId) {}
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

fn surroundings(status: Arc<Shared>, log: &Log) -> Surroundings {
    let peers = Peers::new(ClusterId::new(9), 7, Dialer::default(), Default::default());
    let timing = Timing::new(Duration::ZERO);
    Surroundings { status, peers, log: log.clone(), timing, record: Record::new(None, 7), repairs: None }
}

fn config(dir: &Path) -> RaftConfig {
    let member = state::Node {
        id: 7,
        name: "m1".into(),
        peer_urls: vec!["http://localhost:2380".into()],
        learner: false,
    };
    RaftConfig {
        member_id: 7,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        cluster_id: 9,
        initial_members: vec![member],
        client_urls: Vec::new(),
        force_new_cluster: false,
        has_force_flag: false,
        lineage: Default::default(),
        first_term: None,
        pre_vote: true,
        advance_first_election: true,
        preference: Default::default(),
        replication_threads: 0,
        group_interval: Duration::ZERO,
        dialer: Dialer::default(),
        known_peers: Vec::new(),
        receive_dir: dir.join("receive"),
        timeouts: Default::default(),
        wal_dir: dir.join("wal"),
        log_end_dir: None,
        fence: Fence::default(),
        repairs: None,
        fsync: true,
        slow_apply: Duration::ZERO,
        snapshot_count: 100,
        catchup_entries: 100,
        archived: None,
    }
}

fn start_machine(config: RaftConfig, machine: impl Machine, sink: impl ApplySink) -> anyhow::Result<Raft> {
    let disk = Arc::new(RealDisk::for_inspection(&config.wal_dir, true));
    let mut log = raftlog::Inspection::read(disk, Some(config.member_id), None)?;
    recovery::judge(&mut log, None, machine.applied())?;
    Raft::start_machine(config, None, log, machine, sink)
}

pub(super) fn start(dir: &Path, machine: &Memory) -> Raft {
    start_machine(config(dir), machine.clone(), Sink::default()).expect("starts")
}

/// Waits until the member leads.
pub(super) async fn wait_for_leadership(raft: &Raft) {
    let mut changes = raft.status_watch();
    changes.wait_for(|status| status.leader == 7).await.expect("the member runs");
}

async fn propose(raft: &Raft, range: std::ops::Range<u32>) {
    let proposals: Vec<_> = range.map(|n| raft.propose(Bytes::from(n.to_be_bytes().to_vec()))).collect();
    for proposal in proposals {
        proposal.await.expect("committed");
    }
}

fn numbers(range: std::ops::Range<u32>) -> Vec<Bytes> {
    range.map(|n| Bytes::from(n.to_be_bytes().to_vec())).collect()
}

#[test]
fn a_single_member_leads_at_once_and_survives_restarts() {
    let dir = tempfile::tempdir().expect("a folder");
    let machine = Memory::default();
    block_on(async {
        let raft = start(dir.path(), &machine);
        wait_for_leadership(&raft).await;
        propose(&raft, 0..500).await;
        let status = raft.status();
        assert_eq!((status.member_id, status.leader, status.is_learner), (7, 7, false));
        assert!(status.term >= EtcdTerm::new(1) && status.committed >= status.applied);

        let index = raft.read_index().await.expect("leads");
        raft.wait_applied(index).await.expect("applied");
        assert!(raft.status().applied >= index);
        assert_eq!(machine.commands(), numbers(0..500));
        raft.clone().shutdown().await;
        assert_eq!(raft.propose(Bytes::new()).await.err(), Some(Unavailable::Stopped));

        let term = status.term;
        let raft = start(dir.path(), &machine);
        wait_for_leadership(&raft).await;
        assert!(raft.status().term > term);
        propose(&raft, 500..600).await;
        assert_eq!(machine.commands(), numbers(0..600));
        raft.shutdown().await;
    });
}

/// When a leader hands over to a member that cannot lead, this fails, and the leader continues.
#[test]
fn a_leader_does_not_hand_over_to_one_without_a_vote() {
    let dir = tempfile::tempdir().expect("a folder");
    block_on(async {
        let raft = start(dir.path(), &Memory::default());
        wait_for_leadership(&raft).await;
        // Clients see it as a voter. It never starts, so it never catches up and gets no vote.
        let added = state::Node {
            id: 8,
            name: "m2".into(),
            peer_urls: vec!["http://localhost:1".into()],
            learner: false,
        };
        raft.change(Change::Add(added)).await.expect("a quorum of one");
        assert_eq!(raft.transfer_leader(8).await, Err(Unavailable::TimedOut));
        assert_eq!(raft.transfer_leader(7).await, Ok(()));
        propose(&raft, 0..1).await;
        raft.shutdown().await;
    });
}

/// The log contains all acknowledged commands. A state that lost them in a crash gets them from there.
#[test]
fn a_killed_member_replays_the_missing_entries() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut machine = Memory::default();
    block_on(async {
        for round in 0..5 {
            let raft = start(dir.path(), &machine);
            wait_for_leadership(&raft).await;
            let index = raft.read_index().await.expect("leads");
            raft.wait_applied(index).await.expect("applied");
            assert_eq!(machine.commands(), numbers(0..round * 300), "round {round}");
            propose(&raft, round * 300..round * 300 + 300).await;
            machine.disk.lock().dead = true;
            raft.shutdown().await;
            machine = machine.crashed();
        }
    });
    let persisted = machine.disk.lock().persisted.applied;
    assert!(persisted.index > LogIndex::NONE, "snapshots have persisted something on the way");
}

/// The log keeps the configured length, however much is written. A restart needs only the entries that are left.
#[test]
fn the_log_is_purged_below_the_persisted_state() {
    let dir = tempfile::tempdir().expect("a folder");
    let machine = Memory::default();
    let unsynced = RaftConfig { fsync: false, ..config(dir.path()) };
    block_on(async {
        let raft = start_machine(unsynced.clone(), machine.clone(), Sink::default()).expect("starts");
        wait_for_leadership(&raft).await;
        for round in 0..10 {
            propose(&raft, round * 500..(round + 1) * 500).await;
        }
        purged(&raft, 1_000).await;
        raft.shutdown().await;
    });
    let disk = Arc::new(RealDisk::open(&unsynced.wal_dir).expect("a folder"));
    let log =
        Log::open(disk, Options { owner: 7, ..Options::default() }, Arc::new(NoObserver)).expect("a log");
    let purged = log.state().purged.expect("something was purged").position;
    assert!((1_000..4_100).contains(&purged.get()), "purged up to {purged} of 5,000");
    log.close().expect("closes");
    block_on(async {
        let raft = start(dir.path(), &machine.crashed());
        wait_for_leadership(&raft).await;
        propose(&raft, 0..10).await;
        raft.shutdown().await;
    });
}

/// Waits until the log is purged up to an entry at least.
async fn purged(raft: &Raft, index: u64) {
    let wait = raft.consensus().core().wait(Some(Duration::from_secs(60)));
    let reached = wait.metrics(|metrics| metrics.purged.is_some_and(|at| at.index >= index), "purged").await;
    reached.expect("the log is purged");
}

/// The leader made a checkpoint for an absent member, and kept the whole log until a member fetched it.
#[test]
fn a_member_that_is_away_does_not_keep_the_log() {
    let dir = tempfile::tempdir().expect("a folder");
    let unsynced = RaftConfig { fsync: false, ..config(dir.path()) };
    block_on(async {
        let raft = start_machine(unsynced, Memory::default(), Sink::default()).expect("starts");
        wait_for_leadership(&raft).await;
        let added = state::Node {
            id: 8,
            name: "m2".into(),
            peer_urls: vec!["http://localhost:1".into()],
            learner: false,
        };
        raft.change(Change::Add(added)).await.expect("a quorum of one");
        propose(&raft, 0..1_000).await;
        for round in 1..=6 {
            propose(&raft, 0..2_000).await;
            // 1,000 entries are kept, and a few hundred that may not be on disk yet.
            purged(&raft, round * 2_000 - 1_000).await;
        }
        let checkpoints = std::fs::read_dir(dir.path().join("send")).expect("a folder").count();
        assert_eq!(checkpoints, 0);
        raft.shutdown().await;
    });
}

/// 10,000 entries of 1.5 MB take 15 GB. So the log also has a limit in bytes.
#[test]
fn a_log_of_large_entries_is_purged_earlier() {
    let dir = tempfile::tempdir().expect("a folder");
    // Neither the number of entries nor a new snapshot leads to a purge here.
    let settings = RaftConfig { fsync: false, snapshot_count: 1_000_000, ..config(dir.path()) };
    block_on(async {
        let raft = start_machine(settings, Memory::default(), Sink::default()).expect("starts");
        wait_for_leadership(&raft).await;
        let large = Bytes::from(vec![1; 64 << 10]);
        for _ in 0..512 {
            raft.propose(large.clone()).await.expect("committed");
        }
        purged(&raft, 100).await;
        raft.shutdown().await;
    });
}

/// A purge by bytes waited for a member. Meanwhile openraft planned another purge, by entries, that ended earlier, and
/// its core panicked.
#[test]
fn a_purge_that_waits_for_a_member_is_not_taken_back() {
    let dir = tempfile::tempdir().expect("a folder");
    // The system accepts the connection, but no process answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("bound");
    let settings = RaftConfig { fsync: false, snapshot_count: 100, ..config(dir.path()) };
    block_on(async {
        let raft = start_machine(settings, Memory::default(), Sink::default()).expect("starts");
        wait_for_leadership(&raft).await;
        let added = state::Node {
            id: 8,
            name: "m2".into(),
            peer_urls: vec![format!("http://{address}")],
            learner: false,
        };
        raft.change(Change::Add(added)).await.expect("a quorum of one");
        propose(&raft, 0..2_000).await;
        let large = Bytes::from(vec![1; 64 << 10]);
        for _ in 0..512 {
            raft.propose(large.clone()).await.expect("committed");
        }
        // The log gets new snapshots until the leader gives up the connection.
        let begin = || raft.consensus().core().metrics().borrow_watched().purged.map_or(0, |at| at.index + 1);
        let give_up = std::time::Instant::now() + Duration::from_secs(120);
        while begin() < 2_000 {
            assert!(std::time::Instant::now() < give_up, "the log still begins at {}", begin());
            propose(&raft, 0..100).await;
        }
        raft.shutdown().await;
    });
}

/// A leader was suspended for a while. Its proposals to revoke leases were forwarded to the next leader.
#[test]
fn a_proposal_for_one_term_is_taken_in_no_other() {
    let dir = tempfile::tempdir().expect("a folder");
    let machine = Memory::default();
    block_on(async {
        let raft = start(dir.path(), &machine);
        wait_for_leadership(&raft).await;
        let term = raft.status().term;
        raft.propose_in_term(term, Bytes::from_static(b"now")).await.expect("this member leads");
        for other in [term.get() - 1, term.get() + 1].map(EtcdTerm::new) {
            let refused = raft.propose_in_term(other, Bytes::from_static(b"then")).await;
            assert!(matches!(refused, Err(Unavailable::NotLeader { .. } | Unavailable::NoLeader)));
        }
        raft.shutdown().await;

        let raft = start(dir.path(), &machine);
        wait_for_leadership(&raft).await;
        raft.propose_in_term(term, Bytes::from_static(b"late")).await.expect_err("a new term");
        propose(&raft, 0..1).await;
        assert_eq!(machine.commands(), [&b"now"[..], &[0; 4]]);
        raft.shutdown().await;
    });
}

#[test]
fn a_lost_log_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    let machine = Memory::default();
    block_on(async {
        let raft = start(dir.path(), &machine);
        wait_for_leadership(&raft).await;
        propose(&raft, 0..1).await;
        raft.shutdown().await;
    });
    std::fs::remove_dir_all(dir.path().join("wal")).expect("removed");
    let refused = start_machine(config(dir.path()), machine, Sink::default());
    let error = refused.err().expect("refused").to_string();
    assert!(error.contains("raft log is empty"), "{error}");
}

#[test]
fn a_state_that_lost_more_than_the_log_holds_is_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(&dir.path().join("wal")).expect("a folder"));
    let log =
        Log::open(disk, Options { owner: 7, ..Options::default() }, Arc::new(NoObserver)).expect("a log");
    log.purge(raftlog::LogId { term: 1, position: LogPosition::new(5) }).expect("accepted");
    log.close().expect("closes");
    let refused = start_machine(config(dir.path()), Memory::default(), Sink::default());
    let error = refused.err().expect("refused").to_string();
    assert!(error.contains("raft log begins"), "{error}");
}

/// A member that was killed just after it had received its state has a vote, but no entries. On such a member
/// `--force-new-cluster` did nothing, and the member waited for others that no longer existed.
#[test]
fn a_member_with_a_state_and_no_entries_becomes_a_new_cluster() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(&dir.path().join("wal")).expect("a folder"));
    let log =
        Log::open(disk, Options { owner: 7, ..Options::default() }, Arc::new(NoObserver)).expect("a log");
    let vote = codec::encode_vote(&types::Vote::new(1, 8));
    log.save_vote(vote, Box::new(|saved| saved.expect("written"))).expect("accepted");
    log.close().expect("closes");
    let node = |id| state::Node { id, name: "m".into(), peer_urls: vec![], learner: false };
    let members = raftformat::encode_membership(&[BTreeSet::from([7, 8])], vec![node(7), node(8)]);
    let at = |index| LogId { term: 1, index };
    let received = Content {
        applied: at(LogIndex::new(9)),
        membership: Some((at(LogIndex::new(2)), members)),
        commands: Vec::new(),
    };
    let machine = Memory::default();
    *machine.disk.lock() = Disk { written: received.clone(), persisted: received, dead: false };
    let settings = RaftConfig { force_new_cluster: true, ..config(dir.path()) };
    block_on(async {
        let raft = start_machine(settings, machine, Sink::default()).expect("starts");
        tokio::time::timeout(Duration::from_secs(60), wait_for_leadership(&raft)).await.expect("it is alone");
        propose(&raft, 0..1).await;
        raft.shutdown().await;
    });
}

/// The next leader may still replace entries that are not committed.
#[test]
fn a_start_replays_only_committed_entries() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
    let log = Log::open(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
    let entries = numbers(0..10).into_iter().zip(0..).map(|(bytes, index)| {
        let payload = openraft::EntryPayload::Normal(types::Command::new(None, bytes));
        codec::encode_entry(types::OpenraftEntry {
            log_id: types::new_log_id(1, LogPosition::new(index)),
            payload,
        })
    });
    let (sender, written) = std::sync::mpsc::channel();
    log.append(entries.collect(), Box::new(move |result| drop(sender.send(result)))).expect("accepted");
    written.recv().expect("called").expect("written");
    log.hint_committed(Some(raftlog::LogId { term: 1, position: LogPosition::new(5) }));
    let machine = Memory::default();
    let thread = block_on(async {
        let status = Arc::new(Shared::new(7, Default::default()));
        Applier::start(machine.clone(), Quiet, surroundings(status, &log)).expect("an apply thread").1
    });
    thread.join().expect("no fault");
    assert_eq!(machine.commands(), numbers(0..6));
    log.close().expect("closes");
}

/// In a new term, a member proposes again all commands that the last leader did not commit. If the new leader also
/// accepted the first message, the command would be applied twice.
#[test]
fn a_forwarded_proposal_is_taken_only_in_its_term() {
    let dir = tempfile::tempdir().expect("a folder");
    let machine = Memory::default();
    block_on(async {
        let raft = start(dir.path(), &machine);
        wait_for_leadership(&raft).await;
        let now = raft.status().term.to_consensus();
        for (term, taken) in [(now - 1, false), (now + 1, false), (now, true)] {
            let (refuse, refused) = oneshot::channel();
            let origin = types::Origin { member_id: 8, number: term };
            let command = Bytes::from(term.to_be_bytes().to_vec());
            raft.service()
                .requests
                .propose_for_member(command, origin, term, |error| assert!(refuse.send(error).is_ok()));
            // The callback is dropped when the proposal is taken.
            assert_eq!(refused.await.is_err(), taken, "term {term}, and it is {now}");
        }
        assert_eq!(machine.commands(), [&now.to_be_bytes()[..]]);
        raft.shutdown().await;
    });
}

/// Watchers and the lessor were not notified of a state that the leader had sent.
#[test]
fn the_sink_is_told_of_an_installed_state() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(&dir.path().join("wal")).expect("a folder"));
    let log = Log::open(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
    let sent = Memory::default();
    let sink = Sink::default();
    let applied = LogId { term: 3, index: LogIndex::new(9) };
    sent.disk.lock().written.applied = applied;
    let files = dir.path().join("files");
    sent.checkpointer()(&files).expect("a checkpoint");
    let thread = block_on(async {
        let status = Arc::new(Shared::new(7, Default::default()));
        let started = Applier::start(Memory::default(), sink.clone(), surroundings(status, &log));
        let (applier, thread) = started.expect("an apply thread");
        applier.install(files).await.expect("installed");
        thread
    });
    thread.join().expect("no fault");
    assert_eq!(*sink.0.lock(), applied);
    log.close().expect("closes");
}

/// A new learner answered `/readyz` with success, because it learnt its role only after the read.
#[test]
fn a_reader_of_a_membership_knows_the_role() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
    let log = Log::open(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
    let thread = block_on(async {
        let status = Arc::new(Shared::new(7, Default::default()));
        let started = Applier::start(Memory::default(), Quiet, surroundings(status.clone(), &log));
        let (applier, thread) = started.expect("an apply thread");
        for (index, learner) in [(1, true), (2, false)] {
            let node = |learner| types::OpenraftNode { learner, ..Default::default() };
            let nodes = std::collections::BTreeMap::from([(7, node(learner)), (8, node(false))]);
            let membership = types::Membership::new(vec![BTreeSet::from([8])], nodes).expect("valid");
            let body = EntryBody::Membership { opaque: codec::encode_membership(&membership), nodes: vec![] };
            let entry = Entry { log_id: LogId { term: 1, index: LogIndex::new(index) }, body };
            applier.apply(vec![(entry, None)], 1).await.expect("the thread runs");
            status.wait_applied(LogIndex::new(index)).await.expect("the thread runs");
            assert_eq!(status.status().is_learner, learner);
        }
        thread
    });
    thread.join().expect("no fault");
    log.close().expect("closes");
}

/// Stops the apply thread until the sender is dropped.
struct Stopped(std::sync::mpsc::Receiver<()>);

impl ApplySink for Stopped {
    fn applied(&mut self, _: Vec<Block>, _: Vec<LeaseChange>, _: LogId) {
        self.0.recv().expect_err("nothing is sent");
    }

    fn replaced(&mut self, _: LogId) {}
}

/// While the disk of the state was slow, 256 batches of any size could wait for the apply thread.
#[test]
fn commands_wait_for_the_apply_thread_within_bytes() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
    let log = Log::open(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
    let (release, released) = std::sync::mpsc::channel();
    let thread = block_on(async {
        let status = Arc::new(Shared::new(7, Default::default()));
        let started = Applier::start(Memory::default(), Stopped(released), surroundings(status, &log));
        let (applier, thread) = started.expect("an apply thread");
        let apply = |index| {
            let entry = Entry { log_id: LogId { term: 1, index }, body: EntryBody::Blank };
            applier.apply(vec![(entry, None)], BYTES_MAX / 2)
        };
        apply(LogIndex::new(1)).await.expect("the thread runs");
        apply(LogIndex::new(2)).await.expect("the thread runs");
        let mut third = Box::pin(apply(LogIndex::new(3)));
        assert!(poll!(&mut third).is_pending());
        drop(release);
        third.await.expect("the thread runs");
        thread
    });
    thread.join().expect("no fault");
    log.close().expect("closes");
}

/// A snapshot covered entries whose effects were only in memory. The log was purged of these entries, and a crash lost
/// them.
#[test]
fn a_snapshot_covers_only_the_state_on_disk() {
    let dir = tempfile::tempdir().expect("a folder");
    let disk = Arc::new(RealDisk::open(dir.path()).expect("a folder"));
    let log = Log::open(disk, Options::default(), Arc::new(NoObserver)).expect("a log");
    let vote = codec::encode_vote(&types::Vote::new(1, 7));
    log.save_vote(vote, Box::new(|saved| saved.expect("written"))).expect("accepted");
    let machine = Memory::default();
    machine.disk.lock().written.applied = LogId { term: 1, index: LogIndex::new(9) };
    machine.disk.lock().persisted.applied = LogId { term: 1, index: LogIndex::new(5) };
    let (position, thread) = block_on(async {
        let status = Arc::new(Shared::new(7, Default::default()));
        let started = Applier::start(machine, Sink::default(), surroundings(status, &log));
        let (applier, thread) = started.expect("an apply thread");
        (applier.persist(100).await.expect("the thread runs"), thread)
    });
    assert_eq!(position.applied.index, LogIndex::new(5));
    thread.join().expect("no fault");
    log.close().expect("closes");
}
