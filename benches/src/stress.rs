//! Stress scenarios: one member gets an extreme load, and a modest client measures how much it suffers.
//!
//! Each scenario has a file, and consists of phases. The modest client and the samples of the member's memory are the
//! same in all scenarios ([`recorder`]). The result is a table with a row for each phase, and a picture ([`report`]).

mod connections;
mod disk;
mod growth;
mod leases;
mod lists;
pub mod recorder;
pub mod report;
mod unruly;
mod watches;

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tests::{Disk, Member, Options, Program};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use crate::cases::Data;
use recorder::{Recorder, Recording};

/// The length of a phase without load.
const QUIET: Duration = Duration::from_secs(10);
/// The length of the phase after a large load. Many virtual disks pause again and again for some time after it.
const AFTER_LOAD: Duration = Duration::from_secs(40);

/// An extreme load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// One connection lists all loaded keys 50 times at once.
    Lists,
    /// The disk hangs for 5 seconds, under 600 puts of 10 KiB a second, 200 readers and 1,000 keep-alive streams. Needs
    /// root.
    Disk,
    /// 1 million leases end in the same second.
    Leases,
    /// One stream has 100,000 watches.
    Watches,
    /// 10,000 connections watch and read.
    Connections,
    /// The data grows to 1 %, 10 % and 100 % of the loaded keys.
    Growth,
    /// Twelve connections make up to 200 calls each, and behave badly. `SEED` chooses the calls and the manners.
    Unruly,
}

/// Runs a scenario on a new member. `scale` multiplies the number in the scenario's description: the lists, the
/// seconds, the leases and so on. If the member fails under the load, a note in the recording says so.
///
/// # Errors
/// When the member does not start, or this machine cannot freeze a disk.
pub async fn run(scenario: Scenario, program: Program, data: Data, scale: f64) -> Result<Recording> {
    let scaled = |number: u64| ((number as f64 * scale) as u64).max(1);
    let mut options = Options::new(program.clone()).arg(format!("--quota-backend-bytes={}", 1_u64 << 40));
    let mut resident_max = u64::MAX;
    if scenario == Scenario::Unruly && program.is_ours() {
        options = options.arg(unruly::MEMORY_FLAG).arg(unruly::RATE_FLAG);
        resident_max = unruly::RESIDENT_MAX;
    }
    let mut member = Member::prepare(options)?;
    let disk = match scenario {
        Scenario::Disk => Some(Disk::mount(8 << 30)?.context("cannot mount and freeze a file system")?),
        _ => None,
    };
    member.options_mut().data_dir = disk.as_ref().map(Disk::data_dir);
    member.start_again().await?;
    let recorder = Recorder::start(&member, resident_max)?;
    let url = member.client_url();
    let result = match scenario {
        Scenario::Lists => lists::run(&recorder, &url, data, scaled(50)).await,
        Scenario::Disk => {
            let disk = disk.as_ref().expect("mounted above");
            disk::run(&recorder, &url, disk, Duration::from_secs(scaled(5))).await
        }
        Scenario::Leases => leases::run(&recorder, &url, scaled(1_000_000)).await,
        Scenario::Watches => watches::run(&recorder, &url, scaled(100_000)).await,
        Scenario::Connections => connections::run(&recorder, &url, scaled(10_000)).await,
        Scenario::Unruly => unruly::run(&recorder, &url, &program, scaled(200)).await,
        Scenario::Growth => growth::run(&recorder, &url, data).await,
    };
    if let Err(error) = result {
        recorder.note(format!("FAILED: {}", error.root_cause()));
    }
    recorder.finish()
}

/// A phase without load.
async fn quiet(recorder: &Recorder, name: &str) {
    recorder.phase(name);
    sleep(QUIET).await;
}

/// Clients that send requests until this value is dropped.
#[derive(Default)]
struct Background(JoinSet<Result<()>>);

impl Background {
    fn add(&mut self, client: impl Future<Output = Result<()>> + Send + 'static) {
        self.0.spawn(client);
    }

    /// Adds a client that sends requests at a fixed rate, also while earlier requests have no response. `request` gets
    /// the number of the request.
    fn at_rate<F>(&mut self, per_second: f64, request: impl Fn(u64) -> F + Send + 'static)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        self.add(async move {
            let mut ticks = interval(Duration::from_secs_f64(1.0 / per_second));
            let mut open = JoinSet::new();
            for number in 0.. {
                ticks.tick().await;
                open.spawn(request(number));
                while let Some(result) = open.try_join_next() {
                    result??;
                }
            }
            Ok(())
        });
    }

    /// Waits for this time. Fails as soon as a client ends.
    async fn run_for(&mut self, time: Duration) -> Result<()> {
        tokio::select! {
            () = sleep(time) => Ok(()),
            Some(result) = self.0.join_next() => {
                result??;
                bail!("a client has ended")
            }
        }
    }
}
