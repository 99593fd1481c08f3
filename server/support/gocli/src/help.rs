//! Help texts in cobra's layout: usage, commands in groups, flags.

use clap::{Arg, ArgAction, Command};

use crate::failure::Failure;
use crate::{Tool, args, output};

/// Prints the help of the command at `path`.
pub fn show(tool: &Tool, path: &[String]) -> Result<(), Failure> {
    output::print_line(text(tool, path))
}

/// `help PATH`: prints the help of a command. If the first word is no command, prints the usage to stderr.
pub fn topic(tool: &Tool, path: &[String]) -> Result<(), Failure> {
    let unknown =
        path.first().is_some_and(|name| args::subcommand(&(tool.command)(), name.as_ref()).is_none());
    if !unknown {
        return show(tool, path);
    }
    output::eprint_line(format_args!("Unknown help topic [`{}`]\n{}", path.join("` `"), usage(tool, &[])));
    Ok(())
}

/// The help of the command at `path`. If the path leads nowhere, the help of the last command on it that exists.
pub fn text(tool: &Tool, path: &[String]) -> String {
    let root = (tool.command)();
    let (command, known) = find(&root, path);
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let hint = tool.options_hint.filter(|hint| !hint.is_empty());
    let hint = hint.map(|hint| format!("\n{hint}")).unwrap_or_default();
    format!("{about}\n\n{}{hint}", describe(tool, command, &known))
}

/// The usage, which follows an error about the command line.
pub fn usage(tool: &Tool, path: &[String]) -> String {
    let root = (tool.command)();
    let (command, known) = find(&root, path);
    describe(tool, command, &known)
}

/// The global flags.
pub fn options(tool: &Tool) -> String {
    let root = (tool.command)();
    flags(root.get_arguments().filter(|arg| arg.get_id() != "help"), None)
}

/// The last command on the path that exists, and the path to it.
fn find<'a>(root: &'a Command, path: &[String]) -> (&'a Command, Vec<String>) {
    let mut command = root;
    let mut known = Vec::new();
    while let Some(next) = path.get(known.len()).and_then(|name| args::subcommand(command, name.as_ref())) {
        command = next;
        known.push(next.get_name().to_owned());
    }
    (command, known)
}

fn describe(tool: &Tool, command: &Command, path: &[String]) -> String {
    let name = [tool.name.to_owned()].iter().chain(path).cloned().collect::<Vec<_>>().join(" ");
    let mut sections = Vec::new();
    if command.has_subcommands() {
        sections.push(format!("Usage:\n  {name} [command]"));
        if path.is_empty() && !tool.groups.is_empty() {
            for (title, names) in tool.groups {
                let commands = names.iter().filter_map(|name| command.find_subcommand(name));
                sections.push(format!("{title}\n{}", list(commands)));
            }
        } else {
            sections.push(format!("Available Commands:\n{}", list(command.get_subcommands())));
        }
    } else {
        sections.push(format!("Usage:\n  {}", synopsis(command, &name)));
    }
    // If no separate command lists the global flags, the top-level help shows them as its own.
    let shows_globals = tool.options_hint.is_none();
    if !path.is_empty() || shows_globals {
        // The parent's flags are not among these: clap copies them only when it builds the tree.
        let shown = |arg: &&Arg| !arg.is_positional();
        let own = command.get_arguments().filter(shown).filter(|arg| !arg.is_hide_set());
        let last = path.last().map_or(tool.name, String::as_str);
        sections.push(format!("Flags:\n{}", flags(own, Some(last))));
    }
    if !path.is_empty() && shows_globals {
        sections.push(format!("Global Flags:\n{}", options(tool)));
    }
    if command.has_subcommands() {
        sections.push(format!("Use \"{name} [command] --help\" for more information about a command."));
    }
    sections.join("\n\n")
}

/// One line with the arguments of a command. `name` is the tool with the path of the command.
pub(crate) fn synopsis(command: &Command, name: &str) -> String {
    let arguments = command.get_arguments().filter(|arg| arg.is_positional() && !arg.is_hide_set());
    let words: Vec<String> = arguments.map(positional).collect();
    let words = if words.is_empty() { String::new() } else { format!(" {}", words.join(" ")) };
    format!("{name}{words} [flags]")
}

fn positional(arg: &Arg) -> String {
    let names: Vec<String> =
        arg.get_value_names().unwrap_or_default().iter().map(ToString::to_string).collect();
    names.join(" ")
}

fn list<'a>(commands: impl Iterator<Item = &'a Command>) -> String {
    let lines = commands.filter(|command| !command.is_hide_set()).map(|command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        format!("  {:<11} {about}", command.get_name())
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn flags<'a>(args: impl Iterator<Item = &'a Arg>, help_for: Option<&str>) -> String {
    let mut rows: Vec<(String, String, String)> = args.filter_map(row).collect();
    if let Some(command) = help_for {
        rows.push(("help".into(), "  -h, --help".into(), format!("help for {command}")));
    }
    rows.sort();
    let width = rows.iter().map(|(_, left, _)| left.len()).max().unwrap_or(0);
    let lines: Vec<String> =
        rows.iter().map(|(_, left, right)| format!("{left:<width$}   {right}")).collect();
    lines.join("\n")
}

/// The columns of a flag: the name as the sort key, the flag with its type, and the explanation.
fn row(arg: &Arg) -> Option<(String, String, String)> {
    let name = arg.get_long()?;
    let short = arg.get_short().map_or_else(|| "    ".to_owned(), |short| format!("-{short}, "));
    let kind = arg.get_value_names().and_then(|names| names.first()).map(ToString::to_string);
    let kind = match kind.as_deref() {
        Some("bool") | None => String::new(),
        Some(kind) if matches!(arg.get_action(), ArgAction::Set | ArgAction::Append) => format!(" {kind}"),
        Some(_) => String::new(),
    };
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    Some((name.to_owned(), format!("  {short}--{name}{kind}"), help))
}
