//! Locks and mirrors of our tool while a member restarts.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tests::free_port;

use super::OURS;
use super::server::{Server, program, skipped, wait_until};

/// A running tool. It is killed when this value is dropped.
struct Tool {
    child: Child,
    lines: std::io::Lines<BufReader<ChildStdout>>,
}

impl Tool {
    fn start(port: u16, args: &[&str]) -> Self {
        let mut command = Command::new(OURS);
        command.args(args).env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{port}"));
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the tool can be started");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        Self { child, lines }
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("the tool goes on").expect("lines are text")
    }

    fn end(&mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("the child is ours");
        self.child.wait().expect("the child is ours").code()
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        // The tool may have ended already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn run(port: u16, args: &[&str]) -> String {
    let mut command = Command::new(OURS);
    command.args(args).args(["--command-timeout", "30s"]);
    command.env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{port}"));
    let output = command.output().expect("the tool can be started");
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("values are text")
}

fn wait_for(port: u16, key: &str, value: &str) {
    let has_value = || run(port, &["get", key, "--print-value-only"]).trim() == value;
    wait_until(&format!("{key} becomes {value}"), has_value);
}

/// Starts our server if `ETCD_BIN` is set, or else etcd's.
fn start() -> Option<(Server, u16)> {
    let etcd = program("ETCD_BIN").or_else(|| program("REAL_ETCD_BIN"))?;
    let port = free_port();
    Some((Server::start(&etcd, port, "http", &[]), port))
}

#[test]
fn locks_survive_a_restart() {
    let Some((mut server, port)) = start() else { return skipped() };
    let mut holder = Tool::start(port, &["lock", "a", "--ttl", "10"]);
    let key = holder.line();
    let mut next = Tool::start(port, &["lock", "a", "--ttl", "10"]);
    let keys = || run(port, &["get", "a/", "--prefix", "--keys-only"]).split_whitespace().count();
    wait_until("both tools have a key", || keys() == 2);
    server.restart(port);
    // After this time both leases have expired if the tools did not renew them.
    std::thread::sleep(Duration::from_secs(12));
    assert_eq!(keys(), 2);
    assert_eq!(holder.end(), Some(0));
    let other = next.line();
    assert!(other.starts_with("a/") && other != key, "{other}");
    assert_eq!(next.end(), Some(0));
    assert_eq!(run(port, &["get", "a/", "--prefix", "--keys-only"]), "");
}

#[test]
fn a_mirror_survives_restarts_of_both_sides() {
    let (Some((mut source, from)), Some((mut destination, to))) = (start(), start()) else {
        return skipped();
    };
    run(from, &["put", "a", "1"]);
    let _mirror = Tool::start(from, &["make-mirror", &format!("127.0.0.1:{to}"), "--dest-prefix", "of/"]);
    wait_for(to, "of/a", "1");
    source.restart(from);
    run(from, &["put", "a", "2"]);
    wait_for(to, "of/a", "2");
    destination.restart(to);
    for value in ["3", "4", "5"] {
        run(from, &["put", "a", value]);
    }
    wait_for(to, "of/a", "5");
    run(from, &["del", "a"]);
    wait_for(to, "of/a", "");
}
