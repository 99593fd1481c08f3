//! Decides when each test runs.
//!
//! Many tests wait most of the time, and others fill the cores. So one test runs for each core, and more begin while
//! the cores are idle. Then follow the tests that need the machine alone, and the second tries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::cores::Cores;
use crate::exceptions::{Exceptions, Rule};
use crate::process::Process;
use crate::report::{Report, Try};
use crate::test::{Test, Verdict};

#[derive(Debug)]
pub struct Schedule {
    pub jobs_max: Option<usize>,
    pub limit: Duration,
    pub exceptions: Exceptions,
}

impl Schedule {
    /// Runs all tests. A signal kills the running ones.
    pub fn run(&self, tests: &[Test], report: &mut Report) -> Result<()> {
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        let cores = thread::available_parallelism()?.get();
        let (alone, together) = tests.iter().partition(|test| self.exceptions.has(Rule::Alone, &test.name));
        let mut batch = Batch { schedule: self, report, stop, cores };
        let mut again = batch.run(together, self.jobs_max.unwrap_or(4 * cores).max(1), false)?;
        again.extend(batch.run(alone, 1, false)?);
        batch.run(again, 1, true)?;
        Ok(())
    }
}

struct Batch<'a> {
    schedule: &'a Schedule,
    report: &'a mut Report,
    stop: Arc<AtomicBool>,
    cores: usize,
}

impl Batch<'_> {
    /// Returns the tests that get a second try.
    fn run<'t>(&mut self, tests: Vec<&'t Test>, jobs_max: usize, is_second: bool) -> Result<Vec<&'t Test>> {
        let mut waiting = tests.into_iter();
        let mut cores = Cores::new();
        let mut running = Vec::<Process<'t>>::new();
        let mut again = Vec::new();
        while waiting.len() + running.len() > 0 {
            let names = || running.iter().map(|process| &*process.test.name).collect::<Vec<_>>().join(", ");
            ensure!(!self.stop.load(Ordering::Relaxed), "a signal ended these tests: {}", names());
            let has_time = cores.have_time() || running.len() < self.cores;
            if has_time
                && running.len() < jobs_max
                && let Some(test) = waiting.next()
            {
                running.push(Process::start(test, self.report.new_log(test))?);
            }
            thread::sleep(Duration::from_millis(2));
            for at in (0..running.len()).rev() {
                let Some(verdict) = running[at].verdict(self.schedule.limit)? else { continue };
                let process = running.swap_remove(at);
                let may_retry = self.schedule.exceptions.has(Rule::Retry, &process.test.name);
                let attempt = match verdict {
                    _ if is_second => Try::Second,
                    Verdict::Failed(_) if may_retry => Try::FirstOfTwo,
                    _ => Try::Only,
                };
                again.extend((attempt == Try::FirstOfTwo).then_some(process.test));
                self.report.ended(&process, &verdict, attempt)?;
            }
        }
        Ok(again)
    }
}
