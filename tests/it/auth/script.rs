//! Scripts in `testdata/`: each request is followed by its answer, indented. Both servers must give this answer.
//!
//! ```text
//! # A comment.
//! alice: put a/1 one
//!     put, revision 2
//! ```
//!
//! With `WRITE_ANSWERS=1`, a test writes etcd's answers into its script instead of comparing them. Then read the diff.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Program, skipped};

use super::session;
use crate::program;

/// How many differences a failure prints.
const SHOWN: usize = 40;

/// A line of a script with its answer. Comments and empty lines have no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The line.
    pub line: String,
    /// The lines of the answer, without their indent.
    pub answer: Vec<String>,
}

/// Runs the requests of a script on both servers, and compares the answers with those in the script.
pub async fn run(name: &str) -> Result<()> {
    compare(&format!("auth/{name}"), async |program, script: &[Record]| {
        let mut session = session::start(program).await?;
        let mut played = Vec::new();
        for Record { line, .. } in script {
            let is_request = !line.is_empty() && !line.starts_with('#');
            let answer = match is_request {
                true => vec![session.run(line).await.unwrap_or_else(|error| format!("FAILED: {error:#}"))],
                false => Vec::new(),
            };
            played.push(Record { line: line.clone(), answer });
        }
        Ok(played)
    })
    .await
}

/// Lets both servers play a script at the same time, and compares the records with those in `testdata/NAME.txt`.
pub async fn compare(
    name: &str,
    play: impl AsyncFn(Program, &[Record]) -> Result<Vec<Record>>,
) -> Result<()> {
    let (path, expected) = read(name)?;
    let etcd = async {
        let Some(etcd) = Program::etcd() else {
            skipped(name, "REAL_ETCD_BIN is not set: our server is compared only with the written answers");
            return Ok(None);
        };
        play(etcd, &expected).await.map(Some)
    };
    if std::env::var_os("WRITE_ANSWERS").is_some() {
        let played = etcd.await?.context("WRITE_ANSWERS needs REAL_ETCD_BIN")?;
        let failed = played.iter().find(|record| record.answer.iter().any(|line| line.starts_with("FAILED")));
        std::fs::write(&path, render(&played))?;
        ensure!(failed.is_none(), "{failed:?}");
        return Ok(());
    }
    let (ours, etcd) = tokio::join!(play(program(), &expected), etcd);
    let mut all = differences("our server", &expected, &ours.context("our server")?);
    if let Some(etcd) = etcd.context("etcd")? {
        all.extend(differences("etcd", &expected, &etcd));
    }
    report(&path, all)
}

/// Compares records of our server with those in a file. For requests that etcd does not know.
pub fn compare_ours(name: &str, played: &[Record]) -> Result<()> {
    let (path, expected) = read(name)?;
    report(&path, differences("our server", &expected, played))
}

/// The path and the records of a script.
fn read(name: &str) -> Result<(PathBuf, Vec<Record>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("it/testdata/{name}.txt"));
    let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    Ok((path, parse(&text)))
}

/// Fails if there are differences, and prints the first ones.
fn report(path: &Path, mut differences: Vec<String>) -> Result<()> {
    let count = differences.len();
    differences.truncate(SHOWN);
    ensure!(count == 0, "{count} differences from {}:\n{}", path.display(), differences.join("\n"));
    Ok(())
}

fn parse(text: &str) -> Vec<Record> {
    let mut records: Vec<Record> = Vec::new();
    for line in text.lines() {
        match (line.strip_prefix("    "), records.last_mut()) {
            (Some(answer), Some(record)) => record.answer.push(answer.to_owned()),
            _ => records.push(Record { line: line.to_owned(), answer: Vec::new() }),
        }
    }
    records
}

fn render(records: &[Record]) -> String {
    let mut text = String::new();
    for Record { line, answer } in records {
        text += &format!("{line}\n");
        for line in answer {
            text += &format!("    {line}\n");
        }
    }
    text
}

/// The records that a server answered differently, with their line numbers.
fn differences(server: &str, expected: &[Record], played: &[Record]) -> Vec<String> {
    let mut all = Vec::new();
    let mut number = 1;
    for at in 0..expected.len().max(played.len()) {
        let expected = expected.get(at);
        let played = played.get(at);
        if expected != played {
            let text = |record: Option<&Record>| {
                record.map_or("nothing".to_owned(), |record| record.answer.join("\n                "))
            };
            let line = expected.or(played).map_or("", |record| &record.line);
            all.push(format!(
                "line {number}: {line}\n    expected    {}\n    {server:<12}{}",
                text(expected),
                text(played)
            ));
        }
        number += expected.map_or(0, |record| 1 + record.answer.len());
    }
    all
}
