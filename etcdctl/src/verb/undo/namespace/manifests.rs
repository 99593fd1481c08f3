//! The files with the objects that must go through the API server.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use serde_json::Value as Json;
use tempfile::NamedTempFile;

use super::Namespace;
use super::object::Object;
use crate::failure::Failure;
use crate::verb::undo::plan::counted;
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
    fn step(self, name: &str, count: usize) -> String {
        let objects = counted(count, "object");
        match self {
            Self::Changed => {
                format!("Only if you want the old version of {objects}:\n# kubectl replace -f {name}")
            }
            Self::Jobs => {
                format!("Only if Pods and Jobs should run again, {objects}:\n# kubectl create -f {name}")
            }
            Self::Services => {
                format!(
                    "Now create the Services, {objects}. The API server reserves their addresses:\nkubectl create -f {name}"
                )
            }
        }
    }
}

impl Manifests {
    pub fn add(&mut self, file: File, manifest: Stored) {
        self.0.entry(file).or_default().push(manifest);
    }

    /// Writes the files, which only their owner may read. Returns the operator's steps.
    pub fn save(
        &self,
        namespace: &Namespace,
        revision: i64,
        spool: &mut Spool,
    ) -> Result<Vec<String>, Failure> {
        let mut steps = Vec::new();
        for (file, manifests) in &self.0 {
            let name = file.name(namespace, revision);
            let failed = |error: io::Error| {
                let error = gotext::io_error(&error);
                Failure::general(format!("cannot write {name}: {error}; run the command in another folder"))
            };
            let mut new = NamedTempFile::new_in(".").map_err(failed)?;
            for manifest in manifests {
                new.write_all(&spool.read(*manifest)?).map_err(failed)?;
            }
            match new.persist_noclobber(&name) {
                // An earlier run has written it, and the operator may have edited it.
                Err(refusal) if refusal.error.kind() == io::ErrorKind::AlreadyExists => {}
                saved => drop(saved.map_err(|refusal| failed(refusal.error))?),
            }
            steps.push(file.step(&name, manifests.len()));
        }
        Ok(steps)
    }
}

/// The object as a YAML document, without the fields that the API server sets.
pub fn render(object: &Object, file: File) -> String {
    let mut json = object.json.clone();
    remove(&mut json, "", &["status"]);
    let set_by_server =
        ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"];
    remove(&mut json, "/metadata", &set_by_server);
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
