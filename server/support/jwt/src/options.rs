//! The options of `--auth-token=jwt,…`.

use std::time::Duration;
use std::{fs, io};

use quick_cache::sync::Cache;

use crate::keys::{Key, METHODS};
use crate::{Jwt, REMEMBERED_MAX};

/// etcd 3.7: `DefaultTTL`.
const DEFAULT_TTL: Duration = Duration::from_secs(5 * 60);

/// An error in the options, or in a key file that they name.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    /// An option is not of the form `name=value`.
    #[error("{0:?} is not of the form name=value")]
    Malformed(String),
    /// An option is given twice.
    #[error("{0} is given twice")]
    Repeated(String),
    /// The method is missing or unknown.
    #[error("sign-method={0} is not one of {known}", known = METHODS.map(|(name, _)| name).join(", "))]
    Method(String),
    /// The lifetime of tokens is not a duration.
    #[error("ttl={value}: {reason}")]
    Ttl {
        /// The value of the option.
        value: String,
        /// The error message of Go.
        reason: String,
    },
    /// A key file cannot be read.
    #[error("{option}={path}: {}", gotext::io_error(.error))]
    Unreadable {
        /// The option that names the file.
        option: &'static str,
        /// The path of the file.
        path: String,
        /// The error of the system.
        error: io::Error,
    },
    /// A key file is not in PEM format.
    #[error("{option}={path} is not a PEM file: {error}")]
    NotPem {
        /// The option that names the file.
        option: &'static str,
        /// The path of the file.
        path: String,
        /// The first problem in the file.
        error: String,
    },
    /// A key file does not contain a key for the method.
    #[error("{option}={path}: the first PEM block ({label}) is not a {needed}")]
    WrongKey {
        /// The option that names the file.
        option: &'static str,
        /// The path of the file.
        path: String,
        /// The kind of key that the method needs.
        needed: &'static str,
        /// The label of the first PEM block in the file.
        label: String,
    },
    /// The public key does not belong to the private key.
    #[error("the keys of priv-key and pub-key do not belong together")]
    Mismatch,
    /// There is no key.
    #[error("{0}")]
    MissingKey(&'static str),
}

impl OptionsError {
    /// Whether etcd reports this error as `auth: missing key data`.
    pub fn is_missing_key(&self) -> bool {
        matches!(self, OptionsError::MissingKey(_))
    }
}

/// A key file that is not empty.
pub(crate) struct KeyFile {
    /// The option that names the file.
    pub option: &'static str,
    pub path: String,
    pub content: Vec<u8>,
}

impl KeyFile {
    /// Returns `None` if the file is empty, or if there is no path: etcd takes both as a missing key.
    fn read(option: &'static str, path: &str) -> Result<Option<KeyFile>, OptionsError> {
        if path.is_empty() {
            return Ok(None);
        }
        let path = path.to_owned();
        match fs::read(&path) {
            Ok(content) if content.is_empty() => Ok(None),
            Ok(content) => Ok(Some(KeyFile { option, path, content })),
            Err(error) => Err(OptionsError::Unreadable { option, path, error }),
        }
    }
}

pub(crate) fn parse(options: &str) -> Result<Jwt, OptionsError> {
    let mut seen: Vec<(&str, &str)> = Vec::new();
    for option in options.split(',').filter(|_| !options.is_empty()) {
        let pair = option.split_once('=').filter(|(_, value)| !value.contains('='));
        let (name, value) = pair.ok_or_else(|| OptionsError::Malformed(option.to_owned()))?;
        if seen.iter().any(|(other, _)| *other == name) {
            return Err(OptionsError::Repeated(name.to_owned()));
        }
        seen.push((name, value));
    }
    // Returns an empty text if the option is not given: for etcd, both mean the default.
    let mut take = |name: &str| {
        let at = seen.iter().position(|(other, _)| *other == name);
        at.map_or("", |at| seen.remove(at).1)
    };
    let ttl = match take("ttl") {
        "" => DEFAULT_TTL,
        value => gotext::parse_duration(value)
            .map_err(|reason| OptionsError::Ttl { value: value.to_owned(), reason })?,
    };
    let public = KeyFile::read("pub-key", take("pub-key"))?;
    let private = KeyFile::read("priv-key", take("priv-key"))?;
    let name = take("sign-method");
    let (method, algorithm) = METHODS
        .into_iter()
        .find(|(known, _)| *known == name)
        .ok_or_else(|| OptionsError::Method(name.to_owned()))?;
    let key = Key::read(algorithm, private, public)?;
    let unknown_options = seen.into_iter().map(|(name, _)| name.to_owned()).collect();
    Ok(Jwt { method, key, ttl, unknown_options, remembered: Cache::new(REMEMBERED_MAX) })
}
