//! The keys under which an API server stores its objects.

use crate::Place;

/// The prefix of all keys of one Kubernetes cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// With a slash at each end.
    root: String,
}

impl Layout {
    /// Takes the value of kube-apiserver's `--etcd-prefix`.
    pub fn new(etcd_prefix: Option<&str>) -> Self {
        let parts = etcd_prefix.unwrap_or("/registry").split('/').filter(|part| !part.is_empty());
        Self { root: parts.fold("/".to_owned(), |root, part| format!("{root}{part}/")) }
    }

    /// The prefix of all keys, with its last slash.
    pub fn root(&self) -> &str {
        &self.root
    }

    /// The key of an object.
    pub fn key(&self, place: Place<'_>) -> String {
        format!("{}{place}", self.root)
    }

    /// The key of an object of the whole cluster.
    pub fn key_in_cluster(&self, resource: &str, name: &str) -> String {
        self.key(Place { resource, namespace: None, name })
    }

    /// The key of a Namespace.
    pub fn namespace_key(&self, name: &str) -> String {
        self.key_in_cluster(Place::NAMESPACES, name)
    }

    /// The key of the Lease that the active controller manager renews.
    pub fn manager_key(&self) -> String {
        self.key(Place {
            resource: "leases",
            namespace: Some("kube-system"),
            name: "kube-controller-manager",
        })
    }

    /// The keys of an object's Namespace and definition. Kubernetes deletes the object with either of them.
    pub fn container_keys(&self, place: Place<'_>) -> impl Iterator<Item = String> {
        let namespace = place.namespace.map(|name| self.namespace_key(name));
        let definition = place.definition().map(|name| self.key_in_cluster(Place::DEFINITIONS, &name));
        namespace.into_iter().chain(definition)
    }

    /// `None`: the key is not that of an object of this cluster.
    pub fn place<'a>(&self, key: &'a [u8]) -> Option<Place<'a>> {
        Place::parse(key.strip_prefix(self.root.as_bytes())?)
    }
}

/// Checks that the text can be the name of a namespace.
///
/// # Errors
/// With a sentence for the user.
pub fn check_namespace(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=63).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("{name:?} is no name of a namespace, which has 1 to 63 small letters, digits and hyphens"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_has_one_slash_at_each_end() {
        for (flag, expected) in [(None, "/registry/"), (Some("a/b/"), "/a/b/"), (Some("/"), "/")] {
            assert_eq!(Layout::new(flag).root(), expected);
        }
    }

    #[test]
    fn only_custom_resources_have_a_definition() {
        let layout = Layout::new(None);
        let containers = |path: &str| {
            layout.container_keys(Place::parse(path.as_bytes()).expect("an object")).collect::<Vec<_>>()
        };
        let definition = "/registry/apiextensions.k8s.io/customresourcedefinitions/gizmos.example.com";
        assert_eq!(containers("example.com/gizmos/shop/a"), ["/registry/namespaces/shop", definition]);
        assert!(containers("apiregistration.k8s.io/apiservices/v1.").is_empty());
        assert!(containers("apiextensions.k8s.io/customresourcedefinitions/a").is_empty());
    }
}
