//! Reads the keys of one revision, from the cluster or from a snapshot file.

use std::collections::BTreeMap;
use std::ffi::OsStr;

use bytes::Bytes;
use etcdutl::file::{self, LockedFile};
use etcdutl::incidents::Change;
use etcdutl::keys::KeyFile;
use gocli::progress::Progress;
use k8s::Object;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use replies::range::range_of;
use snapshot::bbolt::Database;
use snapshot::keys::{self, Keys};

use crate::client::{CallError, Client};
use crate::failure::Failure;

/// The most values in memory at once. A value may have 1.5 MiB, and nobody tells its size beforehand.
pub const VALUES_AT_ONCE: usize = 32;
/// The number of keys in a response without values.
const KEYS_AT_ONCE: i64 = 10_000;

/// A place that has states of the keys.
pub enum Source {
    Cluster(Client),
    File { held: LockedFile, database: Database, name: String },
}

/// The keys with one prefix, at one revision.
pub struct State<'a> {
    pub revision: i64,
    /// Each key, with the revision of its last change.
    pub keys: BTreeMap<Bytes, i64>,
    values: Values<'a>,
}

enum Values<'a> {
    Cluster(&'a Client),
    File(&'a LockedFile, Keys<'a>),
}

/// The content of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    pub bytes: Bytes,
    pub has_lease: bool,
}

/// The reason why a state cannot be read.
#[derive(Debug)]
pub enum SourceError {
    /// The cluster no longer has this revision.
    Compacted(i64),
    Other(Failure),
}

impl From<Failure> for SourceError {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl Source {
    /// Opens a snapshot file or object, and checks its digest.
    pub fn open_file(word: &OsStr, keys: &KeyFile) -> Result<Self, Failure> {
        let path = file::path(word);
        let name = path.display().to_string();
        file::must_exist(path)?;
        if etcdutl::get::is_archive(path) {
            return Err(Failure::general(format!(
                "{name} is no snapshot; if it is an archive, write a snapshot from it with `etcdutl snapshot export`"
            )));
        }
        let held = LockedFile::open(path, etcdutl::Settings::default().lock_timeout, keys.read()?)?;
        let mut progress = Progress::new("verifying");
        match snapshot::file::verify(held.path(), &mut |done, total| progress.set(done, total)) {
            Ok(_) => {}
            // Also a file that was cut off has no digest.
            Err(error @ snapshot::Error::DigestMissing { .. }) => {
                let advice = "use a complete file of `etcdctl snapshot save`";
                return Err(held.failure(format!("{error}: {advice}")));
            }
            Err(error) => return Err(held.failure(format!("{error}: use another snapshot"))),
        }
        let database = Database::open(held.path()).map_err(|error| held.failure(error))?;
        Ok(Self::File { held, database, name })
    }

    /// The keys with this prefix at a revision. 0 means the newest one.
    pub async fn state(&self, prefix: &[u8], revision: i64) -> Result<State<'_>, SourceError> {
        match self {
            Self::Cluster(client) => cluster_state(client, prefix, revision).await,
            Self::File { held, database, name } => {
                let mut progress = Progress::new("reading");
                let within = |key: &[u8]| !key.is_empty() && key.starts_with(prefix);
                let found = keys::at(database, revision, within, &mut |done, of| progress.set(done, of));
                let found = found.map_err(|error| held.failure(format!("{name}: {error}")))?;
                Ok(State {
                    revision: if revision == 0 { found.current } else { revision },
                    keys: found.keys.iter().map(|key| (key.key.clone(), key.modified.main)).collect(),
                    values: Values::File(held, found),
                })
            }
        }
    }

    /// Visits the changes in the history of a file. Returns the oldest revision that can be read.
    pub fn scan_file(&self, mut visit: impl FnMut(Change<'_>)) -> Result<i64, Failure> {
        let Self::File { held, database, .. } = self else { return Ok(1) };
        let compacted = keys::changes(database, |modified, row| {
            let value = (!modified.tombstone).then_some(&row.value[..]);
            visit(Change {
                revision: modified.main,
                time: None,
                key: &row.key,
                value,
                has_lease: row.lease != 0,
            });
        });
        Ok(compacted.map_err(|error| held.failure(error))?.max(1))
    }
}

impl State<'_> {
    /// Returns true if the revisions of this state are those of the cluster.
    pub fn is_of_cluster(&self) -> bool {
        matches!(self.values, Values::Cluster(_))
    }

    /// The keys with a prefix.
    pub fn keys_in<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Bytes> {
        let from = self.keys.range(Bytes::copy_from_slice(prefix)..);
        from.map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    /// The values of at most [`VALUES_AT_ONCE`] keys, in their order. A key that does not exist has none.
    pub async fn values(&self, keys: &[&Bytes]) -> Result<Vec<Option<Value>>, SourceError> {
        match &self.values {
            Values::Cluster(_) if !keys.iter().any(|key| self.keys.contains_key(*key)) => {
                Ok(vec![None; keys.len()])
            }
            Values::Cluster(client) => read_values(client, keys, self.revision).await,
            Values::File(held, found) => {
                let read = |key: &&Bytes| {
                    let Ok(at) = found.keys.binary_search_by(|other| other.key.cmp(key)) else {
                        return Ok(None);
                    };
                    let kv = found.read(&found.keys[at]).map_err(|error| held.failure(error))?;
                    Ok(Some(Value { bytes: kv.value, has_lease: kv.lease != 0 }))
                };
                keys.iter().map(read).collect()
            }
        }
    }

    /// The value of one key, as an object of Kubernetes.
    pub async fn object(&self, key: impl AsRef<[u8]>) -> Result<Option<Object>, SourceError> {
        let value = self.values(&[&Bytes::copy_from_slice(key.as_ref())]).await?.pop().flatten();
        Ok(value.map(|value| Object::decode(&value.bytes)))
    }
}

/// The cluster's revision. The caller must be allowed to read the keys with this prefix.
pub async fn newest_revision(client: &Client, prefix: &[u8]) -> Result<i64, Failure> {
    let (key, _) = range_of(Bytes::copy_from_slice(prefix), None, true, false);
    let request = pb::RangeRequest { key, count_only: true, ..Default::default() };
    let reply = client.range(client.deadline(), request).await.map_err(|error| failure(&error))?;
    Ok(reply.header.map_or(0, |header| header.revision))
}

/// Reads at most [`VALUES_AT_ONCE`] keys at a revision. 0 means the newest one.
pub async fn read_values(
    client: &Client,
    keys: &[&Bytes],
    revision: i64,
) -> Result<Vec<Option<Value>>, SourceError> {
    let read = |key: &&Bytes| {
        let range = pb::RangeRequest { key: (*key).clone(), revision, ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestRange(range)) }
    };
    let mut values = Vec::new();
    let mut at_once = keys.len();
    while values.len() < keys.len() {
        let success = keys[values.len()..].iter().take(at_once).map(read).collect();
        let request = pb::TxnRequest { success, ..Default::default() };
        match client.txn_patiently(request).await {
            Err(error) if error.is_too_large() && at_once > 1 => at_once /= 2,
            Err(error) => return Err(explain(&error, revision)),
            Ok(reply) => values.extend(reply.responses.into_iter().map(value_in)),
        }
    }
    Ok(values)
}

fn value_in(response: pb::ResponseOp) -> Option<Value> {
    let Some(Response::ResponseRange(mut range)) = response.response else { return None };
    range.kvs.pop().map(|kv| Value { bytes: kv.value, has_lease: kv.lease != 0 })
}

async fn cluster_state<'a>(
    client: &'a Client,
    prefix: &[u8],
    revision: i64,
) -> Result<State<'a>, SourceError> {
    let revision = if revision == 0 { newest_revision(client, prefix).await? } else { revision };
    let (key, range_end) = range_of(Bytes::copy_from_slice(prefix), None, true, false);
    let mut request = pb::RangeRequest {
        key,
        range_end,
        revision,
        limit: KEYS_AT_ONCE,
        keys_only: true,
        ..Default::default()
    };
    let mut keys = BTreeMap::new();
    let mut progress = Progress::counting("listing", "keys");
    loop {
        let page = client.range(client.deadline(), request.clone()).await;
        let page = page.map_err(|error| explain(&error, revision))?;
        let total = keys.len() as u64 + page.count.unsigned_abs();
        keys.extend(page.kvs.iter().map(|kv| (Bytes::copy_from_slice(&kv.key), kv.mod_revision)));
        progress.set(keys.len() as u64, total);
        match page.kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(State { revision, keys, values: Values::Cluster(client) }),
        }
    }
}

fn explain(error: &CallError, revision: i64) -> SourceError {
    if error.says(proto::refusal::COMPACTED) {
        SourceError::Compacted(revision)
    } else {
        failure(error).into()
    }
}

/// The error of a call, with the next step.
pub fn failure(error: &CallError) -> Failure {
    let advice = match error {
        CallError::DeadlineExceeded => "try a longer --command-timeout",
        _ if error.says(proto::refusal::NO_SPACE) => {
            "raise the quota; a compaction would delete the old values, so first save a snapshot for --from"
        }
        _ if error.is_about_user() => {
            "the user must be allowed to read all keys with the prefix, and for --apply to write them"
        }
        CallError::Status(_) => return Failure::general(error),
    };
    Failure::general(format!("{error}: {advice}"))
}
