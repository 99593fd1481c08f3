//! The key of a Namespace, and the beginning of its deletion.

use crate::decode;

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

/// Returns true if the value is an object whose deletion has begun.
pub fn is_terminating(value: &[u8]) -> bool {
    decode(value).is_ok_and(|decoded| decoded.object["metadata"]["deletionTimestamp"].is_string())
}

/// Follows the changes of the key of a Namespace.
#[derive(Debug, Default)]
pub struct Deletions {
    is_terminating: bool,
}

impl Deletions {
    /// Takes the next change; a delete has no value. Returns true if the Namespace was active before it, and no longer is.
    pub fn begins_with(&mut self, value: Option<&[u8]>) -> bool {
        let was_active = !self.is_terminating;
        self.is_terminating = value.is_some_and(is_terminating);
        was_active && (self.is_terminating || value.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_begins_once() {
        let active = Some(&br#"{"metadata":{}}"#[..]);
        let terminating = Some(&br#"{"metadata":{"deletionTimestamp":"2026-01-01T00:00:00Z"}}"#[..]);
        let mut deletions = Deletions::default();
        let begins =
            [active, terminating, terminating, None, active, None].map(|value| deletions.begins_with(value));
        assert_eq!(begins, [false, true, false, false, false, true]);
    }

    #[test]
    fn the_root_has_one_slash_at_each_end() {
        for (flag, expected) in [(None, "/registry/"), (Some("a/b/"), "/a/b/"), (Some("/"), "/")] {
            assert_eq!(root(flag), expected);
        }
    }
}
