//! Profiles of this process for `go tool pprof`: its memory by function, and its CPU time by thread.
//!
//! The crate `pprof` can hang in its signal handler, and `jemalloc_pprof` would turn off prost's recursion limit in the
//! whole program (decision 0014).

mod cpu;
mod format;
mod functions;
mod heap;

use std::fmt::Write;
use std::fs;
use std::io;

pub use cpu::cpu;
pub use heap::{heap, start};

/// Lists the threads of this process: id, state, used CPU time and name.
///
/// # Errors
/// When /proc cannot be read.
pub fn threads() -> io::Result<String> {
    let mut threads = Thread::all()?;
    threads.sort_by_key(|thread| thread.id);
    let mut text =
        format!("{} threads\n\n{:>10}  {:<10}{:>12}  name\n", threads.len(), "id", "state", "CPU seconds");
    for Thread { id, state, cpu_seconds, name } in threads {
        writeln!(text, "{id:>10}  {state:<10}{cpu_seconds:>12.2}  {name}").expect("a string takes any text");
    }
    Ok(text)
}

#[derive(Debug, PartialEq)]
struct Thread {
    id: u32,
    state: &'static str,
    cpu_seconds: f64,
    name: String,
}

impl Thread {
    /// All threads of this process.
    fn all() -> io::Result<Vec<Thread>> {
        let mut threads = Vec::new();
        for entry in fs::read_dir("/proc/self/task")? {
            // A thread may end meanwhile.
            let stat = fs::read_to_string(entry?.path().join("stat")).ok();
            threads.extend(stat.as_deref().and_then(Thread::parse));
        }
        Ok(threads)
    }

    /// Parses the file `stat` of a thread. Its name may contain spaces and parentheses.
    fn parse(stat: &str) -> Option<Thread> {
        let (id, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        // The first field here is number 3 in proc_pid_stat(5).
        let ticks = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
        let cpu_seconds = (ticks(14)? + ticks(15)?) / rustix::param::clock_ticks_per_second() as f64;
        let state = match *fields.first()? {
            "R" => "running",
            "S" => "waiting",
            "D" => "disk",
            "T" | "t" => "stopped",
            _ => "other",
        };
        Some(Thread { id: id.parse().ok()?, state, cpu_seconds, name: name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_may_have_any_name() {
        let stat = "17 (a) S (b) R 1 17 17 0 -1 4194368 5 0 0 0 150 50 0 0 20 0 3 0 1 2 3";
        let thread = Thread::parse(stat).expect("valid");
        assert_eq!((thread.id, thread.state, thread.name.as_str()), (17, "running", "a) S (b"));
        assert!(thread.cpu_seconds > 0.0);
        assert_eq!(Thread::parse("17 (a"), None);
    }

    #[test]
    fn this_thread_is_listed() {
        let listed = std::thread::Builder::new().name("a thread".into()).spawn(threads).expect("starts");
        let text = listed.join().expect("ends").expect("readable");
        assert!(text.lines().any(|line| line.contains("running") && line.ends_with("  a thread")), "{text}");
    }
}
