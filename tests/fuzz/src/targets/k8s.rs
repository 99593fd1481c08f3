//! The values that Kubernetes stores, as `etcdctl` and `etcdutl` decode them.
//!
//! Input: a value.
//!
//! Laws
//!  1. Each value gives one line of JSON, also a damaged one.
//!  2. JSON and YAML agree on whether a value is damaged.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use k8s::{Entry, Options};
use serde::de::IgnoredAny;

pub fn run(value: &[u8]) {
    let entry =
        Entry { key: b"/registry/a", create_revision: 1, mod_revision: 1, version: 1, lease: 0, value };
    let options = Options { managed_fields: true };
    let (json, json_error) = entry.json(options);
    let (_, yaml_error) = entry.yaml(options);
    assert_eq!(json.matches('\n').count(), 1);
    serde_json::from_str::<IgnoredAny>(&json).expect("JSON");
    assert_eq!(json_error.is_some(), yaml_error.is_some());
}

pub fn samples() -> Vec<Vec<u8>> {
    let lines = include_str!("../../../../etcdctl/k8s/testdata/objects.txt").lines();
    let stored = lines.filter_map(|line| STANDARD.decode(line.split(' ').nth(2)?).ok());
    stored.chain([r#"{"kind":"A","spec":[1.5,null]}"#, "k8s:enc:aescbc:v1:key:x"].map(Vec::from)).collect()
}
