use super::*;

/// Each word of a history is a revision, from 1:
///
/// | word | change |
/// |---|---|
/// | `+PATH` | puts an object with new content. Its UID is its name. `+PATH<Kind:name` gives it an owner. |
/// | `=PATH` | changes only its status |
/// | `~PATH` | marks it for deletion |
/// | `-PATH` | deletes it |
/// | `.` | renews the controller manager's Lease, a minute later |
///
/// Returns each incident as its revision, and the names of its objects. Routine ones are in brackets.
fn incidents(history: &str, cut: Cut) -> Vec<String> {
    let layout = Layout::new(None);
    let mut recorder = Recorder::new(&layout, None);
    let mut contents = HashMap::new();
    for (revision, word) in (1..).zip(history.split_whitespace()) {
        let (sign, rest) = word.split_at(1);
        let (path, owner) = rest.split_once('<').unwrap_or((rest, ""));
        let key = if sign == "." { layout.manager_key() } else { format!("/registry/{path}") };
        let name = path.rsplit('/').next().unwrap_or_default();
        let owners = owner.split_once(':').map_or_else(String::new, |(kind, uid)| {
            format!(r#"{{"apiVersion": "v1", "kind": "{kind}", "uid": "{uid}"}}"#)
        });
        if sign == "+" {
            contents.insert(path, revision);
        }
        let mark = if sign == "~" { "now" } else { "" };
        let value = format!(
            r#"{{"metadata": {{"uid": "{name}", "ownerReferences": [{owners}], "deletionTimestamp": "{mark}"}}, "status": {revision},
                "data": {}, "spec": {{"renewTime": "2026-01-01T00:{:02}:00Z"}}}}"#,
            contents.get(path).unwrap_or(&0),
            if sign == "." { revision } else { 0 }
        );
        let value = (sign != "-").then_some(value.as_bytes());
        recorder.add(Change { revision, time: None, key: key.as_bytes(), value, has_lease: false });
    }
    let describe = |incident: &Incident| {
        incident.deletions.iter().fold(format!("{}:", incident.revision()), |text, deletion| {
            let name = layout.place(&deletion.key).expect("an object").name;
            if deletion.is_routine { format!("{text} ({name})") } else { format!("{text} {name}") }
        })
    };
    group(&layout, recorder.finish().deletions, cut).iter().map(describe).collect()
}

fn uncut(history: &str) -> Vec<String> {
    incidents(history, Cut::default())
}

#[test]
fn a_pause_and_newer_content_each_begin_an_incident_but_a_newer_status_does_not() {
    assert_eq!(uncut(". +x/n/a +x/m/b -x/n/a -x/m/b"), ["4: a b"]);
    assert_eq!(uncut(". +x/n/a +x/m/b -x/n/a . -x/m/b"), ["4: a", "6: b"]);
    assert_eq!(uncut(". +x/n/a +x/m/b -x/n/a +x/m/b -x/m/b"), ["4: a", "6: b"]);
    assert_eq!(uncut(". +x/n/a +x/m/b -x/n/a =x/m/b -x/m/b"), ["4: a b"]);
}

#[test]
fn a_cascade_belongs_to_its_cause_however_late_it_is() {
    let owners = ". +x/n/a +x/n/b<X:a +x/n/c<X:b +x/n/other -x/n/a . -x/n/other . -x/n/b . -x/n/c";
    assert_eq!(uncut(owners), ["6: a b c", "8: other"]);
    let definition = "apiextensions.k8s.io/customresourcedefinitions/ys.a.b";
    assert_eq!(uncut(&format!(". +{definition} +a.b/ys/n/y ~{definition} . -a.b/ys/n/y")), ["4: ys.a.b y"]);
}

/// Regression: the deletion of a Namespace began a new mistake, so `undo` put an empty namespace back after `helm uninstall`.
#[test]
fn a_namespace_continues_the_deletions_just_before_it_unless_it_has_newer_content() {
    let begin = ". +namespaces/n +x/n/a +x/n/b -x/n/a";
    assert_eq!(uncut(&format!("{begin} ~namespaces/n . -x/n/b -namespaces/n")), ["5: a n b"]);
    assert_eq!(uncut(&format!("{begin} +x/n/b ~namespaces/n -x/n/b -namespaces/n")), ["5: a", "7: n b"]);
}

/// Regression: a custom resource that ended with its Pod hid an earlier mistake.
#[test]
fn objects_that_end_with_a_pod_are_no_incident() {
    let pod = "+pods/n/p<X:set +a.b/ys/n/y<Pod:p +x/n/z<Y:y -a.b/ys/n/y -pods/n/p -x/n/z";
    assert_eq!(uncut(&format!(". +x/n/a -x/n/a {pod}")), ["3: a"]);
    assert_eq!(uncut(". +x/n/a +jobs/n/j +jobs/m/k -x/n/a -jobs/n/j -jobs/m/k"), ["5: a (j)"]);
}

#[test]
fn an_owner_that_has_returned_explains_no_deletion() {
    assert_eq!(uncut(". +x/n/a +x/n/b<X:a -x/n/a +x/n/a . -x/n/b"), ["4: a", "7: b"]);
}

#[test]
fn the_operator_can_split_and_join_incidents() {
    let history = ". +x/n/a +x/n/b +x/n/c +x/n/d -x/n/a -x/n/b . -x/n/c -x/n/d";
    assert_eq!(uncut(history), ["6: a b", "9: c d"]);
    assert_eq!(incidents(history, Cut { after: Some(6), until: None }), ["6: a", "7: b", "9: c d"]);
    assert_eq!(incidents(history, Cut { after: Some(5), until: Some(9) }), ["6: a b c", "10: d"]);
}
