//! The members in the format of etcd's v2 store, which etcd's Raft snapshots still contain.

use serde_json::{Map, Value, json};

use super::Roster;
use crate::schema::member_key;

/// The capacity of the store's event history.
const EVENTS: usize = 1000;

/// The store as JSON. etcd 3.7 ignores it, earlier releases read it.
pub(super) fn to_json(Roster { members, removed_ids, version }: &Roster) -> Vec<u8> {
    let node = |path: &str, index: usize, children: Map<String, Value>| {
        json!({
            "Path": path,
            "CreatedIndex": index,
            "ModifiedIndex": index,
            "ExpireTime": "0001-01-01T00:00:00Z",
            "Value": "",
            "Children": children,
        })
    };
    let leaf = |parent: &str, name: &str, index, value: String| {
        let mut leaf = node(&format!("{parent}/{name}"), index, Map::new());
        leaf["Value"] = value.into();
        leaf["Children"] = Value::Null;
        (name.to_owned(), leaf)
    };
    let mut listed = Map::new();
    for (index, member) in (1..).zip(members) {
        let key = member_key(member.id);
        let path = format!("/0/members/{key}");
        let mut of_raft = json!({ "peerURLs": member.peer_urls });
        if member.is_learner {
            of_raft["isLearner"] = true.into();
        }
        let mut parts = Map::from_iter([leaf(&path, "raftAttributes", index, of_raft.to_string())]);
        if !member.client_urls.is_empty() {
            let published = json!({ "name": member.name, "clientURLs": member.client_urls });
            parts.extend([leaf(&path, "attributes", index, published.to_string())]);
        }
        listed.insert(key, node(&path, index, parts));
    }
    let members_node = node("/0/members", usize::from(!listed.is_empty()), listed);
    let mut cluster = Map::from_iter([("members".to_owned(), members_node)]);
    if !removed_ids.is_empty() {
        let path = "/0/removed_members";
        let removed = removed_ids.iter().map(|id| leaf(path, &member_key(*id), 1, String::new()));
        cluster.insert("removed_members".to_owned(), node(path, 1, removed.collect()));
    }
    cluster.extend(version.clone().map(|version| leaf("/0", "version", 1, version)));
    let tops = Map::from_iter([
        ("0".to_owned(), node("/0", 0, cluster)),
        ("1".to_owned(), node("/1", 0, Map::new())),
    ]);
    let queue =
        json!({ "Events": vec![Value::Null; EVENTS], "Size": 0, "Front": 0, "Back": 0, "Capacity": EVENTS });
    let store = json!({
        "Root": node("/", 0, tops),
        "WatcherHub": { "EventHistory": { "Queue": queue, "StartIndex": 0, "LastIndex": 0 } },
        "CurrentIndex": members.len(),
        "Stats": {},
        "CurrentVersion": 2,
    });
    store.to_string().into_bytes()
}
