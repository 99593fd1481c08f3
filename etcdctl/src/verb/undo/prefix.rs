//! The plan for the keys with a prefix.

use bytes::Bytes;
use gocli::progress::Progress;
use gotext::quote;

use super::Undo;
use super::plan::{Fate, Kind, LeftOut, Plan, Write};
use super::rule::Rule;
use super::source::{SourceError, State, VALUES_AT_ONCE, Value};
use super::spool::Spool;
use crate::failure::Failure;

/// Compares the two states. Adds the values that must be written to the spool.
pub async fn plan(
    past: &State<'_>,
    present: &State<'_>,
    flags: &Undo,
    spool: &mut Spool,
) -> Result<Plan, SourceError> {
    // The revisions of a file prove nothing: its history may be another one.
    let may_differ = |key: &&Bytes| !past.is_of_cluster() || past.keys.get(*key) != present.keys.get(*key);
    let created = present.keys.keys().filter(|key| !past.keys.contains_key(*key));
    let mut candidates: Vec<&Bytes> = past.keys.keys().filter(may_differ).chain(created).collect();
    candidates.sort();

    let mut plan = Plan { past_revision: past.revision, revision: present.revision, ..Plan::default() };
    let mut progress = Progress::counting("comparing", "keys");
    for (number, keys) in candidates.chunks(VALUES_AT_ONCE).enumerate() {
        progress.set((number * VALUES_AT_ONCE) as u64, candidates.len() as u64);
        let old_values = past.values(keys).await?;
        let new_values = present.values(keys).await?;
        for ((key, old), new) in keys.iter().zip(old_values).zip(new_values) {
            let Some(kind) = difference(old.as_ref(), new.as_ref()) else { continue };
            let key = (*key).clone();
            let values = || old.iter().chain(&new);
            if let Some(reason) = obstacle(kind, values().any(|value| value.has_lease), flags) {
                plan.left_out.push(LeftOut { key, kind, reason: reason.to_owned(), fate: Fate::Stays });
                continue;
            }
            values().try_for_each(|value| refuse_kubernetes(&key, &value.bytes))?;
            let guard = present.keys.get(&key).copied().unwrap_or_default();
            let value = old.map(|old| spool.add(&old.bytes)).transpose()?;
            plan.writes.push(Write { key, guard, value });
        }
    }
    Ok(plan)
}

/// Refuses a key or a prefix of Kubernetes, and a value in one of its formats.
pub fn refuse_kubernetes(key: &[u8], value: &[u8]) -> Result<(), Failure> {
    if Rule::NotByPrefix.holds() && (key.starts_with(b"/registry/") || k8s::is_stored_object(value)) {
        return Err(Failure::general(format!(
            "{} belongs to Kubernetes, where a direct write can destroy data: use --k8s, or a prefix without such keys",
            quote(key)
        )));
    }
    Ok(())
}

fn difference(old: Option<&Value>, new: Option<&Value>) -> Option<Kind> {
    match (old, new) {
        (Some(_), None) => Some(Kind::Deleted),
        (None, Some(_)) => Some(Kind::Created),
        _ => (old != new).then_some(Kind::Changed),
    }
}

/// The reason why a key stays as it is.
fn obstacle(kind: Kind, has_lease: bool, flags: &Undo) -> Option<&'static str> {
    match kind {
        // Such keys are locks and registrations of processes, which may be gone.
        _ if has_lease => Some("it has or had a lease"),
        Kind::Changed if !flags.changed => Some("it has a newer value; --changed puts the old one back"),
        Kind::Created if !flags.created => Some("it was created later; --created deletes it"),
        _ => None,
    }
}
