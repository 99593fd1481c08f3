//! The value of `--k8s-object`: an object as `kubectl` names it, with its namespace in the middle.

use diagnosis::text::printable;
use k8s::{Layout, Place};

use crate::failure::Failure;

/// The resources with a short name, or with a key that is not their plural.
const ALIASES: [(&str, &[&str]); 19] = [
    ("configmaps", &["cm"]),
    ("cronjobs", &["cj"]),
    ("controllers", &["rc", "replicationcontroller", "replicationcontrollers"]),
    ("daemonsets", &["ds"]),
    ("deployments", &["deploy"]),
    ("horizontalpodautoscalers", &["hpa"]),
    ("ingress", &["ing", "ingresses"]),
    ("minions", &["node", "nodes"]),
    ("networkpolicies", &["netpol"]),
    ("poddisruptionbudgets", &["pdb"]),
    ("replicasets", &["rs"]),
    ("serviceaccounts", &["sa"]),
    ("services/specs", &["svc", "service", "services"]),
    ("statefulsets", &["sts"]),
    ("storageclasses", &["sc"]),
    (Place::CLAIMS, &["pvc"]),
    (Place::DEFINITIONS, &["crd", "crds"]),
    (Place::NAMESPACES, &["ns"]),
    (Place::VOLUMES, &["pv"]),
];

/// `KIND/NAMESPACE/NAME`, or `KIND/NAME` for an object of the whole cluster.
#[derive(Debug)]
pub struct ObjectName {
    /// In small letters. A group may follow it, as in `widget.example.com`.
    kind: String,
    namespace: Option<String>,
    name: String,
}

impl ObjectName {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let parts: Vec<&str> = text.split('/').collect();
        let (kind, namespace, name) = match parts[..] {
            [kind, name] if !parts.contains(&"") => (kind, None, name),
            [kind, namespace, name] if !parts.contains(&"") => (kind, Some(namespace), name),
            _ => {
                return Err(Failure::args(format!(
                    "--k8s-object={text:?} names no object: write KIND/NAMESPACE/NAME, such as secret/shop/password, or KIND/NAME \
                     for an object without a namespace"
                )));
            }
        };
        namespace.map(k8s::check_namespace).transpose().map_err(Failure::args)?;
        Ok(Self { kind: kind.to_lowercase(), namespace: namespace.map(str::to_owned), name: name.to_owned() })
    }

    /// The name that selects the object with this key.
    pub fn of(place: Place<'_>) -> Self {
        let kind = place.definition().unwrap_or_else(|| match place.resource {
            "services/specs" => "services".to_owned(),
            "minions" => "nodes".to_owned(),
            resource => resource.rsplit('/').next().unwrap_or_default().to_owned(),
        });
        Self { kind, namespace: place.namespace.map(str::to_owned), name: place.name.to_owned() }
    }

    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// The key of the object among these keys. Fails if several kinds have this name.
    pub fn find<'a>(
        &self,
        layout: &Layout,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<&'a [u8]>, Failure> {
        let mut found: Vec<(&[u8], Place<'_>)> = keys
            .filter_map(|key| Some((key, layout.place(key).filter(|place| self.matches(*place))?)))
            .collect();
        found.sort_by_key(|(key, _)| *key);
        found.dedup();
        // As in kubectl, a built-in kind goes before a custom one.
        if found.iter().any(|(_, place)| place.definition().is_none()) {
            found.retain(|(_, place)| place.definition().is_none());
        }
        if found.len() > 1 {
            let names: Vec<String> = found.iter().map(|(_, place)| Self::of(*place).to_string()).collect();
            return Err(Failure::args(format!(
                "{self} can mean several objects: choose {}",
                names.join(" or ")
            )));
        }
        Ok(found.pop().map(|(key, _)| key))
    }

    fn matches(&self, place: Place<'_>) -> bool {
        if place.namespace != self.namespace() || place.name != self.name {
            return false;
        }
        let (kind, group) = self.kind.split_once('.').unwrap_or((&self.kind, ""));
        let (own_group, plural) = place.resource.split_once('/').unwrap_or(("", place.resource));
        // The key of a built-in kind does not have its group, which is `apps`, or ends in `.k8s.io`, for example.
        let may_be_built_in = !group.contains('.') || group.ends_with(".k8s.io");
        let has_group =
            group.is_empty() || group == own_group || place.definition().is_none() && may_be_built_in;
        let is_alias =
            ALIASES.iter().any(|(resource, all)| *resource == place.resource && all.contains(&kind));
        has_group && (is_alias || is_plural_of(plural, kind))
    }
}

impl std::fmt::Display for ObjectName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let place = Place { resource: &self.kind, namespace: self.namespace(), name: &self.name };
        f.write_str(&printable(&place.to_string()))
    }
}

fn is_plural_of(plural: &str, word: &str) -> bool {
    let has_ending =
        |stem: &str, endings: &[&str]| plural.strip_prefix(stem).is_some_and(|rest| endings.contains(&rest));
    has_ending(word, &["", "s", "es"])
        || word.strip_suffix('y').is_some_and(|stem| has_ending(stem, &["ies"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 8] = [
        "/secrets/shop/a",
        "/services/specs/shop/a",
        "/services/endpoints/shop/a",
        "/serving.example.com/services/shop/a",
        "/networkpolicies/shop/a",
        "/a.example.com/widgets/shop/a",
        "/b.example.com/widgets/shop/a",
        "/apiextensions.k8s.io/customresourcedefinitions/a",
    ];

    fn find(name: &str) -> Result<Option<usize>, Failure> {
        let found =
            ObjectName::parse(name)?.find(&Layout::new(Some("/")), KEYS.iter().map(|key| key.as_bytes()))?;
        Ok(KEYS.iter().position(|key| Some(key.as_bytes()) == found))
    }

    #[test]
    fn kinds_have_the_names_of_kubectl() {
        for (name, position) in [
            ("Secret/shop/a", Some(0)),
            ("service/shop/a", Some(1)),
            ("service.serving.example.com/shop/a", Some(3)),
            ("networkpolicy.networking.k8s.io/shop/a", Some(4)),
            ("widget.b.example.com/shop/a", Some(6)),
            ("crd/a", Some(7)),
            ("secret/a", None),
            ("secret/other/a", None),
        ] {
            assert_eq!(find(name).ok(), Some(position), "{name}");
        }
        for wrong in ["widget/shop/a", "secret", "secret//a", "secret/Shop/a", "a/b/c/d"] {
            assert!(find(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_printed_name_selects_its_object() {
        for (position, key) in KEYS.iter().enumerate() {
            let name = ObjectName::of(Place::parse(&key.as_bytes()[1..]).expect("an object")).to_string();
            assert_eq!(find(&name).ok(), Some(Some(position)), "{name}");
        }
    }
}
