//! Log lines on stderr, in the formats of etcd's tools: `etcdctl` writes JSON, `etcdutl` writes text for people.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};
use gotext::push_json_string;

use crate::json::object;
use crate::output::eprint_line;

static QUIET: AtomicBool = AtomicBool::new(false);

/// The time before the same warning is written again. Otherwise every retry would log the same error.
const REPEATED_AFTER: Duration = Duration::from_secs(60);
/// The warnings written during this time.
static WRITTEN: Mutex<Vec<(String, Instant)>> = Mutex::new(Vec::new());

/// Suppresses warnings until it is dropped.
#[must_use]
#[derive(Debug)]
pub struct Quiet(());

/// Suppresses warnings until the returned value is dropped, for commands that show errors themselves.
pub fn quiet() -> Quiet {
    QUIET.store(true, Ordering::Relaxed);
    Quiet(())
}

impl Drop for Quiet {
    fn drop(&mut self) {
        QUIET.store(false, Ordering::Relaxed);
    }
}

/// Writes a JSON line with the level `info`.
pub fn info(message: &str, fields: &[(&str, &dyn Display)]) {
    line("info", message, fields);
}

/// Writes a JSON line with the level `warn`, at most one per minute with the same text.
pub fn warn(message: &str, fields: &[(&str, &dyn Display)]) {
    let text =
        fields.iter().fold(message.to_owned(), |text, (name, value)| format!("{text}\n{name}={value}"));
    if !QUIET.load(Ordering::Relaxed) && is_new(text, Instant::now()) {
        line("warn", message, fields);
    }
}

/// Whether this warning was not written recently. Records it as written.
fn is_new(text: String, now: Instant) -> bool {
    // A panic elsewhere leaves the list usable.
    let mut written = WRITTEN.lock().unwrap_or_else(PoisonError::into_inner);
    written.retain(|(_, at)| now.duration_since(*at) < REPEATED_AFTER);
    let is_new = written.iter().all(|(other, _)| *other != text);
    if is_new {
        written.push((text, now));
    }
    is_new
}

/// Writes a JSON line with the level `fatal`. The caller then ends the program with status 1.
pub fn fatal(message: &str, field: &str, value: impl Display) {
    line("fatal", message, &[(field, &value)]);
}

fn line(level: &str, message: &str, fields: &[(&str, &dyn Display)]) {
    let mut text = String::new();
    object(&mut text, |o| {
        o.string("level", level);
        o.string("ts", &timestamp(SystemTime::now(), true));
        o.string("msg", message);
        for (name, value) in fields {
            o.string(name, &value.to_string());
        }
    });
    eprint_line(text);
}

/// The value of a field in a [`console`] line.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// Text. It is printed in quotes.
    Text(&'a str),
    /// A list of texts.
    Texts(&'a [String]),
    /// A number.
    Number(u64),
    /// A number that may be negative.
    Signed(i64),
    /// `true` or `false`.
    Flag(bool),
}

/// Writes a line in the format of zap's console encoder: time, level, message and fields, separated by tabs. etcd 3.7:
/// the logger of `etcdutl`. It also writes the line of Go source code, which is left out here.
pub fn console(level: &str, message: &str, fields: &[(&str, Value<'_>)]) {
    eprint_line(console_line(level, message, fields, SystemTime::now()));
}

fn console_line(level: &str, message: &str, fields: &[(&str, Value<'_>)], now: SystemTime) -> String {
    let mut text = format!("{}\t{level}\t{message}", timestamp(now, false));
    let mut before = "\t{";
    for (name, value) in fields {
        text.push_str(before);
        before = ", ";
        push_json_string(&mut text, name);
        text.push_str(": ");
        match value {
            Value::Text(value) => push_json_string(&mut text, value),
            Value::Texts(values) => {
                text.push('[');
                for (at, value) in values.iter().enumerate() {
                    text.push_str(if at > 0 { ", " } else { "" });
                    push_json_string(&mut text, value);
                }
                text.push(']');
            }
            Value::Number(value) => text.push_str(&value.to_string()),
            Value::Signed(value) => text.push_str(&value.to_string()),
            Value::Flag(value) => text.push_str(&value.to_string()),
        }
    }
    if !fields.is_empty() {
        text.push('}');
    }
    text
}

/// A UTC time in RFC 3339 format, with microseconds if `fraction` is true.
pub fn timestamp(time: SystemTime, fraction: bool) -> String {
    let precision = if fraction { SecondsFormat::Micros } else { SecondsFormat::Secs };
    DateTime::<Utc>::from(time.max(UNIX_EPOCH)).to_rfc3339_opts(precision, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A command without TLS flags wrote 92 warnings in five seconds when the port required TLS.
    #[test]
    fn a_warning_is_repeated_only_after_a_minute() {
        let now = Instant::now();
        let is_written = |text: &str, after| is_new(text.to_owned(), now + after);
        assert!(is_written("refused", Duration::ZERO));
        assert!(!is_written("refused", REPEATED_AFTER / 2));
        assert!(is_written("reset", REPEATED_AFTER / 2));
        assert!(is_written("refused", REPEATED_AFTER));
        assert!(!is_written("reset", REPEATED_AFTER));
    }

    #[test]
    fn a_console_line() {
        let now = UNIX_EPOCH + Duration::from_secs(1_795_247_995);
        let urls = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        let fields = [
            ("path", Value::Text("a\"b")),
            ("urls", Value::Texts(&urls)),
            ("size", Value::Number(5)),
            ("diff", Value::Signed(-5)),
            ("learner", Value::Flag(false)),
        ];
        assert_eq!(
            console_line("info", "restored snapshot", &fields, now),
            "2026-11-21T07:59:55Z\tinfo\trestored snapshot\t{\"path\": \"a\\\"b\", \
             \"urls\": [\"http://a:1\", \"http://b:1\"], \"size\": 5, \"diff\": -5, \"learner\": false}"
        );
        assert_eq!(console_line("warn", "x", &[], now), "2026-11-21T07:59:55Z\twarn\tx");
    }
}
