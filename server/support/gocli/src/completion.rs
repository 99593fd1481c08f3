//! `completion`: prints a script that completes the commands and flags of a tool in a shell.

use std::ffi::OsString;

use clap::builder::Resettable;
use clap::{Arg, ArgAction, Command};
use clap_complete::{Shell, generate};

use crate::failure::Failure;
use crate::{Tool, output};

/// Prints the script. `words` are the arguments: the name of one shell.
pub fn run(tool: &Tool, words: &[OsString]) -> Result<(), Failure> {
    let [shell] = words else {
        return Err(Failure::general(format!("accepts 1 arg(s), received {}", words.len())));
    };
    let shell = match shell.to_str() {
        Some("bash") => Shell::Bash,
        Some("zsh") => Shell::Zsh,
        Some("fish") => Shell::Fish,
        Some("powershell") => Shell::PowerShell,
        _ => {
            let shell = gotext::quote(shell.as_encoded_bytes());
            let name = tool.name;
            return Err(Failure::general(format!("invalid argument {shell} for \"{name} completion\"")));
        }
    };
    let mut script = Vec::new();
    generate(shell, &mut as_typed(&(tool.command)()), tool.name, &mut script);
    if shell == Shell::Zsh {
        // After the first argument, `*::` would complete no flags.
        script = String::from_utf8_lossy(&script).replace("\n'*::", "\n'*:").into_bytes();
    }
    output::write(&script)
}

/// The command tree as people type it. The parser's tree has hidden commands, and accepts any words in front of a
/// command. zsh would complete these words instead of the command.
fn as_typed(command: &Command) -> Command {
    let arguments = command.get_arguments().filter_map(|arg| match arg.is_positional() {
        true => (!command.has_subcommands() && !arg.is_hide_set()).then(|| positional(command, arg)),
        false => (!arg.is_hide_set() || arg.get_id() == "help").then(|| flag(arg)),
    });
    Command::new(command.get_name().to_owned())
        .about(command.get_about().cloned().unwrap_or_default())
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .args(arguments)
        .subcommands(command.get_subcommands().filter(|command| !command.is_hide_set()).map(as_typed))
}

fn positional(command: &Command, arg: &Arg) -> Arg {
    let words = Arg::new(arg.get_id().clone()).num_args(0..);
    match command.get_name() {
        "completion" => words.value_parser(["bash", "zsh", "fish", "powershell"]),
        _ => words,
    }
}

fn flag(arg: &Arg) -> Arg {
    let flag = Arg::new(arg.get_id().clone())
        .long(
            arg.get_long()
                .map(str::to_owned)
                .map_or(Resettable::Reset, |long| Resettable::Value(long.into())),
        )
        .short(arg.get_short())
        .help(arg.get_help().cloned().unwrap_or_default())
        .global(arg.is_global_set());
    // A boolean flag takes a value only after `=`. So the next word is never its value.
    if arg.is_require_equals_set() {
        return flag.action(ArgAction::SetTrue);
    }
    let flag = flag.action(ArgAction::Append);
    match arg.get_long() {
        Some("write-out") => flag.value_parser(["fields", "json", "protobuf", "simple", "table"]),
        _ => flag,
    }
}
