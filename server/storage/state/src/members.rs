//! The members of the cluster, the cluster version, the storage version and the requested downgrade.
//!
//! The membership entries of the log define the members, their peer URLs and whether they vote. A member publishes its
//! name and client URLs itself after it has started.
//!
//! Invariant: a removed id stays removed, even if a later membership entry names it again. The removed member may still
//! run with its old view of the cluster, and must not be mistaken for a current one. Only `--force-new-cluster` makes a
//! removed id the sole member: that entry takes its removal back.
//!
//! The storage version is the version of etcd that can read a snapshot of this state. It follows the cluster version.
//! Before the members agree on a cluster version, it is unset; after a restore, it is the snapshot's.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use numbering::LogIndex;
use prost::Message;
use proto::command::{Begin, MemberAttributes};
use proto::etcdserverpb as pb;

use crate::storage::{Batch, Column, Read, Storage};
use crate::{Fault, LogId, Node};

/// Keys and key prefixes of the rows in the meta column.
const MEMBER: &[u8] = b"member/";
const MEMBER_END: &[u8] = b"member0";
const REMOVED: &[u8] = b"removed/";
const REMOVED_END: &[u8] = b"removed0";
const MEMBERSHIP: &[u8] = b"membership";
const CLUSTER_VERSION: &[u8] = b"cluster_version";
const STORAGE_VERSION: &[u8] = b"storage_version";
/// The row of an encoded `DowngradeInfo`. It exists once a downgrade was requested.
const DOWNGRADE: &[u8] = b"downgrade";
/// The row of the first `Begin`, encoded. Snapshots do not contain it.
const BEGIN: &[u8] = b"begin";

/// The cluster version until all members have published theirs. The storage version does not follow it.
const UNDECIDED: &str = "3.0.0";

/// The cluster as the log defines it.
#[derive(Debug)]
pub(crate) struct Table {
    cluster: Cluster,
    membership: Option<(LogId, Bytes)>,
    published: Published,
}

/// The data for readers: members by id, removed ids, and versions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) members: BTreeMap<u64, pb::Member>,
    /// `None`: an entry of etcd has removed the member, or a release that recorded only the id.
    pub(crate) removed: BTreeMap<u64, Option<Removal>>,
    pub(crate) version: Option<String>,
    pub(crate) storage_version: Option<String>,
    /// Stays here after it was cancelled, as in etcd. `None`: no downgrade was ever requested.
    pub(crate) downgrade: Option<pb::DowngradeInfo>,
    /// The history that the first `Begin` names.
    pub(crate) begun: Option<u64>,
}

/// The entry that has removed a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removal {
    /// Its position in the log.
    pub entry: LogId,
    /// True if it has left one member. The entry of `--force-new-cluster` looks like that, and no quorum has agreed to it.
    pub may_be_forced: bool,
}

impl Removal {
    fn encode(self) -> Vec<u8> {
        encode_at(self.entry, &[u8::from(self.may_be_forced)])
    }

    fn decode(row: Bytes) -> Option<Self> {
        let (entry, rest) = decode_at(row).ok()?;
        Some(Self { entry, may_be_forced: rest != [0][..] })
    }
}

pub(crate) type Published = Arc<ArcSwap<Cluster>>;

impl Table {
    pub(crate) fn load(storage: &Storage) -> Result<Self, Fault> {
        let cluster = Cluster::read(storage)?;
        let membership = membership(storage)?;
        let table = Self { cluster, membership, published: Published::default() };
        table.publish();
        Ok(table)
    }

    pub(crate) fn published(&self) -> Published {
        self.published.clone()
    }

    /// The last membership entry: its position in the log, and the membership as the consensus library encodes it.
    pub(crate) fn membership(&self) -> Option<(LogId, Bytes)> {
        self.membership.clone()
    }

    /// Sets the members of the cluster.
    pub(crate) fn set(&mut self, batch: &mut Batch, log_id: LogId, opaque: Bytes, nodes: Vec<Node>) {
        if let [sole] = &nodes[..]
            && self.cluster.removed.remove(&sole.id).is_some()
        {
            batch.delete(Column::Meta, &row_key(REMOVED, sole.id));
        }
        // etcd's entries have no opaque form. Its --force-new-cluster writes ordinary removals.
        let removal =
            (!opaque.is_empty()).then_some(Removal { entry: log_id, may_be_forced: nodes.len() == 1 });
        let mut before = std::mem::take(&mut self.cluster.members);
        for node in nodes {
            let known = before.remove(&node.id);
            let (name, client_ur_ls) = known.map(|m| (m.name, m.client_ur_ls)).unwrap_or_default();
            let member = pb::Member {
                id: node.id,
                name: if name.is_empty() { node.name } else { name },
                peer_ur_ls: node.peer_urls,
                client_ur_ls,
                is_learner: node.learner,
            };
            put_member(batch, &member);
            self.cluster.members.insert(member.id, member);
        }
        for id in before.into_keys() {
            batch.delete(Column::Meta, &row_key(MEMBER, id));
            batch.put(Column::Meta, &row_key(REMOVED, id), &removal.map(Removal::encode).unwrap_or_default());
            self.cluster.removed.insert(id, removal);
        }
        batch.put(Column::Meta, MEMBERSHIP, &encode_at(log_id, &opaque));
        self.membership = Some((log_id, opaque));
        self.publish();
    }

    /// Stores the name and client URLs that a member published. Ignored if the member is not in the cluster.
    pub(crate) fn set_attributes(&mut self, batch: &mut Batch, attributes: MemberAttributes) {
        if let Some(member) = self.cluster.members.get_mut(&attributes.member_id) {
            member.name = attributes.name;
            member.client_ur_ls = attributes.client_urls;
            put_member(batch, member);
            self.publish();
        }
    }

    /// Stores the history, unless an earlier entry has named one.
    pub(crate) fn begin(&mut self, batch: &mut Batch, history: u64) {
        if self.cluster.begun.is_none() {
            batch.put(Column::Meta, BEGIN, &Begin { history }.encode_to_vec());
            self.cluster.begun = Some(history);
            self.publish();
        }
    }

    pub(crate) fn set_version(&mut self, batch: &mut Batch, version: String) {
        batch.put(Column::Meta, CLUSTER_VERSION, version.as_bytes());
        self.cluster.version = Some(version);
        self.publish();
        if let Some(version) = self.new_storage_version() {
            self.set_storage_version(batch, version);
        }
    }

    /// The new storage version, if it must change: the cluster version, once the members have agreed on one.
    pub(crate) fn new_storage_version(&self) -> Option<String> {
        let decided = self.cluster.version.clone().filter(|version| version != UNDECIDED);
        decided.filter(|version| self.cluster.storage_version.as_ref() != Some(version))
    }

    pub(crate) fn set_storage_version(&mut self, batch: &mut Batch, version: String) {
        batch.put(Column::Meta, STORAGE_VERSION, version.as_bytes());
        self.cluster.storage_version = Some(version);
        self.publish();
    }

    /// Stores the target version of a requested downgrade. An empty version cancels it.
    pub(crate) fn set_downgrade(&mut self, batch: &mut Batch, target_version: String) {
        let downgrade = pb::DowngradeInfo { enabled: !target_version.is_empty(), target_version };
        batch.put(Column::Meta, DOWNGRADE, &downgrade.encode_to_vec());
        self.cluster.downgrade = Some(downgrade);
        self.publish();
    }

    fn publish(&self) {
        self.published.store(Arc::new(self.cluster.clone()));
    }
}

impl Cluster {
    /// Reads the cluster's rows.
    pub(crate) fn read(from: &impl Read) -> Result<Self, Fault> {
        let mut members = BTreeMap::new();
        for row in from.scan(Column::Meta, MEMBER, Some(MEMBER_END)) {
            let (_, value) = row?;
            let member = pb::Member::decode(value).map_err(|e| corrupt("member", e))?;
            members.insert(member.id, member);
        }
        let downgrade = from.get(Column::Meta, DOWNGRADE)?.map(pb::DowngradeInfo::decode).transpose();
        let begin = from.get(Column::Meta, BEGIN)?.map(Begin::decode).transpose();
        Ok(Self {
            members,
            begun: begin.map_err(|e| corrupt("history", e))?.map(|begin| begin.history),
            removed: removed(from)?,
            version: text(from, CLUSTER_VERSION, "cluster version")?,
            storage_version: text(from, STORAGE_VERSION, "storage version")?,
            downgrade: downgrade.map_err(|e| corrupt("downgrade", e))?,
        })
    }
}

/// Reads the last membership entry from a database.
pub(crate) fn membership(storage: &Storage) -> Result<Option<(LogId, Bytes)>, Fault> {
    storage.get(Column::Meta, MEMBERSHIP)?.map(decode_at).transpose()
}

fn removed(from: &impl Read) -> Result<BTreeMap<u64, Option<Removal>>, Fault> {
    let rows = from.scan(Column::Meta, REMOVED, Some(REMOVED_END)).map(|row| {
        let (key, value) = row?;
        let id = key[REMOVED.len()..].try_into().map_err(|e| corrupt("removed member", e))?;
        Ok((u64::from_be_bytes(id), Removal::decode(value)))
    });
    rows.collect()
}

fn text(from: &impl Read, row: &[u8], what: &'static str) -> Result<Option<String>, Fault> {
    let text = from.get(Column::Meta, row)?.map(|text| String::from_utf8(text.into()));
    text.transpose().map_err(|e| corrupt(what, e))
}

fn put_member(batch: &mut Batch, member: &pb::Member) {
    batch.put(Column::Meta, &row_key(MEMBER, member.id), &member.encode_to_vec());
}

fn row_key(prefix: &[u8], id: u64) -> Vec<u8> {
    [prefix, &id.to_be_bytes()].concat()
}

/// A row that begins with the position of an entry.
fn encode_at(log_id: LogId, rest: &[u8]) -> Vec<u8> {
    [&log_id.term.to_be_bytes()[..], &log_id.index.get().to_be_bytes(), rest].concat()
}

fn decode_at(row: Bytes) -> Result<(LogId, Bytes), Fault> {
    let number = |at: usize| {
        let bytes = row.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map(u64::from_be_bytes).ok_or_else(|| corrupt("membership", "too short"))
    };
    let log_id = LogId { term: number(0)?, index: LogIndex::new(number(8)?) };
    Ok((log_id, row.slice(16..)))
}

fn corrupt(what: &'static str, detail: impl ToString) -> Fault {
    Fault::Corrupt { what, detail: detail.to_string() }
}

#[cfg(test)]
mod tests {
    use proto::command::{ClusterVersion, Command, command::Op};

    use super::*;
    use crate::{Entry, EntryBody, Options, State};

    /// Regression: a state that changed its storage version while it opened kept a lock. Its compaction waited for the
    /// lock, so the state could not be closed.
    #[test]
    fn a_state_that_has_only_been_opened_can_be_closed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut options = Options::new(dir.path().join("db"));
        options.compaction_batch_limit = 1;
        options.compaction_sleep = std::time::Duration::from_secs(600);
        let put = |value: &'static str| {
            Op::Put(pb::PutRequest { key: "k".into(), value: value.into(), ..Default::default() })
        };
        let ops = [
            Op::ClusterVersion(ClusterVersion { version: "3.7.0".into() }),
            put("a"),
            put("b"),
            put("c"),
            Op::Compaction(pb::CompactionRequest { revision: 4, physical: false }),
        ];
        let entries = ops.into_iter().zip(1..).map(|(op, index)| Entry {
            log_id: LogId { term: 1, index: LogIndex::new(index) },
            body: EntryBody::Command(Command::from(op).encode_to_vec().into()),
        });
        let (mut state, reader) = State::open(options.clone()).expect("open");
        state.apply(entries.collect()).expect("apply");
        let mut batch = state.storage.batch();
        batch.put(Column::Meta, STORAGE_VERSION, b"3.6.0");
        state.storage.write(batch).expect("written");
        state.flush().expect("written");
        drop((state, reader));

        let (state, reader) = State::open(options).expect("open");
        assert_eq!(reader.storage_version().as_deref(), Some("3.7.0"));
        drop((state, reader));
    }

    /// Regression: a later membership entry named a removed member again, and the member counted as never removed.
    #[test]
    fn a_removed_id_stays_removed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let options = Options::new(dir.path().join("db"));
        let (mut state, reader) = State::open(options.clone()).expect("open");
        let node = |id| Node { id, name: String::new(), peer_urls: vec![], learner: false };
        let mut index = 0;
        let mut set = |ids: &[u64]| {
            index += 1;
            let nodes = ids.iter().map(|id| node(*id)).collect();
            let body = EntryBody::Membership { opaque: "voters".into(), nodes };
            state
                .apply(vec![Entry { log_id: LogId { term: 1, index: LogIndex::new(index) }, body }])
                .expect("apply");
            let members: Vec<_> = reader.members().iter().map(|member| member.id).collect();
            assert_eq!(members, ids);
            [1, 2, 3].map(|id| reader.removed(id))
        };
        assert_eq!(set(&[1, 2]), [false, false, false]);
        assert_eq!(set(&[1, 3]), [false, true, false]);
        assert_eq!(set(&[1, 2, 3]), [false, true, false]);
        assert_eq!(set(&[2]), [true, false, true], "--force-new-cluster on the removed member");
        assert_eq!(set(&[1]), [false, true, true]);
        state.flush().expect("written");
        drop((state, reader));
        let (_state, reader) = State::open(options).expect("open");
        assert_eq!([1, 2, 3].map(|id| reader.removed(id)), [false, true, true]);
        let forced = |index| Some(Removal { entry: LogId { term: 1, index }, may_be_forced: true });
        assert_eq!(
            [1, 2, 3].map(|id| reader.removal(id)),
            [None, forced(LogIndex::new(5)), forced(LogIndex::new(4))]
        );
    }

    /// The storage version differs after a tool changed it, and is missing if an older release wrote the state.
    #[test]
    fn the_storage_follows_the_cluster_when_it_is_opened() {
        for row in [Some("3.6.0"), None] {
            let dir = tempfile::tempdir().expect("a temporary directory");
            let options = Options::new(dir.path().join("db"));
            let (mut state, reader) = State::open(options.clone()).expect("open");
            assert_eq!(reader.storage_version(), None);
            let mut apply = |index, version: &str| {
                let version = ClusterVersion { version: version.to_owned() };
                let command = Command::from(Op::ClusterVersion(version)).encode_to_vec();
                let body = EntryBody::Command(command.into());
                state.apply(vec![Entry { log_id: LogId { term: 1, index }, body }]).expect("apply");
                reader.storage_version()
            };
            assert_eq!(apply(LogIndex::new(1), UNDECIDED), None);
            assert_eq!(apply(LogIndex::new(2), "3.7.0"), Some("3.7.0".to_owned()));
            let mut batch = state.storage.batch();
            match row {
                Some(version) => batch.put(Column::Meta, STORAGE_VERSION, version.as_bytes()),
                None => batch.delete(Column::Meta, STORAGE_VERSION),
            }
            state.storage.write(batch).expect("written");
            state.flush().expect("flushed");
            drop((state, reader));
            let (_state, reader) = State::open(options).expect("open");
            assert_eq!(reader.storage_version(), Some("3.7.0".to_owned()));
        }
    }
}
