//! The command line of `etcdutl`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use gocli::failure::Failure;
use gocli::output::Format;
use gocli::{Tool, args, completion, help, man_pages, version};
use replies::Printer;

use crate::{
    Settings, archive, defrag, get, hashkv, host, list, migrate, pki, repair, restore, restore_member,
    salvage, snapshot, undo_adoption, verify,
};

/// The description of `etcdutl` for the help texts.
pub const TOOL: Tool = Tool { name: "etcdutl", command, groups: &[], options_hint: None };

/// The whole command line.
#[derive(Debug, Parser)]
#[command(name = "etcdutl", about = "Works on the files of a cluster, without the cluster.")]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
#[command(infer_subcommands = true, args_override_self = true)]
struct Cli {
    #[arg(short = 'w', long, global = true, value_name = "string")]
    #[arg(help = "output format: fields, json, protobuf, simple or table (default \"simple\")")]
    write_out: Option<String>,
    #[arg(long, global = true, value_name = "duration", value_parser = gotext::parse_duration)]
    #[arg(
        help = "how long to wait for a file that another process has locked, 0 for no limit (default 10s)"
    )]
    timeout: Option<Duration>,
    #[arg(short = 'h', long, global = true, value_name = "bool", value_parser = gotext::parse_bool, hide = true)]
    help: Option<bool>,
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    words: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Writes the manual pages of all commands to a directory
    #[command(hide = true)]
    BuildManPages(man_pages::Directory),
    /// Writes a completion script for a shell
    #[command(long_about = ABOUT_COMPLETION)]
    Completion(Completion),
    /// Defragments a data directory
    #[command(long_about = defrag::ABOUT)]
    Defrag(defrag::Defrag),
    /// Shows the hash of the history in a snapshot file
    Hashkv(hashkv::Hashkv),
    /// Shows the help of a command
    Help(Words),
    /// Checks the version of a data directory, or converts one of etcd
    #[command(long_about = migrate::ABOUT)]
    Migrate(migrate::Migrate),
    /// Makes and renews the certificates and settings of a cluster
    #[command(long_about = pki::ABOUT)]
    Pki(pki::Group),
    /// Lets a damaged member get its data from the others
    #[command(long_about = repair::ABOUT)]
    Repair(repair::Repair),
    /// Takes this host's member back to a backup
    #[command(long_about = restore_member::ABOUT)]
    Restore(restore_member::Restore),
    /// Shows, checks and restores snapshot files
    Snapshot(Group),
    /// Gives a data directory back to etcd
    #[command(long_about = undo_adoption::ABOUT)]
    UndoAdoption(undo_adoption::UndoAdoption),
    /// Shows the version
    Version(Words),
    /// Waits until the disks of a member are mounted; the systemd unit runs this
    #[command(hide = true)]
    WaitForMounts(host::mounts::Wait),
}

/// The commands under `snapshot`. As in etcd, `save` belongs to `etcdctl`.
#[derive(Debug, clap::Args)]
struct Group {
    #[command(subcommand)]
    verb: Option<SnapshotVerb>,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
enum SnapshotVerb {
    /// Writes a state of an archive to a snapshot file
    #[command(long_about = archive::ABOUT_EXPORT)]
    Export(archive::Export),
    /// Shows keys in a snapshot file or archive
    #[command(long_about = get::ABOUT)]
    Get(get::Get),
    /// Shows the snapshots in a directory or object store
    #[command(long_about = list::ABOUT)]
    List(list::List),
    /// Creates a member's data directory from a snapshot file
    #[command(long_about = restore::ABOUT)]
    Restore(restore::Restore),
    /// Writes a snapshot file with all that is left in a damaged data directory
    #[command(long_about = salvage::ABOUT)]
    Salvage(salvage::Salvage),
    /// Shows a summary of a snapshot file
    #[command(long_about = snapshot::ABOUT)]
    Status(snapshot::Status),
    /// Checks everything in a snapshot file
    #[command(long_about = verify::ABOUT)]
    Verify(verify::Verify),
}

/// The help text of `completion`.
const ABOUT_COMPLETION: &str = "Writes a completion script for a shell to stdout.

  bash         source <(etcdutl completion bash)
  zsh          etcdutl completion zsh > \"${fpath[1]}/_etcdutl\"
  fish         etcdutl completion fish | source
  powershell   etcdutl completion powershell | Out-String | Invoke-Expression";

/// The argument of `completion`.
#[derive(Debug, clap::Args)]
struct Completion {
    #[arg(value_name = "bash|zsh|fish|powershell")]
    words: Vec<OsString>,
}

/// Arguments that are ignored, or the path of a command for `help`.
#[derive(Debug, clap::Args)]
struct Words {
    #[arg(hide = true)]
    words: Vec<OsString>,
}

/// The command tree. Its flags parse their values like pflag.
fn command() -> Command {
    args::like_pflag(Cli::command())
}

/// Parses the command line and runs the command.
///
/// # Errors
/// If the command fails. Errors about the command line are already on stderr.
pub fn run(args: Vec<OsString>) -> Result<(), Failure> {
    let (matches, _) = args::read(&TOOL, args)?;
    let path = args::path_of(&matches);
    let cli = Cli::from_arg_matches(&matches).map_err(Failure::general)?;
    if cli.help.unwrap_or(false) {
        return help::show(&TOOL, &path);
    }
    if let Some(word) = cli.words.first() {
        return Err(args::unknown_command(&TOOL, word));
    }
    let Some(verb) = cli.verb else { return help::show(&TOOL, &path) };
    let defaults = Settings::default();
    let settings = Settings {
        write_out: cli.write_out.unwrap_or(defaults.write_out),
        lock_timeout: match cli.timeout {
            None => defaults.lock_timeout,
            Some(timeout) => (!timeout.is_zero()).then_some(timeout),
        },
    };
    match verb {
        Verb::BuildManPages(directory) => man_pages::write(&TOOL, &directory),
        Verb::Completion(verb) => completion::run(&TOOL, &verb.words),
        Verb::Defrag(verb) => verb.run(&settings),
        Verb::Hashkv(verb) => verb.run(&settings),
        Verb::Help(words) => {
            let path: Vec<_> = words.words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
            help::topic(&TOOL, &path)
        }
        Verb::Migrate(verb) => verb.run(&settings),
        Verb::Snapshot(Group { verb: None, .. }) => help::show(&TOOL, &path),
        Verb::Snapshot(Group { verb: Some(verb), .. }) => match verb {
            SnapshotVerb::Export(verb) => verb.run(),
            SnapshotVerb::Get(verb) => verb.run(|| {
                let format = Format::parse(&settings.write_out)?;
                Ok(Printer { format, hex: false, value_only: false })
            }),
            SnapshotVerb::List(verb) => verb.run(&settings),
            SnapshotVerb::Restore(verb) => verb.run(),
            SnapshotVerb::Salvage(verb) => verb.run(),
            SnapshotVerb::Status(verb) => verb.run(&settings),
            SnapshotVerb::Verify(verb) => verb.run(&settings),
        },
        Verb::Pki(group) => group.run(),
        Verb::Repair(verb) => verb.run(),
        Verb::Restore(verb) => verb.run(),
        Verb::UndoAdoption(verb) => verb.run(&settings),
        Verb::Version(_) => version::show(&TOOL),
        Verb::WaitForMounts(verb) => verb.run(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_tree_is_valid() {
        command().debug_assert();
    }
}
