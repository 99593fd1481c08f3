//! The command groups and the last line of `etcdctl`'s help.

use std::ffi::OsString;

use gocli::{Tool, help};

use crate::cli;
use crate::failure::Failure;
use crate::output;

/// The top-level commands by group.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Key-value commands", &["compaction", "del", "get", "lease", "put", "txn", "undo", "watch"]),
    (
        "Cluster maintenance commands",
        &[
            "alarm",
            "defrag",
            "doctor",
            "downgrade",
            "endpoint",
            "finish-adoption",
            "member",
            "move-leader",
            "quota",
            "snapshot",
        ],
    ),
    ("Concurrency commands", &["elect", "lock"]),
    ("Authentication commands", &["auth", "role", "user"]),
    ("Utility commands", &["check", "completion", "help", "make-mirror", "options", "top", "version"]),
];

const OPTIONS_HINT: &str =
    "Use \"etcdctl options\" for a list of global command-line options (applies to all commands).";

/// The description of `etcdctl` for the help texts.
pub const TOOL: Tool =
    Tool { name: "etcdctl", command: cli::command, groups: &GROUPS, options_hint: Some(OPTIONS_HINT) };

/// `help [command]`.
#[derive(Debug, clap::Args)]
pub struct Help {
    #[arg(hide = true)]
    path: Vec<OsString>,
}

impl Help {
    /// Prints the help of the given command.
    pub fn run(self) -> Result<(), Failure> {
        let path: Vec<String> = self.path.iter().map(|word| word.to_string_lossy().into_owned()).collect();
        help::topic(&TOOL, &path)
    }
}

/// Prints the help of the command at `path`.
pub fn show(path: &[String]) -> Result<(), Failure> {
    help::show(&TOOL, path)
}

/// Prints the global flags.
pub fn options() -> Result<(), Failure> {
    let flags = help::options(&TOOL);
    output::print_line(format!("The following options can be passed to any command:\n\n{flags}"))
}
