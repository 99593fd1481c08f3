//! A matrix of runs: every workload under every nemesis.
//!
//! Each cell has its own process. If a cell is killed, aborts or hangs, it is a
//! line in the table, and the other cells still run. After every cell, the table
//! is written to `matrix.md`. The results stay in the directories of the cells, so
//! an interrupted matrix can be resumed.

mod process;
#[cfg(test)]
mod tests;

pub use process::UNFIT;

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use futures::StreamExt;

use crate::report::summary::Results;
use crate::run::{Settings, Unfit, version};
use crate::{nemesis, say, workload};

/// The nemeses of the full matrix for all workloads. If a nemesis has variants, this is the one that uses all of them.
const PROBED: [&str; 11] = [
    "none",
    "kill",
    "pause",
    "partition",
    "partition-partial",
    "delay",
    "delay-changing",
    "slow-sync",
    "slow-failover",
    "slow",
    "disk-hang",
];
/// Its further nemeses. The workloads that check progress skip them: the checker would demand little during these faults.
const UNPROBED: [&str; 17] = [
    "lossy",
    "clock-wall",
    "member",
    "transfer",
    "compact",
    "snapshot",
    "away",
    "stopped-reader",
    "few-descriptors",
    "disk-full",
    "full-restart",
    "disk-fail",
    "unsynced",
    "unsynced-all",
    "corrupt-log",
    "corrupt-data",
    "mix",
];
/// The shortest time of a cell that checks progress. One lasting fault fits into it, with the longest election timeout.
const PROBING_TIME_MIN: Duration = Duration::from_secs(32);
/// How long the clients work in a cell of the short matrix. With start, end and checks a cell takes 1.5 times as long.
const SHORT_SECONDS: u64 = 15;
/// The cells of the short matrix: every workload, and every nemesis with a workload that is likely to reveal bugs.
const SHORT: [(&str, &str); 35] = [
    ("register", "kill"),
    ("register", "pause-leader"),
    ("register", "partition"),
    ("register", "delay-changing"),
    ("register", "transfer"),
    ("register", "few-descriptors"),
    ("register", "mix"),
    ("set", "kill-all"),
    ("set", "unsynced-all"),
    ("set", "disk-full"),
    ("set", "full-restart"),
    ("set", "member"),
    ("append", "partition"),
    ("append", "lossy"),
    ("txn", "pause"),
    ("txn", "unsynced"),
    ("txn", "away"),
    ("txn", "disk-hang"),
    ("lease", "kill-leader"),
    ("lease", "transfer"),
    ("lease", "clock-wall"),
    ("lock", "pause-leader"),
    ("lock", "partition-leader"),
    ("watch", "kill"),
    ("watch", "pause"),
    ("watch", "snapshot"),
    ("watch", "slow"),
    ("kubernetes", "compact"),
    ("kubernetes", "stopped-reader"),
    ("kubernetes", "disk-fail"),
    ("kubernetes", "mix"),
    ("progress", "partition-partial"),
    ("progress", "slow-sync"),
    ("progress", "slow-failover"),
    ("idle", "delay"),
];

/// The cells to run.
#[derive(Debug, Clone)]
pub struct Matrix {
    cells: Vec<(String, String)>,
    /// How long the clients work in each cell.
    pub seconds: u64,
}

/// A finished cell. `results` has an error if the cell could not run.
struct Cell {
    settings: Settings,
    seed: u64,
    results: Result<Results>,
}

impl Cell {
    /// Whether there were no anomalies. A nemesis that does not work here is not a failure.
    fn is_well(&self) -> bool {
        match &self.results {
            Ok(results) => results.anomalies.is_empty(),
            Err(error) => error.is::<Unfit>(),
        }
    }
}

impl Matrix {
    /// Every workload under every kind of nemesis.
    pub fn full(seconds: u64) -> Matrix {
        let cells = workload::NAMES.iter().flat_map(|workload| {
            let further: &[&str] = if probes(workload) { &[] } else { &UNPROBED };
            PROBED.iter().chain(further).map(|nemesis| ((*workload).to_owned(), (*nemesis).to_owned()))
        });
        Matrix { cells: cells.collect(), seconds }
    }

    /// A selection that takes at most 15 minutes.
    pub fn short() -> Matrix {
        let cells = SHORT.iter().map(|(workload, nemesis)| ((*workload).to_owned(), (*nemesis).to_owned()));
        Matrix { cells: cells.collect(), seconds: SHORT_SECONDS }
    }

    /// How long the clients of a workload work.
    fn time(&self, workload: &str) -> Duration {
        Duration::from_secs(self.seconds).max(if probes(workload) {
            PROBING_TIME_MIN
        } else {
            Duration::ZERO
        })
    }

    /// Selects cells by name. If workloads are given, only their cells remain. If nemeses are given, they replace the
    /// nemeses of the matrix.
    ///
    /// # Errors
    /// If a name does not exist.
    pub fn choose(&mut self, workloads: &[String], nemeses: &[String]) -> Result<()> {
        for name in workloads {
            ensure!(workload::by_name(name).is_some(), "no such workload: {name}");
        }
        for name in nemeses {
            ensure!(nemesis::by_name(name).is_some(), "no such nemesis: {name}");
        }
        self.cells.retain(|(workload, _)| workloads.is_empty() || workloads.contains(workload));
        if !nemeses.is_empty() {
            let mut named: Vec<String> = self.cells.drain(..).map(|(workload, _)| workload).collect();
            named.dedup();
            self.cells = named
                .iter()
                .flat_map(|workload| nemeses.iter().map(|nemesis| (workload.clone(), nemesis.clone())))
                .collect();
        }
        Ok(())
    }

    /// Keeps one of `parts` parts of the cells. Consecutive seeds keep different parts.
    pub fn keep_part(&mut self, seed: u64, parts: NonZeroU64) {
        let numbered = (seed % parts..).zip(self.cells.drain(..));
        self.cells = numbered.filter(|(number, _)| *number % parts == 0).map(|(_, cell)| cell).collect();
    }

    /// The workload and the nemesis of each cell.
    pub fn cells(&self) -> &[(String, String)] {
        &self.cells
    }

    /// Runs all cells and prints the table. Gives true if there were no anomalies and no errors.
    ///
    /// # Errors
    /// If the settings of a cell are wrong, or the table cannot be written.
    pub async fn run(
        &self,
        seed: u64,
        settings: impl Fn(&str, &str, u64) -> Result<Settings>,
        way: &Options,
    ) -> Result<bool> {
        ensure!(!self.cells.is_empty(), "no cell is chosen");
        let began = Instant::now();
        std::fs::create_dir_all(&way.out).with_context(|| format!("cannot make {}", way.out.display()))?;
        // Each cell has its own seed, so that it can be repeated alone.
        let of = |(at, (workload, nemesis)): (usize, &(String, String))| {
            Ok((at, Settings { time: self.time(workload), ..settings(workload, nemesis, seed + at as u64)? }))
        };
        let all = self.cells.iter().enumerate().map(of).collect::<Result<Vec<_>>>()?;
        let count = all.len();
        let runs = all.into_iter().map(|(at, settings)| async move {
            let cell = way.run(settings, &format!("{}/{count}", at + 1)).await?;
            Ok::<_, anyhow::Error>((at, cell))
        });
        let mut runs = futures::stream::iter(runs).buffer_unordered(way.jobs.max(1));
        let mut cells = Vec::new();
        while let Some(cell) = runs.next().await {
            cells.push(cell?);
            cells.sort_by_key(|(at, _)| *at);
            std::fs::write(way.out.join("matrix.md"), format!("{}\n", table(&cells)))?;
        }
        say(format!("{}\n{count} cells in {} s", table(&cells), began.elapsed().as_secs()));
        Ok(cells.iter().all(|(_, cell)| cell.is_well()))
    }
}

/// Whether a workload checks progress.
fn probes(workload: &str) -> bool {
    workload::by_name(workload).is_some_and(|workload| !workload.probes().is_empty())
}

/// How cells are run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The program that runs a cell, normally this program.
    pub jepsen: PathBuf,
    /// The directory for the directories of the cells.
    pub out: PathBuf,
    /// How many cells run at the same time.
    pub jobs: usize,
    /// Whether to skip cells that already have results.
    pub resume: bool,
    /// Whether to keep histories without anomalies. They need much space.
    pub histories: bool,
}

impl Options {
    /// Runs a cell, or reads its earlier results.
    async fn run(&self, settings: Settings, place: &str) -> Result<Cell> {
        let Settings { workload, nemesis, .. } = &settings;
        let dir = self.out.join(format!("{workload}-{nemesis}"));
        if let Some(results) = self.resume.then(|| earlier_results(&dir, &settings)).flatten() {
            say(format!("{place} has earlier results: {}\n  {}", results.run.command, verdict(&results)));
            return Ok(Cell { seed: results.run.seed, settings, results: Ok(results) });
        }
        say(format!("{place} seed {}: {}", settings.seed, settings.command()));
        let results = process::run(&self.jepsen, &settings, &dir).await;
        match &results {
            Ok(results) => {
                say(format!("{place} {}", verdict(results)));
                if !self.histories && results.anomalies.is_empty() {
                    forget_history(&dir)?;
                }
            }
            Err(error) => say(format!("{place} not run: {error:#}")),
        }
        Ok(Cell { seed: settings.seed, settings, results })
    }
}

/// The results in a directory, if they come from the same version of the server and the same command. The seed may
/// differ.
fn earlier_results(dir: &Path, settings: &Settings) -> Option<Results> {
    let text = std::fs::read_to_string(dir.join("results.json")).ok()?;
    // A process that was killed may leave an incomplete file.
    let results: Results = serde_json::from_str(&text).ok()?;
    let same = Settings { seed: results.run.seed, ..settings.clone() }.command() == results.run.command;
    (same && version(&settings.program).ok()? == results.run.program).then_some(results)
}

fn forget_history(dir: &Path) -> Result<()> {
    for name in ["history.json", "history.edn"] {
        let path = dir.join(name);
        std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

fn verdict(results: &Results) -> String {
    match results.anomalies.len() {
        0 => "no anomalies".to_owned(),
        count => {
            let mut names: Vec<&str> = results.anomalies.iter().map(|found| found.name.as_str()).collect();
            names.sort_unstable();
            names.dedup();
            format!("{count} anomalies: {}", names.join(", "))
        }
    }
}

fn table(cells: &[(usize, Cell)]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header([
        "workload",
        "nemesis",
        "seed",
        "done",
        "refused",
        "unknown",
        "events",
        "faults",
        "unavailable s",
        "anomalies",
    ]);
    for (_, cell) in cells {
        let Settings { workload, nemesis, .. } = &cell.settings;
        let mut row = vec![workload.clone(), nemesis.clone(), cell.seed.to_string()];
        match &cell.results {
            Ok(results) => {
                let operations = &results.operations;
                row.extend([operations.done, operations.refused, operations.unknown].map(|n| n.to_string()));
                row.push(results.events.to_string());
                row.push(results.faults.values().sum::<usize>().to_string());
                row.push(results.unavailable.total.to_string());
                row.push(verdict(results));
            }
            Err(error) => {
                row.extend(["", "", "", "", "", ""].map(str::to_owned));
                row.push(format!("not run: {error:#}"));
            }
        }
        table.add_row(row);
    }
    table
}
