//! Reads `etcd.service` and its drop-ins: the variables, the arguments and the user with which systemd starts the member.
//!
//! It reads the files, and does not ask systemd. So it also works in a rescue system.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use super::variables;

const NAME: &str = "etcd.service";
/// The folders of units. An earlier one hides the files of the later ones.
const FOLDERS: &str = "/etc/systemd/system:/run/systemd/system:/usr/local/lib/systemd/system:/usr/lib/systemd/system:/lib/systemd/system";
const INSTEAD: &str = "name the member's settings with --env-file or --config-file";

/// The start of a member.
#[derive(Debug, Default)]
pub(super) struct Unit {
    pub variables: BTreeMap<String, String>,
    /// Without the name of the program.
    pub arguments: Vec<String>,
    /// `None`: this is no unit of systemd.
    pub user: Option<String>,
    /// The working directory.
    pub directory: PathBuf,
    /// The files from which the settings come.
    pub files: Vec<PathBuf>,
}

/// The reason why the start is unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("this host has no {NAME}: install the package, or {INSTEAD}")]
    Missing,
    #[error("this command does not understand `{0}` in {NAME}: {INSTEAD}")]
    Unknown(String),
    #[error(transparent)]
    File(#[from] variables::Error),
}

impl Unit {
    /// The unit of this host. As for systemd, `SYSTEMD_UNIT_PATH` replaces the usual folders.
    pub fn installed() -> Result<Self, Error> {
        let folders = env::var_os("SYSTEMD_UNIT_PATH").unwrap_or_else(|| FOLDERS.into());
        Self::in_folders(&Vec::from_iter(env::split_paths(&folders)))
    }

    /// A start with these files.
    pub fn of_files(env_files: &[PathBuf], config_file: Option<&Path>) -> Result<Self, Error> {
        let mut unit = Self::default();
        for file in env_files {
            unit.add_variables(file)?;
        }
        if let Some(file) = config_file {
            unit.arguments.push(format!("--config-file={}", file.display()));
            unit.files.push(file.to_owned());
        }
        Ok(unit)
    }

    fn in_folders(folders: &[PathBuf]) -> Result<Self, Error> {
        let main = folders
            .iter()
            .map(|folder| folder.join(NAME))
            .find(|file| file.exists())
            .ok_or(Error::Missing)?;
        let mut service = Service::default();
        for file in [main.clone()].into_iter().chain(drop_ins(folders)) {
            let text = fs::read(&file).map_err(|error| variables::Error::Read(file, error))?;
            service.add(&String::from_utf8_lossy(&text));
        }
        let mut unit = Self {
            user: Some(service.last("User")?.unwrap_or_else(|| "0".to_owned())),
            directory: service
                .last("WorkingDirectory")?
                .as_deref()
                .unwrap_or("/")
                .trim_start_matches('-')
                .into(),
            ..Self::default()
        };
        for line in service.all("Environment")? {
            let assignments = words(&line)?;
            let pairs = assignments.iter().filter_map(|word| word.split_once('='));
            unit.variables.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        for line in service.all("EnvironmentFile")? {
            match line.strip_prefix('-') {
                _ if line.contains(['*', '?']) => {
                    return Err(Error::Unknown(format!("EnvironmentFile={line}")));
                }
                Some(optional) if is_missing(Path::new(optional)) => {}
                optional => unit.add_variables(Path::new(optional.unwrap_or(&line)))?,
            }
        }
        unit.arguments = unit.arguments_of(&service.last("ExecStart")?.unwrap_or_default())?;
        if unit.files.is_empty() {
            unit.files.push(main);
        }
        Ok(unit)
    }

    fn add_variables(&mut self, file: &Path) -> Result<(), Error> {
        self.variables.extend(variables::read(file)?);
        self.files.push(file.to_owned());
        Ok(())
    }

    /// `$NAME` stands for the words of a variable, and `${NAME}` for its text.
    fn arguments_of(&self, command: &str) -> Result<Vec<String>, Error> {
        let unknown = || Error::Unknown(format!("ExecStart={command}"));
        let all = words(command)?;
        let (_, rest) = all
            .split_first()
            .filter(|(program, _)| Path::new(program).ends_with("etcd"))
            .ok_or_else(unknown)?;
        let mut arguments = Vec::new();
        for word in rest {
            match word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
                Some(name) => arguments.extend(words(self.variables.get(name).map_or("", String::as_str))?),
                None => arguments.push(self.expanded(word).ok_or_else(unknown)?),
            }
        }
        Ok(arguments)
    }

    fn expanded(&self, word: &str) -> Option<String> {
        let mut parts = word.split("${");
        let mut text = parts.next()?.to_owned();
        for part in parts {
            let (name, rest) = part.split_once('}')?;
            text += self.variables.get(name).map_or("", String::as_str);
            text += rest;
        }
        (!word.contains("$$")).then_some(text)
    }
}

/// The values of each key in the section `[Service]`.
#[derive(Default)]
struct Service(BTreeMap<String, Vec<String>>);

impl Service {
    /// An empty value drops the earlier ones.
    fn add(&mut self, text: &str) {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let lines = Vec::from_iter(lines.filter(|line| !line.starts_with(['#', ';'])));
        let joined = lines.join("\n").replace("\\\n", " ");
        let mut is_service = false;
        for line in joined.lines() {
            if line.starts_with('[') {
                is_service = line == "[Service]";
            } else if is_service && let Some((key, value)) = line.split_once('=') {
                let values = self.0.entry(key.trim().to_owned()).or_default();
                match value.trim() {
                    "" => values.clear(),
                    value => values.push(value.to_owned()),
                }
            }
        }
    }

    fn all(&self, key: &str) -> Result<Vec<String>, Error> {
        let values = self.0.get(key).into_iter().flatten();
        values
            .map(|value| without_specifiers(value).ok_or_else(|| Error::Unknown(format!("% of {key}="))))
            .collect()
    }

    fn last(&self, key: &str) -> Result<Option<String>, Error> {
        Ok(self.all(key)?.pop())
    }
}

/// Replaces `%H` by the name of the host. `None`: the value has another specifier.
fn without_specifiers(value: &str) -> Option<String> {
    let mut text = String::new();
    let mut rest = value.chars();
    while let Some(c) = rest.next() {
        match (c == '%').then(|| rest.next()).flatten() {
            None => text.push(c),
            Some('%') => text.push('%'),
            Some('H') => text += fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim(),
            Some(other) if other.is_ascii_alphanumeric() => return None,
            Some(other) => text.extend([c, other]),
        }
    }
    Some(text)
}

/// The files `etcd.service.d/*.conf`, in the order of their names.
fn drop_ins(folders: &[PathBuf]) -> Vec<PathBuf> {
    let mut by_name = BTreeMap::new();
    for folder in folders.iter().rev() {
        let entries = fs::read_dir(folder.join(format!("{NAME}.d"))).into_iter().flatten().flatten();
        by_name.extend(entries.map(|entry| (entry.file_name(), entry.path())));
    }
    by_name.into_values().filter(|file| file.extension().is_some_and(|end| end == "conf")).collect()
}

fn words(line: &str) -> Result<Vec<String>, Error> {
    shlex::split(line).ok_or_else(|| Error::Unknown("a quote that is not closed".to_owned()))
}

/// A file that this user may not see is not missing.
fn is_missing(file: &Path) -> bool {
    file.metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGED: &str = include_str!("../../../../server/packaging/etcd.service");

    /// The unit of the package, with these files in `/etc`.
    fn unit(files: &[(&str, &str)]) -> Result<Unit, Error> {
        let root = tempfile::tempdir().unwrap();
        let etc = format!("{}/etc/", root.path().display());
        for (name, text) in [("../lib/etcd.service", PACKAGED)].iter().chain(files) {
            let path = Path::new(&etc).join(name);
            fs::create_dir_all(&etc).unwrap();
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("/etc/", &etc)).unwrap();
        }
        Unit::in_folders(&["etc/system", "lib"].map(|folder| root.path().join(folder)))
    }

    #[test]
    fn later_files_override_earlier_ones() {
        let unit = unit(&[
            ("default/etcd", "ETCD_NAME=old\nETCD_WAL_DIR=/log\nDAEMON_ARGS=\"--a 'b c'\""),
            ("etcd/etcd.env", "ETCD_NAME=n1"),
            (
                "system/etcd.service.d/a.conf",
                "[Service]\nEnvironment=\"ETCD_DATA_DIR=/a b\" ETCD_NAME=never\nUser=other",
            ),
            ("system/etcd.service.d/a.conf.old", "[Service]\nUser=never"),
        ])
        .unwrap();
        assert_eq!(
            ["ETCD_NAME", "ETCD_WAL_DIR", "ETCD_DATA_DIR"].map(|it| &unit.variables[it]),
            ["n1", "/log", "/a b"]
        );
        assert_eq!(unit.arguments, ["--a", "b c"]);
        assert_eq!(unit.user.as_deref(), Some("other"));
    }

    #[test]
    fn a_drop_in_replaces_the_command_unless_that_hides_the_flags() {
        let with = |command: &str| {
            unit(&[(
                "system/etcd.service.d/a.conf",
                &format!("[Service]\r\nExecStart=\r\nExecStart={command}\r\n"),
            )])
        };
        let flags =
            with("/opt/etcd \\\n# no flag\n --wal-dir=${ETCD_DATA_DIR}/log --x=5%%").unwrap().arguments;
        assert_eq!(flags, ["--wal-dir=/var/lib/etcd/default/log", "--x=5%"]);
        for command in ["/bin/sh -c 'etcd --data-dir=/a'", "/usr/bin/etcd --name=%m"] {
            assert!(matches!(with(command), Err(Error::Unknown(_))), "{command}");
        }
    }
}
