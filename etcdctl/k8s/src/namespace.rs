//! The keys of a namespace, and the beginning of a deletion.

use crate::{Place, decode};

/// Checks that the text can be the name of a namespace.
///
/// # Errors
/// With a sentence for the user.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=63).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("{name:?} is no name of a namespace, which has 1 to 63 small letters, digits and hyphens"))
}

/// The prefix of all keys, with its last slash, from the value of kube-apiserver's `--etcd-prefix`.
pub fn root(etcd_prefix: Option<&str>) -> String {
    let parts = etcd_prefix.unwrap_or("/registry").split('/').filter(|part| !part.is_empty());
    parts.fold("/".to_owned(), |root, part| format!("{root}{part}/"))
}

/// The key of a Namespace below a [`root`].
pub fn key(root: &str, name: &str) -> String {
    format!("{root}namespaces/{name}")
}

/// Returns true for the key of this Namespace, and for those of its objects that are not short-lived.
pub fn has_lasting(root: &str, name: &str, key: &[u8]) -> bool {
    key.strip_prefix(root.as_bytes()).and_then(Place::parse).is_some_and(|place| match place.namespace {
        Some(namespace) => namespace == name && !place.is_short_lived(),
        None => place.resource == "namespaces" && place.name == name,
    })
}

/// Returns true if the value is an object whose deletion has begun.
pub fn is_terminating(value: &[u8]) -> bool {
    decode(value).is_ok_and(|decoded| decoded.object["metadata"]["deletionTimestamp"].is_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_has_one_slash_at_each_end() {
        for (flag, expected) in [(None, "/registry/"), (Some("a/b/"), "/a/b/"), (Some("/"), "/")] {
            assert_eq!(root(flag), expected);
        }
    }
}
