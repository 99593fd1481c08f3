//! The resources that a process uses, from `/proc`: CPU, memory, bytes written to disk.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::time::Timespec;
use tests::Member;

/// The resources that a process has used until now.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// User and system time so far, in seconds.
    pub cpu_s: f64,
    /// Resident bytes now.
    pub rss: u64,
    /// The resident bytes that are no pages of files. The kernel cannot drop them.
    pub allocated: u64,
    /// The highest number of resident bytes since the last [`reset_peak`].
    pub rss_peak: u64,
    /// Bytes it caused to be written to disk.
    pub disk: u64,
}

impl std::iter::Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |a, b| Self {
            cpu_s: a.cpu_s + b.cpu_s,
            rss: a.rss + b.rss,
            allocated: a.allocated + b.allocated,
            rss_peak: a.rss_peak + b.rss_peak,
            disk: a.disk + b.disk,
        })
    }
}

/// The process ID of a member.
///
/// # Errors
/// When the member has ended.
pub fn pid(member: &Member) -> Result<u32> {
    Ok(member.pid().context("the member has ended")?.as_raw_pid().cast_unsigned())
}

/// Reads the resource usage of a process.
///
/// # Errors
/// When there is no such process, or `/proc` has another format.
pub fn usage(pid: u32) -> Result<Usage> {
    let read = |file: &str| {
        let path = format!("/proc/{pid}/{file}");
        std::fs::read_to_string(&path).with_context(|| path)
    };
    let cpu_s = cpu_time(pid)?.as_secs_f64();
    let status = read("status")?;
    let io = read("io").unwrap_or_default();
    Ok(Usage {
        cpu_s,
        rss: number(&status, "VmRSS:")? * 1024,
        allocated: number(&status, "RssAnon:")? * 1024,
        rss_peak: number(&status, "VmHWM:")? * 1024,
        disk: number(&io, "write_bytes:").unwrap_or(0),
    })
}

/// The CPU time of a process, including its ended threads. The clock counts nanoseconds, and `/proc` only steps of 10 ms.
/// An ended child keeps its clock until its status is read.
///
/// # Errors
/// When there is no such process.
#[expect(unsafe_code, reason = "rustix cannot name the CPU clock of another process")]
pub fn cpu_time(pid: u32) -> Result<Duration> {
    // SAFETY: these are the signatures on 64-bit Linux. Each function writes only through its reference.
    unsafe extern "C" {
        safe fn clock_getcpuclockid(pid: c_int, clock: &mut c_int) -> c_int;
        safe fn clock_gettime(clock: c_int, time: &mut Timespec) -> c_int;
    }
    let mut clock = 0;
    ensure!(clock_getcpuclockid(pid.cast_signed(), &mut clock) == 0, "there is no process {pid}");
    let mut time = Timespec::default();
    ensure!(clock_gettime(clock, &mut time) == 0, "the process {pid} has ended");
    Ok(time.try_into()?)
}

/// The CPU time of the running threads of a process, by name.
///
/// # Errors
/// When there is no such process.
pub fn thread_times(pid: u32) -> Result<BTreeMap<String, Duration>> {
    let mut times = BTreeMap::new();
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        // A thread may end meanwhile.
        if let [Ok(name), Ok(time)] =
            ["comm", "schedstat"].map(|file| std::fs::read_to_string(task.path().join(file)))
        {
            *times.entry(name.trim().to_owned()).or_default() += Duration::from_nanos(number(&time, "")?);
        }
    }
    Ok(times)
}

/// How often the running threads of a process have slept.
///
/// # Errors
/// When there is no such process.
pub fn wake_ups(pid: u32) -> Result<u64> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let statuses = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("status")).ok());
    statuses.map(|status| number(&status, "voluntary_ctxt_switches:")).sum()
}

/// The time for which the host of this virtual machine has withheld its cores since its start. Zero if it is unknown.
pub fn stolen_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    Duration::from_millis(
        10 * stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse().ok()).unwrap_or(0),
    )
}

/// The CPU time of each busy thread since `before`, in microseconds for one of these requests.
///
/// # Errors
/// When the process has ended.
pub fn thread_costs(
    pid: u32,
    before: &BTreeMap<String, Duration>,
    requests: u64,
) -> Result<BTreeMap<String, f64>> {
    let costs = thread_times(pid)?.into_iter().filter_map(|(name, time)| {
        let time = time.saturating_sub(before.get(&name).copied().unwrap_or_default());
        let us = time.as_secs_f64() * 1e6 / requests.max(1) as f64;
        (us >= 0.1).then_some((name, us))
    });
    Ok(costs.collect())
}

/// The disk space of the files below a folder, in bytes.
///
/// # Errors
/// When a folder cannot be read.
pub fn bytes_below(folder: &Path) -> Result<u64> {
    let entries = std::fs::read_dir(folder).with_context(|| folder.display().to_string())?.flatten();
    let entries = entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
    entries
        .map(|(path, found)| if found.is_dir() { bytes_below(&path) } else { Ok(found.blocks() * 512) })
        .sum()
}

/// Resets the peak of resident memory.
///
/// # Errors
/// When the process has ended, or belongs to another user.
pub fn reset_peak(pid: u32) -> Result<()> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").context("clear_refs")
}

fn number(text: &str, name: &str) -> Result<u64> {
    let line = text.lines().find(|line| line.starts_with(name)).with_context(|| format!("no {name}"))?;
    let value = line[name.len()..].split_whitespace().next().context("no value")?;
    Ok(value.parse()?)
}
