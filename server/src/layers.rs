//! Tests the rules about dependencies that cargo does not check.

use std::fs;
use std::path::{Path, PathBuf};

/// The state machine must not use these.
const IMPURE: [&str; 6] = ["SystemTime", "Instant", "std::net", "tokio", "async ", "rand::"];
/// This file of the state machine measures durations for metrics. No result depends on them.
const STOPWATCH: &str = "mvcc/compaction.rs";
/// The rules of leadership and of a start must not use these.
const IMPURE_RULES: [&str; 6] = ["::now()", ".elapsed()", "tokio", "async ", "rand::", "tracing"];

fn server() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    entries(dir).flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The path and the code of each source file below `dir` that is not only for tests.
fn sources(dir: &str) -> Vec<(PathBuf, String)> {
    let mut files = files(&server().join(dir));
    files.retain(|file| {
        !file.ends_with("tests.rs") && !file.parent().is_some_and(|dir| dir.ends_with("tests"))
    });
    assert!(files.len() > 1, "{dir} has moved");
    files
        .into_iter()
        .map(|file| (file.clone(), code(&fs::read_to_string(file).expect("a source file"))))
        .collect()
}

/// The text of a file without its comments, and without the module of tests at its end.
fn code(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    Vec::from_iter(text.lines().map(|line| line.split("//").next().unwrap_or_default())).join("\n")
}

/// The folders of the workspace's crates that the crate in `dir` uses outside its tests.
fn dependencies(dir: &Path) -> Vec<String> {
    let workspace = fs::read_to_string(server().join("../Cargo.toml")).expect("a manifest");
    let manifest = fs::read_to_string(dir.join("Cargo.toml")).expect("a manifest");
    let sections = manifest.split("\n[");
    let sections = sections.filter(|it| it.starts_with("dependencies]") || it.contains("'.dependencies]"));
    let names = sections.flat_map(str::lines).filter_map(|line| line.split(['.', ' ']).next());
    let paths = names.filter_map(|name| workspace.split_once(&format!("\n{name} = {{ path = \"")));
    paths.filter_map(|(_, rest)| rest.split('"').next()).map(str::to_owned).collect()
}

/// Cargo refuses only circles.
#[test]
fn the_folders_show_the_order_of_the_crates() {
    for dir in entries(&server().join("support")) {
        for used in dependencies(&dir) {
            assert!(used == "proto" || used.starts_with("server/support/"), "{dir:?} uses {used}");
        }
    }
    for dir in entries(&server().join("storage")) {
        assert!(!dependencies(&dir).iter().any(|used| used.starts_with("server/layers/")), "{dir:?}");
    }
    for tool in ["../etcdctl", "../etcdctl/utl"] {
        let mut layers = dependencies(&server().join(tool));
        layers.retain(|used| used.starts_with("server/layers/"));
        assert!(layers.iter().all(|used| used.ends_with("-config")), "{tool} uses {layers:?}");
    }
    for dir in entries(&server().join("layers")) {
        let all = dependencies(&dir);
        assert!(!all.is_empty(), "{dir:?}");
        for used in all.iter().filter_map(|used| used.strip_prefix("server/layers/")) {
            assert!(Some(used.as_ref()) < dir.file_name(), "{dir:?} uses {used}");
        }
    }
}

#[test]
fn the_state_machine_uses_no_clock_network_or_task() {
    for (path, code) in sources("storage/state/src") {
        let mut found = IMPURE.into_iter().filter(|word| code.contains(word));
        assert_eq!(found.find(|word| *word != "Instant" || !path.ends_with(STOPWATCH)), None, "in {path:?}");
    }
}

#[test]
fn the_rules_of_leadership_use_no_clock_task_or_log() {
    let rules = sources("layers/05-raft/src/election");
    for (path, code) in rules.iter().filter(|(path, _)| path.to_string_lossy().contains("election/engine")) {
        assert_eq!(IMPURE_RULES.into_iter().find(|word| code.contains(word)), None, "in {path:?}");
    }
}

#[test]
fn the_rules_of_a_start_use_no_file_clock_task_or_log() {
    let mut words = IMPURE_RULES.to_vec();
    words.extend(["fs::", "std::net", "DataDir", "durable", ".exists()"]);
    for (path, code) in sources("storage/start/src") {
        assert_eq!(words.iter().find(|word| code.contains(*word)), None, "in {path:?}");
    }
}

/// Regression test: the checks skipped all code after `mod tests;`.
#[test]
fn only_comments_and_tests_are_skipped() {
    let text = "#[cfg(test)]\nmod tests;\nuse tokio; // rand::\n#[cfg(test)]\nmod tests {\n Instant\n}";
    assert_eq!(Vec::from_iter(IMPURE.into_iter().filter(|word| code(text).contains(word))), ["tokio"]);
}
