//! Runs a tool, such as `etcdctl`, and measures it.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use crate::process::{cpu_time, usage};

/// How often to read the memory of a tool. The kernel reports the peak of its memory only while it runs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The time and the memory that a tool needed.
#[derive(Debug, Clone, Copy)]
pub struct Ran {
    /// From its start to its end.
    pub took: Duration,
    /// Its CPU time.
    pub cpu: Duration,
    /// The peak of its resident memory, in bytes.
    pub rss_peak: u64,
}

/// Runs a tool to its end, and discards its output.
pub(crate) async fn run(mut command: Command) -> Result<Ran> {
    command.stdout(Stdio::null());
    run_until(command, || false).await
}

/// Runs a tool to its end, or kills it when `is_complete` returns true.
pub(crate) async fn run_until(mut command: Command, is_complete: impl Fn() -> bool) -> Result<Ran> {
    let began = Instant::now();
    command.stdin(Stdio::null());
    let mut command = tokio::process::Command::from(command);
    let mut child = command.kill_on_drop(true).spawn()?;
    let pid = child.id().expect("nobody has waited for the child");
    let mut rss_peak = 0;
    while !has_ended(pid)? && !is_complete() {
        // If the tool has ended since the last poll, there is no usage any more.
        rss_peak = usage(pid).map_or(rss_peak, |usage| usage.rss_peak.max(rss_peak));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let ran = Ran { took: began.elapsed(), cpu: cpu_time(pid)?, rss_peak };
    match child.try_wait()? {
        Some(status) => ensure!(status.success(), "{:?}: {status}", command.as_std()),
        None => child.kill().await?,
    }
    Ok(ran)
}

/// Leaves the status of the child unread, so its CPU clock stays.
fn has_ended(pid: u32) -> Result<bool> {
    let pid = Pid::from_raw(pid.cast_signed()).expect("a child has a positive ID");
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Ok(waitid(WaitId::Pid(pid), options)?.is_some())
}
