//! Parses command lines like cobra and pflag, the Go libraries of etcd's tools.
//!
//! The parser is clap, with these differences that scripts depend on: boolean flags take `=false`, the last value of a
//! repeated flag wins, a command may be shortened to a unique prefix, values may begin with a dash, and a command group
//! without a command prints its help and succeeds.

use std::ffi::{OsStr, OsString};

use clap::builder::ArgAction;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command, Parser};

use crate::failure::{Failure, exit};
use crate::{Tool, help, output};

/// Parses a command line. Returns the matches, and the words in the order in which they were parsed: commands before
/// flags.
///
/// On an error, prints the reason and the usage of the given command to stderr.
pub fn read(tool: &Tool, args: Vec<OsString>) -> Result<(ArgMatches, Vec<OsString>), Failure> {
    let root = (tool.command)();
    let args = commands_first(&root, args);
    match root.try_get_matches_from(&args) {
        Ok(matches) => Ok((matches, args)),
        Err(error) => Err(print_parse_error(tool, &error, &args)),
    }
}

/// Prints an error about a command line that clap accepts, and the usage, to stderr.
pub fn usage_error(tool: &Tool, path: &[&str], message: &str) -> Failure {
    let path: Vec<String> = path.iter().map(ToString::to_string).collect();
    output::eprint_line(format_args!("Error: {message}\n{}", help::usage(tool, &path)));
    Failure::silent(exit::ERROR)
}

/// The error for an unknown command, with similar commands as suggestions.
pub fn unknown_command(tool: &Tool, word: &OsStr) -> Failure {
    let text = gotext::quote(word.as_encoded_bytes());
    let name = tool.name;
    let mut message = format!("unknown command {text} for \"{name}\"");
    let like = similar_commands(&(tool.command)(), &word.to_string_lossy().to_lowercase());
    if !like.is_empty() {
        message += &format!("\n\nDid you mean this?\n\t{}\n", like.join("\n\t"));
    }
    Failure::general(format!("{message}\nRun '{name} --help' for usage."))
}

/// The commands that begin with `word`, or differ from it by at most two letters.
fn similar_commands(root: &Command, word: &str) -> Vec<String> {
    let shown = root.get_subcommands().filter(|command| !command.is_hide_set());
    let names = shown.map(|command| command.get_name().to_owned());
    names.filter(|name| name.starts_with(word) || edit_distance(word, name) <= 2).collect()
}

/// The Levenshtein distance: the number of letters to insert, delete or replace.
fn edit_distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (line, letter) in from.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], line + 1);
        for (column, other) in to.iter().enumerate() {
            let replaced = diagonal + usize::from(letter != *other);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[to.len()]
}

/// Moves the commands before the flags, because cobra also accepts the flags of a command before its name.
///
/// Like cobra, it assumes that an unknown flag has a value: `--rev 3 get a` runs `get`, but `--prefix get a` has no
/// command.
pub fn commands_first(root: &Command, args: Vec<OsString>) -> Vec<OsString> {
    let globals: Vec<_> = root.get_arguments().collect();
    let mut words = args.into_iter();
    let mut line: Vec<OsString> = words.by_ref().take(1).collect();
    let mut rest: Vec<OsString> = words.collect();
    let mut here = root;
    while let Some(at) = first_command_word(&rest, &globals, here) {
        let Some(next) = subcommand(here, &rest[at]) else { break };
        line.push(rest.remove(at));
        here = next;
    }
    line.append(&mut rest);
    line
}

/// The position of the first word that is neither a flag nor the value of a flag.
fn first_command_word(words: &[OsString], globals: &[&Arg], here: &Command) -> Option<usize> {
    let takes_no_value = |is_it: &dyn Fn(&Arg) -> bool| {
        let mut flags = globals.iter().copied().chain(here.get_arguments());
        flags.any(|flag| {
            is_it(flag) && !flag.is_positional() && flag.get_num_args().is_some_and(|n| n.min_values() == 0)
        })
    };
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let word = word.to_string_lossy();
        if word == "--" {
            return None;
        }
        let takes_next = match (word.strip_prefix("--"), word.strip_prefix('-')) {
            (Some(name), _) => !name.contains('=') && !takes_no_value(&|flag| flag.get_long() == Some(name)),
            (None, Some(letter)) => {
                letter.chars().count() == 1
                    && !takes_no_value(&|flag| flag.get_short() == letter.chars().next())
            }
            (None, None) if word.is_empty() => false,
            (None, None) => return Some(at),
        };
        at += if takes_next { 2 } else { 1 };
    }
    None
}

/// The command with this name, or the only command that begins with it.
pub(crate) fn subcommand<'a>(here: &'a Command, word: &OsStr) -> Option<&'a Command> {
    let word = word.to_str()?;
    here.find_subcommand(word).or_else(|| {
        let mut like = here.get_subcommands().filter(|command| command.get_name().starts_with(word));
        like.next().filter(|_| like.next().is_none())
    })
}

/// Parses a command line inside the input: a request of a transaction, or a line of `watch -i`.
pub fn parse_inner<T: Parser>(args: &[OsString]) -> Result<T, Failure> {
    let matches = like_pflag(T::command()).try_get_matches_from(args);
    let matches = matches.map_err(|error| Failure::args(explain(&error, args)))?;
    T::from_arg_matches(&matches).map_err(Failure::args)
}

/// Makes all flags of a command tree parse their values like pflag.
pub fn like_pflag(command: Command) -> Command {
    command
        .mut_args(|arg| {
            let boolean = matches!(arg.get_action(), ArgAction::SetTrue);
            let optional = arg.get_value_names().is_some_and(|names| names.iter().any(|name| name == "bool"));
            if arg.is_positional() {
                return arg;
            }
            if !boolean && !optional {
                return arg.allow_hyphen_values(true);
            }
            let arg = arg
                .action(ArgAction::Set)
                .value_parser(gotext::parse_bool)
                .value_name("bool")
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true");
            if boolean { arg.default_value("false") } else { arg }
        })
        .mut_subcommands(like_pflag)
}

/// The given commands, the outermost first.
pub fn path_of(matches: &ArgMatches) -> Vec<String> {
    let mut path = Vec::new();
    let mut matches = matches;
    while let Some((name, inner)) = matches.subcommand() {
        path.push(name.to_owned());
        matches = inner;
    }
    path
}

/// Prints the error and the usage to stderr.
fn print_parse_error(tool: &Tool, error: &clap::Error, args: &[OsString]) -> Failure {
    let usage = help::usage(tool, &command_path(&(tool.command)(), args));
    output::eprint_line(format_args!("Error: {}\n{usage}", explain(error, args)));
    Failure::silent(exit::ERROR)
}

/// The commands on a command line that clap could not parse.
fn command_path(root: &Command, args: &[OsString]) -> Vec<String> {
    let mut here = root;
    let mut path = Vec::new();
    for word in args.iter().skip(1).take_while(|word| *word != "--") {
        if let Some(next) = word.to_str().and_then(|word| here.find_subcommand(word)) {
            path.push(next.get_name().to_owned());
            here = next;
        }
    }
    path
}

/// The text of a clap error, with cobra's wording.
pub fn explain(error: &clap::Error, args: &[OsString]) -> String {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.join(" "),
        _ => String::new(),
    };
    let flag = text(ContextKind::InvalidArg);
    let value = text(ContextKind::InvalidValue);
    let name = flag.split([' ', '=', '[']).next().unwrap_or_default().to_owned();
    match error.kind() {
        ErrorKind::UnknownArgument if name.starts_with("--") => format!("unknown flag: {name}"),
        ErrorKind::UnknownArgument => {
            let letter = name.chars().nth(1).unwrap_or('-');
            format!(
                "unknown shorthand flag: '{letter}' in {}",
                short_flags_with(args, letter).unwrap_or(&name)
            )
        }
        ErrorKind::ValueValidation => {
            let reason = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
            format!("invalid argument {} for \"{name}\" flag: {reason}", gotext::quote(value.as_bytes()))
        }
        ErrorKind::InvalidValue | ErrorKind::WrongNumberOfValues | ErrorKind::TooFewValues => {
            // Only the last word can be a flag without its value.
            match args.last().and_then(|word| word.to_str()).and_then(|word| word.strip_prefix('-')) {
                Some(short) if !short.starts_with('-') && !short.is_empty() => {
                    let letter = short.chars().next_back().unwrap_or('-');
                    format!("flag needs an argument: '{letter}' in -{short}")
                }
                _ => format!("flag needs an argument: {name}"),
            }
        }
        _ => error.to_string().trim_start_matches("error: ").trim_end().to_owned(),
    }
}

/// The first word of short flags, such as `-xw`, that contains this letter.
fn short_flags_with(args: &[OsString], letter: char) -> Option<&str> {
    let words = args.iter().filter_map(|word| OsStr::to_str(word));
    words.filter(|word| word.starts_with('-') && !word.starts_with("--")).find(|word| word.contains(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_similar_commands() {
        let root =
            Command::new("tool").subcommands(["get", "put", "del", "endpoint", "elect"].map(Command::new));
        assert_eq!(similar_commands(&root, "e"), ["get", "del", "endpoint", "elect"]);
        assert_eq!(similar_commands(&root, "pot"), ["get", "put"]);
        assert!(similar_commands(&root, "bogus").is_empty());
        for (from, to, count) in [("", "abc", 3), ("kitten", "sitting", 3), ("abc", "abc", 0), ("abc", "", 3)]
        {
            assert_eq!(edit_distance(from, to), count, "{from} {to}");
        }
    }
}
