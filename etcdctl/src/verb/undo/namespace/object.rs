//! The value of an object of Kubernetes.

use k8s::{Decoded, Form};
use serde_json::Value as Json;

/// A decoded value.
#[derive(Debug)]
pub struct Object {
    /// Null, unless the value can be read.
    pub json: Json,
    /// The provider and the key of an encrypted value.
    pub encryption: Option<String>,
}

/// An entry of `metadata.ownerReferences`.
#[derive(Debug, Clone)]
pub struct Owner {
    pub name: String,
    pub uid: String,
}

impl Object {
    pub fn decode(value: &[u8]) -> Self {
        let json = match k8s::decode(value) {
            Ok(Decoded { form: Form::Protobuf | Form::Json, object }) => object,
            _ => Json::Null,
        };
        Self { json, encryption: k8s::encryption_key(value) }
    }

    /// The text at a JSON pointer, unless it is empty.
    pub fn text(&self, pointer: &str) -> Option<&str> {
        self.json.pointer(pointer)?.as_str().filter(|text| !text.is_empty())
    }

    pub fn uid(&self) -> Option<&str> {
        self.text("/metadata/uid")
    }

    pub fn api_version(&self) -> &str {
        self.text("/apiVersion").unwrap_or_default()
    }

    pub fn is_being_deleted(&self) -> bool {
        self.text("/metadata/deletionTimestamp").is_some()
    }

    pub fn owners(&self) -> Vec<Owner> {
        let text = |value: &Json| value.as_str().unwrap_or_default().to_owned();
        let owner = |reference: &Json| Owner { name: text(&reference["name"]), uid: text(&reference["uid"]) };
        self.json["metadata"]["ownerReferences"].as_array().into_iter().flatten().map(owner).collect()
    }

    /// The paths of the fields in which two objects differ, without the status and the fields that the API server sets.
    pub fn differences(&self, other: &Object) -> Vec<String> {
        let mut paths = Vec::new();
        add_differences(&self.json, &other.json, "", &mut paths);
        let is_wanted = |path: &String| match path.strip_prefix(".metadata.") {
            Some("annotations.kubectl.kubernetes.io/last-applied-configuration") => false,
            Some(field) => field.starts_with("labels") || field.starts_with("annotations"),
            None => !path.starts_with(".status"),
        };
        paths.retain(is_wanted);
        paths
    }
}

fn add_differences(old: &Json, new: &Json, path: &str, paths: &mut Vec<String>) {
    if let (Json::Object(old_fields), Json::Object(new_fields)) = (old, new) {
        let added = new_fields.keys().filter(|name| !old_fields.contains_key(*name));
        for name in old_fields.keys().chain(added) {
            add_differences(&old[name], &new[name], &format!("{path}.{name}"), paths);
        }
    } else if old != new {
        paths.push(path.to_owned());
    }
}
