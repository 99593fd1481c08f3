//! One run: a workload under a nemesis on a cluster.
//!
//! Clients send requests during the whole run. The nemesis stops a little
//! before its end. Then everything is healed, every member is read and hashed,
//! and the run waits for the observers, so that the history is complete. A
//! failure of one of these steps is an anomaly too: a cluster with a quorum
//! must serve again.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::OptionFuture;
use mutants::{Mutant, VARIABLE};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::Program;
use tokio::time::{sleep_until, timeout};

use crate::check::Check;
use crate::cluster::{Cluster, Shape};
use crate::driver::{Driver, Load, split};
use crate::history::{Circumstances, Compaction, End, History, Leap, Operation, Run};
use crate::monitor::Monitor;
use crate::nemesis::{self, Pace, Work};
use crate::report::summary;
use crate::stopwatch::{Stopwatch, nanos};
use crate::{timing, workload};

/// The longest time a cluster may take to recover after everything was healed.
const HEAL_TIME_MAX: Duration = Duration::from_secs(120);
/// Time without faults before the clients stop, in which the cluster must serve again.
const RECOVERY: Duration = Duration::from_secs(3);
/// The first client number of the nemesis: each of its writes has its own number.
const NEMESIS: u32 = 900_000;
/// The name of the checker in anomalies that the run itself finds.
pub const CHECKER: &str = "run";

/// The end of [`version`] for a program that is not the expected one.
pub const UNKNOWN_VERSION: &str = "of unknown version";

/// The settings of a run.
#[derive(Debug, Clone)]
pub struct Settings {
    /// One of [`workload::NAMES`].
    pub workload: String,
    /// A name that [`nemesis::by_name`] knows.
    pub nemesis: String,
    /// The seed of everything random.
    pub seed: u64,
    /// How long clients send requests.
    pub time: Duration,
    /// The number of members.
    pub members: usize,
    /// The server to test.
    pub program: Program,
    /// The server of one more member, which stays a learner.
    pub learner: Option<Program>,
    /// The server that replaces some members of etcd.
    pub mixed: Option<Program>,
    /// Number and rate of the clients.
    pub load: Load,
    /// Additional flags for every member.
    pub flags: Vec<String>,
    /// Whether members use the loopback interface even if namespaces are available.
    pub loopback: bool,
    /// The mutant that members run; needs a server that was built with mutants.
    pub mutant: Option<Mutant>,
    /// Whether this is the control of a test of mutants: the server was built with mutants, but runs without one.
    pub control: bool,
}

/// The nemesis cannot inject its fault into this cluster on this machine; contains the reason.
#[derive(Debug)]
pub struct Unfit(pub String);

impl Unfit {
    /// The start of the message.
    pub const PREFIX: &str = "the nemesis does not fit: ";
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Unfit::PREFIX, self.0)
    }
}

impl std::error::Error for Unfit {}

/// The output of a run.
#[derive(Debug)]
pub struct Finished {
    /// All requests and responses.
    pub history: History,
    /// The anomalies that the run itself found.
    pub check: Check,
    /// For people: the kind of network, the timing flags, and the failures of the nemesis.
    pub notes: Vec<String>,
}

impl Settings {
    /// The command that repeats the run.
    pub fn command(&self) -> String {
        format!("jepsen {}", self.args().join(" "))
    }

    /// The arguments of that command.
    pub fn args(&self) -> Vec<String> {
        let program = if self.program.is_ours() { "--program" } else { "--real-etcd" };
        let mut args = vec!["run".to_owned()];
        let mut option = |name: &str, value: String| args.extend([name.to_owned(), value]);
        option("--workload", self.workload.clone());
        option("--nemesis", self.nemesis.clone());
        option("--seed", self.seed.to_string());
        option("--seconds", self.time.as_secs().to_string());
        option("--members", self.members.to_string());
        option("--clients", self.load.clients.to_string());
        option("--rate", self.load.rate.to_string());
        option("--patience", self.load.patience.as_secs_f64().to_string());
        option(program, self.program.path().display().to_string());
        if let Some(learner) = &self.learner {
            option("--learner", learner.path().display().to_string());
        }
        if let Some(mixed) = &self.mixed {
            option("--mixed", mixed.path().display().to_string());
        }
        if let Some(mutant) = self.mutant {
            option("--mutant", mutant.name().to_owned());
        }
        args.extend(self.loopback.then(|| "--loopback".to_owned()));
        args.extend(self.flags.iter().map(|flag| format!("--flag={flag}")));
        args
    }

    /// Checks that the server was built with mutants.
    ///
    /// # Errors
    /// If the program was built without mutants.
    pub fn ensure_armed(&self) -> Result<()> {
        let said = version_output(&self.program)?;
        ensure!(
            said.contains(mutants::MARK),
            "{} has no mutants: it was built without the feature `mutants` (see jepsen/README.md)",
            self.program.path().display()
        );
        Ok(())
    }

    /// The mutant for the results; for a control, an entry without a bug.
    pub fn mutant_summary(&self) -> Option<summary::Mutant> {
        let none = self.control.then(summary::Mutant::none);
        self.mutant.map(summary::Mutant::from).or(none)
    }

    /// Runs the workload. Copies the logs of all members to `logs`.
    ///
    /// # Errors
    /// If the run could not start or its faults could not be injected. It then says nothing about the server.
    pub async fn run(&self, logs: &Path) -> Result<Finished> {
        let workload = workload::by_name(&self.workload).context("no such workload")?;
        let mut nemesis = nemesis::by_name(&self.nemesis).context("no such nemesis")?;
        if self.mutant.is_some() {
            self.ensure_armed()?;
        }
        let mut rng = StdRng::seed_from_u64(self.seed);
        let mut shape = self.shape(&mut rng);
        workload.prepare(&mut shape);
        nemesis.prepare(&mut shape);
        let calls = workload.probes().to_vec();
        let probing = !calls.is_empty();
        // Lasting faults are multiples of the election timeout, so short ones save time. Other workloads keep the
        // processor busy, and need longer ones.
        timing::choose(&mut shape, if probing { 500..=1000 } else { 800..=1200 })?;
        let members = shape.members + usize::from(shape.learner.is_some());
        let heartbeat_ms = shape.heartbeat_ms;
        let mut cluster = Cluster::start(shape).await.context("the cluster does not start")?;
        if let Some(why) = nemesis.unfit(&cluster) {
            bail!(Unfit(why));
        }
        let election_timeout = cluster.election_timeout();
        let (load, pace) = match probing {
            true => (workload::probing_load(members, election_timeout), Pace::lasting(election_timeout)),
            false => (self.load.clone(), Pace::default()),
        };
        cluster.note_conditions();
        let clock = Stopwatch::start();
        let monitor = probing.then(|| Monitor::start(&cluster, clock));
        let endpoints = Arc::from(cluster.endpoints());
        let mut driver = Driver::start(&*workload, load, endpoints, clock, split(&mut rng));
        let ends = clock.began() + self.time;
        let quiet = ends - RECOVERY.min(self.time / 4);
        let mut chance = split(&mut rng);
        let work = match self.nemesis.as_str() {
            "none" => Work::default(),
            _ => nemesis::run(&mut *nemesis, &mut cluster, &mut chance, &pace, clock.began(), quiet).await,
        };
        sleep_until(ends.into()).await;
        driver.stop().await;
        let circumstances = OptionFuture::from(monitor.map(Monitor::finish)).await.map(|(roles, stalls)| {
            let election_timeout = nanos(election_timeout);
            let conditions = cluster.conditions(clock.began());
            Circumstances { election_timeout, calls, conditions, roles, stalls }
        });

        let mut check = Check::new(CHECKER);
        let healed = timeout(HEAL_TIME_MAX, heal(&mut cluster, &mut driver, &*workload)).await;
        let healed = healed.unwrap_or_else(|_| Err(anyhow!("did not recover within {HEAL_TIME_MAX:?}")));
        let ends = healed.unwrap_or_else(|error| {
            check.add("not-healed", Vec::new(), || format!("{error:#}"));
            Vec::new()
        });
        let last = ends.first().map_or(0, |end| end.revision);
        let (mut operations, watches, complete) = driver.end(last).await;
        if !complete {
            let why = format!("an observer did not receive all events up to revision {last}");
            check.add("observer-starved", Vec::new(), || why);
        }
        for death in cluster.deaths() {
            check.add("member-died", Vec::new(), || death.clone());
        }
        for violation in cluster.violations() {
            check.add(violation.name, Vec::new(), || violation.what.clone());
        }
        let since = |at: Instant| nanos(at.saturating_duration_since(clock.began()));
        operations.extend((NEMESIS..).zip(cluster.nemesis_writes()).map(|(client, written)| Operation {
            client,
            member: written.member,
            invoked: since(written.began),
            returned: since(written.ended),
            action: written.action.clone(),
            outcome: written.outcome.clone(),
            token: None,
        }));
        operations.sort_by_key(|operation| operation.invoked);
        let compacted = cluster.compactions().iter();
        let compactions =
            compacted.map(|&(at, revision)| Compaction { asked: since(at), revision }).collect();
        let leapt = |&(began, ended, most): &(Instant, Instant, Duration)| Leap {
            began: since(began),
            ended: since(ended),
            most: nanos(most),
        };
        let leaps = cluster.leaps().iter().map(leapt).collect();
        let run = self.run_info(members)?;
        let faults = work.faults;
        let history = History { run, operations, watches, faults, compactions, leaps, ends, circumstances };
        let mut notes = vec![format!("network: {}", cluster.network())];
        notes.push(format!(
            "--heartbeat-interval={heartbeat_ms} --election-timeout={}",
            election_timeout.as_millis()
        ));
        if cluster.repairs > 0 {
            notes.push(format!("{} damaged members have repaired themselves", cluster.repairs));
        }
        notes.extend(work.failures.into_iter().map(|failure| format!("nemesis: {failure}")));
        cluster.keep_logs(logs)?;
        Ok(Finished { history, check, notes })
    }

    fn shape(&self, rng: &mut StdRng) -> Shape {
        let mut shape = Shape::new(self.program.clone(), self.members);
        shape.seed = rand::RngExt::random(rng);
        shape.loopback = self.loopback;
        shape.learner.clone_from(&self.learner);
        shape.mixed.clone_from(&self.mixed);
        // Watchers that ask for progress then get enough notifications to check.
        shape.args.push("--watch-progress-notify-interval=1s".to_owned());
        // Variables, because releases without these flags ignore them.
        shape.env.push(("ETCD_REPLICATION_THREADS".to_owned(), (shape.seed % 2).to_string()));
        let interval = if shape.seed % 8 < 2 { "2ms" } else { "0s" };
        shape.env.push(("ETCD_GROUP_COMMIT_INTERVAL".to_owned(), interval.to_owned()));
        shape.args.extend(self.flags.iter().cloned());
        shape.env.extend(self.mutant.map(|mutant| (VARIABLE.to_owned(), mutant.name().to_owned())));
        shape
    }

    fn run_info(&self, members: usize) -> Result<Run> {
        Ok(Run {
            seed: self.seed,
            command: self.command(),
            workload: self.workload.clone(),
            nemesis: self.nemesis.clone(),
            program: version(&self.program)?,
            members,
            duration: nanos(self.time),
        })
    }
}

async fn heal(
    cluster: &mut Cluster,
    driver: &mut Driver,
    workload: &dyn workload::Workload,
) -> Result<Vec<End>> {
    cluster.heal_all().await?;
    // The clients do not know a member that the nemesis has added.
    driver.finish(&workload.finish(), driver.members()).await;
    cluster.finish().await
}

/// The output of `--version`.
fn version_output(program: &Program) -> Result<String> {
    let path = program.path();
    let said = Command::new(path).arg("--version").output();
    let said = said.with_context(|| format!("asking {} for its version", path.display()))?;
    Ok(String::from_utf8_lossy(&said.stdout).into_owned())
}

/// `quorate` or `etcd`, and its version.
///
/// # Errors
/// If the program cannot be run.
pub fn version(program: &Program) -> Result<String> {
    let said = version_output(program)?;
    let (name, line) = match program.is_ours() {
        true => ("quorate", "Quorate Version: "),
        false => ("etcd", "etcd Version: "),
    };
    let version = said.lines().find_map(|text| text.strip_prefix(line)).unwrap_or(UNKNOWN_VERSION);
    Ok(format!("{name} {version}"))
}
