//! A log file that is rotated when it is full: it is renamed, and a new file begins.
//!
//! `tracing-appender` rotates only by time. `file-rotate` appends a suffix to the whole name, but etcd puts the time
//! before the extension.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::SystemTime;

use anyhow::Context;
use chrono::TimeDelta;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::file::LogFile;
use super::parts::Parts;

const MEGABYTE: u64 = 1024 * 1024;
/// The maximum size of a file in megabytes, if the size is not set or 0.
const DEFAULT_MEGABYTES: u64 = 100;
/// Permissions of a new log file.
const MODE: u32 = 0o600;

/// The settings in `--log-rotation-config-json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Settings {
    /// The maximum size of the file, in megabytes.
    maxsize: u64,
    /// The maximum age of old parts, in days. 0: no limit.
    maxage: u32,
    /// The number of old parts that are kept. 0: all.
    maxbackups: usize,
    localtime: bool,
    compress: bool,
}

impl Settings {
    /// Parses the settings as Go does: names in upper or lower case, and null for unset values.
    fn read(text: &str) -> anyhow::Result<Settings> {
        let given: BTreeMap<String, Value> =
            serde_json::from_str(text).map_err(|error| match error.classify() {
                serde_json::error::Category::Data => anyhow::anyhow!("invalid log rotation config: {error}"),
                _ => anyhow::anyhow!("improperly formatted log rotation config: {error}"),
            })?;
        let named = given.into_iter().filter(|(_, value)| !value.is_null());
        let named = named.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        serde_json::from_value(Value::Object(named))
            .map_err(|error| anyhow::anyhow!("invalid log rotation config: {error}"))
    }
}

/// The log file and its old parts.
pub struct Rotating {
    path: PathBuf,
    file: LogFile,
    bytes_max: u64,
    parts: Arc<Parts>,
    /// The thread that compresses and removes old parts.
    cleanup: Option<JoinHandle<()>>,
}

impl Rotating {
    /// Opens the file at `path`. `settings` is JSON.
    pub fn open(path: &str, settings: &str) -> anyhow::Result<Rotating> {
        let Settings { maxsize, maxage, maxbackups, localtime, compress } = Settings::read(settings)?;
        let path = PathBuf::from(path);
        let file = open(&path, MODE).with_context(|| format!("open {}", path.display()))?;
        let parts = Parts {
            path: path.clone(),
            kept_max: (maxbackups > 0).then_some(maxbackups),
            age_max: (maxage > 0).then(|| TimeDelta::days(maxage.into())),
            local_time: localtime,
            compress,
            last: Mutex::default(),
        };
        let megabytes = if maxsize == 0 { DEFAULT_MEGABYTES } else { maxsize };
        let bytes_max = megabytes.saturating_mul(MEGABYTE);
        let mut log = Rotating { path, file, bytes_max, parts: Arc::new(parts), cleanup: None };
        log.clean_up(SystemTime::now());
        Ok(log)
    }

    /// Writes a line. Rotates the file first if the line would exceed the maximum size.
    pub fn write(&mut self, line: &str) -> io::Result<()> {
        let bytes = self.file.reopen_if_moved();
        if bytes > 0 && bytes + line.len() as u64 > self.bytes_max {
            // If this fails, the file grows. That is better than no log.
            self.rotate(SystemTime::now()).ok();
        }
        self.file.write(line)
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        let old = fs::metadata(&self.path)?;
        fs::rename(&self.path, self.parts.name(now))?;
        self.file = open(&self.path, old.mode())?;
        // Only root can change the owner. For other users, the owner is already right.
        chown(&self.path, Some(old.uid()), Some(old.gid())).ok();
        self.clean_up(now);
        Ok(())
    }

    /// Starts a thread that compresses and removes old parts. It logs nothing, because this would wait for the lock of
    /// this log.
    fn clean_up(&mut self, now: SystemTime) {
        let parts = self.parts.clone();
        let before = self.cleanup.take();
        let cleanup = Builder::new().name("log-parts".into()).spawn(move || {
            before.map(JoinHandle::join);
            // After an error, the next rotation tries again.
            parts.clean_up(now).ok();
        });
        // Without a thread, this also waits for the next rotation.
        self.cleanup = cleanup.ok();
    }
}

impl Drop for Rotating {
    /// Waits until the old parts are compressed and removed.
    fn drop(&mut self) {
        self.cleanup.take().map(JoinHandle::join);
    }
}

/// Opens a log file. Creates its directory if it does not exist.
fn open(path: &Path, mode: u32) -> io::Result<LogFile> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    LogFile::open(path, mode)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_parts_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log/etcd.log");
        let mut log = Rotating::open(path.to_str().unwrap(), "{\"maxSize\": 1, \"MaxBackups\": 1}").unwrap();
        for moment in 0..3 {
            log.write(&"x".repeat(MEGABYTE as usize)).unwrap();
            log.rotate(SystemTime::UNIX_EPOCH + Duration::from_secs(moment)).unwrap();
        }
        log.write("last\n").unwrap();
        drop(log);
        assert_eq!(names(&dir.path().join("log")), ["etcd-1970-01-01T00-00-02.000.log", "etcd.log"]);
        assert_eq!(fs::read_to_string(path).unwrap(), "last\n");
    }

    /// Once, a member never logged again if its log file was full and had been removed.
    #[test]
    fn a_full_file_that_was_removed_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let mut log = Rotating::open(path.to_str().unwrap(), "{\"maxsize\": 1}").unwrap();
        log.write(&"x".repeat(MEGABYTE as usize)).unwrap();
        fs::remove_file(&path).unwrap();
        log.write("next\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "next\n");
        assert_eq!(names(dir.path()), ["etcd.log"]);
    }

    #[test]
    fn settings_are_checked() {
        let refusal = |settings: &str| Settings::read(settings).err().map(|error| error.to_string());
        assert!(refusal("{").unwrap().starts_with("improperly formatted log rotation config"));
        assert!(refusal("{\"maxsize\": \"x\"}").unwrap().starts_with("invalid log rotation config"));
        assert!(refusal("[]").unwrap().starts_with("invalid log rotation config"));
        assert!(refusal("{\"MaxAge\": null, \"compress\": true, \"localtime\": true}").is_none());
    }
}
