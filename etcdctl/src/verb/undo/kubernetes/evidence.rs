//! Looks in the live cluster for the things that an old object needs: its volume, its definition, its encryption key and its
//! owners.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use gotext::quote;
use k8s::{Layout, Object, Owner, Place};

use super::volumes;
use crate::verb::undo::source::{SourceError, State, VALUES_AT_ONCE};

/// Answers questions about the present state, and remembers what it has read.
pub struct Evidence<'a> {
    layout: &'a Layout,
    present: &'a State<'a>,
    /// By resource.
    examples: HashMap<String, Examples>,
    /// The keys, by the namespace and the name of their object.
    possible_owners: HashMap<(Option<&'a str>, &'a str), Vec<&'a Bytes>>,
    /// By the name of a namespace: whether it is being deleted.
    terminating: HashMap<String, bool>,
    /// By name. `None`: it does not exist.
    definitions: HashMap<String, Option<Object>>,
}

/// The formats of the live objects of one resource, as far as they have been read.
#[derive(Debug, Default)]
struct Examples {
    formats: HashSet<Format>,
    unread: Vec<Bytes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Format {
    /// Any value that is not encrypted.
    Plain,
    ApiVersion(String),
    Encrypted(String),
}

impl<'a> Evidence<'a> {
    pub fn new(layout: &'a Layout, present: &'a State<'a>) -> Self {
        let mut possible_owners: HashMap<_, Vec<_>> = HashMap::new();
        for key in present.keys.keys() {
            let Some(place) = layout.place(key) else { continue };
            possible_owners.entry((place.namespace, place.name)).or_default().push(key);
        }
        Self {
            layout,
            present,
            examples: HashMap::new(),
            possible_owners,
            terminating: HashMap::new(),
            definitions: HashMap::new(),
        }
    }

    /// The first of these owners that exists, and is not being deleted, with its key. `namespace` is that of the dependent.
    pub async fn live_owner(
        &self,
        namespace: Option<&str>,
        owners: &[Owner],
    ) -> Result<Option<(Bytes, Object)>, SourceError> {
        for owner in owners {
            let keys_in = |namespace| self.possible_owners.get(&(namespace, owner.name.as_str()));
            for key in keys_in(namespace).into_iter().chain(keys_in(None)).flatten() {
                let live = self.present.object(key).await?;
                if let Some(live) =
                    live.filter(|live| live.uid() == Some(&owner.uid) && !live.is_being_deleted())
                {
                    return Ok(Some(((*key).clone(), live)));
                }
            }
        }
        Ok(None)
    }

    /// Returns true if the namespace exists, and is being deleted.
    pub async fn is_terminating(&mut self, namespace: &str) -> Result<bool, SourceError> {
        if !self.terminating.contains_key(namespace) {
            let live = self.present.object(&self.layout.namespace_key(namespace)).await?;
            self.terminating.insert(namespace.to_owned(), live.is_some_and(|live| live.is_being_deleted()));
        }
        Ok(self.terminating[namespace])
    }

    /// The reason why a claim cannot have its volume back. A claim that was never bound needs none.
    pub async fn volume_obstacle(&self, claim: &Object) -> Result<Option<String>, SourceError> {
        let Some(name) = claim.text("/spec/volumeName") else { return Ok(None) };
        let volume = self.present.object(&self.layout.key_in_cluster(Place::VOLUMES, name)).await?;
        let problem = match volume {
            None => "is gone. Its disk may remain, if only the object was deleted",
            Some(volume) if volume.text("/spec/claimRef/uid") != claim.uid() => "no longer names this claim",
            Some(volume) if volume.is_being_deleted() => "is being deleted",
            Some(volume) if volumes::is_reclaimable(&volume) => {
                "is being reclaimed: if its disk still exists, set its persistentVolumeReclaimPolicy to Retain, and make a new plan"
            }
            Some(_) => return Ok(None),
        };
        Ok(Some(format!("its volume {} {problem}", quote(name.as_bytes()))))
    }

    /// The reason why the API server would not serve a custom resource. If the definition is gone, that of `past` counts, because
    /// only it can come back.
    pub async fn definition_obstacle(
        &mut self,
        place: Place<'_>,
        object: &Object,
        past: &State<'_>,
    ) -> Result<Option<String>, SourceError> {
        let Some(name) = place.definition() else { return Ok(None) };
        if !self.definitions.contains_key(&name) {
            let key = self.layout.key_in_cluster(Place::DEFINITIONS, &name);
            let state = if self.present.keys.contains_key(key.as_bytes()) { self.present } else { past };
            self.definitions.insert(name.clone(), state.object(&key).await?);
        }
        let version = object.api_version().rsplit('/').next().unwrap_or_default();
        let is_stored = |definition: &Object| {
            definition.json["status"]["storedVersions"]
                .as_array()
                .is_some_and(|all| all.iter().any(|one| one == version))
        };
        let problem = match &self.definitions[&name] {
            Some(definition) if definition.is_being_deleted() => {
                "is being deleted: wait until it is gone, and make a new plan"
            }
            Some(definition) if is_stored(definition) => return Ok(None),
            Some(_) => "lacks its version in storedVersions",
            None => "is gone: create it, and make a new plan",
        };
        Ok(Some(format!("its CustomResourceDefinition {} {problem}", quote(name.as_bytes()))))
    }

    /// The reason to doubt that the API server can read a value. One such value fails each list of its resource.
    pub async fn doubt(&mut self, place: Place<'_>, object: &Object) -> Result<Option<String>, SourceError> {
        if let Some(key) = &object.encryption {
            let is_known = self.has_example(place, &Format::Encrypted(key.clone())).await?;
            let doubt =
                format!("no live object of its resource has its encryption key {}", quote(key.as_bytes()));
            return Ok((!is_known).then_some(doubt));
        }
        if !self.has_example(place, &Format::Plain).await?
            && !self.examples[place.resource].formats.is_empty()
        {
            return Ok(Some("it is not encrypted, but all live objects of its resource are".to_owned()));
        }
        let version = object.api_version();
        // An API server stores definitions in a version that it does not serve.
        let is_known = place.definition().is_some()
            || place.resource == Place::DEFINITIONS
            || self.is_served(version)
            || self.has_example(place, &Format::ApiVersion(version.to_owned())).await?;
        Ok((!is_known).then(|| format!("no live object has its apiVersion {}", quote(version.as_bytes()))))
    }

    /// The API server keeps an APIService for each version that it serves.
    fn is_served(&self, api_version: &str) -> bool {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let key =
            self.layout.key_in_cluster("apiregistration.k8s.io/apiservices", &format!("{version}.{group}"));
        self.present.keys.contains_key(key.as_bytes())
    }

    /// Reads live objects of a resource until one has the format.
    async fn has_example(&mut self, place: Place<'_>, format: &Format) -> Result<bool, SourceError> {
        let examples = self.examples.entry(place.resource.to_owned()).or_insert_with(|| {
            let prefix = self.layout.key_in_cluster(place.resource, "");
            Examples {
                unread: self.present.keys_in(prefix.as_bytes()).cloned().collect(),
                ..Examples::default()
            }
        });
        while !examples.formats.contains(format) && !examples.unread.is_empty() {
            let keys = examples.unread.split_off(examples.unread.len().saturating_sub(VALUES_AT_ONCE));
            for value in self.present.values(&keys.iter().collect::<Vec<_>>()).await?.into_iter().flatten() {
                let live = Object::decode(&value.bytes);
                match live.encryption {
                    Some(key) => examples.formats.extend([Format::Encrypted(key)]),
                    None => examples
                        .formats
                        .extend([Format::Plain, Format::ApiVersion(live.api_version().to_owned())]),
                }
            }
        }
        Ok(examples.formats.contains(format))
    }
}
