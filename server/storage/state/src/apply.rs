//! Applies log entries and returns their replies and events.
//!
//! ```text
//!   entry ─► refused by an alarm? ─► put, delete, txn, lease … ─► reply
//!                                       │ stages rows
//!            after a number of entries: ▼
//!                             Mvcc::commit ─► one batch, with the id of the last entry and
//!                                             the hash of the entries up to it
//! ```
//!
//! Invariants
//!  1. A refused command stages no change: all checks come before the first write.
//!  2. An entry with an index up to `applied` is skipped, because it has been applied before.
//!  3. The result does not depend on how entries are grouped into calls or batches.

mod etcd_entry;

use bytes::Bytes;
use mutants::Mutant;
use numbering::{LeaseId, LogIndex};
use parking_lot::Mutex;
use prost::Message;
use proto::command::{AuthChange, Caller, Command, Limited, command::Op, limited::Write};
use proto::etcdserverpb as pb;

use crate::auth::{self, FirstLeaseKey, Regrant, TokenChange, Users};
use crate::directories::Directories;
use crate::error::Stop;
use crate::fingerprint::{Digest, is_written_by_each_founder};
use crate::lease::{self, LeaseChange};
use crate::mvcc::{Mvcc, View};
use crate::reader::{self, Reader, Source};
use crate::storage::Storage;
use crate::{
    Block, Entry, EntryBody, EntryHash, Fault, Fingerprint, Inspection, LogId, Options, Refusal, Reply,
    Response, RowSum,
};
use crate::{alarm, archived, members, prefix_quota, quota, txn};

/// A batch is written after this many entries …
const ENTRIES_MAX: usize = 2048;
/// … or after this many bytes of commands.
const BYTES_MAX: usize = 4 << 20;
/// Every member reports its fingerprint for each entry whose index is a multiple of this number.
pub const FINGERPRINT_INTERVAL: u64 = 1024;

/// The only writer of the state machine.
pub struct State {
    pub(crate) directories: Directories,
    pub(crate) reader: Reader,
    pub(crate) storage: Storage,
    mvcc: Mvcc,
    leases: lease::Table,
    alarms: alarm::Table,
    members: members::Table,
    auth: auth::Store,
    prefix_quotas: prefix_quota::Table,
    /// The last applied entry. During a call, it may be newer than the last entry written to the database.
    pub(crate) applied: LogId,
    /// The hash of all entries up to `applied` and of their results.
    pub(crate) entry_hash: EntryHash,
    /// The sum over the rows that entries wrote since the state was opened.
    row_sum: RowSum,
    /// True while the state applies a [marker](crate::PinnedRows::marker) of the data check.
    at_marker: bool,
    /// True while the state applies an entry of etcd. Members store such entries in different forms, so their hashes
    /// would differ. The entry hash therefore restarts after each such entry.
    at_etcd_entry: bool,
}

/// Returns true if a client of this member waits for the reply with this position in [`Applied::replies`]. The other
/// replies may lack their records. So a large response needs memory only on its client's member, and none in a replay
/// after a restart.
pub type Awaited<'a> = &'a dyn Fn(usize) -> bool;

/// The results of one call of [`State::apply`].
#[derive(Debug, Default)]
pub struct Applied {
    /// One reply for each entry, in order. An entry that was applied before gets [`Response::Done`].
    pub replies: Vec<Reply>,
    /// The changes of the key space, ordered by revision.
    pub blocks: Vec<Block>,
    /// For each compaction: a view that still has the compacted history. Its rows stay on disk until it is dropped.
    pub uncompacted: Vec<View>,
    /// The changes of leases, in order.
    pub lease_changes: Vec<LeaseChange>,
    /// The changes of tokens, in order.
    pub token_changes: Vec<TokenChange>,
    /// Indexes and fingerprints, in ascending order: the last entry, and all entries whose index is a multiple of
    /// [`FINGERPRINT_INTERVAL`]. Members group entries differently, so they need common indexes to compare.
    pub fingerprints: Vec<(LogIndex, Fingerprint)>,
}

/// The changes of leases and tokens that an entry makes.
struct Changes<'a> {
    leases: &'a mut Vec<LeaseChange>,
    tokens: &'a mut Vec<TokenChange>,
}

impl<'a> Changes<'a> {
    fn of(applied: &'a mut Applied) -> Self {
        Self { leases: &mut applied.lease_changes, tokens: &mut applied.token_changes }
    }
}

impl State {
    /// Opens the state in `options.dir`, or creates an empty one. For a state with a log, see [`Inspection`].
    ///
    /// # Errors
    /// If the directory cannot be read, or does not contain a state.
    pub fn open(options: Options) -> Result<(Self, Reader), Fault> {
        Inspection::read(options, false)?.open()
    }

    /// Loads the state from an open database.
    pub(crate) fn load(directories: Directories, storage: Storage) -> Result<Self, Fault> {
        if directories.options().zstd {
            storage.use_zstd()?;
        }
        let (mut mvcc, views) = Mvcc::open(&storage, directories.options())?;
        let leases = lease::Table::load(&storage)?;
        let alarms = alarm::Table::load(&storage)?;
        let auth = auth::Store::load(&storage, mvcc.applied().index)?;
        let prefix_quotas = prefix_quota::Table::load(&storage)?;
        let mut members = members::Table::load(&storage)?;
        // The storage version can differ from the cluster's after a tool changed it, or if an older release wrote the
        // rows.
        if let Some(version) = members.new_storage_version() {
            members.set_storage_version(mvcc.batch(), version);
            // Committed at once: staged changes hold a lock that compactions need, and the next entry may come much
            // later.
            mvcc.commit(mvcc.applied(), mvcc.entry_hash())?;
        }
        let applied = mvcc.applied();
        let entry_hash = mvcc.entry_hash();
        let row_sum = RowSum { since: applied.index, value: 0 };
        let reader = Reader::new(Source {
            storage: storage.clone(),
            views,
            leases: leases.clone(),
            alarms: alarms.published(),
            cluster: members.published(),
            users: auth.published(),
            prefix_quotas: prefix_quotas.clone(),
            marked: Mutex::default(),
        });
        Ok(Self {
            directories,
            reader,
            storage,
            mvcc,
            leases,
            alarms,
            members,
            auth,
            prefix_quotas,
            applied,
            entry_hash,
            row_sum,
            at_marker: false,
            at_etcd_entry: false,
        })
    }

    /// Applies entries, which must be in log order. When the call returns, readers see all of them.
    ///
    /// # Errors
    /// After a fault the state in memory is undefined. The process must end; the next start replays the log.
    pub fn apply(&mut self, entries: Vec<Entry>) -> Result<Applied, Fault> {
        self.apply_some(&mut entries.into_iter(), usize::MAX, &|_| true)
    }

    /// Like [`State::apply`], but takes no further entry once the replies together have at least `reply_bytes_max`
    /// bytes.
    ///
    /// # Errors
    /// Those of [`State::apply`].
    pub fn apply_some(
        &mut self,
        entries: &mut impl Iterator<Item = Entry>,
        reply_bytes_max: usize,
        awaited: Awaited<'_>,
    ) -> Result<Applied, Fault> {
        let mut done = Applied { replies: Vec::with_capacity(entries.size_hint().0), ..Applied::default() };
        let mut staged = 0;
        let mut bytes = 0;
        let mut reply_bytes = 0;
        while reply_bytes < reply_bytes_max
            && let Some(Entry { log_id, mut body }) = entries.next()
        {
            if log_id.index <= self.applied.index && !mutants::on(Mutant::ApplyTwice) {
                done.replies.push(Reply { revision: self.mvcc.revision(), result: Ok(Response::Done) });
                continue;
            }
            debug_assert!(
                log_id.index > self.applied.index,
                "entry {} is applied a second time",
                log_id.index
            );
            let revision_before = self.mvcc.revision();
            staged += 1;
            let digest = Digest::of(log_id, &body);
            let is_founding = is_written_by_each_founder(log_id, &body);
            if let EntryBody::Command(command) = &mut body {
                let stored_len = command.len();
                *command = crate::compressed::expand(std::mem::take(command))?;
                bytes += command.len();
                // The caller has limited the entries only by their compressed size. But the events keep the expanded
                // bytes in memory. So the growth counts for `reply_bytes_max`, which ends this call early.
                reply_bytes += command.len().saturating_sub(stored_len);
            }
            if mutants::on(Mutant::RepeatCommand) && self.mvcc.revision() % 32 == 0 {
                self.entry(log_id, body.clone(), false, &mut Changes::of(&mut done)).ok();
                done.blocks.extend(self.mvcc.end_command());
            }
            let is_awaited = awaited(done.replies.len());
            let result = match self.entry(log_id, body, is_awaited, &mut Changes::of(&mut done)) {
                Ok(response) => Ok(response),
                Err(Stop::Refused(refusal)) => Err(refusal),
                Err(Stop::Failed(fault)) => return Err(fault),
            };
            done.blocks.extend(self.mvcc.end_command());
            let reply = Reply { revision: self.mvcc.revision(), result };
            debug_assert!(reply.revision <= revision_before + 1, "an entry takes at most one revision");
            debug_assert!(
                reply.revision == revision_before
                    || matches!(reply.result, Ok(_) | Err(Refusal::ResponseLost)),
                "a refused command changes no key"
            );
            reply_bytes += reply.bytes();
            self.applied = log_id;
            self.entry_hash = match std::mem::take(&mut self.at_etcd_entry) || is_founding {
                true => EntryHash::starting_after(log_id.index),
                false => self.entry_hash.with(digest, &reply),
            };
            self.row_sum = self.row_sum.with(log_id.index, self.mvcc.take_row_hashes());
            if log_id.index.get().is_multiple_of(FINGERPRINT_INTERVAL) {
                done.fingerprints.push((log_id.index, self.fingerprint()));
            }
            done.replies.push(reply);
            if staged >= ENTRIES_MAX || bytes >= BYTES_MAX || self.at_marker {
                self.mvcc.commit(self.applied, self.entry_hash)?;
                staged = 0;
                bytes = 0;
            }
            if std::mem::take(&mut self.at_marker) {
                self.reader.mark()?;
            }
        }
        if staged > 0 {
            self.mvcc.commit(self.applied, self.entry_hash)?;
        }
        done.uncompacted = self.mvcc.take_uncompacted();
        // Also if all entries were skipped: the caller always learns the current fingerprint.
        if done.fingerprints.last().is_none_or(|(index, _)| *index != self.applied.index) {
            done.fingerprints.push((self.applied.index, self.fingerprint()));
        }
        Ok(done)
    }

    /// The last applied entry.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The hash of all applied entries and their results. It is stored with the state.
    pub fn entry_hash(&self) -> EntryHash {
        self.entry_hash
    }

    /// The hashes that members with the same `applied` can compare.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint { entries: self.entry_hash, rows: Some(self.row_sum) }
    }

    /// The last applied membership entry: its position in the log, and the membership as the consensus library encodes
    /// it.
    pub fn membership(&self) -> Option<(LogId, Bytes)> {
        self.members.membership()
    }

    /// Writes all applied changes to disk. Returns the last entry that would survive a crash.
    ///
    /// # Errors
    /// If RocksDB cannot write or read.
    pub fn flush(&self) -> Result<LogId, Fault> {
        reader::flush(&self.storage, self.mvcc.applied())
    }

    /// Drops the changes after the last whole batch, and ends the compaction. The state must apply no more entries.
    pub fn stop_writing(&mut self) {
        self.mvcc.stop();
    }

    fn entry(
        &mut self,
        log_id: LogId,
        body: EntryBody,
        is_awaited: bool,
        changes: &mut Changes<'_>,
    ) -> Result<Response, Stop> {
        match body {
            EntryBody::Blank => Ok(Response::Done),
            EntryBody::Membership { opaque, nodes } => {
                self.members.set(self.mvcc.batch(), log_id, opaque, nodes);
                Ok(Response::Done)
            }
            EntryBody::Command(command) => {
                let unknown = |detail| Fault::Corrupt { what: "log entry", detail };
                let command = Command::decode(command)
                    .map_err(|e| unknown(format!("entry {} does not decode: {e}", log_id.index)))?;
                let Command { op, lease_granted_at, caller, checks_whole_answer } = command;
                let (op, limits) = match op {
                    Some(Op::Limited(Limited { write: Some(Write::Put(put)), limits })) => {
                        (Op::Put(put), limits)
                    }
                    Some(Op::Limited(Limited { write: Some(Write::Txn(txn)), limits })) => {
                        (Op::Txn(txn), limits)
                    }
                    Some(Op::EtcdEntry(entry)) => return self.etcd_entry(log_id, &entry, changes),
                    Some(Op::Limited(_)) | None => {
                        return Err(unknown(format!(
                            "entry {} holds a command of a newer version",
                            log_id.index
                        ))
                        .into());
                    }
                    Some(op) => (op, Vec::new()),
                };
                let checks =
                    txn::Checks { whole_answer: checks_whole_answer, limits, drops_records: !is_awaited };
                self.alarms.check(&op)?;
                self.check_caller(&caller.unwrap_or_default(), &op)?;
                self.command(log_id.index, op, LogIndex::new(lease_granted_at), &checks, changes)
            }
        }
    }

    /// Checks whether the client may execute the command. All members decide alike, from the same entry on.
    fn check_caller(&mut self, caller: &Caller, op: &Op) -> Result<(), Stop> {
        self.check_rights(|users, first_key| users.check_with_leases(caller, op, first_key))
    }

    fn check_rights(
        &mut self,
        check: impl FnOnce(&Users, FirstLeaseKey<'_>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let Self { auth, mvcc, storage, applied, entry_hash, .. } = self;
        check(auth.users(), &mut |lease, keys| {
            if mvcc.has_staged_keys_of(lease) {
                // Keys that earlier commands attached or detached may only be staged. The scan reads committed rows.
                mvcc.commit(*applied, *entry_hash)?;
            }
            lease::seek(storage, lease, keys)
        })
    }

    fn command(
        &mut self,
        index: LogIndex,
        op: Op,
        lease_granted_at: LogIndex,
        checks: &txn::Checks,
        changes: &mut Changes<'_>,
    ) -> Result<Response, Stop> {
        let mvcc = &mut self.mvcc;
        Ok(match op {
            Op::Put(request) => Response::Put(txn::put(mvcc, &self.leases, request, checks)?),
            Op::DeleteRange(request) => Response::DeleteRange(txn::delete_range(mvcc, request, checks)?),
            Op::Txn(request) => Response::Txn(txn::txn(mvcc, &self.leases, request, checks)?),
            Op::Compaction(request) => {
                mvcc.compact(request.revision)?;
                Response::Compaction
            }
            Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl }) => {
                let id = LeaseId::new(id);
                self.leases.grant(mvcc.batch(), id, ttl, index, self.at_etcd_entry)?;
                changes.leases.push(LeaseChange::Granted { id, ttl, granted_at: index });
                Response::LeaseGrant(pb::LeaseGrantResponse { id: id.get(), ttl, ..Default::default() })
            }
            Op::LeaseRevoke(request) => {
                self.revoke(LeaseId::new(request.id), lease_granted_at, changes.leases)?
            }
            Op::LeaseCheckpoint(request) => {
                self.at_marker = request.checkpoints.is_empty();
                for pb::LeaseCheckpoint { id, remaining_ttl: remaining } in request.checkpoints {
                    let id = LeaseId::new(id);
                    if self.leases.checkpoint(mvcc.batch(), id, remaining) {
                        changes.leases.push(LeaseChange::Checkpointed { id, remaining });
                    }
                }
                Response::Done
            }
            Op::Alarm(request) => Response::Alarm(self.alarms.apply(mvcc.batch(), &request)),
            Op::Begin(begin) => {
                self.members.begin(mvcc.batch(), begin.history);
                Response::Done
            }
            Op::MemberAttributes(attributes) => {
                self.members.set_attributes(mvcc.batch(), attributes);
                Response::Done
            }
            Op::ClusterVersion(version) => {
                self.members.set_version(mvcc.batch(), version.version);
                Response::Done
            }
            Op::Downgrade(downgrade) => {
                self.members.set_downgrade(mvcc.batch(), downgrade.target_version);
                Response::Done
            }
            Op::Auth(AuthChange { change }) => {
                let change = change.ok_or_else(|| Fault::Corrupt {
                    what: "log entry",
                    detail: format!("entry {index} holds a change of users and roles of a newer version"),
                })?;
                changes.tokens.extend(self.auth.change(mvcc.batch(), change, index, Regrant::Replaces)?);
                Response::Done
            }
            Op::Login(login) => {
                changes.tokens.push(self.auth.login(login, index)?);
                Response::Login { index }
            }
            Op::Archived(progress) => {
                archived::put(mvcc.batch(), &progress);
                Response::Done
            }
            Op::PrefixQuotas(quotas) => {
                self.prefix_quotas.set(mvcc.batch(), quotas);
                Response::Done
            }
            Op::Limited(_) | Op::EtcdEntry(_) => unreachable!("`entry` has taken the write out"),
            Op::Quota(new) => {
                quota::set(mvcc.batch(), new.bytes);
                Response::Done
            }
        })
    }

    /// Revokes a lease: deletes its keys in order, all in one revision, and the lease.
    fn revoke(
        &mut self,
        id: LeaseId,
        granted_at: LogIndex,
        changes: &mut Vec<LeaseChange>,
    ) -> Result<Response, Stop> {
        let lease = self.leases.lookup(id).ok_or(Refusal::LeaseNotFound)?;
        // When a lease expires, the leader proposes a revoke that names the log index of the grant. Before that entry is
        // applied, a client may revoke the lease and grant the same id again. The indexes then differ, and the new lease
        // must stay. If either index is unknown, the revoke is accepted. A member lacks the lease's index if an older
        // release applied the grant, and it must still revoke the lease as the other members do.
        let are_known = granted_at != LogIndex::NONE && lease.granted_at != LogIndex::NONE;
        if are_known && granted_at != lease.granted_at {
            return Err(Refusal::LeaseNotFound.into());
        }
        // Keys that earlier commands attached or detached may only be staged. The scan reads committed rows.
        if self.mvcc.has_staged_keys_of(id) {
            self.mvcc.commit(self.applied, self.entry_hash)?;
        }
        for key in lease::attached(&self.storage, id)? {
            if cfg!(debug_assertions) {
                let record = self.mvcc.lookup(&key)?;
                assert_eq!(
                    record.map(|record| record.lease),
                    Some(id.get()),
                    "an attached key is live, and has this lease"
                );
            }
            if !mutants::on(Mutant::LeaseLeavesKeys) {
                txn::delete(&mut self.mvcc, key.clone())?;
                self.mvcc.observer.delete_executed();
            }
            debug_assert!(!matches!(self.mvcc.lookup(&key), Ok(Some(_))), "no key outlives its lease");
        }
        self.leases.remove(self.mvcc.batch(), id);
        changes.push(LeaseChange::Revoked { id });
        Ok(Response::LeaseRevoke)
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("applied", &self.applied).finish_non_exhaustive()
    }
}
