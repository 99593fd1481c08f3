//! Tests of `etcdctl` on a terminal.

use std::io::{Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::trouble::TOOL;

/// A shell on a new pseudoterminal.
struct Terminal {
    /// The program `script` of util-linux, which holds the other end.
    holder: Child,
    screen: ChildStdout,
    shown: String,
}

impl Terminal {
    /// Runs a command line in the shell. `$TOOL` is the path of `etcdctl`.
    fn run(line: &str) -> Self {
        let mut command = Command::new("script");
        command.args(["--quiet", "--echo", "always", "--command", line, "/dev/null"]);
        command.env("TOOL", TOOL).env("SHELL", "/bin/sh").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().expect("script can be started");
        let screen = holder.stdout.take().expect("piped");
        Self { holder, screen, shown: String::new() }
    }

    /// Waits until the output contains the text. Drops the output up to its end.
    fn wait_for(&mut self, text: &str) {
        while !self.shown.contains(text) {
            let mut bytes = [0; 1024];
            let count = self.screen.read(&mut bytes).expect("a screen");
            assert!(count > 0, "no {text:?} in {:?}", self.shown);
            self.shown += &String::from_utf8_lossy(&bytes[..count]);
        }
        self.shown = self.shown.split_off(self.shown.find(text).expect("seen above") + text.len());
    }

    fn keys(&mut self, keys: &[u8]) {
        self.holder.stdin.as_mut().expect("piped").write_all(keys).expect("a terminal");
    }

    /// The remaining output until the shell ends.
    fn rest(mut self) -> String {
        self.screen.read_to_string(&mut self.shown).expect("text");
        self.holder.wait().expect("script ends");
        self.shown.replace('\r', "")
    }
}

/// After Ctrl-C at the password prompt, the echo of the terminal stayed off.
#[test]
fn a_signal_at_the_prompt_switches_the_echo_on() {
    for key in [b"\x03", b"\x1c"] {
        let line = "trap : INT QUIT; \"$TOOL\" --user root get a; echo \"status $?\"; stty -a";
        let mut terminal = Terminal::run(line);
        terminal.wait_for("Password: ");
        terminal.keys(key);
        let rest = terminal.rest();
        assert!(rest.starts_with("\nstatus 255\n") && rest.contains(" echo "), "{rest}");
    }
}

/// The signal handlers of the prompt must not stay active after it.
#[test]
fn an_interrupt_after_the_prompt_ends_the_command() {
    let flags = "--endpoints 127.0.0.1:1 --dial-timeout 1h --user root";
    let line = format!("trap : INT; \"$TOOL\" {flags} get a; echo \"status $?\"; stty -a");
    let mut terminal = Terminal::run(&line);
    terminal.wait_for("Password: ");
    terminal.keys(b"secret\n");
    terminal.wait_for("connection refused");
    terminal.keys(b"\x03");
    terminal.wait_for("status 130");
    let rest = terminal.rest();
    assert!(rest.contains(" echo ") && !rest.contains("secret"), "{rest}");
}

/// `etcdctl … 2>&1 | true` aborted with a core file. etcd's tool ends with SIGPIPE.
#[test]
fn a_closed_pipe_ends_the_command_without_a_core_file() {
    for words in ["no-such-command", "version", "get a --command-timeout=2s --endpoints=127.0.0.1:1"] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(TOOL);
        command.args(words.split(' ')).stdin(Stdio::null()).stderr(writer.try_clone().expect("a pipe"));
        let status = command.stdout(writer).status().expect("the tool can be started");
        assert_eq!((status.signal(), status.core_dumped()), (Some(13), false), "{words}: {status}");
    }
}

/// Programs parse stdout, so it has exactly the bytes of etcd's tool. Only stderr shows that the tool is Quorate's.
#[test]
fn version_names_quorate_on_stderr() {
    let output = Command::new(TOOL).arg("version").output().expect("the tool can be started");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "etcdctl version: 3.7.3\nAPI version: 3.7\n");
    let ours = concat!("Quorate version: ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(String::from_utf8_lossy(&output.stderr), ours);
}
