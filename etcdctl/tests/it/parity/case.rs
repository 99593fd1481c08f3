//! Runs a command with one of the tools, and records the result as scripts see it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// The timeout of a command. Only a hanging command reaches it.
const LIMIT: Duration = Duration::from_secs(30);

/// A command line and how to run and compare it.
#[derive(Clone, Debug, Default)]
pub struct Case {
    /// The arguments. `{lease}` is replaced by the last granted lease, and `{port}` by the server's port.
    pub args: Vec<String>,
    /// The stdin.
    pub stdin: String,
    /// Environment variables, in addition to the endpoints.
    pub env: Vec<(&'static str, String)>,
    /// After this number of stdout lines, the test closes stdin, and kills the command if `ends` is false.
    pub lines: usize,
    /// Whether the command ends by itself.
    pub ends: bool,
    /// The signal to send after `lines` lines. The command must then end by itself.
    pub signal: Option<Signal>,
    /// A second command that runs at the same time and is killed at the end.
    pub beside: Vec<String>,
    /// Does not compare numbers, durations and column widths.
    pub vague: bool,
    /// Ignores the order of the output, because members are sorted by a random id.
    pub any_order: bool,
    /// Checks only whether there is any stdout, because the texts are our own.
    pub own_words: bool,
}

/// A shell function for the scripts: repeats a command until it succeeds, up to 300 times.
const AWAIT: &str =
    "await() { n=0; until eval \"$1\"; do n=$((n+1)); [ $n -lt 300 ] || exit 9; sleep 0.1; done; }";

/// A case that runs a shell script while the tool holds a lock with this name. The script can call the tool as `$TOOL`,
/// and wait with `await COMMAND`.
pub fn script(lock: &str, text: &str) -> Case {
    let mut case = case(&format!("lock {lock} -- sh -c"));
    case.args.push(format!("{AWAIT}\n{text}"));
    case
}

/// A case with this command line. Splits it at spaces. Single quotes keep words together.
pub fn case(line: &str) -> Case {
    Case { args: words(line), ends: true, ..Case::default() }
}

fn words(line: &str) -> Vec<String> {
    let mut args = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (word, tail) = match rest.strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').expect("quotes are closed"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        args.push(word.to_owned());
        rest = tail.trim_start();
    }
    args
}

impl Case {
    /// Sets the stdin.
    pub fn stdin(mut self, text: &str) -> Self {
        self.stdin = text.to_owned();
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &'static str, value: &str) -> Self {
        self.env.push((name, value.to_owned()));
        self
    }

    /// Kills the command after this number of lines.
    pub fn until(mut self, lines: usize) -> Self {
        self.lines = lines;
        self.ends = false;
        self
    }

    /// Closes stdin after this number of lines.
    pub fn close_after(mut self, lines: usize) -> Self {
        self.lines = lines;
        self
    }

    /// Sends a signal after this number of lines.
    pub fn signal(mut self, lines: usize, signal: Signal) -> Self {
        self.lines = lines;
        self.signal = Some(signal);
        self
    }

    /// Runs a second command at the same time.
    pub fn beside(mut self, line: &str) -> Self {
        self.beside = words(line);
        self
    }

    /// Sets `vague`.
    pub fn vague(mut self) -> Self {
        self.vague = true;
        self
    }

    /// Sets `any_order`.
    pub fn any_order(mut self) -> Self {
        self.any_order = true;
        self
    }

    /// Sets `own_words`.
    pub fn own_words(mut self) -> Self {
        self.own_words = true;
        self
    }
}

/// The result of a command, as scripts see it.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The stdout, with the unstable parts replaced.
    pub stdout: String,
    /// The messages on stderr, without log lines and usage.
    pub messages: Vec<String>,
    /// The exit status. `None` if the test killed the command.
    pub status: Option<i32>,
}

impl Outcome {
    /// Replaces the Raft term in every header by 1, in text formats and in protobuf.
    pub fn without_term(&self) -> Self {
        let mut stdout = self.stdout.clone();
        for (name, end) in [("\"raft_term\":", '}'), ("\"RaftTerm\" : ", '\n')] {
            let mut parts = stdout.split(name).map(str::to_owned);
            let first = parts.next().unwrap_or_default();
            stdout = parts.fold(first, |text, part| {
                let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
                let rest = if rest.starts_with([end, ',']) { rest } else { &part };
                format!("{text}{name}1{rest}")
            });
        }
        Self {
            stdout: ('\u{2}'..='\u{9}')
                .fold(stdout, |text, term| text.replace(&format!(" {term}"), " \u{1}")),
            messages: self.messages.clone(),
            status: self.status,
        }
    }
}

/// Runs cases with one tool against one server.
pub struct Runner<'a> {
    /// The tool.
    pub program: &'a Path,
    /// The server's port.
    pub port: u16,
    /// The last granted lease, in hexadecimal.
    pub lease: String,
}

impl Runner<'_> {
    /// Runs one case.
    pub fn run(&mut self, case: &Case) -> Outcome {
        let port = self.port.to_string();
        let fill = |text: &str| text.replace("{lease}", &self.lease).replace("{port}", &port);
        let command = |args: &[String]| {
            let mut command = Command::new(self.program);
            command.args(args.iter().map(|arg| fill(arg))).env("TOOL", self.program);
            if !args.iter().any(|arg| arg.starts_with("--endpoints")) {
                command.env("ETCDCTL_ENDPOINTS", format!("127.0.0.1:{port}"));
            }
            command.envs(case.env.iter().map(|(name, value)| (name, fill(value))));
            command
        };
        let mut beside = (!case.beside.is_empty()).then(|| {
            let mut other = command(&case.beside);
            other.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            other.spawn().expect("the tool can be started")
        });
        let mut command = command(&case.args);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the tool can be started");
        let mut stdin = child.stdin.take();
        if let Some(pipe) = &mut stdin {
            // A command that does not read stdin may have ended already.
            pipe.write_all(fill(&case.stdin).as_bytes()).ok();
        }
        if case.lines == 0 {
            drop(stdin.take());
        }
        let out = child.stdout.take().expect("piped");
        let err = child.stderr.take().expect("piped");
        let (lines, received) = mpsc::channel();
        let reader = std::thread::spawn(move || {
            let mut out = BufReader::new(out);
            loop {
                let mut line = Vec::new();
                let count = out.read_until(b'\n', &mut line).unwrap_or(0);
                if lines.send(line).is_err() || count == 0 {
                    return;
                }
            }
        });
        let messages = std::thread::spawn(move || {
            let mut text = Vec::new();
            BufReader::new(err).read_to_end(&mut text).ok();
            String::from_utf8_lossy(&text).into_owned()
        });
        let mut stdout = Vec::new();
        let mut count = 0;
        let mut killed = false;
        loop {
            match received.recv_timeout(LIMIT) {
                Ok(line) if line.is_empty() => break,
                Ok(line) => stdout.extend(line),
                Err(_) => {
                    child.kill().expect("the child is ours");
                    stdout.extend(b"<hangs>");
                    killed = true;
                    break;
                }
            }
            count += 1;
            if case.lines > 0 && count == case.lines {
                drop(stdin.take());
                if let Some(signal) = case.signal {
                    kill_process(Pid::from_child(&child), signal).expect("the child is ours");
                }
                if !case.ends {
                    child.kill().expect("the child is ours");
                    killed = true;
                    break;
                }
            }
        }
        let status = child.wait().expect("the child is ours");
        if let Some(other) = &mut beside {
            // The command may have ended already.
            other.kill().ok();
            other.wait().expect("the other is ours");
        }
        drop(received);
        reader.join().expect("the reader does not panic");
        let messages = messages.join().expect("the reader does not panic");
        let stdout = escape(&stdout);
        let granted = stdout.strip_prefix("lease ").and_then(|rest| rest.split_once(" granted with TTL("));
        if let Some((id, _)) = granted.filter(|_| case.args.iter().any(|arg| arg == "grant")) {
            self.lease = id.to_owned();
        }
        let told = [
            "Error:",
            "watch was canceled",
            "Warning:",
            "command [",
            "Invalid command",
            "Failed to",
            "Did you mean",
            "Unknown help topic",
            "ETCDCTL_",
            "\t",
            "127.0.0.1",
        ];
        let messages = messages.lines().filter(|line| told.iter().any(|start| line.starts_with(start)));
        Outcome {
            stdout: self.stable(&stdout, case),
            messages: messages.map(|line| self.stable(line, case)).collect(),
            status: (!killed).then_some(status.code()).flatten(),
        }
    }

    fn stable(&self, text: &str, case: &Case) -> String {
        let mut text = tests::as_our_release(text);
        if let Ok(id) = i64::from_str_radix(&self.lease, 16) {
            for form in [self.lease.clone(), id.to_string(), format!("{id:x}")] {
                text = text.replace(&form, "LEASE");
            }
        }
        if case.own_words {
            return if text.is_empty() { "nothing" } else { "something" }.to_owned();
        }
        let text = if case.vague { blur(&text) } else { text };
        if !case.any_order {
            return text;
        }
        let mut parts: Vec<&str> = text.split([' ', ',', '{', '}', '[', ']', '"', '\n']).collect();
        parts.sort_unstable();
        parts.join(" ")
    }
}

/// Converts bytes to text. Different invalid bytes give different text.
fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("<{byte:02x}>")));
    }
    text
}

/// Replaces each number, id and duration by `#`, and each unit of size by `B`. Shortens repeated spaces and lines.
/// Removes keys from JSON, because they may contain an id.
fn blur(text: &str) -> String {
    let mut parts = text.split("\"key\":\"");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        text += "\"key\":\"";
        text += part.trim_start_matches(|c: char| c != '"');
    }
    let mut out = String::new();
    let mut rest = text.as_str();
    while let Some(c) = rest.chars().next() {
        let figure = |c: char| c.is_ascii_digit() || matches!(c, 'a'..='f' | '.');
        let run = rest.find(|c| !figure(c)).unwrap_or(rest.len());
        if run == 0 {
            if !(matches!(c, ' ' | '─') && out.ends_with(c)) {
                out.push(c);
            }
            rest = &rest[c.len_utf8()..];
            continue;
        }
        let word = &rest[..run];
        out.push_str(if word.contains(|c: char| c.is_ascii_digit()) { "#" } else { word });
        rest = &rest[run..];
    }
    for unit in ["#ms", "#µs", "#s", "#m#"] {
        out = out.replace(unit, "#");
    }
    for unit in ["# kB", "# MB", "# GB"] {
        out = out.replace(unit, "# B");
    }
    out
}
