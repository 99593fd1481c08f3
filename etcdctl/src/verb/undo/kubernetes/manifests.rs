//! The files with the objects that must go through the API server.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use gotext::shell_word;
use k8s::Object;
use serde_json::Value as Json;
use tempfile::NamedTempFile;

use super::Target;
use crate::failure::Failure;
use crate::verb::undo::plan::Plan;
use crate::verb::undo::rule::Rule;
use crate::verb::undo::spool::{Spool, Stored};

/// The most characters of an object's name in the name of a file.
const NAME_LEN_MAX: usize = 150;

/// One of the files, in the order of the operator's steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum File {
    /// The objects for which `undo` knows no safe command.
    Review,
    /// The old versions of objects that exist.
    Changed,
    /// Definitions, and other objects of the whole cluster.
    Cluster,
    /// Services, and other objects that need an address or a device.
    Services,
    /// Pods and Jobs without a controller.
    Jobs,
}

/// The manifests of each file.
#[derive(Debug)]
pub struct Manifests {
    /// The beginning of each file's name.
    stem: String,
    files: BTreeMap<File, Vec<Stored>>,
}

impl File {
    /// The reason why the accident is not undone yet, as the end of a sentence. The other files have objects that the result
    /// counts anyway.
    pub fn gap(self) -> Option<String> {
        match self {
            Self::Review | Self::Changed => None,
            Self::Cluster => Some("the objects of the whole cluster still need the command above".to_owned()),
            Self::Services => Some("the Services still need the command above".to_owned()),
            Self::Jobs => Some("some Pods or Jobs are only in a file".to_owned()),
        }
    }

    /// The operator's step. A command that needs a decision is printed as a comment.
    fn step(self, name: &str) -> String {
        let name = shell_word(name);
        match self {
            Self::Review => format!(
                "{name} has the objects for which undo knows no safe command. Read each manifest before you use it: a webhook \
                 without its server blocks requests, and a volume needs its disk."
            ),
            Self::Changed => format!(
                "Only if you want the old versions of the objects that exist:\n# kubectl replace -f {name}"
            ),
            Self::Cluster => format!(
                "Now create the objects of the whole cluster. The objects of a definition appear with it:\nkubectl create -f {name}"
            ),
            Self::Services => {
                format!(
                    "Now create the Services, so that the API server reserves their addresses:\nkubectl create -f {name}"
                )
            }
            Self::Jobs => format!(
                "Only if the Pods and Jobs without a controller should run again:\n# kubectl create -f {name}"
            ),
        }
    }
}

impl Manifests {
    /// The names of the files tell plans of one revision apart.
    pub fn new(target: &Target, plan: &Plan) -> Self {
        let subject = match target {
            Target::Incident => plan.past_revision.to_string(),
            Target::Namespace(name) => name.clone(),
            Target::Object(name) => {
                let plain = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
                name.to_string().chars().map(plain).take(NAME_LEN_MAX).collect()
            }
        };
        Self { stem: format!("undo-{subject}-{}", plan.revision), files: BTreeMap::new() }
    }

    /// Returns the words that tell the operator where the manifest will be.
    pub fn add(&mut self, file: File, manifest: Stored) -> String {
        self.files.entry(file).or_default().push(manifest);
        format!("--apply writes its old manifest to {}", self.name(file))
    }

    /// The files that have a manifest.
    pub fn files(&self) -> impl Iterator<Item = File> {
        self.files.keys().copied()
    }

    pub fn has(&self, file: File) -> bool {
        self.files.contains_key(&file)
    }

    /// The name of a file in the working directory.
    fn name(&self, file: File) -> String {
        let content = match file {
            File::Review => "review",
            File::Changed => "changed",
            File::Cluster => "cluster",
            File::Services => "services",
            File::Jobs => "jobs",
        };
        format!("{}-{content}.yaml", self.stem)
    }

    /// Writes a file, which only its owner may read. Returns the operator's step.
    pub fn save(&self, file: File, spool: &mut Spool) -> Result<String, Failure> {
        let mut content = Vec::new();
        for manifest in &self.files[&file] {
            content.extend(spool.read(*manifest)?);
        }
        let wanted = self.name(file);
        let name = save_beside_others(&wanted, &content).map_err(|error| {
            let error = gotext::io_error(&error);
            Failure::general(format!("cannot write {wanted}: {error}; run the command in another folder"))
        })?;
        match name == wanted {
            true => Ok(file.step(&name)),
            false => Ok(format!(
                "{wanted} has other content than this plan, and stays as it is.\n{}",
                file.step(&name)
            )),
        }
    }
}

/// Returns the name of a file with this content. A file that exists may be of another plan, or have the operator's edits.
fn save_beside_others(wanted: &str, content: &[u8]) -> io::Result<String> {
    let mut new = NamedTempFile::new_in(".")?;
    new.write_all(content)?;
    let mut name = wanted.to_owned();
    for number in 2.. {
        match new.persist_noclobber(&name) {
            Ok(_) => break,
            Err(refusal) if refusal.error.kind() != io::ErrorKind::AlreadyExists => return Err(refusal.error),
            Err(_) if std::fs::read(&name)? == content => break,
            Err(refusal) => new = refusal.file,
        }
        name = format!("{}-{number}.yaml", wanted.trim_end_matches(".yaml"));
    }
    Ok(name)
}

/// Gives an old object the owners of the live one. With the reference to a deleted owner, `kubectl replace` would make the garbage
/// collector delete the live object.
pub fn keep_owners(old: &mut Object, live: &Object) {
    let Some(metadata) = old.json["metadata"].as_object_mut().filter(|_| Rule::KeepLiveOwners.holds()) else {
        return;
    };
    metadata.remove("ownerReferences");
    if let Some(owners) = live.json.pointer("/metadata/ownerReferences") {
        metadata.insert("ownerReferences".to_owned(), owners.clone());
    }
}

/// The object as a YAML document, without the fields that the API server sets.
pub fn render(object: &Object, file: File) -> String {
    let mut json = object.json.clone();
    k8s::to_served_version(&mut json);
    remove(&mut json, "", &["status"]);
    let set_by_server =
        ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"];
    remove(&mut json, "/metadata", &set_by_server);
    if file == File::Changed && json["kind"] == "Service" {
        // They cannot change. Without them, the live Service keeps its own.
        remove(&mut json, "/spec", &["clusterIP", "clusterIPs"]);
    }
    if json["kind"] == "PersistentVolume" && json["spec"].is_object() && Rule::RetainInManifest.holds() {
        // Kubernetes would find its claim missing, and destroy the disk.
        json["spec"]["persistentVolumeReclaimPolicy"] = "Retain".into();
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
