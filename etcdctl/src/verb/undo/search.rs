//! Finds in the cluster's history the deletions that the operator probably wants to undo.

use std::collections::HashMap;

use bytes::Bytes;
use etcdutl::mistakes::Deletion;
use k8s::namespace::is_terminating;
use proto::etcdserverpb as pb;

use super::Context;
use super::history::{self, Change, Events};
use super::source::{SourceError, State};
use crate::failure::Failure;

/// The last deletion of each key.
#[derive(Debug)]
pub struct Deletions {
    pub all: Vec<Deletion>,
    /// The oldest revision that the cluster has.
    pub oldest: i64,
}

/// The deletions of the `wanted` keys with this prefix, except those with a lease.
pub async fn deletions(
    context: &Context<'_>,
    prefix: &[u8],
    present: &State<'_>,
    wanted: impl Fn(&[u8]) -> bool,
) -> Result<Deletions, SourceError> {
    let mut last = HashMap::new();
    let note = |change: Change<'_>| {
        let Some(previous) = change.previous.filter(|previous| previous.lease == 0 && wanted(change.key))
        else {
            return;
        };
        let key = Bytes::copy_from_slice(change.key);
        let deletion = Deletion {
            key: key.clone(),
            begin: change.revision,
            end: change.revision,
            time: None,
            modified: previous.mod_revision,
            is_missing: !present.keys.contains_key(&key),
        };
        last.insert(
            key,
            (deletion, context.flags.k8s_namespace.is_some() && is_terminating(&previous.value)),
        );
    };
    let events = Events::of_prefix(prefix).deletes().with_previous();
    let oldest = history::scan_all(&context.client, &events, context.revision, note).await?;
    let mut all = Vec::new();
    for (deletion, was_marked) in last.into_values() {
        all.extend(if was_marked { find_beginning(context, deletion).await? } else { Some(deletion) });
    }
    Ok(Deletions { all, oldest })
}

/// Goes back to the revision at which Kubernetes marked the object for deletion. `None`: the history begins later.
async fn find_beginning(context: &Context<'_>, mut deletion: Deletion) -> Result<Option<Deletion>, Failure> {
    loop {
        deletion.begin = deletion.modified;
        let request = pb::RangeRequest {
            key: deletion.key.clone(),
            revision: deletion.begin - 1,
            ..Default::default()
        };
        let before = match context.client.range(context.client.deadline(), request).await {
            Err(error) if error.says(proto::refusal::COMPACTED) => None,
            reply => reply.map_err(Failure::general)?.kvs.pop(),
        };
        let Some(before) = before else { return Ok(None) };
        deletion.modified = before.mod_revision;
        if !is_terminating(&before.value) {
            return Ok(Some(deletion));
        }
    }
}
