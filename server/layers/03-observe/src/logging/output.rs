//! The outputs for log lines: standard streams, files, the journal.
//!
//! The thread that logs a line writes it into a regular file itself, so that a killed process loses no line. All other
//! outputs have a reader, which may hang. Their lines go through a [`Queue`].

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;
use rustix::fs::FileType;

use super::file::LogFile;
use super::line::{Format, Line};
use super::queue::{Queue, Queued};
use super::rotate::Rotating;

const JOURNAL: &str = "/run/systemd/journal/socket";
/// Permissions of a new file, before the umask is applied.
const MODE: u32 = 0o666;
/// The message of the line that stands for dropped lines.
const DROPPED: &str =
    "dropped log lines, because their reader is too slow; check the program that collects this log";

/// An output for log lines.
pub struct Output {
    target: Arc<Target>,
    /// `None`: the lines are written at once.
    queue: Option<Queue>,
}

enum Target {
    Stderr,
    Stdout,
    /// A file to which lines are appended.
    File(Mutex<LogFile>),
    /// A file that is rotated when it is full.
    Rotating(Mutex<Rotating>),
    /// systemd's journal.
    Journal(UnixDatagram),
}

impl Output {
    /// Standard error.
    pub fn stderr(format: Format) -> Output {
        Output::new(Target::Stderr, is_regular_file(io::stderr()), format)
    }

    /// Opens an output from `--log-outputs`. `rotation` is the JSON of `--log-rotation-config-json`, if rotation is
    /// enabled.
    pub fn open(target: &str, rotation: Option<&str>, format: Format) -> anyhow::Result<Output> {
        let file = match (target, rotation) {
            ("default" | "stderr", _) => return Ok(Output::stderr(format)),
            ("stdout", _) => return Ok(Output::new(Target::Stdout, is_regular_file(io::stdout()), format)),
            ("systemd/journal", _) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(JOURNAL).with_context(|| format!("systemd's journal at {JOURNAL}"))?;
                return Ok(Output::new(Target::Journal(socket), false, format));
            }
            (path, Some(settings)) => Target::Rotating(Mutex::new(Rotating::open(path, settings)?)),
            (path, None) => {
                let file = LogFile::open(Path::new(path), MODE);
                Target::File(Mutex::new(file.with_context(|| format!("open {path}"))?))
            }
        };
        // The path may be that of a pipe, such as /dev/stdout.
        let is_special = Path::new(target).metadata().is_ok_and(|metadata| !metadata.is_file());
        Ok(Output::new(file, !is_special, format))
    }

    fn new(target: Target, is_regular_file: bool, format: Format) -> Output {
        let target = Arc::new(target);
        let written = Arc::clone(&target);
        let write = move |line: &Queued, dropped| {
            if dropped > 0 {
                let mut report = Line::new("warn", "logging/queue.rs", DROPPED);
                report.raw("dropped-lines", dropped);
                written.write(report.level, &report.render(format));
            }
            written.write(line.level, &line.text);
        };
        // If the system refuses a thread, a log that can block is better than none.
        let queue = if is_regular_file { None } else { Queue::start(write).ok() };
        Output { target, queue }
    }

    /// Writes a line, or queues it.
    pub fn write(&self, level: &'static str, line: &str) {
        match &self.queue {
            Some(queue) => queue.push(Queued { level, text: line.to_owned() }),
            None => self.target.write(level, line),
        }
    }

    /// Waits a limited time until the queued lines are written.
    pub fn flush(&self) {
        self.queue.iter().for_each(Queue::flush);
    }
}

fn is_regular_file(stream: impl AsFd) -> bool {
    rustix::fs::fstat(stream).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file())
}

impl Target {
    /// Writes a line. Errors are ignored, because there is no other place to log them.
    fn write(&self, level: &str, line: &str) {
        let written = match self {
            Target::Stderr => io::stderr().lock().write_all(line.as_bytes()),
            Target::Stdout => io::stdout().lock().write_all(line.as_bytes()),
            Target::File(file) => {
                let mut file = file.lock();
                file.reopen_if_moved();
                file.write(line)
            }
            Target::Rotating(file) => file.lock().write(line),
            Target::Journal(socket) => {
                let priority = match level {
                    "debug" => 7,
                    "info" => 6,
                    "warn" => 4,
                    "error" => 3,
                    _ => 2,
                };
                let datagram =
                    format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=etcd\nMESSAGE={}\n", line.trim_end());
                socket.send(datagram.as_bytes()).map(drop)
            }
        };
        drop(written);
    }
}
