//! Runs each test in a process of its own, for `tests/run`.
//!
//! Rules
//!  1. A test passes only if its program says so and exits with 0. A run without a test fails.
//!  2. A failed test has a second try only if the list of exceptions names it.
//!  3. The log of each failed try stays.
//!
//! cargo-nextest does the same for Rust. But a fresh machine would have to compile it, and it cannot run Go's tests.

mod cores;
mod exceptions;
mod go;
mod process;
mod report;
mod rust;
mod schedule;
mod test;

use std::fs;
use std::io::{self, BufRead as _};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};

use crate::exceptions::{Exceptions, Rule};
use crate::report::Report;
use crate::schedule::Schedule;
use crate::test::Test;

/// Runs each test in a process of its own.
#[derive(Debug, Parser)]
struct Cli {
    /// The folder for the logs of failed tests, and for `results.tsv`, which has the verdict and the time of each test.
    #[arg(long)]
    logs: PathBuf,
    /// The list of tests that may have a second try, that run alone, or that are slow.
    #[arg(long)]
    exceptions: PathBuf,
    /// The most tests at a time. The default is four for each core. More than one for each core start only while a core is idle.
    #[arg(long)]
    jobs: Option<usize>,
    /// Seconds after which a test is killed, and fails.
    #[arg(long, default_value_t = 900)]
    limit: u64,
    /// Runs only the tests whose names contain this text. Can be repeated. Each text must match a test.
    #[arg(long)]
    only: Vec<String>,
    /// Leaves out the tests whose names contain this text. Can be repeated.
    #[arg(long)]
    except: Vec<String>,
    /// Prints a line for each test. Otherwise only failures and the progress are printed.
    #[arg(long)]
    verbose: bool,
    /// Divides the tests into this many parts, and runs the part that the seed chooses.
    #[arg(long, default_value = "1")]
    parts: NonZeroU64,
    /// Chooses the part.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Leaves tests to the next tier if the exceptions call them slow, or if they report a skipped part.
    #[arg(long)]
    quick: bool,
    #[command(subcommand)]
    language: Language,
}

#[derive(Debug, Subcommand)]
enum Language {
    /// Reads the output of `cargo test --no-run --message-format=json` from standard input.
    Rust {
        /// Runs the tests with `#[ignore]` instead of the others.
        #[arg(long)]
        ignored: bool,
    },
    /// Reads lines from standard input: a group, a pattern for `-test.run` and a shell command, with tabs between them.
    Go,
}

fn main() -> Result<ExitCode> {
    let cli = Cli::parse();
    let exceptions = fs::read_to_string(&cli.exceptions)
        .map_err(anyhow::Error::from)
        .and_then(|text| Exceptions::parse(&text))
        .with_context(|| format!("cannot read {}", cli.exceptions.display()))?;
    let input = io::stdin().lock().lines().collect::<io::Result<Vec<_>>>()?;
    let mut tests = match cli.language {
        Language::Rust { ignored } => rust::list(&input, ignored)?,
        Language::Go => go::list(&input)?,
    };
    for text in &cli.only {
        ensure!(tests.iter().any(|test| test.name.contains(text)), "no test has `{text}` in its name");
    }
    tests.retain(|test| cli.only.is_empty() || cli.only.iter().any(|text| test.name.contains(text)));
    tests.retain(|test| !cli.except.iter().any(|text| test.name.contains(text)));

    let mut report = Report::new(&cli.logs, cli.quick, cli.verbose)?;
    let mut chosen: Vec<Test> = Vec::new();
    for (number, test) in (cli.seed % cli.parts..).zip(tests) {
        if test.is_ignored {
            report.left(&test, "tests with #[ignore]")?;
        } else if cli.quick && exceptions.has(Rule::Slow, &test.name) {
            report.left(&test, "slow tests, which tests/exceptions.txt names")?;
        } else if number % cli.parts != 0 {
            report.left(&test, "tests in the shares of other seeds")?;
        } else {
            chosen.push(test);
        }
    }
    report.expect(chosen.len());
    let schedule = Schedule { jobs_max: cli.jobs, limit: Duration::from_secs(cli.limit), exceptions };
    schedule.run(&chosen, &mut report)?;
    Ok(if report.finish() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
