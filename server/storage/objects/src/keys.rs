//! The keys by which objects are encrypted before they leave this process.
//!
//! Each line of a key file has the name of a key and 32 random bytes in base64 or hexadecimal. Lines that begin with `#`
//! are comments:
//!
//! ```text
//!   2026-06 PD2Ql0q0dN3Sg5lYqDoXtcjZ1ZfFsUkUaP8mJ0R1v3g=
//!   2026-12 6f1c…                                             this key encrypts new objects
//! ```
//!
//! The last key encrypts new objects, and all keys decrypt. So a new line at the end replaces a key.

use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;

/// The length of a key in bytes.
const KEY_BYTES: usize = 32;
/// The greatest length of the name of a key.
pub(crate) const NAME_BYTES: usize = 32;

/// The keys of a file, at least one.
#[derive(Clone)]
pub struct Keys {
    file: PathBuf,
    all: Arc<[Key]>,
    others_can_read: bool,
}

/// A key with its name.
pub(crate) struct Key {
    pub(crate) name: String,
    pub(crate) secret: [u8; KEY_BYTES],
}

/// The reason why a key file cannot be used. No text contains a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("{}: {}", path.display(), gotext::io_error(error))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// A line is invalid.
    #[error("{}, line {line}: {reason}", path.display())]
    Line {
        /// The file.
        path: PathBuf,
        /// The number of the line, from 1.
        line: usize,
        /// The reason.
        reason: &'static str,
    },
    /// There is no key.
    #[error("{}: there is no key: add a line with a name and the output of `openssl rand -base64 32`", path.display())]
    Empty {
        /// The file.
        path: PathBuf,
    },
}

impl Keys {
    /// Reads a key file.
    ///
    /// # Errors
    /// If the file cannot be read, has no key, or has an invalid line.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let mut text = String::new();
        let read = File::open(path).and_then(|mut file| {
            file.read_to_string(&mut text)?;
            cfg_select! {
                unix => Ok(file.metadata()?.permissions().mode() & 0o007 != 0),
                // Access control lists are not checked.
                _ => Ok(false),
            }
        });
        let others_can_read =
            read.map_err(|error| KeyFileError::Unreadable { path: path.to_owned(), error })?;
        let mut all: Vec<Key> = Vec::new();
        for (at, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = parse(line).and_then(|key| match all.iter().any(|other| other.name == key.name) {
                true => Err("an earlier line has the same name"),
                false => Ok(key),
            });
            let invalid = |reason| KeyFileError::Line { path: path.to_owned(), line: at + 1, reason };
            all.push(key.map_err(invalid)?);
        }
        if all.is_empty() {
            return Err(KeyFileError::Empty { path: path.to_owned() });
        }
        Ok(Self { file: path.to_owned(), all: all.into(), others_can_read })
    }

    /// Returns true if every user of this host can read the key file.
    pub fn others_can_read(&self) -> bool {
        self.others_can_read
    }

    /// The path of the file.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// The name and a check value of each key. Keys with the same name and other bytes have other values. A value
    /// reveals nothing about its key.
    pub fn check_values(&self) -> Vec<(String, u64)> {
        let value = |key: &Key| {
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.secret), b"check value");
            tag.as_ref()[..8].iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
        };
        self.all.iter().map(|key| (key.name.clone(), value(key))).collect()
    }

    /// The key for new objects.
    pub(crate) fn newest(&self) -> &Key {
        self.all.last().expect("`read` returns at least one key")
    }

    /// The key with this name.
    pub(crate) fn find(&self, name: &str) -> Option<&Key> {
        self.all.iter().find(|key| key.name == name)
    }
}

/// Shows the names only.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all.iter().map(|key| &key.name)).finish()
    }
}

/// Reads a line with a key.
fn parse(line: &str) -> Result<Key, &'static str> {
    let mut words = line.split_whitespace();
    let (Some(name), Some(secret), None) = (words.next(), words.next(), words.next()) else {
        return Err("write the name of the key, a space, and the key");
    };
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if name.len() > NAME_BYTES || !name.bytes().all(allowed) {
        return Err("the name of a key has at most 32 letters, digits, dots, dashes and underscores");
    }
    let bytes = if secret.len() == 2 * KEY_BYTES { hex(secret) } else { BASE64_STANDARD.decode(secret).ok() };
    let secret = bytes.and_then(|bytes| bytes.try_into().ok());
    let secret = secret
        .ok_or("a key has 32 bytes, in base64 or hexadecimal: `openssl rand -base64 32` makes a new one")?;
    Ok(Key { name: name.to_owned(), secret })
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> =
        text.chars().map(|digit| Some(digit.to_digit(16)?.try_into().expect("below 16"))).collect();
    Some(digits?.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn reads_keys_and_explains_invalid_lines() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("keys");
        let read = |text: &str| {
            fs::write(&path, text).expect("written");
            Keys::read(&path)
        };
        let base64 = BASE64_STANDARD.encode([7; 32]);
        let hex = "0A".repeat(32);
        let keys =
            read(&format!("\u{feff}# archive\r\n\n2026-06 {base64}\n  2026-12\t{hex}\n")).expect("two keys");
        assert_eq!((&keys.newest().name[..], keys.newest().secret), ("2026-12", [10; 32]));
        assert_eq!(keys.find("2026-06").map(|key| key.secret), Some([7; 32]));
        assert!(keys.find("2026").is_none());
        assert_eq!(format!("{keys:?}"), "[\"2026-06\", \"2026-12\"]");

        for (text, reason) in [
            (String::new(), ": there is no key"),
            (base64.clone(), ", line 1: write the name"),
            (format!("#\na {base64} b"), ", line 2: write the name"),
            (format!("a/b {base64}"), ", line 1: the name of a key"),
            (format!("{} {base64}", "a".repeat(33)), ", line 1: the name of a key"),
            (format!("a {}", &base64[4..]), ", line 1: a key has 32 bytes"),
            (format!("a {}", "0g".repeat(32)), ", line 1: a key has 32 bytes"),
            (format!("a {base64}\na {hex}"), ", line 2: an earlier line has the same name"),
        ] {
            let error = read(&text).expect_err("refused").to_string();
            assert!(error.starts_with(&format!("{}{reason}", path.display())), "{error}");
            assert!(!error.contains(&base64), "{error}");
        }
    }

    #[test]
    fn notices_files_that_others_can_read() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("keys");
        fs::write(&path, format!("a {}", "00".repeat(32))).expect("written");
        for (mode, expected) in [(0o600, false), (0o440, false), (0o644, true)] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("our file");
            assert_eq!(Keys::read(&path).expect("a key").others_can_read(), expected, "{mode:o}");
        }
    }
}
