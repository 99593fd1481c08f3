//! Reads the data directory of an etcd member that has stopped.
//!
//! ```text
//!   database   all entries up to the last commit of its transaction
//!   log        the same entries, and later ones: always after a crash, and often in a cluster
//!   v2 store   the members, if the database does not know them, and the keys of the v2 API
//! ```

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message;
use serde::{Deserialize, Serialize};

use super::wal::Kind;
use super::{RecordError, Refusal, Restored, decode, raft, read_log, v2};
use crate::Error;
use crate::bbolt::Database;
use crate::schema::{Bucket, Malformed, Member, Meta, member_id};

/// The position of an entry in etcd's log. Positions are ordered as in Raft's elections: by term, then by index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// The end of the log of a member that has stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The last entry.
    pub last: Position,
    /// The requests that the database lacks, in order: each is an encoded `InternalRaftRequest`.
    pub requests: Vec<Vec<u8>>,
    /// The members that the log removes after its last committed entry. Other members may not know these entries, and
    /// still count on the removed ones.
    pub removed: Vec<Member>,
    /// The names of the keys of the v2 API, ascending. Some may have expired.
    pub v2_keys: Vec<String>,
}

impl Restored {
    /// Reads a directory on which etcd has run: its log in the directory `wal`, and its database `db`. Returns the
    /// members as of the end of the log, also learners.
    ///
    /// # Errors
    /// [`Refusal::Used`] if the log and the database do not belong together, or the member was removed. The others if a
    /// file cannot be read.
    pub fn read_stopped(db: &Path, wal: &Path) -> Result<(Self, LogEnd), Refusal> {
        let image = Database::open(db).map_err(Error::from)?;
        let meta = Meta::read(&image)?;
        let applied = meta.consistent_index.unwrap_or_default();
        let rows = member_rows(&image)?;
        let members = known_to_raft(&rows, &meta);
        let has_members = members.is_some();
        let tail = Tail {
            applied,
            members: members.unwrap_or_default(),
            removed_ids: removed_ids(&image)?,
            ..Tail::default()
        };
        let (mut restored, mut end) = tail.read(wal)?;
        // From etcd 3.6 on, a database has a storage version, and the v2 store has no keys.
        if !has_members || meta.storage_version.is_none() {
            match read_v2(db.parent().unwrap_or(db), wal) {
                Ok((_, v2)) if has_members => end.v2_keys = v2.v2_keys,
                Ok((members, v2)) => {
                    restored.members = members.into_iter().map(|member| with_names(member, &rows)).collect();
                    end = LogEnd { removed: v2.removed, v2_keys: v2.v2_keys, ..end };
                }
                // The move does not need the old files then.
                Err(_) if has_members => {}
                Err(refusal) => return Err(refusal),
            }
        }
        if restored.members.iter().all(|member| member.id != restored.member_id) {
            return Err(Refusal::Used(format!("its member {:x} is not in the cluster", restored.member_id)));
        }
        Ok((restored, end))
    }
}

/// The members and the keys of the v2 store, as of the end of the log. Begins with the newest snapshot that fits the log.
fn read_v2(snap: &Path, wal: &Path) -> Result<(Vec<Member>, LogEnd), Refusal> {
    for mut store in v2::Store::saved_in(snap) {
        let members = std::mem::take(&mut store.members);
        let removed_ids = std::mem::take(&mut store.removed_ids);
        let tail = Tail { applied: store.index, members, removed_ids, only_v2: true, ..Tail::default() };
        let (restored, end) = match tail.read(wal) {
            Err(Refusal::Used(_)) => continue,
            read => read?,
        };
        end.requests.iter().for_each(|request| store.apply(request));
        return Ok((restored.members, LogEnd { v2_keys: store.keys.into_iter().collect(), ..end }));
    }
    Err(Refusal::Used(format!(
        "no file *.snap in {} fits its log, so its members are unknown",
        snap.display()
    )))
}

/// The rows of the bucket `members`. Earlier releases of etcd left removed members there, and after a restore those of the
/// old cluster.
pub(super) fn member_rows(image: &Database) -> Result<Vec<Member>, Refusal> {
    let bucket = Bucket::Members;
    let mut members = Vec::new();
    if let Some(rows) = image.bucket(bucket.name().as_bytes()).map_err(Error::from)? {
        for row in rows.rows() {
            let (key, value) = row.map_err(Error::from)?;
            members.push(Member::from_json(&value).map_err(|problem| Error::row(bucket, &key, problem))?);
        }
    }
    Ok(members)
}

/// The members that Raft knows. `None`: the database does not list them, as in etcd 3.4, or lacks the row of a voter.
pub(super) fn known_to_raft(rows: &[Member], meta: &Meta) -> Option<Vec<Member>> {
    let known = meta.conf_state.as_ref()?;
    // If a learner got its vote from etcd 3.5.1 to 3.5.19, its row still says that it is a learner.
    let member =
        |id: &u64, is_learner| Some(Member { is_learner, ..rows.iter().find(|row| row.id == *id)?.clone() });
    let learners = known.learners.iter().filter_map(|id| member(id, true));
    known.voters.iter().map(|id| member(id, false)).chain(learners.map(Some)).collect()
}

/// A member with the name and the client URLs from its row. The log entry that adds a member lacks them.
fn with_names(member: Member, rows: &[Member]) -> Member {
    match rows.iter().find(|row| row.id == member.id && !row.name.is_empty()) {
        Some(row) => Member { name: row.name.clone(), client_urls: row.client_urls.clone(), ..member },
        None => member,
    }
}

/// The ids of the members that were removed from the cluster.
pub(super) fn removed_ids(image: &Database) -> Result<HashSet<u64>, Refusal> {
    let bucket = Bucket::MembersRemoved;
    let mut ids = HashSet::new();
    if let Some(rows) = image.bucket(bucket.name().as_bytes()).map_err(Error::from)? {
        for row in rows.rows() {
            let (key, _) = row.map_err(Error::from)?;
            ids.insert(member_id(&key).map_err(|problem| Error::row(bucket, &key, problem))?);
        }
    }
    Ok(ids)
}

/// The files of the log from the entry `applied` on, in order, and the index before their first entry. The name of a
/// file has the index of its first entry.
fn last_files(wal: &Path, applied: u64) -> Result<(u64, Vec<PathBuf>), Refusal> {
    let io = |source| Refusal::Io { path: wal.to_owned(), source };
    let mut found = Vec::new();
    for entry in fs::read_dir(wal).map_err(io)? {
        let path = entry.map_err(io)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let numbers = name.strip_suffix(".wal").and_then(|name| name.split_once('-'));
        let number = |text| u64::from_str_radix(text, 16).ok();
        if let Some((Some(seq), Some(first))) = numbers.map(|(seq, first)| (number(seq), number(first))) {
            found.push((seq, first, path));
        }
    }
    found.sort_unstable();
    let start = found.iter().rposition(|(_, first, _)| *first <= applied).unwrap_or(0);
    let before = found.get(start).map_or(0, |(_, first, _)| first.saturating_sub(1));
    Ok((before, found.drain(start..).map(|(.., path)| path).collect()))
}

/// The end of a log, as far as it has been read.
#[derive(Default)]
pub(super) struct Tail {
    /// The last entry in the database, or in the v2 store.
    applied: u64,
    /// The term of that entry; 0 until it has been read.
    pub applied_term: u64,
    /// True: only requests of the v2 API are kept.
    only_v2: bool,
    owner: Option<raft::Metadata>,
    /// The last entry. Its term is 0 until an entry has been read.
    pub last: Position,
    /// The entries after `applied`.
    pub lacking: Vec<raft::Entry>,
    /// The last term, vote and commit index.
    pub state: raft::HardState,
    /// The members as of the entry `applied`.
    members: Vec<Member>,
    /// The members that were removed before.
    removed_ids: HashSet<u64>,
}

impl Tail {
    /// Reads the entries after `applied` from the directory `wal`.
    pub fn after(applied: u64, wal: &Path) -> Result<Self, Refusal> {
        Self { applied, ..Self::default() }.scan(wal)
    }

    fn read(self, wal: &Path) -> Result<(Restored, LogEnd), Refusal> {
        self.scan(wal)?.finish()
    }

    fn scan(mut self, wal: &Path) -> Result<Self, Refusal> {
        let (before, files) = last_files(wal, self.applied)?;
        self.last = Position { term: 0, index: before };
        for path in files {
            let bytes = fs::read(&path).map_err(|source| Refusal::Io { path: path.clone(), source })?;
            read_log(&path, &bytes, |kind, data| self.add(kind, data))?;
        }
        if before > self.applied || self.last.index < self.applied {
            return Err(Refusal::Used(format!(
                "its log in {} does not fit its database, which ends at entry {} (if etcd had a --wal-dir, use the same)",
                wal.display(),
                self.applied
            )));
        }
        Ok(self)
    }

    fn add(&mut self, kind: Kind, data: &[u8]) -> Result<(), RecordError> {
        match kind {
            Kind::Metadata => self.owner = Some(decode("etcdserverpb.Metadata", data)?),
            Kind::Entry => {
                let entry: raft::Entry = decode("raftpb.Entry", data)?;
                let at =
                    Position { term: entry.term.unwrap_or_default(), index: entry.index.unwrap_or_default() };
                if at.index > self.last.index.saturating_add(1) {
                    return Err(RecordError::Used(format!(
                        "its log lacks the entry {}",
                        self.last.index + 1
                    )));
                }
                // An entry replaces those with the same and higher indexes.
                while self.lacking.last().is_some_and(|last| last.index >= entry.index) {
                    self.lacking.pop();
                }
                let is_request = entry.kind.unwrap_or_default() == raft::ENTRY_NORMAL;
                let is_skipped = self.only_v2 && is_request && !v2::is_request(entry.data());
                if at.index > self.applied && !is_skipped {
                    self.lacking.push(entry);
                }
                self.last = at;
            }
            Kind::Snapshot => {
                let snapshot: raft::WalSnapshot = decode("walpb.Snapshot", data)?;
                let end = Position {
                    term: snapshot.term.unwrap_or_default(),
                    index: snapshot.index.unwrap_or_default(),
                };
                // The log has the last entry of a state that the member saved itself. Another state came from the
                // leader and replaces the log.
                let is_received = match self.last.term {
                    0 => end.index > self.last.index,
                    _ => end > self.last,
                };
                if is_received {
                    self.last = end;
                    self.lacking.clear();
                }
                if is_received && end.index > self.applied {
                    return Err(RecordError::Used(format!(
                        "its database lacks the state up to entry {}, which its leader sent (start etcd again, and stop it \
                         with SIGTERM)",
                        end.index
                    )));
                }
            }
            Kind::State => self.state = decode("raftpb.HardState", data)?,
            Kind::Crc => {}
        }
        if self.last.index == self.applied {
            self.applied_term = self.last.term;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(Restored, LogEnd), Refusal> {
        let mut requests = Vec::new();
        let mut removed = Vec::new();
        for entry in std::mem::take(&mut self.lacking) {
            let is_committed = entry.index.unwrap_or_default() <= self.state.commit();
            let data = entry.data.unwrap_or_default();
            match entry.kind.unwrap_or_default() {
                // The first entry of a leader.
                raft::ENTRY_NORMAL if data.is_empty() => {}
                raft::ENTRY_NORMAL => requests.push(data),
                _ => {
                    let member = self.change_members(&data).map_err(|problem| {
                        Refusal::Used(format!("its log has an unknown change of the members: {problem}"))
                    })?;
                    removed.extend(member.filter(|_| !is_committed));
                }
            }
        }
        self.members.sort_by_key(|member| member.id);
        let raft::Metadata { node_id, cluster_id } = self.owner.unwrap_or_default();
        let (Some(member_id), Some(cluster_id)) = (node_id, cluster_id) else {
            return Err(Refusal::Used("its log does not name its member".into()));
        };
        let end = LogEnd { last: self.last, requests, removed, v2_keys: Vec::new() };
        Ok((Restored { cluster_id, member_id, members: self.members }, end))
    }

    /// Applies a change of the members, and returns the member that it removes. Like etcd, ignores an invalid change.
    /// But the limit on learners is a flag of etcd, so it is not checked.
    ///
    /// etcd 3.7: `RaftCluster.ValidateConfigurationChange`, `EtcdServer.applyConfChange`.
    fn change_members(&mut self, data: &[u8]) -> Result<Option<Member>, Malformed> {
        let change = raft::ConfChange::decode(data).map_err(|error| Malformed::Protobuf {
            message: "raftpb.ConfChange",
            detail: error.to_string(),
        })?;
        let kind = change.kind.unwrap_or_default();
        let id = change.node_id.unwrap_or_default();
        let at = self.members.iter().position(|member| member.id == id);
        if kind == raft::CHANGE_REMOVE_NODE {
            self.removed_ids.extend(at.map(|_| id));
            return Ok(at.map(|at| self.members.remove(at)));
        }
        let context = change.context.as_deref().unwrap_or_default();
        let changed = Member::from_json(context)?;
        let Promotion { is_promotion } = serde_json::from_slice(context)
            .map_err(|error| Malformed::Json { what: "change of a member", detail: error.to_string() })?;
        let mut others = self.members.iter().filter(|member| member.id != id);
        let has_free_urls =
            others.all(|other| other.peer_urls.iter().all(|url| !changed.peer_urls.contains(url)));
        match at {
            Some(at) if kind == raft::CHANGE_UPDATE_NODE => {
                if has_free_urls {
                    self.members[at].peer_urls = changed.peer_urls;
                }
            }
            Some(at) => self.members[at].is_learner &= !is_promotion,
            None => {
                let adds = kind != raft::CHANGE_UPDATE_NODE && !is_promotion;
                if adds && has_free_urls && !self.removed_ids.contains(&id) {
                    self.members.push(changed);
                }
            }
        }
        Ok(None)
    }
}

/// The field of `membership.ConfigChangeContext` that gives a learner its vote.
#[derive(Deserialize)]
struct Promotion {
    #[serde(rename = "isPromote", default)]
    is_promotion: bool,
}
