//! Turns the choices of a refused restore into commands. Each one is the running command with another state.

use archive::restore::Target;
use archive::{Choice, Error, Refusal, time};
use gotext::shell_word;
use objects::Store;

/// The flags that select a state. Each takes a value.
const SELECTING: [&str; 5] = ["--branch", "--to-entry", "--to-revision", "--to-time", "--rev"];

/// The reason of a refusal, and a command for each choice.
pub(crate) fn explain(refusal: &Refusal) -> String {
    let mut commands = Vec::new();
    for choice in &refusal.choices {
        let flags = [branch_flag(choice), target_flag(choice.target)];
        commands.push((&choice.meaning[..], with_flags(without_selection(own_words()), &flags)));
    }
    if matches!(refusal.error, Error::OtherHash { .. } | Error::Rows { .. }) {
        let meaning = "this data all the same; prefer `etcdctl snapshot save` if a member still runs";
        commands.push((meaning, with_flags(own_words(), &["--skip-hash-check".to_owned()])));
    }
    format!("{refusal}{}", list(&commands))
}

/// The choices after a failed `snapshot verify`: it can check another branch, but only an export takes another state.
pub(crate) fn for_verify(refusal: &Refusal, store: &Store) -> String {
    let mut commands = Vec::new();
    for choice in &refusal.choices {
        let command = match choice.target {
            Target::Newest => with_flags(without_selection(own_words()), &[branch_flag(choice)]),
            target => with_flags(export_words(store), &[branch_flag(choice), target_flag(target)]),
        };
        commands.push((&choice.meaning[..], command));
    }
    list(&commands)
}

fn list(commands: &[(&str, String)]) -> String {
    commands.iter().map(|(meaning, command)| format!("\n\nFor {meaning}:\n    {command}")).collect()
}

fn branch_flag(choice: &Choice) -> String {
    format!("--branch={}", choice.branch)
}

fn target_flag(target: Target) -> String {
    match target {
        Target::Newest => "--to-time=now".to_owned(),
        Target::Time(at) => format!("--to-time={}", time::show(at)),
        Target::Revision(revision) => format!("--to-revision={revision}"),
        Target::Entry(index) => format!("--to-entry={index}"),
    }
}

/// The words of the running command, quoted for a shell.
fn own_words() -> Vec<String> {
    std::env::args_os().map(|word| shell_word(word.as_encoded_bytes())).collect()
}

fn export_words(store: &Store) -> Vec<String> {
    let key_file = store.keys().map(|keys| format!("--archive-key-file={}", keys.file().display()));
    let words = ["etcdutl", "snapshot", "export", store.url(), "restore.db"];
    words.into_iter().chain(key_file.as_deref()).map(shell_word).collect()
}

fn without_selection(words: Vec<String>) -> Vec<String> {
    // Without another flag, `get --rev` selects the state.
    let has_target = words.iter().any(|word| word.trim_start_matches('\'').starts_with("--to-"));
    let selecting = &SELECTING[..SELECTING.len() - usize::from(has_target)];
    let mut kept = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        match word.trim_start_matches('\'').split_once('=') {
            _ if word == "--" => kept.extend([word].into_iter().chain(words.by_ref())),
            Some((flag, _)) if selecting.contains(&flag) => {}
            None if selecting.contains(&&word[..]) => drop(words.next()),
            _ => kept.push(word),
        }
    }
    kept
}

/// Adds flags at the end of the words, or before `--`.
fn with_flags(mut words: Vec<String>, flags: &[String]) -> String {
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    words.splice(end..end, flags.iter().cloned());
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_choice_replaces_the_selecting_flags() {
        for (typed, expected) in [
            ("export a --to-time=now b", "export a b --branch=x"),
            ("export --to-time -10m --branch y a b", "export a b --branch=x"),
            ("get a '--to-time=2026-12-20T23:50:00+01:00' --rev=3", "get a --rev=3 --branch=x"),
            ("get a --rev 3", "get a --branch=x"),
            ("get a --to-revision=3 -- --to-time=key", "get a --branch=x -- --to-time=key"),
        ] {
            let words = without_selection(typed.split(' ').map(str::to_owned).collect());
            assert_eq!(with_flags(words, &["--branch=x".to_owned()]), expected);
        }
    }
}
