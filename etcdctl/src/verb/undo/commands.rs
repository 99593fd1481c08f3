//! The commands that `undo` prints. They work in a shell as they are, and contain no password.

use std::ffi::OsStr;

use gotext::shell_word;
use proto::insight::SampleRequest;

use super::{Scope, Undo};
use crate::client::{CallError, Client};
use crate::globals::Globals;

/// The words of the running command, quoted.
#[derive(Debug)]
pub struct Commands {
    program: String,
    /// The global flags for the connection.
    connection: Vec<String>,
    /// The flags that select the keys.
    scope: Vec<String>,
    /// The flags of the file.
    source: Vec<String>,
    /// The flags of `etcdutl snapshot export` that find the deletion.
    search: Vec<String>,
}

impl Commands {
    pub fn new(flags: &Undo, scope: &Scope, globals: &Globals) -> Self {
        let etcd_prefix = flags.etcd_prefix.as_ref().map(|prefix| flag("etcd-prefix", prefix));
        let (first, search) = match scope {
            Scope::Prefix(prefix) => (
                format!("--prefix={}", shell_word(prefix)),
                format!("--before-deletion-of={}", shell_word(prefix)),
            ),
            Scope::Namespace(namespace) => (
                flag("k8s-namespace", namespace.name()),
                flag("before-deletion-of-namespace", namespace.name()),
            ),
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
            search: [search].into_iter().chain(etcd_prefix).collect(),
        }
    }

    /// The command that prints the plan for going back to a revision.
    pub fn plan(&self, past: Option<i64>) -> String {
        let past = past.map(|revision| format!("--rev={revision}"));
        self.line("undo", self.scope.iter().chain(&self.source).chain(&past))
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
        let search = self.search.join(" ");
        let Some(archive) = archive else {
            let unknown = if needs_root {
                "Only the role root sees the URL of an archive"
            } else {
                "The member names no archive"
            };
            return format!(
                "Older keys need a snapshot from before the mistake, as {file}. {unknown}; if you have one, \
                 the first command writes that file:\netcdutl snapshot export ARCHIVE_URL {file} {search}\n{undo}"
            );
        };
        let key_file = if archive.keys.is_empty() { "" } else { " --archive-key-file=KEY_FILE" };
        let url = shell_word(&archive.url);
        format!(
            "The archive has older keys. These commands find the deletion there, and show the plan:\n\
             etcdutl snapshot export {url} {file} {search}{key_file}\n{undo}"
        )
    }

    fn line<'a>(&'a self, verb: &str, flags: impl IntoIterator<Item = &'a String>) -> String {
        let flags = flags.into_iter().chain(&self.connection);
        flags.fold(format!("{} {verb}", self.program), |line, flag| format!("{line} {flag}"))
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
