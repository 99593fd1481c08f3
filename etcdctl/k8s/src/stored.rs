//! A stored object, and the facts about it that decide whether it can be put back.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde_json::Value as Json;

use crate::{Decoded, Form, Place, decode, encryption_key};

/// A decoded value.
#[derive(Debug)]
pub struct Object {
    /// Null, unless the value can be read.
    pub json: Json,
    /// The provider and the key of an encrypted value.
    pub encryption: Option<String>,
}

/// An entry of `metadata.ownerReferences`.
#[derive(Debug, Clone, Default)]
pub struct Owner {
    /// The owner's kind, such as `Deployment`.
    pub kind: String,
    /// The owner's name.
    pub name: String,
    /// The owner's UID.
    pub uid: String,
    /// True if the owner's controller manages the dependent.
    pub is_controller: bool,
    /// True for a Pod or a Job of Kubernetes itself.
    pub is_pod_or_job: bool,
}

impl Object {
    /// Decodes any value.
    pub fn decode(value: &[u8]) -> Self {
        let json = match decode(value) {
            Ok(Decoded { form: Form::Protobuf | Form::Json, object }) => object,
            _ => Json::Null,
        };
        Self { json, encryption: encryption_key(value) }
    }

    /// The text at a JSON pointer, unless it is empty.
    pub fn text(&self, pointer: &str) -> Option<&str> {
        self.json.pointer(pointer)?.as_str().filter(|text| !text.is_empty())
    }

    /// `None`: the value is encrypted or damaged.
    pub fn uid(&self) -> Option<&str> {
        self.text("/metadata/uid")
    }

    /// The version in which the object is stored.
    pub fn api_version(&self) -> &str {
        self.text("/apiVersion").unwrap_or_default()
    }

    /// Returns true if Kubernetes has marked the object for deletion.
    pub fn is_being_deleted(&self) -> bool {
        self.text("/metadata/deletionTimestamp").is_some()
    }

    /// Returns true for the record of a release that Helm has begun to uninstall.
    pub fn is_being_uninstalled(&self) -> bool {
        self.text("/metadata/labels/owner") == Some("helm")
            && self.text("/metadata/labels/status") == Some("uninstalling")
    }

    /// The garbage collector deletes the object when all of these are gone.
    pub fn owners(&self) -> Vec<Owner> {
        self.json["metadata"]["ownerReferences"].as_array().into_iter().flatten().map(Owner::of).collect()
    }

    /// Returns true if the object has owners, and all of them are Pods or Jobs.
    pub fn ends_with_pod_or_job(&self) -> bool {
        let owners = self.owners();
        !owners.is_empty() && owners.iter().all(|owner| owner.is_pod_or_job)
    }

    /// Returns true if the cluster deletes such objects in its normal work.
    pub fn is_routine(&self, place: Place<'_>) -> bool {
        let is_idle = self.json["spec"]["replicas"].as_u64().is_none_or(|replicas| replicas == 0);
        match place.resource {
            "replicasets" => is_idle && !self.owners().is_empty(),
            _ => place.is_short_lived() || self.is_bookkeeping(place) || self.ends_with_pod_or_job(),
        }
    }

    /// Returns true for a record that Kubernetes writes for itself, and writes again when it needs it.
    pub fn is_bookkeeping(&self, place: Place<'_>) -> bool {
        const RESOURCES: [&str; 9] = [
            "certificatesigningrequests",
            "csinodes",
            "csistoragecapacities",
            "events",
            "ipaddresses",
            "leases",
            "masterleases",
            "resourceslices",
            "volumeattachments",
        ];
        // The API server keeps an APIService for each version of a definition.
        RESOURCES.contains(&place.resource)
            || self.text("/metadata/labels/kube-aggregator.kubernetes.io~1automanaged").is_some()
    }

    /// The time of a Lease's last renewal, in milliseconds since 1970.
    pub fn renewal_time(&self) -> Option<u64> {
        let time = chrono::DateTime::parse_from_rfc3339(self.text("/spec/renewTime")?).ok()?;
        u64::try_from(time.timestamp_millis()).ok()
    }

    /// A hash of the labels and the content. It ignores the status and the other metadata, which controllers change all the time.
    pub fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.json["metadata"]["labels"].hash(&mut hasher);
        for (name, content) in self.json.as_object().into_iter().flatten() {
            if name != "metadata" && name != "status" {
                (name, content).hash(&mut hasher);
            }
        }
        hasher.finish()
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

impl Owner {
    fn of(reference: &Json) -> Self {
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        Self {
            kind: text("kind").to_owned(),
            name: text("name").to_owned(),
            uid: text("uid").to_owned(),
            is_controller: reference["controller"] == true,
            is_pod_or_job: matches!((text("apiVersion"), text("kind")), ("v1", "Pod") | ("batch/v1", "Job")),
        }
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
