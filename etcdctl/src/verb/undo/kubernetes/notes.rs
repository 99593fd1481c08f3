//! The side effects of a plan, which the operator should know before it is applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use gotext::shell_word;
use k8s::Layout;

use crate::verb::undo::plan::Plan;
use crate::verb::undo::source::State;

/// The note of a plan that writes an object of one of these resources.
const EFFECTS: [(&[&str], &str); 3] = [
    (&["serviceaccounts"], "The old tokens of service accounts become valid again."),
    (&["rolebindings", "clusterrolebindings"], "Role bindings give their permissions again."),
    (&["cronjobs"], "CronJobs may start at once."),
];
const RIVALS: &str = "The namespace exists, so controllers may create an object before undo does, such as a Secret with a new password.";

/// The sentences for the writes of a plan.
pub fn effects(layout: &Layout, plan: &Plan, present: &State<'_>) -> Vec<String> {
    let places = || plan.writes.iter().filter_map(|write| layout.place(&write.key));
    let effects =
        EFFECTS.iter().filter(|(resources, _)| places().any(|place| resources.contains(&place.resource)));
    let mut notes: Vec<String> = effects.map(|(_, effect)| (*effect).to_owned()).collect();
    let mut namespaces = places().filter_map(|place| place.namespace);
    if plan.writes.len() > 1
        && namespaces.any(|name| present.keys.contains_key(layout.namespace_key(name).as_bytes()))
    {
        notes.push(RIVALS.to_owned());
    }
    notes
}

/// `helm uninstall` marks the record of a release before it deletes anything. In an encrypted record, `undo` cannot see that mark,
/// and may put the marked one back. `unread` has the written keys whose content is unknown.
pub fn helm_advice(layout: &Layout, unread: &[Bytes]) -> Vec<String> {
    let mut newest: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for place in unread.iter().filter_map(|key| layout.place(key)) {
        let record = place.name.strip_prefix("sh.helm.release.v1.").and_then(|rest| rest.rsplit_once(".v"));
        if let (Some(namespace), Some((release, number))) = (place.namespace, record)
            && let Ok(number) = number.parse()
        {
            let newest = newest.entry((namespace, release)).or_default();
            *newest = u64::max(*newest, number);
        }
    }
    let advise = |((namespace, release), number): ((&str, &str), u64)| {
        let release = format!("--namespace={} {}", shell_word(namespace), shell_word(release));
        format!(
            "Only if `helm status {release}` says \"uninstalling\" when all objects are back:\n\
             # helm rollback {release} {number} --no-hooks"
        )
    };
    newest.into_iter().map(advise).collect()
}
