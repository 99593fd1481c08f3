//! Runs `each` on test programs that pass, fail, hang or only pretend.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

const PASS: &str = "echo '--- PASS: TestA (0.00s)' #";

struct Run {
    passed: bool,
    /// The words of results.tsv, sorted.
    words: String,
    printed: String,
    dir: TempDir,
}

impl Run {
    fn logs(&self) -> Vec<String> {
        let files = fs::read_dir(self.dir.path().join("logs")).unwrap().map(|file| file.unwrap().path());
        let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
        logs.map(|path| fs::read_to_string(path).unwrap()).collect()
    }
}

fn each(exceptions: &str, flags: &[&str], input: &str) -> Run {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("exceptions"), exceptions).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_each"));
    command.args(["--logs=logs", "--exceptions=exceptions", "--verbose"]).args(flags).current_dir(&dir);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // `each` reads nothing if it refuses the exceptions.
    child.stdin.take().unwrap().write_all(input.as_bytes()).ok();
    let output = child.wait_with_output().unwrap();
    let results = fs::read_to_string(dir.path().join("logs/results.tsv")).unwrap_or_default();
    let mut words: Vec<_> = results.lines().filter_map(|line| line.split('\t').next()).collect();
    words.sort_unstable();
    let printed = String::from_utf8(output.stdout).unwrap();
    Run { passed: output.status.success(), words: words.join(" "), printed, dir }
}

fn go(pattern: &str, command: &str) -> Run {
    each("", &["go"], &format!("group\t{pattern}\t{command}\n"))
}

/// Cargo's messages for a test program with the tests `a` and `b`. The script runs either.
fn rust_program(dir: &Path, script: &str) -> String {
    let path = dir.join("program");
    let list = r#"case "$*" in *--ignored) exit ;; --list*) printf 'a: test\nb: test\n'; exit ;; esac"#;
    // A child of another thread could inherit a descriptor of this process, and keep the file busy.
    let write = Command::new("sh")
        .args(["-c", r#"printf '#!/bin/sh\n%s\n%s\n' "$1" "$2" >"$0""#])
        .arg(&path)
        .args([list, script])
        .status();
    assert!(write.unwrap().success());
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    let artifact = serde_json::json!({
        "package_id": "path+file:///crate#0.1.0", "manifest_path": dir.join("Cargo.toml"), "executable": path,
        "profile": {"test": true}, "target": {"kind": ["lib"], "name": "crate"},
    });
    format!("{artifact}\n{{\"success\": true}}\n")
}

#[test]
fn only_a_test_that_says_so_and_exits_with_0_passes() {
    let run = go("^TestA$", PASS);
    assert!(run.passed && run.printed.ends_with("1 passed, 0 failed, 0 skipped\n"), "{}", run.printed);
    assert_eq!(run.logs(), [""; 0]);
    for (pattern, command) in [
        ("^TestA$", "/bin/false"),
        ("^TestA$", "/bin/true"),
        ("^TestA$", "echo '--- PASS: TestA (0.00s)'; exit 1 #"),
        ("^TestA$", "echo '--- PASS: TestA (0.00s)'; echo '--- FAIL: TestA2 (0.00s)' #"),
        ("^TestA$/^no_such_subtest$", PASS),
    ] {
        let run = go(pattern, command);
        assert!(!run.passed && run.words == "FAILED", "{command}: {}", run.printed);
    }
}

#[test]
fn rust_tests_pass_fail_or_skip() {
    let dir = tempfile::tempdir().unwrap();
    let ok = "echo 'test result: ok. 1 passed'";
    for (script, quick, passed, words) in [
        (ok.to_owned(), false, true, "ok ok"),
        (format!("{ok}; [ $2 = a ]"), false, false, "FAILED ok"),
        ("echo 'test result: ok. 0 passed'".to_owned(), false, false, "FAILED FAILED"),
        (format!("[ $2 = a ] || echo 'SKIPPED b: no etcd'; {ok}"), false, true, "ok skipped"),
        (format!("[ $2 = a ] || echo 'SKIPPED b: no etcd'; {ok}"), true, true, "left ok"),
        (format!("echo 'SKIPPED both: no etcd'; {ok}"), true, false, "left left"),
        (format!("[ $2 = a ] || echo 'NOTE etcd failed'; {ok}"), false, true, "note ok ok"),
    ] {
        let flags: &[&str] = if quick { &["--quick", "rust"] } else { &["rust"] };
        let run = each("", flags, &rust_program(dir.path(), &script));
        assert_eq!((run.passed, &*run.words), (passed, words), "{script}");
    }
    let unbuilt = rust_program(dir.path(), ok).replace("\"success\": true", "\"success\": false");
    assert!(!each("", &["rust"], &unbuilt).passed);
}

#[test]
fn a_run_without_a_test_fails() {
    assert!(!each("", &["go"], "").passed);
    let line = format!("group\t^TestA$\t{PASS}\n");
    assert!(each("", &["--only=TestA", "go"], &line).passed);
    assert!(!each("", &["--only=TestA", "--only=TestGone", "go"], &line).passed);
}

#[test]
fn only_a_named_test_has_a_second_try_and_its_first_log_stays() {
    let line =
        format!("group\t^TestA$\t[ -e tried ] || {{ touch tried; echo first try; exit 1; }}; {PASS}\n");
    for (exceptions, passed, words) in [
        ("", false, "FAILED"),
        ("# a reason\nretry group ^Test", false, "FAILED"),
        ("# a reason\nretry group ^TestA$", true, "FLAKY again"),
    ] {
        let run = each(exceptions, &["go"], &line);
        assert_eq!((run.passed, &*run.words), (passed, words), "{exceptions}");
        assert_eq!(run.logs(), ["first try\n"]);
    }
    let twice = each("# a reason\nretry group ^TestA$", &["go"], "group\t^TestA$\t/bin/false\n");
    assert_eq!((twice.passed, &*twice.words, twice.logs().len()), (false, "FAILED again", 2));
    assert!(!each("# a reason\n\nretry group ^TestA$", &["go"], &line).passed, "the reason is missing");
}

#[test]
fn a_test_that_hangs_is_killed_with_its_children() {
    let run = each("", &["--limit=3", "go"], "group\t^TestA$\tflock lock sleep 600 & wait #\n");
    assert!(!run.passed && run.printed.contains("killed after 3 s"), "{}", run.printed);
    let is_free = Command::new("flock").args(["--wait=60", "lock", "true"]).current_dir(&run.dir).status();
    assert!(is_free.unwrap().success());
}

#[test]
fn the_parts_together_run_each_test_once() {
    let lines: String = (0..7).map(|n| format!("group{n}\t^TestA$\t{PASS}\n")).collect();
    let runs = ["--seed=5", "--seed=6", "--seed=7"].map(|seed| each("", &["--parts=3", seed, "go"], &lines));
    for n in 0..7 {
        assert_eq!(runs.iter().filter(|run| run.printed.contains(&format!("group{n} "))).count(), 1);
    }
    assert_eq!(runs.iter().map(|run| run.words.matches("left").count()).sum::<usize>(), 14);
}

#[test]
fn nothing_runs_beside_a_test_that_must_be_alone() {
    let shared = format!("flock --shared lock sleep 0.3; {PASS}");
    let lines = format!(
        "a\t^TestA$\t{shared}\nb\t^TestA$\tsleep 0.1; flock --nonblock lock true && {PASS}\nc\t^TestA$\t{shared}\n"
    );
    assert!(each("# a reason\nalone b ^TestA$", &["go"], &lines).passed);
}
