//! Looks in the live cluster for the things that an old object needs: its volume, its definition, its encryption key and its
//! owners.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use gotext::quote;
use k8s::Place;

use super::Namespace;
use super::object::{Object, Owner};
use crate::verb::undo::source::{SourceError, State, VALUES_AT_ONCE};

/// Answers questions about the present state, and remembers what it has read.
pub struct Evidence<'a> {
    namespace: &'a Namespace,
    present: &'a State<'a>,
    /// By resource.
    examples: HashMap<String, Examples>,
    /// The keys in the namespace and of the whole cluster, by the name of their object.
    possible_owners: HashMap<&'a str, Vec<&'a Bytes>>,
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
    pub fn new(namespace: &'a Namespace, present: &'a State<'a>) -> Self {
        let mut possible_owners: HashMap<_, Vec<_>> = HashMap::new();
        for key in present.keys.keys() {
            let Some(place) = namespace.place(key) else { continue };
            if place.namespace.is_none_or(|name| name == namespace.name()) {
                possible_owners.entry(place.name).or_default().push(key);
            }
        }
        Self { namespace, present, examples: HashMap::new(), possible_owners }
    }

    /// Returns true if the owner exists, and is not being deleted.
    pub async fn has_owner(&self, owner: &Owner) -> Result<bool, SourceError> {
        for key in self.possible_owners.get(owner.name.as_str()).into_iter().flatten() {
            let live = self.read(key).await?;
            if live.is_some_and(|live| live.uid() == Some(&owner.uid) && !live.is_being_deleted()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The reason why a claim cannot have its volume back. A claim that was never bound needs none.
    pub async fn volume_obstacle(&self, claim: &Object) -> Result<Option<String>, SourceError> {
        let Some(name) = claim.text("/spec/volumeName") else { return Ok(None) };
        let volume = self.read(&self.namespace.key_of(&format!("persistentvolumes/{name}"))).await?;
        let problem = match volume {
            None => "is gone, and so is the data in it",
            Some(volume) if volume.text("/spec/claimRef/uid") != claim.uid() => "no longer names this claim",
            Some(volume) if volume.is_being_deleted() => "is being deleted",
            Some(volume) if is_being_reclaimed(&volume) => {
                "is being reclaimed: if its disk still exists, set its persistentVolumeReclaimPolicy to Retain, and make a new plan"
            }
            Some(_) => return Ok(None),
        };
        Ok(Some(format!("its volume {} {problem}", quote(name.as_bytes()))))
    }

    /// The reason why the API server does not serve a custom resource.
    pub async fn definition_obstacle(
        &self,
        place: Place<'_>,
        object: &Object,
    ) -> Result<Option<String>, SourceError> {
        let Some(name) = place.definition() else { return Ok(None) };
        let key = self.namespace.key_of(&format!("apiextensions.k8s.io/customresourcedefinitions/{name}"));
        let version = object.api_version().rsplit('/').next().unwrap_or_default();
        let is_stored = |definition: &Object| {
            definition.json["status"]["storedVersions"]
                .as_array()
                .is_some_and(|all| all.iter().any(|one| one == version))
        };
        let problem = match self.read(&key).await? {
            Some(definition) if definition.is_being_deleted() => "is being deleted",
            Some(definition) if is_stored(&definition) => return Ok(None),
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
        let is_known = place.definition().is_some()
            || self.is_served(version)
            || self.has_example(place, &Format::ApiVersion(version.to_owned())).await?;
        Ok((!is_known).then(|| format!("no live object has its apiVersion {}", quote(version.as_bytes()))))
    }

    /// The API server keeps an APIService for each version that it serves.
    fn is_served(&self, api_version: &str) -> bool {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let key = self.namespace.key_of(&format!("apiregistration.k8s.io/apiservices/{version}.{group}"));
        self.present.keys.contains_key(&key)
    }

    /// Reads live objects of a resource until one has the format.
    async fn has_example(&mut self, place: Place<'_>, format: &Format) -> Result<bool, SourceError> {
        let examples = self.examples.entry(place.resource.to_owned()).or_insert_with(|| {
            let prefix = self.namespace.key_of(&format!("{}/", place.resource));
            Examples { unread: self.present.keys_in(&prefix).cloned().collect(), ..Examples::default() }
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

    async fn read(&self, key: &[u8]) -> Result<Option<Object>, SourceError> {
        Ok(self.present.value(key).await?.map(|value| Object::decode(&value.bytes)))
    }
}

/// Returns true if Kubernetes deletes or empties the volume, because its claim is gone.
fn is_being_reclaimed(volume: &Object) -> bool {
    volume.text("/spec/persistentVolumeReclaimPolicy") != Some("Retain")
}
