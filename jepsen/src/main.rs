//! `jepsen`: runs workloads under nemeses, checks the histories, and keeps the evidence.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use jepsen::cell::{recheck, run_cell};
use jepsen::driver::Load;
use jepsen::matrix::{Matrix, Options, UNFIT};
use jepsen::mishaps::{self, script::Script};
use jepsen::run::{Settings, Unfit};
use jepsen::slowness::{self, Measurement};
use jepsen::trials::{self, Trials};
use jepsen::{nemesis, report, say, workload};
use tests::Program;
use tokio::signal::unix::{SignalKind, signal};

/// Runs clusters under faults, and checks the histories that clients record.
///
/// Exit status: 1 if there were anomalies, 2 if the run failed and therefore says nothing about the server, and 3 if it
/// failed because the nemesis does not fit the machine, the program or the number of members.
#[derive(Debug, Parser)]
#[command(name = "jepsen", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one workload under one nemesis.
    Run(RunArgs),
    /// Checks the history of an earlier run again.
    Check {
        /// The run's directory.
        dir: PathBuf,
    },
    /// Runs many workloads under many nemeses, each in its own process.
    Matrix(MatrixArgs),
    /// Runs the same mishaps on Quorate and on etcd, and fails if one costs more with Quorate.
    Mishaps(mishaps::arguments::Arguments),
    /// Runs the script of one mishap on one server, and prints each step. Fails if it has cost anything.
    Mishap {
        /// The file with the script.
        script: PathBuf,
        #[command(flatten)]
        server: Server,
        /// The directory for the history and the logs.
        #[arg(long, default_value = "jepsen-mishap")]
        out: PathBuf,
        /// Judges the doctor and the page after the steps, instead of the cost. Fails at a false claim.
        #[arg(long)]
        doctor: bool,
    },
    /// Runs servers with a deliberate bug until the checkers notice it; needs a server that was built with mutants.
    Mutants(MutantsArgs),
    /// Measures three members with slow links and slow disks, and prints a Markdown table.
    Slowness(SlownessArgs),
    /// Writes tables of all results below a directory into a page, between its markers.
    Page {
        /// A Markdown file with the markers `<!-- results: begin -->` and `<!-- results: end -->`, and for mutants with
        /// `<!-- mutants: begin -->` and `<!-- mutants: end -->`.
        page: PathBuf,
        /// The directory with the results of matrices and runs.
        results: PathBuf,
    },
    /// Lists the workloads, the nemeses, the steps of mishaps and the mutants.
    List,
}

#[derive(Debug, Args)]
struct Server {
    /// The Quorate server to test.
    #[arg(long, value_name = "PATH", required_unless_present = "real_etcd", conflicts_with = "real_etcd")]
    program: Option<PathBuf>,
    /// The etcd server to test.
    #[arg(long, value_name = "PATH")]
    real_etcd: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Common {
    #[command(flatten)]
    server: Server,
    /// Number of members.
    #[arg(long, default_value_t = 3)]
    members: usize,
    /// The Quorate server of one more member, which stays a learner and serves clients.
    #[arg(long, value_name = "PATH")]
    learner: Option<PathBuf>,
    /// The Quorate server that replaces some members of --real-etcd. Its `etcdutl` must be beside it.
    #[arg(long, value_name = "PATH", requires = "real_etcd")]
    mixed: Option<PathBuf>,
    /// Number of clients; each sends one request at a time.
    #[arg(long, default_value_t = 8)]
    clients: u32,
    /// Requests per second, of all clients together.
    #[arg(long, default_value_t = 250.0)]
    rate: f64,
    /// Seconds that a client waits for a response.
    #[arg(long, default_value_t = 3.0)]
    patience: f64,
    /// The seed of everything random; by default it is random itself.
    #[arg(long)]
    seed: Option<u64>,
    /// An additional flag for every member; can be repeated.
    #[arg(long = "flag", value_name = "FLAG", allow_hyphen_values = true)]
    flags: Vec<String>,
    /// Puts members on the loopback interface, even if network namespaces are available.
    #[arg(long)]
    loopback: bool,
}

#[derive(Debug, Args)]
struct RunArgs {
    /// The workload: the requests that clients send.
    #[arg(long)]
    workload: String,
    /// The nemesis: the faults that are injected. A name, or several joined by `+`.
    #[arg(long, default_value = "none")]
    nemesis: String,
    /// Seconds for which clients send requests.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The directory for the evidence; by default named after the run.
    #[arg(long)]
    out: Option<PathBuf>,
    /// The mutant that every member runs; needs a server that was built with mutants.
    #[arg(long, value_name = "NAME")]
    mutant: Option<String>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct MatrixArgs {
    /// Workloads, separated by commas; by default all.
    #[arg(long, value_delimiter = ',')]
    workloads: Vec<String>,
    /// Nemeses, separated by commas; by default one for each kind of fault.
    #[arg(long, value_delimiter = ',')]
    nemeses: Vec<String>,
    /// Seconds for which clients send requests in each cell.
    #[arg(long, default_value_t = 180)]
    seconds: u64,
    /// Runs a selection that takes at most 15 minutes, and ignores `--seconds`.
    #[arg(long)]
    short: bool,
    /// Divides the cells into this many parts, and runs the part that the seed chooses.
    #[arg(long, default_value = "1")]
    parts: NonZeroU64,
    /// Keeps the histories of all cells, not only of cells with anomalies.
    #[arg(long)]
    histories: bool,
    /// Number of cells that run at the same time.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Skips cells that already have results from the same settings (except the seed) and the same server version.
    #[arg(long)]
    resume: bool,
    /// The directory for the evidence of all cells.
    #[arg(long, default_value = "jepsen-matrix")]
    out: PathBuf,
    /// Prints the cells instead of running them.
    #[arg(long)]
    list: bool,
    /// Writes the tables of all results in that directory into this page at the end, as `jepsen page` does.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct MutantsArgs {
    /// Mutants by name; by default all.
    names: Vec<String>,
    /// Seconds for which clients send requests in each run.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// The most runs of one mutant until it is caught; 0 runs only the control.
    #[arg(long, default_value_t = 5)]
    attempts: u32,
    /// Skips the control: the same runs without a mutant, which must be clean.
    #[arg(long)]
    no_control: bool,
    /// The directory for the evidence of all runs.
    #[arg(long, default_value = "jepsen-mutants")]
    out: PathBuf,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct SlownessArgs {
    /// Round trips between members in milliseconds, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "0,20,60,150,300")]
    round_trips: Vec<u64>,
    /// Durations of a sync in milliseconds, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "0,50,300")]
    syncs: Vec<u64>,
    /// Seconds for which clients send calls in each row.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// How often the leader is killed in each row.
    #[arg(long, default_value_t = 5)]
    kills: usize,
    #[command(flatten)]
    server: Server,
}

#[tokio::main]
async fn main() -> ExitCode {
    match Cli::parse().command.run().await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("jepsen: {error:#}");
            ExitCode::from(if error.is::<Unfit>() { UNFIT } else { 2 })
        }
    }
}

impl Command {
    /// Gives false if there were anomalies, or mutants that no checker caught.
    async fn run(self) -> Result<bool> {
        match self {
            Command::Run(args) => args.run().await,
            Command::Check { dir } => {
                let results = recheck(&dir)?;
                println!("{results}");
                Ok(results.anomalies.is_empty())
            }
            Command::Matrix(args) => args.run().await,
            Command::Mishaps(args) => args.run().await,
            Command::Mishap { script, server, out, doctor: true } => {
                let judgement =
                    mishaps::doctor::examine(&Script::read(&script)?, server.program()?, &out).await?;
                say(serde_json::to_string_pretty(&judgement)?);
                Ok(judgement.false_claims.is_empty())
            }
            Command::Mishap { script, server, out, doctor: false } => {
                let outcome = mishaps::trial::run(&Script::read(&script)?, server.program()?, &out).await?;
                say(&outcome);
                Ok(outcome.costs.is_empty())
            }
            Command::Mutants(args) => args.run().await,
            Command::Slowness(args) => args.run().await,
            Command::Page { page, results } => {
                report::page::update(&page, &results, None)?;
                Ok(true)
            }
            Command::List => {
                println!("workloads:");
                for name in workload::NAMES {
                    let about = workload::by_name(name).map_or("", |workload| workload.about());
                    println!("  {name:20} {about}");
                }
                println!("nemeses:");
                for (name, about, _) in nemesis::NAMES {
                    println!("  {name:20} {about}");
                }
                println!("  {:20} one of several for each fault, such as kill+partition", "a+b");
                println!("steps of mishaps:");
                for words in mishaps::script::examples() {
                    println!("  {words}");
                }
                println!("mutants:");
                for mutant in mutants::ALL {
                    println!("  {:24} {}", mutant.name(), mutant.about());
                }
                Ok(true)
            }
        }
    }
}

impl Server {
    fn program(&self) -> Result<Program> {
        let path = |path: &Path| {
            std::fs::canonicalize(path).with_context(|| format!("no server at {}", path.display()))
        };
        match (&self.program, &self.real_etcd) {
            (Some(ours), _) => Ok(Program::at(path(ours)?, true)),
            (None, Some(etcd)) => Ok(Program::at(path(etcd)?, false)),
            (None, None) => anyhow::bail!("no server to run"),
        }
    }
}

impl Common {
    fn settings(&self, workload: &str, nemesis: &str, seed: u64, seconds: u64) -> Result<Settings> {
        ensure!(
            self.rate > 0.0 && self.clients > 0 && self.members > 0,
            "--rate, --clients and --members must be above 0"
        );
        ensure!(self.patience > 0.0, "--patience must be above 0");
        let ours = |path: &PathBuf| std::fs::canonicalize(path).map(|path| Program::at(path, true));
        Ok(Settings {
            workload: workload.to_owned(),
            nemesis: nemesis.to_owned(),
            seed,
            time: Duration::from_secs(seconds),
            members: self.members,
            program: self.server.program()?,
            learner: self.learner.as_ref().map(ours).transpose().context("--learner")?,
            mixed: self.mixed.as_ref().map(ours).transpose().context("--mixed")?,
            load: Load {
                clients: self.clients,
                rate: self.rate,
                patience: Duration::from_secs_f64(self.patience),
            },
            flags: self.flags.clone(),
            loopback: self.loopback,
            mutant: None,
            control: false,
        })
    }

    /// The given seed, or a random one that is short enough to copy by hand.
    fn seed(&self) -> u64 {
        self.seed.unwrap_or_else(|| rand::random_range(0..1_000_000))
    }
}

impl RunArgs {
    async fn run(self) -> Result<bool> {
        let seed = self.common.seed();
        let mutant = self.mutant.as_deref().map(trials::named).transpose()?;
        let plain = self.common.settings(&self.workload, &self.nemesis, seed, self.seconds)?;
        let settings = Settings { mutant, ..plain };
        let name = format!("jepsen-{}-{}-{seed}", self.workload, self.nemesis);
        let out = self.out.unwrap_or_else(|| name.into());
        say(format!("seed {seed}: {}", settings.command()));
        let results = run_cell(&settings, &out).await?;
        say(format!("{results}\n{}", out.display()));
        Ok(results.anomalies.is_empty())
    }
}

impl MatrixArgs {
    async fn run(self) -> Result<bool> {
        let seed = self.common.seed();
        let mut matrix = match self.short {
            true => Matrix::short(),
            false => Matrix::full(self.seconds),
        };
        matrix.choose(&self.workloads, &self.nemeses)?;
        matrix.keep_part(seed, self.parts);
        if self.list {
            for (workload, nemesis) in matrix.cells() {
                say(format!("{workload} {nemesis}"));
            }
            return Ok(true);
        }
        let common = &self.common;
        let seconds = matrix.seconds;
        let settings =
            |workload: &str, nemesis: &str, seed| common.settings(workload, nemesis, seed, seconds);
        let way = Options {
            jepsen: std::env::current_exe().context("cannot find the path of this program")?,
            out: self.out.clone(),
            jobs: self.jobs,
            resume: self.resume,
            histories: self.histories,
        };
        let well = tokio::select! {
            well = matrix.run(seed, settings, &way) => well?,
            signal = signalled() => {
                anyhow::bail!("ended by {}; --resume continues from here", signal?);
            }
        };
        if let Some(page) = &self.page {
            let cores = std::thread::available_parallelism()?;
            let origin = format!(
                "`jepsen matrix --seconds {seconds} --rate {} --jobs {} --seed {seed}` on {cores} cores.",
                common.rate, self.jobs
            );
            report::page::update(page, &self.out, Some(&origin))?;
        }
        Ok(well)
    }
}

impl SlownessArgs {
    async fn run(self) -> Result<bool> {
        let program = self.server.program()?;
        let time = Duration::from_secs(self.seconds);
        say(format!("{}\n\n{}", jepsen::run::version(&program)?, slowness::HEAD));
        let measurement = Measurement { program, time, kills: self.kills };
        for &round_trip in &self.round_trips {
            for &sync in &self.syncs {
                let row =
                    measurement.row(Duration::from_millis(round_trip), Duration::from_millis(sync)).await?;
                say(row.to_string());
            }
        }
        Ok(true)
    }
}

impl MutantsArgs {
    async fn run(self) -> Result<bool> {
        let trials = Trials::of(&self.names, self.attempts, !self.no_control)?;
        let common = &self.common;
        let seconds = self.seconds;
        let settings =
            |workload: &str, nemesis: &str, seed| common.settings(workload, nemesis, seed, seconds);
        trials.run(common.seed(), settings, &self.out).await
    }
}

/// Waits for a signal that ends this process, so that the process can print a message first.
async fn signalled() -> Result<&'static str> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(tokio::select! {
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
        _ = hangup.recv() => "SIGHUP",
    })
}
