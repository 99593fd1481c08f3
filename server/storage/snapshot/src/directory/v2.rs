//! Reads etcd's v2 store. It is not in the database: etcd builds it from a Raft snapshot and the log entries after it.
//!
//! ```text
//!   /0/members/ID/{raftAttributes,attributes}   the members; etcd 3.4 trusts only this list
//!   /0/removed_members/ID
//!   /1/…                                        the keys of the v2 API
//! ```

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message;
use serde::Deserialize;

use super::raft;
use crate::schema::{Member, member_id};

/// The directory of the keys.
const KEYS: &str = "/1";

/// The store as of one log entry.
#[derive(Debug, Default)]
pub struct Store {
    /// The index of this entry.
    pub index: u64,
    /// The members of the cluster.
    pub members: Vec<Member>,
    /// The ids of the removed members.
    pub removed_ids: HashSet<u64>,
    /// The names of the keys. Expired keys stay, and the conditions of requests are ignored.
    pub keys: BTreeSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tree {
    root: Node,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    path: String,
    value: String,
    /// `None`: the node is a key.
    children: Option<BTreeMap<String, Node>>,
}

/// `etcdserverpb.Request`
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(bool, tag = "5")]
    is_directory: bool,
}

/// True if the data of a log entry is a request of the v2 API.
pub(super) fn is_request(data: &[u8]) -> bool {
    Request::decode(data).is_ok_and(|request| !request.method.is_empty())
}

impl Store {
    /// The stores in the readable snapshots of the directory `snap`, the newest first, and then the empty store.
    pub(super) fn saved_in(snap: &Path) -> impl Iterator<Item = Self> {
        let paths = fs::read_dir(snap).into_iter().flatten().flatten().map(|entry| entry.path());
        let files: BTreeSet<PathBuf> =
            paths.filter(|path| path.extension().is_some_and(|end| end == "snap")).collect();
        files.into_iter().rev().filter_map(|path| Self::parse(&fs::read(path).ok()?)).chain([Self::default()])
    }

    /// Applies a request to the keys.
    pub(super) fn apply(&mut self, data: &[u8]) {
        let Ok(request) = Request::decode(data) else { return };
        let Some(key) = request.path.strip_prefix(KEYS).filter(|key| key.starts_with('/')) else { return };
        let below = format!("{}/", key.trim_end_matches('/'));
        match request.method.as_str() {
            "PUT" if !request.is_directory => drop(self.keys.insert(key.to_owned())),
            // The store chooses the name.
            "POST" if !request.is_directory => drop(self.keys.insert(format!("{below}{}", request.id))),
            "DELETE" if !self.keys.remove(key) => self.keys.retain(|other| !other.starts_with(&below)),
            _ => {}
        }
    }

    fn parse(file: &[u8]) -> Option<Self> {
        let file = raft::SnapshotFile::decode(file).ok()?;
        let data = file.data.filter(|data| Some(crc32c::crc32c(data)) == file.crc)?;
        Self::of_snapshot(&data)
    }

    /// The store in an encoded Raft snapshot. `None`: the snapshot has no valid one.
    pub fn of_snapshot(snapshot: &[u8]) -> Option<Self> {
        let raft::Snapshot { data, metadata } = raft::Snapshot::decode(snapshot).ok()?;
        let metadata = metadata?;
        let Tree { root } = serde_json::from_slice(&data?).ok()?;
        let learners = metadata.conf_state.unwrap_or_default().learners;
        let mut store = Self { index: metadata.index?, ..Self::default() };
        for (id, node) in root.below(&["0", "members"]) {
            let id = member_id(id.as_bytes()).ok()?;
            let part = |name| Member::from_json(node.children.as_ref()?.get(name)?.value.as_bytes()).ok();
            let peer_urls = part("raftAttributes")?.peer_urls;
            let is_learner = learners.contains(&id);
            store.members.push(Member {
                id,
                peer_urls,
                is_learner,
                ..part("attributes").unwrap_or_default()
            });
        }
        let removed = root.below(&["0", "removed_members"]);
        store.removed_ids = removed.filter_map(|(id, _)| member_id(id.as_bytes()).ok()).collect();
        let mut nodes: Vec<&Node> = root.below(&["1"]).map(|(_, node)| node).collect();
        while let Some(node) = nodes.pop() {
            match &node.children {
                Some(children) => nodes.extend(children.values()),
                None => store.keys.extend(node.path.strip_prefix(KEYS).map(str::to_owned)),
            }
        }
        Some(store)
    }
}

impl Node {
    /// The nodes in the directory at this path, with their names.
    fn below(&self, path: &[&str]) -> impl Iterator<Item = (&String, &Self)> + use<'_> {
        let directory = path.iter().try_fold(self, |node, name| node.children.as_ref()?.get(*name));
        directory.and_then(|directory| directory.children.as_ref()).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_add_and_delete_keys() {
        let mut store = Store::default();
        for (method, path, is_directory) in [
            ("PUT", "/0/version", false),
            ("PUT", "/1/a", false),
            ("PUT", "/1/empty", true),
            ("PUT", "/1/dir/b", false),
            ("PUT", "/1/dirt", false),
            ("POST", "/1/queue", false),
            ("QGET", "/1/read", false),
            ("DELETE", "/1/a", false),
            ("DELETE", "/1/dir", true),
        ] {
            let request =
                Request { id: 7, method: method.into(), path: path.into(), is_directory }.encode_to_vec();
            assert!(is_request(&request));
            store.apply(&request);
        }
        assert_eq!(Vec::from_iter(store.keys), ["/dirt", "/queue/7"]);
    }
}
