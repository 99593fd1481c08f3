//! Warns of a plan for a prefix whose past is probably not the one that the operator wants.

use std::collections::{BTreeMap, HashSet};

use gotext::quote;

use super::Context;
use super::history::{self, Change, Events};
use super::plan::{Kind, Plan, counted};
use super::source::{SourceError, State};

/// The warnings, as sentences.
pub async fn about(
    context: &Context<'_>,
    plan: &Plan,
    past: &State<'_>,
    prefix: &[u8],
) -> Result<Vec<String>, SourceError> {
    let Plan { past_revision, revision, .. } = *plan;
    if let Some(evidence) = other_history(context, past, prefix).await? {
        return Ok(vec![format!(
            "Warning: {evidence}. So it is of another cluster, or from before a restore."
        )]);
    }
    let deleted = plan.writes.iter().filter(|write| write.kind() == Kind::Deleted);
    let deleted: HashSet<&[u8]> = deleted.map(|write| &write.key[..]).collect();
    // The last put of each of these keys.
    let mut newer = BTreeMap::new();
    let note = |change: Change<'_>| {
        if let Some(key) = deleted.get(change.key).filter(|_| change.value.is_some()) {
            newer.insert(*key, change.revision);
        }
    };
    if !deleted.is_empty() {
        history::scan_available(&context.client, &Events::of_prefix(prefix), past_revision, revision, note)
            .await?;
    }
    let warning = newer.first_key_value().map(|(key, put)| {
        format!(
            "Warning: the plan may not have the last value of {}. For example, {} was written again at revision {put}. A later --rev{} has it.",
            counted(newer.len(), "key"),
            quote(key),
            if past.is_of_cluster() { "" } else { " without --from" }
        )
    });
    Ok(warning.into_iter().collect())
}

/// The evidence that a snapshot has another history than the cluster. A compacted revision gives none.
async fn other_history(
    context: &Context<'_>,
    past: &State<'_>,
    prefix: &[u8],
) -> Result<Option<&'static str>, SourceError> {
    if past.is_of_cluster() {
        return Ok(None);
    }
    if past.revision > context.revision {
        return Ok(Some("the snapshot has a later revision than the cluster"));
    }
    match context.cluster.state(prefix, past.revision).await {
        Ok(own) if own.keys != past.keys => {
            Ok(Some("the snapshot has other keys than the cluster had at that revision"))
        }
        Ok(_) | Err(SourceError::Compacted(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
