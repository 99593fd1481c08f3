//! The commands that `undo` prints. They work in a shell as they are, and contain no password.

use std::ffi::OsStr;

use gotext::shell_word;
use proto::insight::SampleRequest;

use super::kubernetes::Target;
use super::{Scope, Undo};
use crate::client::{CallError, Client};
use crate::globals::Globals;

/// An incident is found in a history. A snapshot has the history of the minutes before it.
const AFTER_THE_MISTAKE: &str = "--to-time=TIME";

/// The words of the running command, quoted.
#[derive(Debug)]
pub struct Commands {
    program: String,
    /// The global flags for the connection.
    connection: Vec<String>,
    /// The flags that select the keys.
    scope: Vec<String>,
    /// The same for the incidents of the whole cluster.
    incidents: Vec<String>,
    /// True if the flags that select the keys also select those of another deletion, with another revision.
    is_namespace: bool,
    /// The flag `--until`, which belongs to the `--rev` of this run.
    until: Option<String>,
    /// The flags of the file.
    source: Vec<String>,
    /// The flags of `etcdutl snapshot export` that choose the state.
    search: String,
}

impl Commands {
    pub fn new(flags: &Undo, scope: &Scope, globals: &Globals) -> Self {
        let etcd_prefix = flags.etcd_prefix.as_ref().map(|prefix| flag("etcd-prefix", prefix));
        let first = match scope {
            Scope::Prefix(prefix) => format!("--prefix={}", shell_word(prefix)),
            Scope::Kubernetes(subject) => match &subject.target {
                Target::Incident => "--k8s".to_owned(),
                Target::Namespace(name) => flag("k8s-namespace", name),
                Target::Object(_) => flag("k8s-object", flags.k8s_object.as_deref().unwrap_or_default()),
            },
        };
        let switches = [
            ("--changed", flags.changed),
            ("--created", flags.created),
            ("--force", flags.force),
            ("--skip-too-large", flags.skip_too_large),
        ];
        let switches = switches.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
        let from = flags.from.as_ref().map(|path| flag("from", path));
        let key_file = flags.keys.path().map(|path| flag("archive-key-file", path));
        Self {
            program: shell_word(std::env::args_os().next().unwrap_or_default().as_encoded_bytes()),
            connection: repeated_flags(globals),
            scope: [first].into_iter().chain(etcd_prefix.clone()).chain(switches).collect(),
            source: from.into_iter().chain(key_file).collect(),
            is_namespace: flags.k8s_namespace.is_some(),
            until: flags.until.map(|revision| format!("--until={revision}")),
            search: search_flags(scope, etcd_prefix.as_deref()),
            incidents: ["--k8s".to_owned()].into_iter().chain(etcd_prefix).collect(),
        }
    }

    /// The command that prints the plan for going back to a revision.
    pub fn plan(&self, past: Option<i64>) -> String {
        let past = past.map(|revision| format!("--rev={revision}"));
        self.line("undo", self.scope.iter().chain(&self.source).chain(&past).chain(&self.until))
    }

    /// The command that lists the incidents of Kubernetes.
    pub fn incidents(&self) -> String {
        self.line("undo", self.incidents.iter().chain(&self.source))
    }

    /// The command that prints the plan for another deletion of objects, without its `--rev`.
    pub fn for_others(&self) -> String {
        if self.is_namespace { self.plan(None) } else { self.incidents() }
    }

    /// The command that applies the plan of a revision.
    pub fn apply(&self, past: i64, revision: i64) -> String {
        format!("{} --apply={revision}", self.plan(Some(past)))
    }

    /// The command that deletes a key.
    pub fn delete(&self, key: &[u8]) -> String {
        format!("{} -- {}", self.line("del", []), shell_word(key))
    }

    /// The command that sets the quota of all members.
    pub fn set_quota(&self, mebibytes: u64) -> String {
        self.line(&format!("quota set {mebibytes}MiB"), [])
    }

    /// Says how to get keys from before the last compaction. The last line is a command.
    pub async fn advice_without_history(&self, client: &Client, revision: i64) -> String {
        // With the revision, the name is not that of the file from an earlier mistake.
        let file = format!("before-{revision}.db");
        let sample =
            client.insight(client.deadline(), SampleRequest { depth: 1, ..Default::default() }).await;
        let needs_root = sample.as_ref().is_err_and(CallError::is_about_user);
        let archive =
            sample.ok().and_then(|sample| sample.health?.archive).filter(|archive| !archive.url.is_empty());
        let from = format!("--from={file}");
        let undo = self.line("undo", self.scope.iter().chain([&from]));
        let search = &self.search;
        let (moment, hint) = match search == AFTER_THE_MISTAKE {
            true => (
                "just after",
                " Put a time about a minute after the mistake in the place of TIME, such as -2h.",
            ),
            false => ("before", ""),
        };
        let Some(archive) = archive else {
            let unknown = if needs_root {
                "Only the role root sees the URL of an archive"
            } else {
                "The member names no archive"
            };
            return format!(
                "Older keys need a snapshot from {moment} the mistake, as {file}.{hint} {unknown}; if you have one, \
                 the first command writes that file:\netcdutl snapshot export ARCHIVE_URL {file} {search}\n{undo}"
            );
        };
        let key_file = if archive.keys.is_empty() { "" } else { " --archive-key-file=KEY_FILE" };
        let url = shell_word(&archive.url);
        format!(
            "The archive has older keys.{hint} These commands find the deletion there, and show the plan:\n\
             etcdutl snapshot export {url} {file} {search}{key_file}\n{undo}"
        )
    }

    fn line<'a>(&'a self, verb: &str, flags: impl IntoIterator<Item = &'a String>) -> String {
        let flags = flags.into_iter().chain(&self.connection);
        flags.fold(format!("{} {verb}", self.program), |line, flag| format!("{line} {flag}"))
    }
}

/// The flags with which `etcdutl snapshot export` writes a snapshot for `--from`.
fn search_flags(scope: &Scope, etcd_prefix: Option<&str>) -> String {
    match scope {
        Scope::Prefix(prefix) => format!("--before-deletion-of={}", shell_word(prefix)),
        Scope::Kubernetes(subject) => match &subject.target {
            Target::Namespace(name) => {
                let search = flag("before-deletion-of-namespace", name);
                etcd_prefix.map_or(search.clone(), |prefix| format!("{search} {prefix}"))
            }
            Target::Incident | Target::Object(_) => AFTER_THE_MISTAKE.to_owned(),
        },
    }
}

/// The flags that the user gave for the connection, and for its limits. Without the password, the command asks for it.
fn repeated_flags(globals: &Globals) -> Vec<String> {
    let limits = [
        globals.auth_jwt_token.as_ref().map(|_| ("auth-jwt-token", "TOKEN".to_owned())),
        globals.dial_timeout.map(|limit| ("dial-timeout", gotext::duration(limit))),
        globals.command_timeout.map(|limit| ("command-timeout", gotext::duration(limit))),
        globals.max_request_bytes.map(|limit| ("max-request-bytes", limit.to_string())),
        globals.max_recv_bytes.map(|limit| ("max-recv-bytes", limit.to_string())),
    ];
    let flags = globals.connection_flags().into_iter().chain(limits.into_iter().flatten());
    flags.map(|(name, value)| flag(name, value)).collect()
}

fn flag(name: &str, value: impl AsRef<OsStr>) -> String {
    format!("--{name}={}", shell_word(value.as_ref().as_encoded_bytes()))
}
