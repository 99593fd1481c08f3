//! Tests that calls go down: the order of the modules, and what the state machine must not use.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of the server. Each one uses only modules before it.
const LAYERS: &[&str] = &[
    "clock",
    "error",
    "repeats",
    "stages",
    "simulation",
    "shutdown",
    "metrics",
    "threads",
    "profile",
    "config",
    "version",
    "spans",
    "logging",
    "descriptors",
    "tls",
    "listen",
    "http",
    "peer",
    "raft",
    "watch",
    "insight",
    "lessor",
    "quota",
    "audit",
    "auth",
    "node",
    "compactor",
    "corruption",
    "data_check",
    "expiry",
    "archiver",
    "api",
    "ui",
    "gateway",
    "serve",
    "process",
];

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory of sources") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => sources(&path, found),
            false => found.push(path),
        }
    }
}

/// The code of a file without its tests and comments.
fn code(path: &Path) -> String {
    let text = fs::read_to_string(path).expect("a source file");
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
    code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

/// The modules that the code uses by `crate::module`.
fn used(code: &str) -> BTreeSet<&str> {
    code.split("crate::")
        .skip(1)
        .map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default())
        .collect()
}

fn layer(module: &str) -> usize {
    let layer = LAYERS.iter().position(|layer| *layer == module);
    layer.unwrap_or_else(|| panic!("{module} has no place in LAYERS"))
}

#[test]
fn modules_use_only_modules_below_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    let mut upward = Vec::new();
    for file in files {
        let path = file.strip_prefix(&root).expect("below src");
        let name = file.file_stem().and_then(|name| name.to_str()).expect("a name");
        let first = path.iter().next().and_then(|name| name.to_str()).expect("a name");
        let module = first.trim_end_matches(".rs");
        let for_tests = ["tests", "fuzz", "layers"].contains(&name) || name.starts_with("test_");
        if for_tests || path.components().any(|part| part.as_os_str() == "tests") {
            continue;
        }
        if ["lib", "main"].contains(&module) {
            continue;
        }
        let code = code(&file);
        for other in used(&code).into_iter().filter(|other| *other != module) {
            if layer(other) > layer(module) {
                upward.push(format!("{} uses {other}", path.display()));
            }
        }
    }
    assert!(upward.is_empty(), "move the code down, or the module up in LAYERS: {upward:#?}");
}

#[test]
fn the_state_machine_uses_no_clock_network_or_task() {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("state/src"), &mut files);
    for file in files {
        let code = code(&file);
        for word in ["SystemTime", "std::net", "tokio", "async ", "rand::"] {
            assert!(!code.contains(word), "{} uses {word}", file.display());
        }
    }
}
