//! Divides keys into prefixes. A prefix consists of a number of parts, and each part ends with the delimiter.
//!
//! ```text
//!   delimiter "/", depth 2
//!   /registry/pods/default/web-0   ─►  /registry/pods/     a delimiter at the start does not end a part
//!   /registry/health               ─►  /registry/          the rest without a delimiter is not a part
//!   health                         ─►  (empty)
//! ```
//!
//! So keys with the same prefix are next to each other, apart from keys with longer prefixes between them.

/// A delimiter and the number of parts in a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Split {
    delimiter: Vec<u8>,
    depth: usize,
}

impl Split {
    /// The maximum length of a delimiter, in bytes.
    pub const DELIMITER_MAX: usize = 16;
    /// The maximum number of parts in a prefix.
    pub const DEPTH_MAX: usize = 8;

    /// Divides keys by a delimiter (`/` if it is empty) into prefixes with up to `depth` parts. `None` if an argument
    /// is out of bounds.
    pub fn new(delimiter: &[u8], depth: usize) -> Option<Self> {
        let delimiter = if delimiter.is_empty() { b"/" } else { delimiter };
        let fits = delimiter.len() <= Self::DELIMITER_MAX && (1..=Self::DEPTH_MAX).contains(&depth);
        fits.then(|| Self { delimiter: delimiter.to_vec(), depth })
    }

    /// The maximum number of parts in a prefix.
    pub fn depth(&self) -> usize {
        self.depth
    }

    /// The prefix of a key.
    pub fn prefix<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let mut end = 0;
        for _ in 0..self.depth {
            match self.part_end(key, end) {
                Some(next) => end = next,
                None => break,
            }
        }
        &key[..end]
    }

    /// The end of the part that begins at `from`. `None` if no delimiter follows.
    pub fn part_end(&self, key: &[u8], from: usize) -> Option<usize> {
        let length = self.delimiter.len();
        let skipped = if from == 0 && key.starts_with(&self.delimiter) { length } else { from };
        let rest = &key[skipped..];
        let at = match self.delimiter[..] {
            [byte] => rest.iter().position(|found| *found == byte),
            _ => rest.windows(length).position(|window| window == self.delimiter),
        };
        at.map(|at| skipped + at + length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_divided() {
        let split = |delimiter: &str, depth| Split::new(delimiter.as_bytes(), depth).expect("within bounds");
        for (delimiter, depth, key, prefix) in [
            ("", 2, "/registry/pods/default/web-0", "/registry/pods/"),
            ("/", 3, "/registry/pods/default/web-0", "/registry/pods/default/"),
            ("/", 4, "/registry/pods/default/web-0", "/registry/pods/default/"),
            ("/", 2, "/registry/health", "/registry/"),
            ("/", 1, "registry/health", "registry/"),
            ("/", 1, "health", ""),
            ("/", 1, "/health", ""),
            ("/", 1, "//a", "//"),
            ("/", 1, "/", ""),
            ("/", 1, "", ""),
            ("::", 2, "a::b:::c", "a::b::"),
        ] {
            let found = split(delimiter, depth).prefix(key.as_bytes());
            assert_eq!(String::from_utf8_lossy(found), prefix, "{key} by {delimiter}, {depth}");
        }
        assert!(
            Split::new(b"/", 0).is_none()
                && Split::new(b"/", 9).is_none()
                && Split::new(&[b'x'; 17], 1).is_none()
        );
    }
}
