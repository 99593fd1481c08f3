//! Invalid flags are refused with etcd's messages and exit codes.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use anyhow::Result;
use tests::Program;

use crate::program;

/// The flags, the exit code, and a part of the message.
const REFUSED: &[(&[&str], i32, &str)] = &[
    (&["--no-such-flag"], 2, "flag provided but not defined: -no-such-flag"),
    (&["--heartbeat-interval=often"], 2, "invalid value"),
    (&["extra"], 1, "is not a valid flag"),
    (
        &["--listen-client-urls=http://127.0.0.1:2379"],
        1,
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    ),
    (
        &["--listen-client-urls=ftp://127.0.0.1:2379", "--advertise-client-urls=http://a:1"],
        2,
        "URL scheme must be http, https, unix, or unixs",
    ),
    (
        &["--listen-client-urls=http://127.0.0.1", "--advertise-client-urls=http://a:1"],
        2,
        "URL address does not have the form \"host:port\"",
    ),
    (
        &["--listen-client-urls=http://example.com:2379", "--advertise-client-urls=http://a:1"],
        1,
        "expected IP in URL for binding",
    ),
    (
        &["--heartbeat-interval=500", "--election-timeout=1000"],
        1,
        "should be at least as 5 times as --heartbeat-interval",
    ),
    (&["--election-timeout=60000"], 1, "should be set less than 50000ms"),
    (&["--auto-compaction-mode=sometimes"], 1, "unknown auto-compaction-mode"),
    (
        &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
        1,
        "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
    ),
    (
        &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000001"],
        1,
        "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
    ),
    (&["--feature-gates=NoSuchGate=true"], 2, "unrecognized feature gate: NoSuchGate"),
    (&["--initial-cluster-state=old"], 2, "invalid value"),
    // This check comes after the ports are open, and another member may have the default ones.
    (
        &[
            "--name=other",
            "--initial-cluster=m=http://127.0.0.1:1",
            "--listen-peer-urls=http://127.0.0.1:0",
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://a:1",
        ],
        1,
        "couldn't find local name",
    ),
];

fn run(program: &Program, args: &[&str]) -> Result<(Output, String)> {
    let dir = tempfile::tempdir()?;
    let output = Command::new("timeout")
        .args(["20", &program.path().display().to_string()])
        .args(args)
        .env_clear()
        .current_dir(dir.path())
        .output()?;
    let text =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    // In the log, quotes are escaped.
    Ok((output, text.replace("\\\"", "\"")))
}

#[test]
fn wrong_flags_are_refused_as_etcd_refuses_them() -> Result<()> {
    let mut wrong = Vec::new();
    for (args, code, says) in REFUSED {
        let (output, text) = run(&program(), args)?;
        if output.status.code() != Some(*code) || !text.contains(says) {
            let text: String = text.chars().take(600).collect();
            wrong.push(format!("{args:?}: {} instead of {code} with {says:?}: {text}", output.status));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[test]
fn a_variable_beside_its_flag_is_fatal() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let output = Command::new("timeout")
        .args(["20", &program().path().display().to_string(), "--name=a"])
        .env_clear()
        .env("ETCD_NAME", "b")
        .current_dir(dir.path())
        .output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("conflicting environment variable"), "{text}");
    Ok(())
}

#[test]
fn version_and_help_are_etcds() -> Result<()> {
    let (output, text) = run(&program(), &["--version"])?;
    assert!(output.status.success());
    assert!(text.lines().next().is_some_and(|line| line.starts_with("etcd Version: 3.7.")), "{text}");
    let (output, text) = run(&program(), &["--help"])?;
    assert!(output.status.success());
    for flag in [
        "--data-dir",
        "--listen-client-urls",
        "--initial-cluster",
        "--client-cert-auth",
        "--quota-backend-bytes",
    ] {
        assert!(text.contains(flag), "{flag}");
    }
    Ok(())
}

#[test]
fn the_page_of_flags_begins_with_those_that_etcd_lacks() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        tests::skipped("our own flags", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let flags = |text: &str, before: &str| -> BTreeSet<String> {
        let rests = text.lines().filter_map(|line| line.strip_prefix(before)?.split([' ', '`']).next());
        rests.map(str::to_owned).collect()
    };
    let ours = run(&program(), &["--help"])?.1;
    let theirs = run(&etcd, &["--help"])?.1;
    let mut own = &flags(&ours, "  --") - &flags(&theirs, "  --");
    // etcd's help has these two only in its usage.
    own.retain(|flag| flag != "config-file" && flag != "version");
    let first_section =
        include_str!("../../server/docs/reference/flags.md").split("\n## ").nth(1).unwrap_or_default();
    assert_eq!(flags(first_section, "| `--"), own);
    Ok(())
}

/// Mutants are deliberate bugs, which the tests in `jepsen` must find. A released server must not contain them.
#[test]
fn the_server_contains_no_mutants() -> Result<()> {
    let (_, text) = run(&program(), &["--version"])?;
    assert!(!text.contains("Mutants"), "{text}");
    let bytes = std::fs::read(program().path())?;
    assert!(!bytes.split(|byte| *byte == b'Q').any(|part| part.starts_with(b"UORATE_MUTANT")));
    Ok(())
}

/// The file as the editors of Windows and templates save it. Its last setting is invalid, so the error shows that the
/// whole file was read.
#[test]
fn the_file_may_have_any_encoding_that_etcd_reads() -> Result<()> {
    let text = "name: größe\r\nauto-compaction-mode: sometimes\r\n";
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let files = [
        marked.clone().into_bytes(),
        format!("\u{feff}---\r\n{text}---\r\n").into_bytes(),
        format!("{text}---\nauto-compaction-mode: never\n").into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    let file = tempfile::NamedTempFile::new()?;
    for program in [Some(program()), Program::etcd_or_skip()].iter().flatten() {
        for content in &files {
            std::fs::write(&file, content)?;
            let (_, said) = run(program, &["--config-file", &file.path().to_string_lossy()])?;
            assert!(said.contains("unknown auto-compaction-mode \"sometimes\""), "{content:x?}: {said}");
        }
    }
    Ok(())
}
