//! Runs whole clusters on one thread: a seed decides faults, clocks and all random numbers.
//!
//! ```text
//!   seed ─► plan ─► world ─┬─► hosts: the real members, each on a runtime with its own clock
//!                          ├─► net, disk: simulated                       │ applied entries, logs, roles
//!                          ├─► clients, watchers ─► responses ─► oracle ◄─┘
//!                          └─► faults, then a phase without faults
//! ```
//!
//! Each seed runs in its own process. So a run leaves nothing behind for the
//! next one, and a member that aborts ends only its own run.

mod client;
mod damage;
mod disk;
mod host;
mod interpose;
mod members;
mod mixed;
mod model;
mod mutant;
mod net;
mod oracle;
mod plan;
mod progress;
mod resets;
mod time;
mod watcher;
mod witness;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Parser, ValueEnum};
use parking_lot::Mutex;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use mutant::Mutant;
use plan::{Fault, Plan, Wanted};
use time::SECOND;
use world::World;

/// The longest real time a seed may take.
const REAL_MAX: Duration = Duration::from_secs(1_800);

/// Simulates clusters, one for each seed.
#[derive(Debug, Parser)]
struct Options {
    /// The seeds, such as `7,1..1000`; the end of a range is not included.
    #[arg(long, default_value = "1..101", value_delimiter = ',', value_parser = seeds)]
    seeds: Vec<Range<u64>>,
    /// Members at the start: 1, 3 or 5; 0 lets the seed decide.
    #[arg(long, default_value_t = 0)]
    members: u64,
    /// The members begin with etcd's peer protocol, as during a move from etcd.
    #[arg(long, alias = "beside-etcd")]
    mixed: bool,
    /// The operator empties, restores and forces members. These runs have their own faults and checks.
    #[arg(long, conflicts_with_all = ["mixed", "fault"])]
    resets: bool,
    /// Simulated seconds with faults, in each run.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of runs at the same time; 0 means one per core.
    #[arg(long, default_value_t = 0)]
    jobs: usize,
    /// Starts no new run after this many real seconds; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    budget: u64,
    /// Injects only this kind of fault, instead of the kinds that the seed chooses.
    #[arg(long)]
    fault: Option<Fault>,
    /// Runs members with a deliberate bug, to test whether the checks notice it.
    #[arg(long)]
    mutant: Option<Mutant>,
    /// Runs every seed twice, and fails if the two runs differ.
    #[arg(long)]
    twice: bool,
    /// Logs everything that happens; meant for one seed.
    #[arg(long)]
    trace: bool,
    /// Continues with other seeds after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Runs one seed in this process.
    #[arg(long, hide = true)]
    here: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    match text.split_once("..") {
        Some((from, to)) => Ok(number(from)?..number(to)?),
        None => number(text).map(|seed| seed..seed + 1),
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let options = Options::parse();
    if options.here { run_here(&options) } else { run_all(&options) }
}

/// Runs one seed in this process, and prints the result as `name=value` pairs for the parent process.
fn run_here(options: &Options) -> anyhow::Result<ExitCode> {
    if options.trace {
        let levels = std::env::var("RUST_LOG").unwrap_or_else(|_| "info,sim=debug,openraft=warn".to_owned());
        let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false);
        tracing_subscriber::registry()
            .with(levels.parse::<Targets>().context("RUST_LOG")?)
            .with(lines)
            .init();
    }
    let seed = options.seeds[0].start;
    let members = match options.members {
        0 => [3, 3, 3, 5, 1][(seed % 5) as usize],
        members => members,
    };
    let Options { fault, mutant, mixed, resets, .. } = *options;
    let wanted = Wanted { seed, members, faulty: options.seconds * SECOND, fault, mutant, mixed, resets };
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }?;
    world::record_panics();
    // A new thread has not used any random numbers yet, so all its random numbers follow from the seed.
    let simulation =
        thread::Builder::new().name("simulation".into()).stack_size(64 << 20).spawn(move || {
            interpose::set_seed(seed);
            interpose::set_now(0);
            match resets {
                true => resets::run(Plan::new(wanted), dir.path()),
                false => World::new(Plan::new(wanted), dir.path())?.run(),
            }
        })?;
    let began = Instant::now();
    while !simulation.is_finished() {
        anyhow::ensure!(began.elapsed() < REAL_MAX, "not finished in {} real seconds", REAL_MAX.as_secs());
        thread::sleep(Duration::from_millis(2));
    }
    match simulation.join().unwrap_or_else(|_| Err(anyhow::anyhow!("the simulation itself panicked"))) {
        Ok(report) => {
            let cpu = interpose::cpu_nanos();
            println!(
                "simulated={} cpu={cpu} answers={} events={} entries={} elections={} installs={} repairs={} recovery={} hash={:016x}",
                report.simulated,
                report.answers,
                report.events,
                report.entries,
                report.elections,
                report.installs,
                report.repairs,
                report.recovery,
                report.hash
            );
            for (fault, count) in report.faults {
                println!("fault:{fault:?}={count}");
            }
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            println!("failed={error:#}");
            Ok(ExitCode::FAILURE)
        }
    }
}

/// The result of one process.
struct Run {
    seed: u64,
    failed: Option<String>,
    numbers: BTreeMap<String, u64>,
    hash: String,
}

fn run_all(options: &Options) -> anyhow::Result<ExitCode> {
    let began = Instant::now();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let jobs = if options.jobs == 0 { cores } else { options.jobs };
    let left = Mutex::new(options.seeds.iter().cloned().flatten());
    let given_up = AtomicBool::new(false);
    let runs = Mutex::new(Vec::new());
    let out_of_time = || options.budget != 0 && began.elapsed().as_secs() >= options.budget;
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while !out_of_time() && !given_up.load(Ordering::Relaxed) {
                    let Some(seed) = left.lock().next() else { return };
                    let mut run = run_seed(options, seed);
                    if options.twice && run.failed.is_none() {
                        let again = run_seed(options, seed);
                        if again.hash != run.hash {
                            run.failed = Some(format!("two runs differ: {} and {}", run.hash, again.hash));
                        }
                    }
                    if let Some(failed) = &run.failed {
                        println!("seed {seed}: {failed}\n  repeat it with: {}", again(options, seed));
                        if !options.keep_going {
                            given_up.store(true, Ordering::Relaxed);
                        }
                    }
                    runs.lock().push(run);
                }
            });
        }
    });
    let runs = runs.into_inner();
    summarize(&runs, began);
    Ok(if runs.iter().any(|run| run.failed.is_some()) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// The arguments that decide the run of a seed.
fn arguments(options: &Options, seed: u64) -> Vec<String> {
    let Options { members, seconds, fault, mutant, .. } = options;
    let named = [
        ("fault", fault.and_then(|fault| fault.to_possible_value())),
        ("mutant", mutant.and_then(|mutant| mutant.to_possible_value())),
    ];
    let named = named.into_iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value?.get_name())));
    let numbers = [format!("--seeds={seed}"), format!("--members={members}"), format!("--seconds={seconds}")];
    let switches = [("--mixed", options.mixed), ("--resets", options.resets)];
    let switches = switches.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned());
    numbers.into_iter().chain(named).chain(switches).collect()
}

/// The command line that repeats a seed.
fn again(options: &Options, seed: u64) -> String {
    let arguments = arguments(options, seed).join(" ");
    format!("cargo run -p sim --features simulation --profile simulation -- {arguments} --trace")
}

fn run_seed(options: &Options, seed: u64) -> Run {
    let mut run = Run { seed, failed: None, numbers: BTreeMap::new(), hash: String::new() };
    match spawn(options, seed) {
        Ok((success, output)) => {
            for word in output.lines().flat_map(|line| match line.starts_with("failed=") {
                true => vec![line],
                false => line.split(' ').collect(),
            }) {
                match word.split_once('=') {
                    Some(("failed", why)) => run.failed = Some(why.to_owned()),
                    Some(("hash", hash)) => run.hash = hash.to_owned(),
                    Some((name, number)) => {
                        run.numbers.insert(name.to_owned(), number.parse().unwrap_or(0));
                    }
                    None => {}
                }
            }
            if !success && run.failed.is_none() {
                run.failed = Some(format!("the process ended without a result: {output}"));
            }
        }
        Err(error) => run.failed = Some(format!("{error:#}")),
    }
    run
}

fn spawn(options: &Options, seed: u64) -> anyhow::Result<(bool, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--here").args(arguments(options, seed));
    if options.trace {
        command.arg("--trace").stderr(Stdio::inherit());
    } else {
        command.stderr(Stdio::piped());
    }
    let output =
        command.stdout(Stdio::piped()).spawn()?.wait_with_output().context("the process of a seed")?;
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() && !text.contains("failed=") {
        let errors = String::from_utf8_lossy(&output.stderr);
        let last: Vec<&str> = errors.lines().rev().take(3).collect();
        text = format!("failed=the process ended, {}: {}", output.status, last.join(" | "));
    }
    Ok((output.status.success(), text))
}

fn summarize(runs: &[Run], began: Instant) {
    let sum = |name: &str| runs.iter().filter_map(|run| run.numbers.get(name)).sum::<u64>();
    let hours = sum("simulated") as f64 / SECOND as f64 / 3600.0;
    let cpu = sum("cpu") as f64 / SECOND as f64;
    let failed: Vec<u64> = runs.iter().filter(|run| run.failed.is_some()).map(|run| run.seed).collect();
    println!("seeds                {}", runs.len());
    println!("failed               {} {failed:?}", failed.len());
    println!("simulated hours      {hours:.2}");
    println!("CPU seconds          {cpu:.1}");
    println!("hours per CPU hour   {:.0}", hours * 3600.0 / cpu.max(0.001));
    println!("real seconds         {:.0}", began.elapsed().as_secs_f64());
    println!("client responses     {}", sum("answers"));
    println!("watch events         {}", sum("events"));
    println!("committed entries    {}", sum("entries"));
    println!("elections            {}", sum("elections"));
    println!("installed snapshots  {}", sum("installs"));
    println!("repaired states      {}", sum("repairs"));
    let slowest = runs.iter().filter_map(|run| run.numbers.get("recovery")).max().copied().unwrap_or(0);
    println!("slowest recovery     {:.1} s", slowest as f64 / SECOND as f64);
    let mut faults: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, count) in runs.iter().flat_map(|run| &run.numbers) {
        if let Some(fault) = name.strip_prefix("fault:") {
            *faults.entry(fault).or_default() += count;
        }
    }
    println!("faults               {}", faults.values().sum::<u64>());
    for (fault, count) in faults {
        println!("  {fault:<18} {count}");
    }
}
