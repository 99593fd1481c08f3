//! Finds in the cluster's history the deletions of the keys with a prefix.

use std::collections::HashMap;

use bytes::Bytes;
use etcdutl::mistakes::Deletion;

use super::Context;
use super::history::{self, Change, Events};
use super::source::{SourceError, State};

/// The last deletion of each key with this prefix, except those with a lease.
pub async fn deletions(
    context: &Context<'_>,
    prefix: &[u8],
    present: &State<'_>,
) -> Result<Vec<Deletion>, SourceError> {
    let mut last = HashMap::new();
    let note = |change: Change<'_>| {
        let Some(previous) = change.previous.filter(|previous| previous.lease == 0) else { return };
        let deletion = Deletion {
            revision: change.revision,
            time: None,
            modified: previous.mod_revision,
            is_missing: !present.keys.contains_key(change.key),
        };
        last.insert(Bytes::copy_from_slice(change.key), deletion);
    };
    let events = Events::of_prefix(prefix).deletes().with_previous();
    history::scan_all(&context.client, &events, context.revision, note).await?;
    Ok(last.into_values().collect())
}
