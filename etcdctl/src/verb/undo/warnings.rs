//! Warns of a plan for a prefix whose past is probably not the one that the operator wants.

use std::collections::{BTreeMap, HashSet};

use gotext::quote;

use super::Context;
use super::history::{self, Change, Events};
use super::plan::{Kind, Plan, counted};
use super::source::SourceError;

/// The warnings, as sentences.
pub async fn about(context: &Context<'_>, plan: &Plan, prefix: &[u8]) -> Result<Vec<String>, SourceError> {
    let Plan { past_revision, revision, .. } = *plan;
    if past_revision > revision {
        let text = "Warning: the snapshot has a later revision than the cluster. So it is of another cluster, or from before a restore.";
        return Ok(vec![text.to_owned()]);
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
            "Warning: the plan does not have the last value of {}. For example, {} was written again at revision {put}. A later --rev has it.",
            counted(newer.len(), "key"),
            quote(key)
        )
    });
    Ok(warning.into_iter().collect())
}
