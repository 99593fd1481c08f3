//! Prints the progress and each failure, keeps the logs of failures, and counts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::process::Process;
use crate::test::{Test, Verdict};

/// How much of a failed test's log is printed.
const LINES_SHOWN: usize = 40;
/// The time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);

/// The try that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Try {
    Only,
    /// It failed, and a second one follows.
    FirstOfTwo,
    Second,
}

#[derive(Debug)]
pub struct Report {
    folder: PathBuf,
    /// `results.tsv`: the word, the seconds, the name and the reason of each result. Several runs can add to it.
    results: File,
    counts: BTreeMap<&'static str, usize>,
    /// Counts skipped tests as left to the next tier.
    leaves_skipped: bool,
    is_verbose: bool,
    progress: Progress,
}

#[derive(Debug)]
struct Progress {
    ended: usize,
    total: usize,
    printed_at: Instant,
}

impl Report {
    pub fn new(folder: &Path, leaves_skipped: bool, is_verbose: bool) -> Result<Self> {
        let open = || File::options().create(true).append(true).open(folder.join("results.tsv"));
        let results = fs::create_dir_all(folder).and_then(|()| open());
        let results = results.with_context(|| format!("cannot write into {}", folder.display()))?;
        let progress = Progress { ended: 0, total: 0, printed_at: Instant::now() };
        Ok(Self {
            folder: folder.to_owned(),
            results,
            counts: BTreeMap::new(),
            leaves_skipped,
            is_verbose,
            progress,
        })
    }

    /// Sets the number of tests that will run.
    pub fn expect(&mut self, total: usize) {
        self.progress.total = total;
    }

    /// A name for the log of a try. It never replaces another log.
    pub fn new_log(&self, test: &Test) -> PathBuf {
        let words = test.name.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let mut name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
        name.truncate(200);
        let mut paths = (1..).map(|number| self.folder.join(format!("{name}.{number}.log")));
        paths.find(|path| !path.exists()).expect("the numbers never end")
    }

    /// Counts a test that this run leaves to another one.
    pub fn left(&mut self, test: &Test, reason: &str) -> Result<()> {
        self.record("left", Duration::ZERO, test, reason)
    }

    pub fn ended(&mut self, process: &Process<'_>, verdict: &Verdict, attempt: Try) -> Result<()> {
        let (word, reason) = match (verdict, attempt) {
            (Verdict::Failed(reason), _) => {
                let word = if attempt == Try::FirstOfTwo { "again" } else { "FAILED" };
                (word, format!("{reason}; see {}", process.log.display()))
            }
            (Verdict::Skipped(reason), _) if self.leaves_skipped => {
                ("left", format!("tests that need etcd, another program or root, at least in part: {reason}"))
            }
            (Verdict::Skipped(reason), _) => ("skipped", reason.clone()),
            (Verdict::Passed, Try::Second) => ("FLAKY", "passed at the second try".to_owned()),
            (Verdict::Passed, _) => ("ok", String::new()),
        };
        let took = process.began.elapsed();
        let colon = if reason.is_empty() { "" } else { ": " };
        if self.is_verbose || !["ok", "left"].contains(&word) {
            println!("{word:7} {:6.1} s  {}{colon}{reason}", took.as_secs_f64(), process.test.name);
        }
        if attempt != Try::FirstOfTwo {
            self.progress.advance();
        }
        let log = process.output()?;
        // A test can report something that is neither a failure nor a skipped part.
        let notes: Vec<_> = log.lines().filter_map(|line| Some(line.split_once("NOTE ")?.1)).collect();
        for note in &notes {
            self.record("note", Duration::ZERO, process.test, note)?;
        }
        if matches!(verdict, Verdict::Failed(_)) {
            for line in log.lines().skip(log.lines().count().saturating_sub(LINES_SHOWN)) {
                println!("    | {line:.400}");
            }
        } else if notes.is_empty() {
            fs::remove_file(&process.log)?;
        }
        self.record(word, took, process.test, &reason)
    }

    /// Prints the counts. Returns whether a test ran and none failed.
    pub fn finish(self) -> bool {
        let count = |word| self.counts.get(word).copied().unwrap_or(0);
        let passed = count("ok") + count("FLAKY");
        let failed = count("FAILED");
        let skipped = count("skipped");
        println!("{passed} passed, {failed} failed, {skipped} skipped");
        if passed + failed + skipped == 0 {
            println!("error: no test ran");
        }
        failed == 0 && passed + skipped > 0
    }

    fn record(&mut self, word: &'static str, took: Duration, test: &Test, reason: &str) -> Result<()> {
        *self.counts.entry(word).or_default() += 1;
        let line = format!("{word}\t{:.2}\t{}\t{reason}\n", took.as_secs_f64(), test.name);
        Ok(self.results.write_all(line.as_bytes())?)
    }
}

impl Progress {
    fn advance(&mut self) {
        self.ended += 1;
        if self.printed_at.elapsed() >= PROGRESS_INTERVAL {
            println!("{} of {} tests have ended", self.ended, self.total);
            self.printed_at = Instant::now();
        }
    }
}
