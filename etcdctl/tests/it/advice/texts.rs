//! All guides and messages, read as text. This also covers commands that need a real host or Kubernetes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tests::Program;

use crate::advice::guide::{anchor, root};

/// The flags whose variables the guides export. A flag together with its variable is an error.
const EXPORTED: [&str; 5] = ["--endpoints", "--cacert", "--cert", "--key", "--user"];

/// The guides, and the source files without their comments and tests.
fn texts() -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for folder in ["server", "etcdctl"] {
        collect(&root().join(folder), &mut files);
    }
    let read = |path: PathBuf| {
        let mut text = fs::read_to_string(&path).expect("text");
        if path.extension().is_some_and(|extension| extension == "rs") {
            let code = text.lines().take_while(|line| *line != "mod tests {");
            text = code.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
        }
        (path, text.replace("\\\n", " "))
    };
    files.into_iter().map(read).collect()
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy();
        let is_guide =
            (folder.ends_with("docs") || folder.ends_with("docs/reference")) && name.ends_with(".md");
        if path.is_dir() && !["tests", "testdata", "target", "fuzz", "mutants"].contains(&&*name) {
            collect(&path, files);
        } else if is_guide || name == "alerts.yml" || name.ends_with(".rs") && name != "tests.rs" {
            files.push(path);
        }
    }
}

/// The commands of our tools in a text, as words: those between backticks, and those in the blocks of a guide.
fn commands<'a>(path: &Path, text: &'a str) -> Vec<Vec<&'a str>> {
    let is_guide = path.extension().is_some_and(|extension| extension == "md");
    let mut found = Vec::new();
    for line in text.lines() {
        for (at, _) in line.match_indices("etcdctl ").chain(line.match_indices("etcdutl ")) {
            let is_in_block = is_guide && line.starts_with("    ") && !line[..at].contains('#');
            let is_printed =
                path.components().any(|part| part.as_os_str() == "diagnosis") && line[..at].ends_with('"');
            if is_in_block || is_printed || line[..at].ends_with('`') {
                let command =
                    line[at..].split(['`', '|', ';', '&', '#', ')', '"']).next().unwrap_or_default();
                found.push(command.split_whitespace().collect());
            }
        }
    }
    found
}

#[test]
fn all_commands_and_flags_exist_and_collide_with_no_variable() {
    let mut helps: BTreeMap<Vec<String>, String> = BTreeMap::new();
    let mut help = |words: &[&str]| {
        let ask = || {
            let tool = if words[0] == "etcdctl" { Program::etcdctl() } else { Program::etcdutl() };
            let output =
                Command::new(tool).args(&words[1..]).arg("--help").env_clear().output().expect("it runs");
            String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
        };
        helps.entry(words.iter().map(|word| (*word).to_owned()).collect()).or_insert_with(ask).clone()
    };
    let mut wrong = Vec::new();
    let mut checked = 0;
    for (path, text) in texts() {
        for words in commands(&path, &text) {
            // Each word after a group of commands must be one of its commands.
            let mut depth = 1;
            let mut text = help(&words[..1]);
            // The flags of a group also belong to its commands.
            let mut helps = String::new();
            while text.contains(" [command]")
                && let Some(word) = words.get(depth).filter(|word| word.starts_with(char::is_lowercase))
            {
                if !text.contains(&format!("\n  {word} ")) {
                    wrong.push(format!("{}: {words:?}: no command {word}", path.display()));
                }
                depth += 1;
                text = help(&words[..depth]);
                helps += &text;
            }
            let flags = words.iter().filter(|word| word.starts_with("--") && word.len() > 2);
            for flag in flags.map(|word| word.split('=').next().unwrap_or_default()) {
                if !(helps.contains(flag) || flag == "--write-out") || EXPORTED.contains(&flag) {
                    wrong.push(format!("{}: {words:?}: {flag}", path.display()));
                }
            }
            checked += 1;
        }
    }
    assert!(wrong.is_empty() && checked > 100, "{checked} commands: {wrong:#?}");
}

#[test]
fn no_text_advises_to_remove_a_directory() {
    let mut wrong = Vec::new();
    for (path, text) in texts() {
        let words = text.to_lowercase().split_whitespace().collect::<Vec<_>>().join(" ");
        let mut phrases =
            vec!["rm -".to_owned(), "must be removed;".to_owned(), "remove or rename".to_owned()];
        for verb in ["remove", "delete", "empty", "wipe"] {
            for object in ["its directory", "the directory", "this directory", "its data", "the data dir"] {
                phrases.push(format!("{verb} {object}"));
            }
        }
        let is_there = |phrase: &String| {
            [' ', '`', '"'].iter().any(|before| words.contains(&format!("{before}{phrase}")))
        };
        wrong.extend(
            phrases.into_iter().filter(is_there).map(|phrase| format!("{}: {phrase}", path.display())),
        );
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The package has `server/docs` under `/usr/share/quorate`. A link must name a chapter, because a guide has many.
#[test]
fn each_guide_that_a_message_names_has_its_chapter() {
    for (path, text) in
        texts().into_iter().filter(|(path, _)| path.extension().is_some_and(|end| end == "rs"))
    {
        for (at, _) in text.match_indices("server/docs/") {
            let link = text[at..].split(['"', ' ', '`', ';']).next().unwrap_or_default();
            let (file, chapter) = link.split_once('#').unwrap_or((link, ""));
            let guide = fs::read_to_string(root().join(file)).unwrap_or_else(|_| panic!("{path:?}: {link}"));
            let mut headings = guide.lines().filter(|line| line.starts_with('#'));
            assert!(headings.any(|line| anchor(line) == chapter), "{path:?}: {link}");
        }
    }
}
