//! The key of an object.

/// The parts of a key below the root: `RESOURCE/NAMESPACE/NAME`, or `RESOURCE/NAME` for an object of the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place<'a> {
    /// Such as `secrets`, `services/specs` or `example.com/gizmos`.
    pub resource: &'a str,
    /// `None` for an object of the whole cluster.
    pub namespace: Option<&'a str>,
    /// The name of the object.
    pub name: &'a str,
}

impl<'a> Place<'a> {
    /// The resource of Namespaces.
    pub const NAMESPACES: &'static str = "namespaces";
    /// The resource of CustomResourceDefinitions.
    pub const DEFINITIONS: &'static str = "apiextensions.k8s.io/customresourcedefinitions";
    /// The resource of PersistentVolumes.
    pub const VOLUMES: &'static str = "persistentvolumes";
    /// The resource of PersistentVolumeClaims.
    pub const CLAIMS: &'static str = "persistentvolumeclaims";

    /// `None`: the key is not that of an object.
    pub fn parse(path: &'a [u8]) -> Option<Self> {
        let path = str::from_utf8(path).ok()?;
        let (first, rest) = path.split_once('/')?;
        // The name of a group always has a dot.
        let rest = if first.contains('.') || first == "services" { rest.split_once('/')?.1 } else { rest };
        let resource = &path[..path.len() - rest.len() - 1];
        match rest.split_once('/') {
            None => Some(Self { resource, namespace: None, name: rest }),
            Some((_, name)) if name.contains('/') => None,
            Some((namespace, name)) => Some(Self { resource, namespace: Some(namespace), name }),
        }
    }

    /// The name of the CustomResourceDefinition. `None`: the resource is built in.
    pub fn definition(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/').filter(|(group, _)| group.contains('.'))?;
        let is_built_in = ["apiextensions.k8s.io", "apiregistration.k8s.io"].contains(&group);
        (!is_built_in).then(|| format!("{plural}.{group}"))
    }

    /// Returns true for the Namespace with this name, and for the objects in it.
    pub fn is_of_namespace(&self, name: &str) -> bool {
        self.namespace == Some(name) || self.resource == Self::NAMESPACES && self.name == name
    }

    /// Returns true for resources whose objects Kubernetes itself creates and deletes all the time.
    pub fn is_short_lived(&self) -> bool {
        const SHORT_LIVED: [&str; 8] = [
            "endpointslices",
            "events",
            "jobs",
            "leases",
            "pods",
            "replicasets",
            "resourceclaims",
            "controllerrevisions",
        ];
        SHORT_LIVED.contains(&self.resource)
    }
}

impl std::fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.namespace {
            Some(namespace) => write!(f, "{}/{namespace}/{}", self.resource, self.name),
            None => write!(f, "{}/{}", self.resource, self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_in_a_namespace_have_one() {
        for (path, expected) in [
            ("secrets/shop/a", Some(("secrets", Some("shop"), "a"))),
            ("services/specs/shop/a", Some(("services/specs", Some("shop"), "a"))),
            ("example.com/gizmos/shop/a", Some(("example.com/gizmos", Some("shop"), "a"))),
            ("example.com/shop/a", Some(("example.com/shop", None, "a"))),
            ("persistentvolumes/shop", Some(("persistentvolumes", None, "shop"))),
            ("secrets/shop/a/b", None),
            ("health", None),
        ] {
            let found = Place::parse(path.as_bytes());
            assert_eq!(found.map(|place| (place.resource, place.namespace, place.name)), expected, "{path}");
        }
    }
}
