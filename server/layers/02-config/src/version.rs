//! Versions of etcd. Members and clusters compare only the major and the minor number.

use std::fmt;

use crate::help::ETCD_VERSION;

/// A minor release. As text it has the form of a cluster version, `3.7.0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The major number.
    pub major: u64,
    /// The minor number.
    pub minor: u64,
}

impl Version {
    /// The lowest cluster version. A new cluster has it until all members have reported their versions.
    pub const FIRST: Self = Self { major: 3, minor: 0 };

    /// The version of this member.
    pub fn own() -> Self {
        Self::parse(ETCD_VERSION).expect("ETCD_VERSION is a version")
    }

    /// Parses the version of a member or a cluster. `None` if the text is not a version, such as `not_decided`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Self { major: numbers.next()?.ok()?, minor: numbers.next()?.ok()? })
    }

    /// Parses the target of a downgrade, `3.6` or `3.6.0`, by etcd 3.7's rules. Only the long form may have a suffix,
    /// as in semantic versioning.
    pub fn parse_target(text: &str) -> Option<Self> {
        semantic(text).or_else(|| semantic(&format!("{text}.0")))
    }

    /// The previous minor version: the only possible target of a downgrade.
    pub fn one_below(self) -> Option<Self> {
        Some(Self { minor: self.minor.checked_sub(1)?, ..self })
    }

    /// Only the two numbers, `3.7`.
    pub fn short(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

/// Parses three numbers, with an optional suffix after `-` and another one after `+`.
fn semantic(text: &str) -> Option<Version> {
    let (text, metadata) = text.split_once('+').unwrap_or((text, ""));
    let (text, release) = text.split_once('-').unwrap_or((text, ""));
    let allowed =
        |suffix: &str| suffix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
    let numbers: Option<Vec<u64>> = text.split('.').map(number).collect();
    match numbers.as_deref() {
        Some(&[major, minor, _patch]) if allowed(metadata) && allowed(release) => {
            Some(Version { major, minor })
        }
        _ => None,
    }
}

/// Parses a number that has only digits and fits into 63 bits.
fn number(text: &str) -> Option<u64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|number| digits && i64::try_from(*number).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn of(major: u64, minor: u64) -> Option<Version> {
        Some(Version { major, minor })
    }

    #[test]
    fn versions_are_read() {
        assert_eq!(Version::parse("3.7.1"), of(3, 7));
        assert_eq!(Version::parse("not_decided"), None);
        assert!(Version::FIRST < Version::own());
        assert_eq!(Version::own().to_string(), format!("{}.0", Version::own().short()));
        assert_eq!(Version::own().one_below(), of(3, 6));
        assert_eq!(Version::FIRST.one_below(), None);
    }

    #[test]
    fn targets_are_read_as_etcd_reads_them() {
        for (text, expected) in [
            ("3.6", of(3, 6)),
            ("3.6.0", of(3, 6)),
            ("3.6.9", of(3, 6)),
            ("03.6.0", of(3, 6)),
            ("3.6.0-rc.1+git-5", of(3, 6)),
            ("3.6.0-", of(3, 6)),
            ("3.6-rc.1", None),
            ("3.6.0-r_c", None),
            ("3", None),
            ("", None),
            ("3.6.0.0", None),
            ("v3.6.0", None),
            ("3.+6.0", None),
            ("3..0", None),
            ("3.9223372036854775808.0", None),
        ] {
            assert_eq!(Version::parse_target(text), expected, "{text:?}");
        }
    }
}
