//! Profiles of CPU time by thread.
//!
//! The kernel counts the CPU time of each thread. So this interrupts no thread, as a profile by function would do
//! (`docs/internals/decisions/0014-profiles.md`).

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::Duration;

use super::Thread;
use super::format::Writer;

/// Returns the CPU time that the threads use from now on for this duration, in the format of `go tool pprof`. Threads with
/// the same name count as one. The time of threads that end meanwhile is missing.
///
/// # Errors
/// When /proc cannot be read.
pub async fn cpu(duration: Duration) -> io::Result<Vec<u8>> {
    let before = Thread::all()?;
    tokio::time::sleep(duration).await;
    Ok(encode(used(before, Thread::all()?)))
}

/// The CPU time by name of the threads, in seconds.
fn used(before: Vec<Thread>, after: Vec<Thread>) -> BTreeMap<String, f64> {
    let before: HashMap<u32, f64> = before.iter().map(|thread| (thread.id, thread.cpu_seconds)).collect();
    let mut used = BTreeMap::new();
    for Thread { id, cpu_seconds, name, .. } in after {
        *used.entry(name).or_default() += cpu_seconds - before.get(&id).unwrap_or(&0.0);
    }
    used
}

fn encode(used: BTreeMap<String, f64>) -> Vec<u8> {
    let period = Duration::from_secs(1) / rustix::param::clock_ticks_per_second() as u32;
    let mut writer = Writer::new(&[("cpu", "nanoseconds")], period.as_nanos() as i64);
    for (id, (name, seconds)) in (1..).zip(used) {
        writer.add_function(id, name);
        writer.add_sample(vec![id], vec![(seconds * 1e9) as i64]);
    }
    writer.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_with_the_same_name_count_as_one() {
        let thread =
            |id, name: &str, cpu_seconds| Thread { id, state: "running", cpu_seconds, name: name.into() };
        let before = vec![thread(1, "apply", 5.0), thread(2, "read", 1.0), thread(3, "read", 2.0)];
        let after = vec![thread(1, "apply", 5.5), thread(3, "read", 2.25), thread(4, "read", 0.5)];
        let used: Vec<_> = used(before, after).into_iter().collect();
        assert_eq!(used, [("apply".to_owned(), 0.5), ("read".to_owned(), 0.75)]);
    }
}
