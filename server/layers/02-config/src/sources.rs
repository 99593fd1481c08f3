//! Where each setting comes from, for error messages.
//!
//! The messages keep etcd's texts, which speak of flags. But the operator may never have typed that flag: a variable can come
//! from an image, and a file from a package.

use std::collections::BTreeMap;

/// etcd's errors that name neither their flag nor its value, by a part of their text.
const UNNAMED: [(&str, &str); 2] =
    [("auth options", "auth-token"), ("sampling rate", "distributed-tracing-sampling-rate")];

/// The place of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    CommandLine,
    /// The name of the variable.
    Variable(String),
    /// The key in the configuration file.
    File(String),
}

/// The settings that were given.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The value and the source, by the name of the flag.
    given: BTreeMap<String, (String, Source)>,
    /// The path of the configuration file.
    pub(super) file: String,
}

impl Sources {
    pub(super) fn add(&mut self, flag: &str, value: &str, source: Source) {
        self.given.insert(flag.to_owned(), (value.to_owned(), source));
    }

    /// Forgets all settings but one.
    pub(super) fn only(mut self, flag: &str) -> Self {
        self.given.retain(|given, _| given == flag);
        self
    }

    /// The sources of the settings that an error names, by their flags or by their values. `None`: it names none.
    pub fn named_in(&self, error: &str) -> Option<String> {
        let named = self.given.iter().filter(|(flag, (value, _))| is_named(error, flag, value));
        let places = named.map(|(flag, (_, source))| match source {
            Source::CommandLine => format!("--{flag} is on the command line"),
            Source::Variable(variable) => format!("--{flag} comes from the variable {variable}"),
            Source::File(key) => format!("--{flag} comes from the key {key} in {}", self.file),
        });
        Some(places.collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty())
    }
}

fn is_named(error: &str, flag: &str, value: &str) -> bool {
    // A word such as "name" or "true" may be plain English.
    let is_unusual = |text: &str| text.len() > 2 && text.contains(|c: char| !c.is_ascii_alphabetic());
    let mut values = value.split(',');
    has_word(error, &format!("--{flag}"))
        || is_unusual(flag) && has_word(error, flag)
        || values
            .any(|value| is_unusual(value) && has_word(error, value) || error.contains(&format!("{value:?}")))
        || UNNAMED.iter().any(|(text, meant)| *meant == flag && error.contains(text))
}

/// Returns true if the text has this word, and not only a longer one that contains it.
fn has_word(text: &str, word: &str) -> bool {
    let continues = |c: char| c.is_alphanumeric() || c == '-';
    let is_whole =
        |at: usize| !text[..at].ends_with(continues) && !text[at + word.len()..].starts_with(continues);
    text.match_indices(word).any(|(at, _)| is_whole(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Stop, load_with_sources};

    /// The sources that the refusal of these flags and variables names.
    fn named(line: &str, variables: &[(&str, &str)]) -> String {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let environment =
            variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let mut sources = Sources::default();
        match load_with_sources(&args, &environment, &mut sources) {
            Err(Stop::Refused(error) | Stop::Fatal { value: error, .. }) => {
                sources.named_in(&error).expect(&error)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Regression: an image had ETCD_ARCHIVE for its download, and the error spoke only of `--archive`.
    #[test]
    fn a_refusal_names_the_variable() {
        for (variable, value, flag) in [
            ("ETCD_ARCHIVE", "etcd.tar.gz", "archive"),
            ("ETCD_LOG_LEVEL", "loud", "log-level"),
            ("ETCD_AUTO_COMPACTION_RETENTION", "1 day", "auto-compaction-retention"),
            ("ETCD_AUTH_TOKEN", "other", "auth-token"),
            ("ETCD_PREFIX_QUOTAS", "/a/", "prefix-quotas"),
            ("ETCD_CONFIG_FILE", "/no/file", "config-file"),
        ] {
            let others = [("ETCD_NAME", "a"), ("ETCD_ARCHIVE_KEEP", "1d"), (variable, value)];
            assert_eq!(named("", &others), format!("--{flag} comes from the variable {variable}"));
        }
    }

    #[test]
    fn a_conflict_names_both_places() {
        assert_eq!(
            named("--election-timeout=1000", &[("ETCD_HEARTBEAT_INTERVAL", "900")]),
            "--election-timeout is on the command line; --heartbeat-interval comes from the variable ETCD_HEARTBEAT_INTERVAL"
        );
    }

    #[test]
    fn a_refusal_names_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "archive: backup").unwrap();
        let path = file.path().display();
        let expected = format!("--archive comes from the key archive in {path}");
        assert_eq!(named(&format!("--config-file={path}"), &[]), expected);
    }
}
