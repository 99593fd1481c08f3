//! The member of this host, for the commands that change it while it is stopped: `etcdutl restore` and `etcdctl member join`.
//!
//! ```text
//!   etcd.service and its drop-ins ─► variables, arguments ─► the server's own `config::load` ─► Host
//! ```

mod address;
pub mod mounts;
mod unit;
pub(crate) mod variables;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use config::value::ClusterState;
use config::{Config, Stop};
use datadir::Places;
use datadir::reset::{Owner, Reset};
use gocli::failure::Failure;

use self::unit::Unit;

/// Each restore begins at a multiple of this revision. No cluster makes so many writes, so a revision tells how many restores
/// lie behind it.
pub const REVISIONS_PER_GENERATION: u64 = 1_000_000_000_000;

/// The file with a founder's `--initial-cluster-state`. The unit changes that to `existing` when the member is ready.
pub(crate) const CLUSTER_STATE: &str = "cluster-state.env";

/// The number of the restore after which a cluster has this revision. 0: there was none.
pub fn generation_of(revision: i64) -> u64 {
    revision.max(0).unsigned_abs() / REVISIONS_PER_GENERATION
}

/// The flags for a member that does not run under the unit of the package.
#[derive(Debug, clap::Args)]
pub struct Location {
    #[arg(long, value_name = "stringArray")]
    #[arg(help = "read the member's settings from these files of ETCD_* variables, instead of etcd.service")]
    env_file: Vec<PathBuf>,
    #[arg(long, value_name = "string")]
    #[arg(help = "read the member's settings from this configuration file, instead of etcd.service")]
    config_file: Option<PathBuf>,
}

/// The settings of this host's member.
#[derive(Debug)]
pub struct Host {
    /// The settings, as the member will see them.
    pub config: Config,
    /// The files that have them, for messages.
    pub files: String,
    /// All variables of the member, such as the credentials of a store.
    pub variables: BTreeMap<String, String>,
    places: Places,
    /// The user of the unit. `None`: no unit runs the member.
    user: Option<String>,
}

impl Location {
    /// Reads the settings.
    ///
    /// # Errors
    /// If a file cannot be read, or the member would refuse its settings.
    pub fn read(&self) -> Result<Host, Failure> {
        let mut unit = match (&self.env_file[..], &self.config_file) {
            ([], None) => Unit::installed(),
            (env_files, config_file) => Unit::of_files(env_files, config_file.as_deref()),
        }
        .map_err(Failure::general)?;
        let loaded = config::load(&unit.arguments, &unit.variables);
        if let Some(file) = loaded.as_ref().ok().map(|it| &it.flags.config_file).filter(|it| !it.is_empty()) {
            unit.files = vec![file.into()];
        }
        let files = Vec::from_iter(unit.files.iter().map(|file| file.display().to_string())).join(" and ");
        let config = loaded.map_err(|stop| {
            Failure::general(format!("the member would refuse its settings in {files}: {}", reason(stop)))
        })?;
        let places = places(&config, &unit.directory);
        Ok(Host { config, files, variables: unit.variables, places, user: unit.user })
    }

    /// The given flags, for a printed command.
    pub fn flags(&self) -> Vec<String> {
        let env_files = self.env_file.iter().map(|path| ("env-file", path));
        let given = env_files.chain(self.config_file.iter().map(|path| ("config-file", path)));
        given.map(|(name, path)| flag(name, path.as_os_str().as_encoded_bytes())).collect()
    }
}

impl Host {
    /// Locks the data directory, after it has checked that these settings belong to this host. Changes nothing.
    ///
    /// # Errors
    /// If a disk is not mounted, the member runs, or its peer URLs lead to another host.
    pub fn claim(&self) -> Result<Reset, Failure> {
        let files = &self.files;
        if self.config.flags.force_new_cluster {
            return Err(Failure::general(format!(
                "the settings in {files} have --force-new-cluster, so the member would drop all others: take that setting out"
            )));
        }
        if let Some(mount) = mounts::missing(&self.places).map_err(Failure::general)? {
            return Err(Failure::general(format!("{mount}. Nothing was changed.")));
        }
        datadir::make_files_private();
        let reset = Reset::lock(self.places.clone(), self.owner()?).map_err(|error| {
            Failure::general(format!(
                "{error:#}\nNothing was changed. The member must be stopped: if it runs, and you mean to replace its data, run `systemctl stop etcd` first."
            ))
        })?;
        crate::object::wait(async || address::prove(&self.config).await)?.map_err(|error| {
            let name = &self.config.flags.name;
            Failure::general(format!(
                "{error}\nNothing was changed. The settings in {files} are those of the member {name:?}: check that they belong to this host."
            ))
        })?;
        Ok(reset)
    }

    /// The advice to start the member, which follows "next" or "then".
    pub fn start_advice(&self) -> String {
        let start = match self.user {
            Some(_) => "start the member:\n    systemctl enable --now --no-block etcd",
            None => "start the member with its usual settings.",
        };
        let flags = &self.config.flags;
        let is_once = self.files.contains(CLUSTER_STATE);
        if flags.initial_cluster_state == ClusterState::New && !flags.auto_membership && !is_once {
            let files = &self.files;
            return format!(
                "{start}\nAlso set ETCD_INITIAL_CLUSTER_STATE, or its flag or key, to `existing` in {files}, so that the member founds no empty cluster if it loses its disk."
            );
        }
        start.to_owned()
    }

    /// The user who must get the new files. `None`: the user of this process.
    fn owner(&self) -> Result<Option<Owner>, Failure> {
        if !rustix::process::geteuid().is_root() {
            return Ok(None);
        }
        if let Some(user) = &self.user {
            let unknown = || {
                Failure::general(format!(
                    "etcd.service runs as the user {user:?}, who does not exist: create that user"
                ))
            };
            return look_up(user).map(Some).ok_or_else(unknown);
        }
        let existing = self.places.data_dir().ancestors().find_map(|folder| folder.metadata().ok());
        Ok(existing.map(|folder| Owner { user: folder.uid(), group: folder.gid() }))
    }
}

/// A flag with its value, quoted for a shell.
pub fn flag(name: &str, value: impl AsRef<[u8]>) -> String {
    format!("--{name}={}", gotext::shell_word(value))
}

/// The line that names the place of the old data, if there was any.
pub fn old_data_line(folder: Option<&Path>) -> String {
    folder.map_or_else(String::new, |folder| format!("The old data is in {}.\n", folder.display()))
}

/// The failure for an error of the data directory, with its chain of causes.
pub fn with_causes(error: impl std::fmt::Display) -> Failure {
    Failure::general(format!("{error:#}"))
}

/// `directory` is the member's working directory.
fn places(config: &Config, directory: &Path) -> Places {
    Places::of(&directory.join(&config.data_dir), &directory.join(&config.wal_dir))
}

fn reason(stop: Stop) -> String {
    match stop {
        Stop::Help | Stop::Version => "with --help or --version, it only prints a text".to_owned(),
        Stop::Usage(reason) | Stop::Refused(reason) => reason,
        Stop::Fatal { message, value, .. } => format!("{message}: {value}"),
    }
}

/// `getent` also knows the users of a directory service.
fn look_up(user: &str) -> Option<Owner> {
    let output = Command::new("getent").args(["passwd", "--", user]).output().ok()?;
    let line = String::from_utf8_lossy(&output.stdout);
    let mut ids = line.split(':').skip(2);
    Some(Owner { user: ids.next()?.parse().ok()?, group: ids.next()?.parse().ok()? })
}
