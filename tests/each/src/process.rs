//! One try of a test: a process, and all processes that it starts.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};

use crate::test::{Test, Verdict};

/// A running test. Dropping it kills its process group.
#[derive(Debug)]
pub struct Process<'a> {
    pub test: &'a Test,
    /// The file with the output.
    pub log: PathBuf,
    pub began: Instant,
    child: Child,
    is_reaped: bool,
}

impl<'a> Process<'a> {
    pub fn start(test: &'a Test, log: PathBuf) -> Result<Self> {
        let output = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        let mut command = test.command();
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| format!("cannot start {}", test.name))?;
        Ok(Self { test, log, began: Instant::now(), child, is_reaped: false })
    }

    /// The verdict, once the test has ended or has exceeded the limit.
    pub fn verdict(&mut self, limit: Duration) -> Result<Option<Verdict>> {
        // Does not reap the process yet, so that no other process group can get its ID.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_ended = waitid(WaitId::Pid(Pid::from_child(&self.child)), options)?.is_some();
        if !has_ended && self.began.elapsed() < limit {
            return Ok(None);
        }
        self.kill();
        let status = self.child.wait()?;
        self.is_reaped = true;
        Ok(Some(if !has_ended {
            Verdict::Failed(format!("killed after {} s", limit.as_secs()))
        } else if !status.success() {
            Verdict::Failed(status.to_string())
        } else {
            (self.test.judge)(self.test, &self.output()?)
        }))
    }

    /// Everything that the test has printed.
    pub fn output(&self) -> Result<String> {
        Ok(String::from_utf8_lossy(&fs::read(&self.log)?).into_owned())
    }

    fn kill(&self) {
        if !self.is_reaped {
            // The group does not exist until `setsid` has run. An error means that no process is left.
            let pid = Pid::from_child(&self.child);
            kill_process(pid, Signal::KILL).ok();
            kill_process_group(pid, Signal::KILL).ok();
        }
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}
