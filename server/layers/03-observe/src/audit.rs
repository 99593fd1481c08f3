//! The audit log: one JSON line for each request of a client, and for each login to the page `/ui`.
//!
//! A thread writes the lines. If it falls behind, or if the disk is full, lines are lost, and the next line that is
//! written says how many. So the audit log never delays a request. It contains names of keys, but no values, passwords
//! or tokens. A line is whole, or its field `lacks` names the parts that are not.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use base::clock::timestamp;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use crate::logging::Rotating;
use crate::metrics::METRICS;

/// How many bytes of lines may wait for the thread.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// How many ranges are in a line: more than the three lists of a transaction have with default flags.
const RANGES_MAX: usize = 512;
/// How many bytes of a key or a name are in a line.
const TEXT_BYTES_MAX: usize = 256;

/// A range of keys that a request reads or writes.
#[derive(Debug, Clone, Default)]
pub struct Range {
    /// The first key.
    pub key: Bytes,
    /// The end of the range, as in the request. Empty: only this key.
    pub end: Bytes,
    /// The operation, in a transaction.
    pub op: Option<&'static str>,
}

/// The keys and other things that a request is about.
#[derive(Debug, Default, Serialize)]
pub struct Subject {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keys: Vec<Keys>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    target: BTreeMap<&'static str, String>,
    /// The parts of the line that are cut or missing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lacks: BTreeSet<&'static str>,
}

#[derive(Debug, Serialize)]
struct Keys {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    range_end: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    op: Option<&'static str>,
}

impl Subject {
    /// Adds a range of keys.
    pub fn add(&mut self, Range { key, end, op }: Range) {
        if self.keys.len() == RANGES_MAX {
            self.lacks.insert("keys");
            return;
        }
        let [(key, key_base64), (range_end, range_end_base64)] = [key, end].map(|key| {
            self.lacks.extend((key.len() > TEXT_BYTES_MAX).then_some("key_end"));
            let key = &key[..key.len().min(TEXT_BYTES_MAX)];
            // As text, different binary keys would look the same.
            (
                String::from_utf8_lossy(key).into_owned(),
                str::from_utf8(key).is_err().then(|| BASE64_STANDARD.encode(key)),
            )
        });
        self.keys.push(Keys { key, key_base64, range_end, range_end_base64, op });
    }

    /// Names a user, a role, a lease, a member, or a setting.
    pub fn name(&mut self, kind: &'static str, name: &str) {
        let name = self.shorten("target", name);
        self.target.insert(kind, name);
    }

    /// The beginning of a text for a field of the line.
    pub fn shorten(&mut self, field: &'static str, text: &str) -> String {
        self.lacks.extend((text.len() > TEXT_BYTES_MAX).then_some(field));
        shortened(text).to_owned()
    }
}

/// A request of a client.
#[derive(Debug)]
pub struct Record<'a> {
    /// The user. Empty: the client was not identified.
    pub user: &'a str,
    /// The address of the client.
    pub address: Option<SocketAddr>,
    /// The path of the gRPC method, or `/ui`.
    pub method: &'a str,
    /// The keys and the target of the request.
    pub subject: &'a Subject,
    /// The name of the gRPC code.
    pub code: &'a str,
    /// How long the request took.
    pub duration: Duration,
}

#[derive(Serialize)]
struct Line<'a> {
    ts: String,
    user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<SocketAddr>,
    method: &'a str,
    #[serde(flatten)]
    subject: &'a Subject,
    code: &'a str,
    duration_us: u64,
}

/// The beginning of a name that a client sent, for a log line.
pub fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// An open audit log.
pub struct AuditLog {
    // Unbounded, because each line has a permit of `space`.
    lines: Sender<(String, OwnedSemaphorePermit)>,
    space: Arc<Semaphore>,
    lost: Arc<Lost>,
}

/// The number of lost lines that no line has reported yet.
#[derive(Default)]
struct Lost(AtomicU64);

impl Lost {
    fn count(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
        METRICS.own.audit_lost_lines.inc();
    }
}

impl AuditLog {
    /// Opens the file, or creates it. `rotation` has the settings of `--log-rotation-config-json`.
    ///
    /// # Errors
    /// When the file cannot be opened, or the system refuses a thread.
    pub fn open(path: &str, rotation: &str) -> anyhow::Result<Self> {
        let mut file = Rotating::open(path, rotation).with_context(|| format!("--audit-log {path}"))?;
        let (lines, waiting) = channel();
        let log = Self { lines, space: Arc::new(Semaphore::new(WAITING_BYTES_MAX)), lost: Arc::default() };
        let lost = Arc::clone(&log.lost);
        let thread = std::thread::Builder::new().name("audit".into());
        thread
            .spawn(move || write(&waiting, &lost, |line| file.write(line)))
            .context("the thread of the audit log")?;
        Ok(log)
    }

    /// Adds a line. Never waits.
    pub fn add(&self, record: &Record<'_>) {
        let line = line(record, SystemTime::now());
        let space = Arc::clone(&self.space).try_acquire_many_owned(line.capacity() as u32);
        if !space.is_ok_and(|space| self.lines.send((line, space)).is_ok()) {
            self.lost.count();
        }
    }
}

fn line(record: &Record<'_>, now: SystemTime) -> String {
    let Record { user, address, method, subject, code, duration } = *record;
    let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let line = Line { ts: timestamp(now), user, address, method, subject, code, duration_us };
    serde_json::to_string(&line).expect("a line has only text and numbers")
}

fn write<T>(lines: &Receiver<(String, T)>, lost: &Lost, mut append: impl FnMut(&str) -> io::Result<()>) {
    let mut works = true;
    while let Ok((mut line, _space)) = lines.recv() {
        let unreported = lost.0.load(Ordering::Relaxed);
        if unreported > 0 {
            line.insert_str(line.len() - 1, &format!(",\"lost_lines\":{unreported}"));
        }
        line.push('\n');
        match append(&line) {
            Ok(()) => {
                lost.0.fetch_sub(unreported, Ordering::Relaxed);
                works = true;
            }
            Err(error) => {
                lost.count();
                if std::mem::take(&mut works) {
                    warn!(%error, "cannot write to the audit log; lines are lost");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(subject: &Subject) -> Record<'_> {
        Record { user: "", address: None, method: "m", subject, code: "OK", duration: Duration::ZERO }
    }

    #[test]
    fn a_line_names_the_user_and_the_keys() {
        let mut subject = Subject::default();
        subject.add(Range { key: "a".into(), end: "b".into(), op: None });
        subject.add(Range { key: "c".into(), ..Range::default() });
        let record = Record {
            user: "alice",
            address: Some(([10, 0, 0, 1], 5000).into()),
            method: "/etcdserverpb.KV/Txn",
            subject: &subject,
            code: "PermissionDenied",
            duration: Duration::from_millis(2),
        };
        let expected = r#"{"ts":"1970-01-01T00:00:00.000000Z","user":"alice","address":"10.0.0.1:5000","method":"/etcdserverpb.KV/Txn","keys":[{"key":"a","range_end":"b"},{"key":"c"}],"code":"PermissionDenied","duration_us":2000}"#;
        assert_eq!(line(&record, SystemTime::UNIX_EPOCH), expected);
    }

    /// Regression: a line left out keys without a mark, and different binary keys looked the same.
    #[test]
    fn a_line_is_whole_or_says_what_it_lacks() {
        let mut subject = Subject::default();
        let json = |subject: &Subject| serde_json::to_value(subject).expect("JSON");
        for _ in 0..RANGES_MAX {
            subject.add(Range { key: Bytes::from_static(b"\xfe"), ..Range::default() });
        }
        assert_eq!((&json(&subject)["keys"][0]["key_base64"], subject.lacks.len()), (&"/g==".into(), 0));
        subject.add(Range::default());
        subject.name("role", &"r".repeat(TEXT_BYTES_MAX + 1));
        assert_eq!(json(&subject)["lacks"], serde_json::json!(["keys", "target"]));
    }

    /// Regression: lines that the disk refused were not counted.
    #[test]
    fn the_next_written_line_counts_the_lost_ones() {
        let (lines, waiting) = channel();
        (0..5).for_each(|number| lines.send((format!("{{\"n\":{number}}}"), ())).expect("open"));
        drop(lines);
        let mut has_space = [true, false, false, true, true].into_iter();
        let mut written = String::new();
        write(&waiting, &Lost::default(), |line| {
            let has_space = has_space.next().expect("five lines");
            has_space.then(|| written.push_str(line)).ok_or(io::ErrorKind::StorageFull.into())
        });
        assert_eq!(written, "{\"n\":0}\n{\"n\":3,\"lost_lines\":2}\n{\"n\":4}\n");
    }

    #[test]
    fn lines_are_appended_to_the_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("audit.log");
        let log = AuditLog::open(path.to_str().expect("text"), "{}").expect("opens");
        for _ in 0..10 {
            log.add(&record(&Subject::default()));
        }
        let lines = || std::fs::read_to_string(&path).expect("there").lines().count();
        let give_up = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while lines() < 10 && std::time::Instant::now() < give_up {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        assert_eq!(lines(), 10);
    }
}
