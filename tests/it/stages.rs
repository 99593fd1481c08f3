//! `tests/run` cannot be fooled: it judges each stage strictly, and leaves no test to nobody.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Runs a script in the top folder. Returns its success and its output.
fn bash(script: &str, logs: &Path) -> (bool, String) {
    let mut command = Command::new("bash");
    command.args(["-uc", script]).current_dir(root()).env("all_logs", logs).env_remove("MUST_RUN_ALL");
    let output = command.output().expect("bash runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

fn lines_of(script: &str) -> Vec<String> {
    let (succeeded, output) = bash(script, &root());
    assert!(succeeded && !output.is_empty(), "{script}");
    output.lines().map(str::to_owned).collect()
}

#[test]
fn a_stage_passes_only_if_a_test_passed_and_none_failed() {
    for (words, code, must_run_all, passes) in [
        ("ok", 0, 1, true),
        ("again FLAKY left note", 0, 1, true),
        ("ok skipped", 0, 0, true),
        ("skipped", 77, 0, true),
        ("", 0, 0, false),
        ("left", 0, 0, false),
        ("skipped", 0, 0, false),
        ("ok FAILED", 0, 0, false),
        ("FAILED skipped", 77, 0, false),
        ("ok", 1, 0, false),
        ("ok", 77, 0, false),
        ("ok", 124, 0, false),
        ("ok skipped", 0, 1, false),
        ("skipped", 77, 1, false),
    ] {
        let logs = tempfile::tempdir().unwrap();
        let results: String =
            words.split_whitespace().map(|word| format!("{word}\t0\t{word} test\twhy\n")).collect();
        fs::create_dir(logs.path().join("lint")).unwrap();
        fs::write(logs.path().join("lint/results.tsv"), results).unwrap();
        let script = format!(
            "MUST_RUN_ALL={must_run_all}; . tests/stages/lib/summary.sh; judge lint {code}; summarize named"
        );
        let (succeeded, output) = bash(&script, logs.path());
        assert_eq!(succeeded, passes, "{words}, exit status {code}:\n{output}");
    }
}

#[test]
fn a_check_fails_at_its_first_error() {
    let logs = tempfile::tempdir().unwrap();
    let script =
        "logs=$all_logs; . tests/stages/lib/results.sh; two() { false; true; }; check a two; check b true";
    assert!(bash(script, logs.path()).0);
    let results = fs::read_to_string(logs.path().join("results.tsv")).unwrap();
    assert_eq!(
        results.lines().filter_map(|line| line.split('\t').next()).collect::<Vec<_>>(),
        ["FAILED", "ok"]
    );
}

/// Three tests with `#[ignore]` ran in no script.
#[test]
fn a_stage_runs_each_ignored_test() {
    let ignored = lines_of(r"git grep -h -A2 '^#\[ignore' -- '*.rs' | grep -oP 'fn \K\w+'");
    let chosen = lines_of(r"grep -h -e --ignored tests/stages/*.sh | grep -oP -e '--only \K\w+'");
    // These write test data.
    let writers = ["write_stored_data", "write_format_3", "write_format_5"];
    for name in ignored.iter().filter(|name| !writers.contains(&name.as_str())) {
        assert!(chosen.iter().any(|part| name.contains(part)), "no stage runs {name}");
    }
}

#[test]
fn the_parts_of_all_have_each_stage() {
    let planned = lines_of(r"grep -F '[all:' tests/run | grep -oP '=.\K.*' | grep -oE '[a-z-]+'");
    // `cargo` has the tests of `quick` and `compare`. Every run begins with `build`.
    let implied = ["build", "compare", "quick", "yardsticks"];
    for stage in lines_of("basename --suffix=.sh tests/stages/*.sh") {
        assert!(planned.contains(&stage) || implied.contains(&&*stage), "no part of `all` has {stage}");
    }
}

#[test]
fn each_exception_names_a_test_that_exists() {
    for line in lines_of("grep -E '^[a-z]' tests/exceptions.txt") {
        let name = line.rsplit([' ', ':']).next().expect("a line has a word");
        let function = name.trim_matches(['^', '$']);
        let mut search = Command::new("git");
        search.args([
            "grep",
            "--quiet",
            "-F",
            "-e",
            &format!("fn {function}("),
            "-e",
            &format!("func {function}("),
        ]);
        let is_ours = search.current_dir(root()).status().expect("git runs").success();
        let is_listed =
            || lines_of("cat tests/etcd-suite*.txt").iter().any(|it| it.ends_with(&format!(" {name}")));
        assert!(is_ours || is_listed(), "no such test: {line}");
    }
}
