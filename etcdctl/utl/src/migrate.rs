//! `migrate`: checks the storage version of a data directory, or converts a directory of etcd.
//!
//! In etcd, the storage version tells which release can read the data directory, and `migrate` removes the fields that
//! an older release does not know. In Quorate, it tells which etcd release could read a snapshot of the state. It
//! always follows the version of the cluster: the running member updates it. So this command can only confirm the
//! current version. A downgrade needs the running cluster.
//!
//! With `--from-etcd`, it does what a member with `--adopt` does before it starts, for a member without others.
//! With `--check`, it only says whether this would work.

mod check;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use gocli::args;
use gocli::failure::Failure;
use gocli::log::{Value, console};

use crate::Settings;
use crate::cli::TOOL;
use crate::console::Console;
use crate::directory::Directory;

/// The help text.
pub const ABOUT: &str =
    "Checks that a data directory has the given storage version, and fails if it has another one. The
storage version always follows the version of the cluster. To change to an older version, use
\"etcdctl downgrade\" and save a snapshot.

With --from-etcd, converts the data directory of an etcd that was stopped, version 3.4 or later. IDs,
users, leases and old revisions stay, and etcd's files are kept in \"member.etcd\". The member is then
alone in its cluster. To move several members, start them all with --adopt instead.

With --check, says whether the directory of a stopped etcd can move, with --from-etcd or with --adopt,
and changes nothing in it. The data is converted as a trial, in TMPDIR or /var/tmp. The exit status
is 0 if the directory can move, and 1 if not. The output is text, or JSON with -w json.";

/// The flags of `migrate`.
#[derive(Debug, clap::Args)]
pub struct Migrate {
    #[arg(long, value_name = "string")]
    #[arg(help = "the data directory of a stopped member (required without --check or --from-etcd)")]
    data_dir: Option<PathBuf>,
    #[arg(long, value_name = "string")]
    #[arg(help = "the expected version of etcd, \"X.Y\", at least 3.5 (required without --from-etcd)")]
    target_version: Option<String>,
    #[arg(long, value_name = "string", help = "the data directory of etcd that is converted")]
    from_etcd: Option<PathBuf>,
    #[arg(
        long,
        value_name = "string",
        help = "with --from-etcd: the directory of the log, if it is elsewhere"
    )]
    wal_dir: Option<PathBuf>,
    #[arg(long)]
    #[arg(help = "with --from-etcd: continue without the other members, which may have later writes")]
    force: bool,
    #[arg(long, help = "with --from-etcd: move although etcd has keys of the v2 API, and leave them behind")]
    drop_v2_keys: bool,
    #[arg(long, help = "only say whether the directory of --from-etcd can move")]
    check: bool,
    #[arg(hide = true)]
    words: Vec<OsString>,
}

/// A minor release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    major: i64,
    minor: i64,
}

impl Migrate {
    /// Succeeds if the directory already has the requested storage version, or if it was converted.
    ///
    /// # Errors
    /// With etcd's texts, if etcd refuses the same.
    pub fn run(self, settings: &Settings) -> Result<(), Failure> {
        if self.check {
            let named = self.from_etcd.iter().chain(&self.data_dir).map(PathBuf::as_path);
            let dirs: Vec<&Path> = named.chain(self.words.iter().map(Path::new)).collect();
            let ([dir], None) = (&dirs[..], &self.target_version) else {
                return Err(Failure::args(
                    "--check needs one directory, and no --target-version: etcdutl migrate --check --from-etcd DIRECTORY",
                ));
            };
            return check::run(dir, &self.wal_dir(dir), self.v2_keys(), settings);
        }
        if let Some(dir) = &self.from_etcd {
            return self.convert(dir);
        }
        let (dir, target) = match (self.data_dir, self.target_version) {
            (Some(dir), Some(target)) => (dir, target),
            (dir, target) => {
                let missing = [("data-dir", dir.is_none()), ("target-version", target.is_none())];
                let names: Vec<String> = missing
                    .iter()
                    .filter(|(_, missing)| *missing)
                    .map(|(name, _)| gotext::quote(name.as_bytes()))
                    .collect();
                let message = format!("required flag(s) {} not set", names.join(", "));
                return Err(args::usage_error(&TOOL, &["migrate"], &message));
            }
        };
        let target = Version::target(&target).map_err(Failure::args)?;
        let directory = Directory::open(&dir, settings.lock_timeout, "migrate").map_err(Failure::general)?;
        let current = directory.reader.storage_version();
        directory.close();
        let Some(current) = current.as_deref().and_then(Version::read) else {
            let message = "failed to detect storage version: the cluster has not decided on a version yet";
            console("error", message, &[]);
            return Err(Failure::general("cannot detect storage schema version: the state is new"));
        };
        if current == target {
            let shown = current.to_string();
            console("info", "storage version up-to-date", &[("storage-version", Value::Text(&shown))]);
            return Ok(());
        }
        Err(Failure::general(refusal(current, target)))
    }
}

impl Migrate {
    /// The directory of the log that belongs to the data directory `dir`.
    fn wal_dir(&self, dir: &Path) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| dir.join("member").join("wal"))
    }

    fn v2_keys(&self) -> adoption::V2Keys {
        if self.drop_v2_keys { adoption::V2Keys::Drop } else { adoption::V2Keys::Refuse("--drop-v2-keys") }
    }

    fn convert(&self, dir: &Path) -> Result<(), Failure> {
        if self.data_dir.is_some() || self.target_version.is_some() {
            return Err(Failure::args("--from-etcd cannot be used with --data-dir or --target-version"));
        }
        let wal_dir = self.wal_dir(dir);
        let converted =
            Console::during(None, || adoption::adopt_offline(dir, &wal_dir, self.force, self.v2_keys()));
        let identity = converted.map_err(|error| Failure::general(format!("{error:#}")))?;
        console(
            "info",
            "converted the data directory: start this server on it",
            &[
                ("path", Value::Text(&dir.display().to_string())),
                ("cluster-id", Value::Text(&format!("{:x}", identity.cluster_id))),
                ("member-id", Value::Text(&format!("{:x}", identity.member_id))),
            ],
        );
        Ok(())
    }
}

/// Why the storage version cannot become `target`.
fn refusal(current: Version, target: Version) -> String {
    if current.major != target.major {
        return "cannot create migration plan: changing major storage version is not supported".to_owned();
    }
    if target > Version::NEWEST {
        let next = Version { minor: Version::NEWEST.minor + 1, ..target };
        return format!("cannot create migration plan: version \"{next}.0\" is not supported");
    }
    format!(
        "cannot migrate storage from {current} to {target}: the storage version follows the version of the cluster. \
         The members raise it, and \"etcdctl downgrade enable {target}\" lowers it by one minor version"
    )
}

impl Version {
    /// The newest version that snapshot files support.
    const NEWEST: Self = Self { major: 3, minor: 7 };
    /// The oldest supported version, as in etcd 3.7.
    const OLDEST: Self = Self { major: 3, minor: 5 };

    /// Parses `--target-version`. etcd 3.7: `migrateOptions.Config`.
    fn target(text: &str) -> Result<Self, String> {
        let Some((major, minor)) = text.split_once('.').filter(|(_, minor)| !minor.contains('.')) else {
            let given = gotext::quote(text.as_bytes());
            return Err(format!("wrong target version format, expected \"X.Y\", got {given}"));
        };
        let number = |text: &str| {
            let number = gotext::parse_int_base(text, 10)?;
            // Go's semver library accepts only digits.
            if text.starts_with(['+', '-']) { Err("a version has no sign".to_owned()) } else { Ok(number) }
        };
        let parsed = number(major).and_then(|major| Ok(Self { major, minor: number(minor)? }));
        let version = parsed.map_err(|error| format!("failed to parse target version: {error}"))?;
        if version < Self::OLDEST {
            return Err(format!("target version \"{version}\" not supported. Minimal \"3.5\""));
        }
        Ok(version)
    }

    /// Parses the version in the state, such as `3.7.0`.
    fn read(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Self { major: numbers.next()?.ok()?, minor: numbers.next()?.ok()? })
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_version_errors_match_etcd() {
        let refused = |text: &str| Version::target(text).unwrap_err();
        assert_eq!(refused("3"), "wrong target version format, expected \"X.Y\", got \"3\"");
        assert_eq!(refused("3.5.0"), "wrong target version format, expected \"X.Y\", got \"3.5.0\"");
        assert_eq!(
            refused("3.x"),
            "failed to parse target version: strconv.ParseInt: parsing \"x\": invalid syntax"
        );
        assert_eq!(refused("3.4"), "target version \"3.4\" not supported. Minimal \"3.5\"");
        assert_eq!(Version::target("03.6"), Ok(Version { major: 3, minor: 6 }));
        assert_eq!(Version::target("4.0"), Ok(Version { major: 4, minor: 0 }));
    }

    #[test]
    fn refuses_other_versions() {
        let of = |text| Version::read(text).unwrap();
        assert_eq!(
            refusal(of("3.7.0"), of("3.9")),
            "cannot create migration plan: version \"3.8.0\" is not supported"
        );
        assert_eq!(
            refusal(of("3.7.0"), of("4.0")),
            "cannot create migration plan: changing major storage version is not supported"
        );
        assert!(refusal(of("3.7.0"), of("3.6")).contains("etcdctl downgrade enable 3.6"));
    }
}
