//! The member, for its services: proposes commands, reads the state, and knows
//! the cluster.
//!
//! ```text
//!   api ──► Node ──► propose ──► raft ──► reply
//!                └─► linearizable_view ──► read index ──► view
//! ```
//!
//! A [`Node`] is a handle. Cloning it is cheap, and all clones are the same
//! member.

pub mod admission;
mod alone;
pub mod auth;
pub mod cluster;
mod command;
mod defragmentation;
mod end_signal;
mod failure;
pub mod grpc_status;
pub mod insight;
pub mod lessor;
pub mod mixed;
pub mod peers;
pub mod quota;
pub mod reads;
mod sink;
#[cfg(any(test, feature = "testing"))]
pub mod test_member;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

pub use admission::pool::Permit;
pub use auth::access::{Credentials, Needs};
use base::error::Unavailable;
use base::shutdown::fatal;
pub use cluster::downgrade::DowngradeError;
pub use cluster::older_members::OlderMember;
pub use command::{Encoded, Field};
pub use defragmentation::CopyRequest;
pub use end_signal::EndSignal;
pub use failure::{Failure, Invalid, LockOrElectionError, Reconfiguration};
use numbering::{EtcdTerm, LogIndex};
use observe::metrics::METRICS;
use observe::spans;
use observe::stages::{self, Stage};
use proto::etcdserverpb as pb;
pub use quota::prefixes::{Prefixes, Usage, prefix_name};
use raft::{Raft, Status, Timeouts};
use reads::Until;
pub use sink::Sink;
use state::compressed;
use state::log_version::OLDEST_PEER;
use state::{Fault, Reader, Reply, Response};
use tokio::time::timeout;
use watch::Hub;

use crate::auth::Auth;
use crate::lessor::Lessor;
use crate::quota::size::Quota;

/// If more committed entries than this are not applied yet, proposals are refused.
const APPLY_BACKLOG_MAX: u64 = 5_000;

/// The longest time that a request for a lease waits until the committed entries are applied, as in etcd. Applying
/// waits for no link and no sync.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The last version of etcd that writes no version into its database.
const UNVERSIONED_STORAGE: &str = "3.5.0";

/// The configuration that the services need.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The cluster's id, in every header.
    pub cluster_id: u64,
    /// This member's id, in every header.
    pub member_id: u64,
    /// The longest command that the log accepts.
    pub request_bytes_max: usize,
    /// The most compares, or operations in one branch, of a transaction.
    pub txn_ops_max: usize,
    /// The heartbeat interval and the election timeout.
    pub timeouts: Timeouts,
    /// The storage quota in bytes; negative: no limit.
    pub quota_bytes: i64,
    /// The prefixes of keys whose usage is measured and limited. The member's [`Sink`] needs the same ones.
    pub prefixes: Prefixes,
    /// The memory for open requests and their responses, in bytes.
    pub request_memory: usize,
    /// The rate limit for large writes that compete with small ones, in bytes per second. 0: no limit.
    pub long_write_rate: u64,
    /// True: this member compresses the commands of its clients.
    pub compresses_writes: bool,
    /// Whether the leader regularly writes the remaining times of long leases to the log.
    pub lease_checkpoint: bool,
    /// Requests that take longer are logged; zero logs none.
    pub slow_request: Duration,
    /// Whether changes of the membership that could cost the quorum are refused.
    pub strict_reconfig: bool,
    /// The most learners in the cluster.
    pub learners_max: usize,
    /// Whether this member serves all calls also while it is a learner.
    pub serves_as_learner: bool,
}

impl Settings {
    /// The longest message read from a client: a command and half a mebibyte.
    pub fn message_bytes_max(&self) -> usize {
        self.request_bytes_max + (512 << 10)
    }

    /// The timeout of a proposal or a read index.
    pub fn request_timeout(&self) -> Duration {
        self.timeouts.request()
    }
}

/// The result of an accepted proposal.
#[derive(Debug)]
pub struct Applied {
    /// The store's revision after the command.
    pub revision: i64,
    /// The command's response.
    pub response: Response,
}

/// The member, for its services.
#[derive(Clone)]
pub struct Node {
    shared: Arc<Inner>,
    reads: reads::Reads,
    /// The connection whose requests this handle serves.
    connection: Arc<admission::Connection>,
    /// The credentials of the client whose request this handle serves.
    credentials: Credentials,
}

struct Inner {
    raft: Raft,
    reader: Reader,
    hub: Hub,
    lessor: Lessor,
    auth: Auth,
    quota: Quota,
    leadership: end_signal::Monitor,
    pools: Arc<admission::Pools>,
    settings: Settings,
    whole_reads: reads::long_read::WholeReads,
    defragmentation: defragmentation::Defragmentation,
    data_check_inbox: peers::inbox::Inbox,
    comparison: mixed::comparison::Comparison,
    is_index_checked: AtomicBool,
    /// Held while the membership is changed.
    changing: tokio::sync::Mutex<()>,
}

impl Node {
    /// Makes a member from its parts.
    pub fn new(raft: Raft, reader: Reader, hub: Hub, lessor: Lessor, auth: Auth, settings: Settings) -> Self {
        let quota = Quota::new(settings.quota_bytes, reader.clone());
        let leadership = end_signal::Monitor::new();
        let pools = admission::Pools::new(settings.request_memory);
        let shared = Arc::new(Inner {
            raft,
            reader,
            hub,
            lessor,
            auth,
            quota,
            leadership,
            pools,
            settings,
            whole_reads: reads::long_read::WholeReads::new(),
            defragmentation: defragmentation::Defragmentation::default(),
            data_check_inbox: peers::inbox::Inbox::default(),
            comparison: mixed::comparison::Comparison::default(),
            is_index_checked: AtomicBool::new(true),
            changing: tokio::sync::Mutex::new(()),
        });
        Self::for_a_thread(shared)
    }

    fn for_a_thread(shared: Arc<Inner>) -> Self {
        let connection = admission::Connection::first(Arc::clone(&shared.pools));
        Self { shared, reads: reads::Reads::default(), connection, credentials: Credentials::default() }
    }

    /// A handle for a thread that serves many requests. They share their read indexes and the threads for long reads.
    pub fn for_thread(&self) -> Self {
        Self::for_a_thread(Arc::clone(&self.shared))
    }

    /// A handle for a new connection of the same thread.
    pub fn for_connection(&self) -> Self {
        Self { connection: self.connection.next(), ..self.clone() }
    }

    /// The configuration that the services need.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// This member's consensus.
    pub fn raft(&self) -> &Raft {
        &self.shared.raft
    }

    /// Reads this member's state, without asking the leader.
    pub fn reader(&self) -> &Reader {
        &self.shared.reader
    }

    /// Opens watch streams.
    pub fn hub(&self) -> &Hub {
        &self.shared.hub
    }

    /// The deadlines of leases.
    pub fn lessor(&self) -> &Lessor {
        &self.shared.lessor
    }

    /// Tokens and passwords.
    pub fn auth(&self) -> &Auth {
        &self.shared.auth
    }

    /// The usage of the prefixes in `--prefix-quotas`.
    pub fn prefixes(&self) -> &Prefixes {
        &self.shared.settings.prefixes
    }

    /// The storage quota.
    pub fn quota(&self) -> &Quota {
        &self.shared.quota
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.shared.settings.member_id
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.shared.settings.cluster_id
    }

    /// The leader, the term and the indexes, as this member knows them.
    pub fn status(&self) -> Status {
        self.shared.raft.status()
    }

    /// Whether this member leads.
    pub fn is_leader(&self) -> bool {
        self.status().leader == self.member_id()
    }

    /// Creates the signal that tells a new stream when it must end. `wants_leader`: also when there is no leader for
    /// too long.
    pub fn end_signal(&self, wants_leader: bool) -> EndSignal {
        self.shared.leadership.subscribe(wants_leader)
    }

    /// A response header with all four fields.
    pub fn header(&self, revision: i64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.cluster_id(),
            member_id: self.member_id(),
            revision,
            raft_term: self.status().term.get(),
        }
    }

    /// A response header with the store's current revision.
    pub fn header_now(&self) -> pb::ResponseHeader {
        self.header(self.revision())
    }

    /// The store's revision on this member.
    pub fn revision(&self) -> i64 {
        self.shared.reader.view().revision()
    }

    /// The version of etcd that could read a snapshot of the state, as in etcd 3.7. It is 3.5 until the cluster has
    /// agreed on a version, because etcd 3.5 wrote none into its database. `None` until the first entry is applied.
    pub fn storage_version(&self) -> Option<String> {
        let version = self.shared.reader.storage_version();
        version.or_else(|| (self.status().applied > LogIndex::NONE).then(|| UNVERSIONED_STORAGE.to_owned()))
    }

    /// Proposes a command and waits until this member has applied it.
    ///
    /// # Errors
    /// When the state machine refuses the command, the command is too large, or this member cannot serve the request
    /// now.
    pub async fn propose(&self, command: Encoded) -> Result<Applied, Failure> {
        if let Some(turn) = self.connection.write_turn(command.size(), self.settings().long_write_rate) {
            turn.await;
        }
        let status = self.status();
        if status.committed > status.applied + APPLY_BACKLOG_MAX {
            return Err(Unavailable::TooManyRequests.into());
        }
        if command.log_version() > OLDEST_PEER {
            Box::pin(self.check_log_version(command.log_version())).await?;
        }
        match self.auth_enabled() {
            true => Box::pin(self.propose_by_caller(command)).await,
            false => self.submit(command).await,
        }
    }

    /// Checks the size of the command, proposes it, and waits until this member has applied it. While authentication is
    /// enabled, the command must already name its caller.
    async fn submit(&self, command: Encoded) -> Result<Applied, Failure> {
        if command.size() > self.shared.settings.request_bytes_max {
            return Err(Invalid::TooLarge.into());
        }
        if self.needs_rehearsal(&command) {
            Box::pin(self.rehearse(&command)).await?;
        }
        let command = command.into_bytes();
        let raft = &self.shared.raft;
        if raft.is_mixed() {
            return Box::pin(self.submit_converted(command, None)).await;
        }
        let compresses = self.settings().compresses_writes && compressed::LENGTHS.contains(&command.len());
        let command = if compresses { compressed::compress(command) } else { command };
        self.applied(ask(raft, || raft.propose(command.clone()))).await
    }

    /// Like [`Node::propose`], for the leader's own commands. The command is proposed only once, and is valid only in
    /// this term.
    ///
    /// # Errors
    /// Those of [`Node::propose`], and when this member does not lead in that term.
    pub async fn propose_in_term(&self, term: EtcdTerm, command: Encoded) -> Result<Applied, Failure> {
        if command.log_version() > OLDEST_PEER {
            Box::pin(self.check_log_version(command.log_version())).await?;
        }
        if self.needs_rehearsal(&command) {
            Box::pin(self.rehearse(&command)).await?;
        }
        let command = if self.auth_enabled() { command.of_member() } else { command };
        if self.raft().is_mixed() {
            return Box::pin(self.submit_converted(command.into_bytes(), Some(term))).await;
        }
        self.applied(self.shared.raft.propose_in_term(term, command.into_bytes())).await
    }

    /// Waits for the reply to a proposal, up to the request timeout. After a timeout, the command may still be applied.
    async fn applied(
        &self,
        proposed: impl Future<Output = Result<Reply, Unavailable>>,
    ) -> Result<Applied, Failure> {
        let pending = Pending::new();
        stages::enter(Stage::Consensus);
        let reply = timeout(self.shared.settings.request_timeout(), proposed).await;
        let reply = reply.unwrap_or(Err(Unavailable::TimedOut));
        stages::enter(Stage::Handling);
        drop(pending);
        let reply = reply.inspect_err(|_| METRICS.server.proposals_failed.inc())?;
        Ok(Applied { revision: reply.revision, response: reply.result? })
    }

    /// A view that contains all writes acknowledged before this call.
    ///
    /// # Errors
    /// When the leader cannot be asked in time.
    pub async fn linearizable_view(&self) -> Result<state::mvcc::View, Failure> {
        self.check_not_stuck()?;
        let _part = spans::part("read_index");
        stages::enter(Stage::ReadIndex);
        let read = timeout(
            self.shared.settings.request_timeout(),
            self.reads.wait(&self.shared.raft, Until::Applied),
        );
        let read = read.await.inspect_err(|_elapsed| METRICS.server.slow_read_indexes.inc());
        stages::enter(Stage::Handling);
        read.unwrap_or(Err(Unavailable::TimedOut))
            .inspect_err(|_| METRICS.server.read_indexes_failed.inc())?;
        Ok(self.shared.reader.view())
    }

    /// Returns when a quorum has confirmed, after this call began, that this member leads in `term`.
    ///
    /// # Errors
    /// When this member does not lead in that term, or no quorum answers.
    pub async fn confirm_leadership(&self, term: EtcdTerm) -> Result<(), Unavailable> {
        self.reads.wait(&self.shared.raft, Until::Confirmed).await?;
        // The wait also succeeds if another member leads by now and has supplied the read index, or if this member leads
        // in a later term. Neither confirms the leadership in `term`.
        let status = self.status();
        if (status.leader, status.term) == (self.member_id(), term) {
            Ok(())
        } else {
            Err(Unavailable::NoLeader)
        }
    }

    /// A view of the entries that this member has applied. It may be old.
    pub fn serializable_view(&self) -> state::mvcc::View {
        self.shared.reader.view()
    }

    /// Waits for its turn, and reads the whole state on a thread that may wait for the disk.
    ///
    /// # Errors
    /// When the read cannot be completed.
    pub async fn read_whole<T, F>(&self, read: F) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: FnOnce(&Reader) -> Result<T, Fault> + Send + 'static,
    {
        let reader = self.shared.reader.clone();
        self.shared.whole_reads.blocking(move || read(&reader)).await.map_err(read_failure)
    }

    /// Makes each defragmentation send a request to the thread that keeps the copy in etcd's format.
    pub fn send_copy_requests_to(&self, requests: Weak<mpsc::Sender<CopyRequest>>) {
        self.shared.defragmentation.send_copy_requests_to(requests);
    }

    /// Lets RocksDB rewrite its files without deleted data. Reads and writes continue meanwhile.
    ///
    /// # Errors
    /// When the disk is full, or a file is damaged.
    pub async fn defragment(&self) -> Result<(), Failure> {
        let reader = self.shared.reader.clone();
        let failure = |fault: Fault| match fault.is_damage() {
            true => state::Refusal::Corrupt.into(),
            false => Failure::Defragmentation(fault.to_string()),
        };
        self.shared.defragmentation.run(move || reader.defragment().map_err(failure)).await
    }

    /// Waits until the entries that are committed now are applied.
    ///
    /// # Errors
    /// When this takes longer than a request may take.
    pub async fn applied_all(&self) -> Result<(), Failure> {
        let applied = self.shared.raft.wait_applied(self.status().committed);
        let applied = timeout(self.shared.settings.request_timeout(), applied).await;
        Ok(applied.unwrap_or(Err(Unavailable::TimedOut))?)
    }

    /// Waits until the entries that are committed now are applied, for a second at most.
    ///
    /// # Errors
    /// When this takes longer.
    pub async fn catch_up(&self) -> Result<(), Failure> {
        let committed = self.status().committed;
        timeout(APPLY_TIMEOUT, self.shared.raft.wait_applied(committed))
            .await
            .map_err(|_elapsed| Failure::ApplyTimedOut)??;
        Ok(())
    }
}

/// Sends a request to consensus, and repeats it after `NoLeader` or `NotLeader`: these two errors mean that the request
/// will never be committed. All other results are final. After an error such as `LeaderChanged`, the log may contain the
/// proposal, and a second proposal would apply the command twice.
async fn ask<T, F>(raft: &Raft, ask: impl Fn() -> F) -> Result<T, Unavailable>
where
    F: Future<Output = Result<T, Unavailable>>,
{
    match ask().await {
        // Boxed, because few requests need it.
        Err(Unavailable::NoLeader | Unavailable::NotLeader { .. }) => {
            Box::pin(retry_with_leader(raft, ask)).await
        }
        answer => answer,
    }
}

/// Sends the request when there is a leader, and repeats it while nobody leads. The caller sets the timeout.
async fn retry_with_leader<T, F>(raft: &Raft, ask: impl Fn() -> F) -> Result<T, Unavailable>
where
    F: Future<Output = Result<T, Unavailable>>,
{
    let mut status = raft.status_watch();
    loop {
        let Ok(asked) = status.wait_for(|status| status.leader != 0).await.map(|status| status.leader) else {
            return Err(Unavailable::Stopped);
        };
        match ask().await {
            // The status names a leader, but that member did not take the request: it does not lead yet, or is gone. To
            // avoid a busy loop, wait until the status names another leader or a short pause has passed.
            Err(Unavailable::NoLeader | Unavailable::NotLeader { .. }) => {
                timeout(raft.timeouts().retry_pause() / 2, status.wait_for(|status| status.leader != asked))
                    .await
                    .ok();
            }
            answer => return answer,
        }
    }
}

/// Counts a proposal while it waits.
struct Pending;

impl Pending {
    fn new() -> Self {
        METRICS.server.proposals_pending.inc();
        Self
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        METRICS.server.proposals_pending.dec();
    }
}

/// Converts the fault of a read to an error for the client, if the member can go on. Every other fault ends the process.
pub fn read_failure(fault: Fault) -> Failure {
    match fault {
        // The state has raised the fence.
        fault if fault.is_bad_block() => state::Refusal::Corrupt.into(),
        Fault::IncompleteAnswer { detail } => {
            tracing::error!(detail, "a read could not be completed");
            Failure::IncompleteAnswer(detail)
        }
        fault => fatal(&fault),
    }
}
