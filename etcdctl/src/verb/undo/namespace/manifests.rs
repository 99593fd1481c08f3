//! The files with the objects that must go through the API server.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use serde_json::Value as Json;
use tempfile::NamedTempFile;

use super::Namespace;
use super::object::Object;
use crate::failure::Failure;
use crate::verb::undo::spool::{Spool, Stored};

/// One of the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum File {
    /// The old versions of objects that exist.
    Changed,
    /// Pods and Jobs without an owner.
    Jobs,
    /// Services, and other objects that need an address or a device.
    Services,
}

/// The manifests of each file.
#[derive(Debug, Default)]
pub struct Manifests(BTreeMap<File, Vec<Stored>>);

impl File {
    /// The name of the file in the working directory.
    pub fn name(self, namespace: &Namespace, revision: i64) -> String {
        let content = match self {
            Self::Changed => "changed",
            Self::Jobs => "jobs",
            Self::Services => "services",
        };
        format!("undo-{}-{revision}-{content}.yaml", namespace.name())
    }

    /// The operator's step. A command that needs a decision is printed as a comment.
    fn step(self, name: &str) -> String {
        match self {
            Self::Changed => format!(
                "Only if you want the old versions of the objects that exist:\n# kubectl replace -f {name}"
            ),
            Self::Jobs => format!(
                "Only if the Pods and Jobs without an owner should run again:\n# kubectl create -f {name}"
            ),
            Self::Services => {
                format!(
                    "Now create the Services, so that the API server reserves their addresses:\nkubectl create -f {name}"
                )
            }
        }
    }
}

impl Manifests {
    pub fn add(&mut self, file: File, manifest: Stored) {
        self.0.entry(file).or_default().push(manifest);
    }

    /// The files that have a manifest.
    pub fn files(&self) -> impl Iterator<Item = File> {
        self.0.keys().copied()
    }

    /// Writes a file, which only its owner may read. Returns the operator's step.
    pub fn save(
        &self,
        file: File,
        namespace: &Namespace,
        revision: i64,
        spool: &mut Spool,
    ) -> Result<String, Failure> {
        let name = file.name(namespace, revision);
        let failed = |error: io::Error| {
            let error = gotext::io_error(&error);
            Failure::general(format!("cannot write {name}: {error}; run the command in another folder"))
        };
        let mut new = NamedTempFile::new_in(".").map_err(failed)?;
        for manifest in &self.0[&file] {
            new.write_all(&spool.read(*manifest)?).map_err(failed)?;
        }
        match new.persist_noclobber(&name) {
            // An earlier run has written it, and the operator may have edited it.
            Err(refusal) if refusal.error.kind() == io::ErrorKind::AlreadyExists => {}
            saved => drop(saved.map_err(|refusal| failed(refusal.error))?),
        }
        Ok(file.step(&name))
    }
}

/// The object as a YAML document, without the fields that the API server sets.
pub fn render(object: &Object, file: File) -> String {
    let mut json = object.json.clone();
    remove(&mut json, "", &["status"]);
    let set_by_server =
        ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"];
    remove(&mut json, "/metadata", &set_by_server);
    if file == File::Changed && json["kind"] == "Service" {
        // They cannot change. Without them, the live Service keeps its own.
        remove(&mut json, "/spec", &["clusterIP", "clusterIPs"]);
    }
    if file == File::Jobs {
        remove(&mut json, "/spec", &["nodeName", "ephemeralContainers"]);
    }
    if file == File::Jobs && json["spec"]["manualSelector"] != true {
        // They have the old UID of the Job.
        remove(&mut json, "/spec", &["selector"]);
        for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
            remove(&mut json, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
        }
    }
    format!("---\n{}", k8s::yaml_document(&json))
}

fn remove(json: &mut Json, pointer: &str, names: &[&str]) {
    if let Some(Json::Object(fields)) = json.pointer_mut(pointer) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}
