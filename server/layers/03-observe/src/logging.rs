//! Writes log lines as zap does: JSON with level, ts, caller and msg, then the fields.
//!
//! `tracing-subscriber` has neither of zap's formats, and most of its work is for spans.
//!
//! This is a [`tracing::Subscriber`] without spans. A disabled line costs one atomic load. An enabled line is written
//! in one call, and no thread that logs waits for the log's reader (`logging/output.rs`). In field names, dashes replace underscores, as in etcd.

mod file;
mod line;
mod output;
mod parts;
mod queue;
mod rotate;

use std::sync::{Arc, LazyLock};

use anyhow::Context;
use arc_swap::ArcSwap;
use base::shutdown;
use config::flags::Flags;
use config::{Note, value::Strings};
pub use rotate::Rotating;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber, span};

use self::line::{Format, Line};
use self::output::Output;

/// Our own crates. Other crates may only log warnings and errors.
const OURS: &[&str] = &[
    "etcd", "base", "config", "observe", "net", "raft", "watch", "node", "jobs", "client", "process",
    "proxy", "adoption", "datadir", "dns", "state", "raftlog",
];

static LOGGER: LazyLock<ArcSwap<Logger>> = LazyLock::new(|| {
    ArcSwap::from_pointee(Logger {
        ours: LevelFilter::INFO,
        format: Format::Json,
        outputs: vec![Output::stderr(Format::Json)],
    })
});

struct Logger {
    ours: LevelFilter,
    format: Format,
    outputs: Vec<Output>,
}

impl Logger {
    fn open(flags: &Flags) -> anyhow::Result<Logger> {
        let rotation = flags.enable_log_rotation.then_some(flags.log_rotation_config_json.as_str());
        let format = if flags.log_format == "console" { Format::Console } else { Format::Json };
        let Strings(targets) = &flags.log_outputs;
        let outputs = if targets.is_empty() {
            vec![Output::stderr(format)]
        } else if targets.iter().any(|target| target == "/dev/null") {
            Vec::new()
        } else {
            targets
                .iter()
                .map(|target| Output::open(target, rotation, format))
                .collect::<anyhow::Result<_>>()?
        };
        let ours = match flags.log_level.to_ascii_lowercase().as_str() {
            "debug" => LevelFilter::DEBUG,
            "" | "info" => LevelFilter::INFO,
            "warn" | "warning" => LevelFilter::WARN,
            "error" => LevelFilter::ERROR,
            // Lines with level panic or fatal are written without this filter.
            _ => LevelFilter::OFF,
        };
        Ok(Logger { ours, format, outputs })
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.is_span() {
            return false;
        }
        let root = metadata.target().split("::").next().unwrap_or_default();
        if OURS.contains(&root) {
            return *metadata.level() <= self.ours;
        }
        // openraft logs an unreachable peer ten times per second. The member reports such states itself. An important
        // error in openraft ends the member.
        if root == "openraft" && self.ours < LevelFilter::DEBUG {
            return false;
        }
        // hickory warns of each stray packet. The crate `dns` reports the lookups that fail.
        if root.starts_with("hickory_") {
            return false;
        }
        let others = if self.ours > LevelFilter::WARN { LevelFilter::WARN } else { self.ours };
        *metadata.level() <= others
    }

    fn write(&self, line: &Line) {
        let text = line.render(self.format);
        for output in &self.outputs {
            output.write(line.level, &text);
        }
    }
}

/// Starts logging: JSON to stderr, until [`configure`] sets the outputs.
pub fn start() {
    shutdown::set_log_flush(flush);
    // In tests, a second call has no effect.
    if tracing::subscriber::set_global_default(Zap).is_err() {
        tracing::debug!("logging was started before");
    }
}

/// Sets outputs, level and format from the flags.
pub fn configure(flags: &Flags) -> anyhow::Result<()> {
    let logger = Logger::open(flags).context("log outputs")?;
    flush();
    LOGGER.store(Arc::new(logger));
    tracing::callsite::rebuild_interest_cache();
    Ok(())
}

/// Gives the log's reader a few seconds to take the last lines. Call this before the process ends.
pub fn flush() {
    LOGGER.load().outputs.iter().for_each(Output::flush);
}

/// Logs a note from reading the configuration.
pub fn note(note: &Note) {
    let level = if note.warning { "warn" } else { "info" };
    let mut line = Line::new(level, "config/parse.rs", &note.message);
    if !note.about.is_empty() {
        line.text("about", &note.about);
    }
    let logger = LOGGER.load();
    if logger.ours >= (if note.warning { LevelFilter::WARN } else { LevelFilter::INFO }) {
        logger.write(&line);
    }
}

/// Logs a line with level `fatal`, whatever the log level is. The caller then ends the process.
pub fn fatal(message: &str, fields: &[(&str, &str)]) {
    let mut line = Line::new("fatal", "server/main.rs", message);
    for (name, value) in fields {
        line.text(name, value);
    }
    LOGGER.load().write(&line);
    flush();
}

struct Zap;

impl Subscriber for Zap {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        LOGGER.load().enabled(metadata)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LOGGER.load().ours)
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        let level = match *metadata.level() {
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            _ => "debug",
        };
        let mut line = Line::new(level, &line::caller(metadata), "");
        event.record(&mut line);
        LOGGER.load().write(&line);
    }

    // There are no spans, because `enabled` refuses them.
    fn new_span(&self, _attributes: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _span: &span::Id, _values: &span::Record<'_>) {}
    fn record_follows_from(&self, _span: &span::Id, _follows: &span::Id) {}
    fn enter(&self, _span: &span::Id) {}
    fn exit(&self, _span: &span::Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_targets() {
        let flags = |level: &str| Flags { log_level: level.to_owned(), ..Flags::default() };
        assert_eq!(Logger::open(&flags("debug")).unwrap().ours, LevelFilter::DEBUG);
        assert_eq!(Logger::open(&flags("WARNING")).unwrap().ours, LevelFilter::WARN);
        assert_eq!(Logger::open(&flags("")).unwrap().ours, LevelFilter::INFO);
        assert_eq!(Logger::open(&flags("fatal")).unwrap().ours, LevelFilter::OFF);
    }

    #[test]
    fn files_are_appended_to() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let log_outputs = Strings(vec![path.display().to_string()]);
        let flags = Flags { log_outputs, ..Flags::default() };
        let logger = Logger::open(&flags).unwrap();
        logger.write(&Line::new("info", "a/b.rs:1", "one"));
        drop(logger);
        Logger::open(&flags).unwrap().write(&Line::new("warn", "a/b.rs:2", "two"));
        let text = std::fs::read_to_string(path).unwrap();
        assert_eq!(text.lines().count(), 2);
        assert!(text.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()));
    }
}
