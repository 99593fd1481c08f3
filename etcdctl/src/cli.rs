//! All commands and their flags. [`gocli::args`] parses the command line.
//!
//! A command may be shortened to a unique prefix. If a command of our own makes a short form of etcd's ambiguous, etcd's
//! command gets this form as an alias.

use std::ffi::OsString;

use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use gocli::{args, man_pages, version};

use crate::failure::Failure;
use crate::globals::Globals;
use crate::help::{self, TOOL};
use crate::verb;

/// The whole command line.
#[derive(Debug, Parser)]
#[command(name = "etcdctl", about = "Reads and changes an etcd cluster from the command line.")]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
#[command(infer_subcommands = true, args_override_self = true)]
pub struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    verb: Option<Verb>,
    #[arg(hide = true)]
    words: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    #[command(flatten)]
    KeyValue(KeyValue),
    #[command(flatten)]
    Maintenance(Maintenance),
    #[command(flatten)]
    Concurrency(Concurrency),
    #[command(flatten)]
    Authentication(Authentication),
    #[command(flatten)]
    Utility(Utility),
}

#[derive(Debug, Subcommand)]
enum KeyValue {
    /// Reads a key or a range of keys
    Get(verb::get::Get),
    /// Puts a value under a key
    Put(verb::put::Put),
    /// Deletes a key or a range of keys
    Del(verb::del::Del),
    /// Runs several requests as one transaction
    #[command(alias = "t")]
    Txn(verb::txn::Txn),
    /// Deletes revisions older than the given one
    Compaction(verb::compaction::Compaction),
    /// Prints changes of keys as they happen
    Watch(verb::watch::Watch),
    /// Grants, revokes, renews and shows leases
    Lease(verb::lease::Group),
    /// Puts deleted keys, or a deleted namespace of Kubernetes, back
    #[command(long_about = verb::undo::ABOUT)]
    Undo(verb::undo::Undo),
}

#[derive(Debug, Subcommand)]
#[cfg_attr(
    target_os = "linux",
    expect(clippy::large_enum_variant, reason = "there is only one value in a process")
)]
enum Maintenance {
    /// Shows and disarms alarms
    Alarm(verb::alarm::Group),
    /// Defragments the databases of members
    Defrag(verb::defrag::Defrag),
    /// Finds the problems of the cluster, and names the next steps
    #[command(long_about = verb::doctor::ABOUT)]
    Doctor(verb::doctor::Doctor),
    /// Validates, enables and cancels downgrades
    #[command(alias = "do")]
    Downgrade(verb::downgrade::Group),
    /// Shows the health, status and history hash of members
    Endpoint(verb::endpoint::Group),
    /// Ends a move from etcd, and closes the way back
    #[command(long_about = verb::finish_adoption::ABOUT)]
    FinishAdoption(verb::finish_adoption::FinishAdoption),
    /// Lists and changes the members of the cluster
    Member(verb::member::Group),
    /// Transfers the leadership to another member
    MoveLeader(verb::move_leader::MoveLeader),
    /// Shows and changes the storage quota
    Quota(verb::quota::Group),
    /// Saves, shows, checks and restores snapshots
    Snapshot(verb::snapshot::Group),
}

#[derive(Debug, Subcommand)]
enum Concurrency {
    /// Takes part in a leader election, or observes it
    Elect(verb::elect::Elect),
    /// Holds a named lock
    Lock(verb::lock::Lock),
}

#[derive(Debug, Subcommand)]
enum Authentication {
    /// Turns authentication on and off
    Auth(verb::auth::Group),
    /// Shows and changes roles and their permissions
    Role(verb::role::Group),
    /// Shows and changes users
    #[command(alias = "u")]
    User(verb::user::Group),
}

#[derive(Debug, Subcommand)]
enum Utility {
    /// Writes the manual pages of all commands to a directory
    #[command(hide = true)]
    BuildManPages(man_pages::Directory),
    /// Measures the performance of the cluster
    Check(verb::check::Group),
    /// Writes a completion script for a shell
    Completion(verb::completion::Completion),
    /// Shows the help of a command
    Help(help::Help),
    /// Copies keys and their changes to another cluster
    MakeMirror(verb::make_mirror::MakeMirror),
    /// Shows the global flags
    Options(Words),
    /// Shows the state and load of the cluster every second
    Top(verb::top::Top),
    /// Shows the version
    Version(Words),
}

/// Arguments that a command ignores.
#[derive(Debug, clap::Args)]
struct Words {
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

/// The command tree of [`Cli`]. Its flags parse their values like pflag.
pub fn command() -> Command {
    args::like_pflag(Cli::command())
}

/// Parses the command line and runs the command.
pub async fn run(args: Vec<OsString>) -> Result<(), Failure> {
    let (matches, args) = args::read(&TOOL, args)?;
    let path = args::path_of(&matches);
    let cli = Cli::from_arg_matches(&matches).map_err(Failure::general)?;
    if cli.globals.help.unwrap_or(false) {
        return help::show(&path);
    }
    if let Some(word) = cli.words.first() {
        return Err(args::unknown_command(&TOOL, word));
    }
    let globals = cli.globals;
    let Some(verb) = cli.verb else { return help::show(&path) };
    match verb {
        Verb::KeyValue(KeyValue::Compaction(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Del(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Get(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Lease(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Put(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Txn(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Undo(verb)) => verb.run(globals).await,
        Verb::KeyValue(KeyValue::Watch(verb)) => verb.run(globals, &args).await,
        Verb::Maintenance(Maintenance::Alarm(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Defrag(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Doctor(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Downgrade(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Endpoint(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Member(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::MoveLeader(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::FinishAdoption(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Quota(verb)) => verb.run(globals).await,
        Verb::Maintenance(Maintenance::Snapshot(verb)) => verb.run(globals).await,
        Verb::Concurrency(Concurrency::Elect(verb)) => verb.run(globals).await,
        Verb::Concurrency(Concurrency::Lock(verb)) => verb.run(globals).await,
        Verb::Authentication(Authentication::Auth(verb)) => verb.run(globals).await,
        Verb::Authentication(Authentication::Role(verb)) => verb.run(globals).await,
        Verb::Authentication(Authentication::User(verb)) => verb.run(globals).await,
        Verb::Utility(Utility::BuildManPages(directory)) => man_pages::write(&TOOL, &directory),
        Verb::Utility(Utility::Check(verb)) => verb.run(globals).await,
        Verb::Utility(Utility::Completion(verb)) => verb.run(),
        Verb::Utility(Utility::Help(verb)) => verb.run(),
        Verb::Utility(Utility::MakeMirror(verb)) => verb.run(globals).await,
        Verb::Utility(Utility::Options(_)) => help::options(),
        Verb::Utility(Utility::Top(verb)) => verb.run(globals).await,
        Verb::Utility(Utility::Version(_)) => version::show(&TOOL),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_tree_is_valid() {
        command().debug_assert();
    }

    fn globals(line: &str) -> Result<Globals, String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let matches =
            command().try_get_matches_from(&words).map_err(|error| args::explain(&error, &words))?;
        Ok(Cli::from_arg_matches(&matches).expect("matches fit the struct").globals)
    }

    #[test]
    fn flags_in_any_position_and_the_last_wins() {
        for line in [
            "etcdctl -w json get a",
            "etcdctl get -w=json a",
            "etcdctl get a -wjson -w fields --write-out json",
        ] {
            assert_eq!(globals(line).unwrap().write_out.as_deref(), Some("json"), "{line}");
        }
        assert_eq!(globals("etcdctl get a --hex=false").unwrap().hex, Some(false));
        assert_eq!(globals("etcdctl get a --hex").unwrap().hex, Some(true));
        assert_eq!(globals("etcdctl get --hex a").unwrap().hex, Some(true));
        assert_eq!(globals("etcdctl get a --endpoints a:1,b:2").unwrap().endpoints.unwrap(), ["a:1", "b:2"]);
    }

    #[test]
    fn accepts_flags_before_their_command() {
        let read = |line: &str| {
            let words = args::commands_first(&command(), line.split(' ').map(OsString::from).collect());
            words.iter().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
        };
        for (line, reads) in [
            ("etcdctl get --rev 3 a", "etcdctl get --rev 3 a"),
            ("etcdctl --consistency s get a", "etcdctl get --consistency s a"),
            ("etcdctl --hex --prefix=true -w json get a", "etcdctl get --hex --prefix=true -w json a"),
            ("etcdctl lease --keys=true timetolive 12", "etcdctl lease timetolive --keys=true 12"),
            ("etcdctl -w json lease 12 list", "etcdctl lease -w json 12 list"),
            ("etcdctl --prefix get a", "etcdctl --prefix get a"),
            ("etcdctl -- get a", "etcdctl -- get a"),
        ] {
            assert_eq!(read(line), reads);
        }
    }

    #[test]
    fn errors_match_cobra() {
        for (line, text) in [
            ("etcdctl get a --nope", "unknown flag: --nope"),
            ("etcdctl get a --nope=1", "unknown flag: --nope"),
            ("etcdctl put a -1", "unknown shorthand flag: '1' in -1"),
            ("etcdctl get a --rev", "flag needs an argument: --rev"),
            ("etcdctl get a -w", "flag needs an argument: 'w' in -w"),
            (
                "etcdctl get a --rev x",
                "invalid argument \"x\" for \"--rev\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            (
                "etcdctl get a --prefix=x",
                "invalid argument \"x\" for \"--prefix\" flag: strconv.ParseBool: parsing \"x\": invalid syntax",
            ),
        ] {
            assert_eq!(globals(line).unwrap_err(), text, "{line}");
        }
    }

    /// Regression: `top` and `doctor` made `etcdctl t` and `etcdctl do` ambiguous.
    #[test]
    fn short_forms_of_etcds_commands_keep_their_meaning() {
        // The commands of etcd 3.7.
        let groups = [
            (
                "",
                "alarm auth check compaction completion defrag del downgrade elect endpoint get help lease lock \
                  make-mirror member move-leader options put role snapshot txn user version watch",
            ),
            ("alarm", "disarm list"),
            ("auth", "disable enable status"),
            ("check", "datascale perf"),
            ("downgrade", "cancel enable validate"),
            ("endpoint", "hashkv health status"),
            ("lease", "grant keep-alive list revoke timetolive"),
            ("member", "add list promote remove update"),
            ("role", "add delete get grant-permission list revoke-permission"),
            ("snapshot", "save"),
            ("user", "add delete get grant-role list passwd revoke-role"),
        ];
        for (group, names) in groups {
            for name in names.split(' ') {
                let is_unique =
                    |short: &&str| names.split(' ').filter(|name| name.starts_with(short)).count() == 1;
                for short in (1..name.len()).map(|len| &name[..len]).filter(is_unique) {
                    let line = format!("etcdctl --hex {group} {short}");
                    let (matches, _) =
                        args::read(&TOOL, line.split_whitespace().map(OsString::from).collect())
                            .unwrap_or_else(|_| panic!("{line} is refused"));
                    assert_eq!(args::path_of(&matches).join(" "), format!("{group} {name}").trim(), "{line}");
                }
            }
        }
    }
}
