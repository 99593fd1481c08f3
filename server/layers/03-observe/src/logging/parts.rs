//! The old parts of a rotated log. Their names are the same as in etcd.
//!
//! ```text
//!   etcd.log                              the current file
//!   etcd-2026-11-21T07-36-02.994.log      a part that was rotated at this time
//!   etcd-2026-11-20T03-10-55.120.log.gz   a compressed part
//!   etcd-backup.log                       not a part, and never changed
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use chrono::{DateTime, Local, NaiveDateTime, TimeDelta, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;

/// The format of the time in a part's name.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const GZIP_SUFFIX: &str = ".gz";

/// The parts of one log, and the rules for keeping them.
pub struct Parts {
    /// The path of the current log file.
    pub path: PathBuf,
    /// How many parts are kept. `None`: all.
    pub kept_max: Option<usize>,
    /// The maximum age of a part. `None`: no limit.
    pub age_max: Option<TimeDelta>,
    /// True if the names contain local time instead of UTC.
    pub local_time: bool,
    /// True if parts are compressed with gzip.
    pub compress: bool,
    /// The time in the name of the last part.
    pub last: Mutex<Option<NaiveDateTime>>,
}

/// The files of one part. Both exist if compressing was interrupted.
#[derive(Default)]
struct Files {
    plain: Option<PathBuf>,
    compressed: Option<PathBuf>,
}

impl Parts {
    /// The path for a part that is rotated now. No file has this path yet.
    pub fn name(&self, now: SystemTime) -> PathBuf {
        let mut time = self.naive_time(now);
        loop {
            let (prefix, suffix) = self.prefix_and_suffix();
            let name = format!("{prefix}{}{suffix}", time.format(TIME_FORMAT));
            let path = self.path.with_file_name(&name);
            if !path.exists() && !self.path.with_file_name(name + GZIP_SUFFIX).exists() {
                *self.last.lock() = Some(time);
                return path;
            }
            time += TimeDelta::milliseconds(1);
        }
    }

    /// Removes parts that are too many or too old. Compresses the others if this is enabled.
    ///
    /// # Errors
    /// The first error. The other parts are still processed.
    pub fn clean_up(&self, now: SystemTime) -> io::Result<()> {
        let now = self.naive_time(now);
        let mut parts: Vec<_> = self.list()?.into_iter().collect();
        // Read after the list, so that a part that was rotated meanwhile counts as the newest.
        let last = self.last.lock().unwrap_or(now);
        // Newest first. Parts with a later time than the last one are older: the clock was set back after them.
        parts.sort_by_key(|(time, _)| std::cmp::Reverse((*time <= last, *time)));
        let mut outcome = Ok(());
        for (place, (time, files)) in parts.into_iter().enumerate() {
            let too_many = self.kept_max.is_some_and(|kept| place >= kept);
            let too_old = self.age_max.is_some_and(|age| now - time > age);
            let done = match &files.plain {
                _ if too_many || too_old => {
                    files.plain.iter().chain(&files.compressed).try_for_each(fs::remove_file)
                }
                Some(plain) if self.compress => compress(plain),
                _ => Ok(()),
            };
            outcome = outcome.and(done);
        }
        outcome
    }

    fn list(&self) -> io::Result<BTreeMap<NaiveDateTime, Files>> {
        let (prefix, suffix) = self.prefix_and_suffix();
        let directory = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let mut parts: BTreeMap<_, Files> = BTreeMap::new();
        for entry in fs::read_dir(directory.unwrap_or(Path::new(".")))? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(name) = name.to_str() else { continue };
            let plain = name.strip_suffix(GZIP_SUFFIX).unwrap_or(name);
            let time = plain.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(&suffix));
            let Some(time) = time.and_then(parse_time) else { continue };
            let files = parts.entry(time).or_default();
            let place = if plain == name { &mut files.plain } else { &mut files.compressed };
            *place = Some(entry.path());
        }
        Ok(parts)
    }

    /// The text before and after the time in a part's name.
    fn prefix_and_suffix(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let extension = text(self.path.extension());
        let suffix = if extension.is_empty() { extension } else { format!(".{extension}") };
        (text(self.path.file_stem()) + "-", suffix)
    }

    fn naive_time(&self, time: SystemTime) -> NaiveDateTime {
        if self.local_time {
            DateTime::<Local>::from(time).naive_local()
        } else {
            DateTime::<Utc>::from(time).naive_utc()
        }
    }
}

/// Parses a time. It must have exactly the format that the names have.
fn parse_time(text: &str) -> Option<NaiveDateTime> {
    let time = NaiveDateTime::parse_from_str(text, TIME_FORMAT).ok()?;
    (time.format(TIME_FORMAT).to_string() == text).then_some(time)
}

/// Replaces a file by a compressed one with the same owner and permissions.
fn compress(plain: &Path) -> io::Result<()> {
    let mut name = plain.as_os_str().to_owned();
    name.push(GZIP_SUFFIX);
    let compressed = PathBuf::from(name);
    let written = || -> io::Result<()> {
        let mut from = File::open(plain)?;
        let metadata = from.metadata()?;
        // An interrupted attempt may have left this file.
        let to = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(metadata.mode() & 0o777)
            .open(&compressed)?;
        to.set_permissions(metadata.permissions()).ok();
        // Only root can change the owner. For other users, the owner is already right.
        fchown(&to, Some(metadata.uid()), Some(metadata.gid())).ok();
        let mut encoder = GzEncoder::new(to, Compression::default());
        io::copy(&mut from, &mut encoder)?;
        encoder.finish()?.sync_all()
    };
    match written() {
        Ok(()) => fs::remove_file(plain),
        Err(error) => {
            fs::remove_file(&compressed).ok();
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::Duration;

    use flate2::read::GzDecoder;

    use super::*;

    fn parts(dir: &Path) -> Parts {
        let path = dir.join("etcd.log");
        Parts {
            path,
            kept_max: None,
            age_max: None,
            local_time: false,
            compress: false,
            last: Mutex::default(),
        }
    }

    fn names(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    fn at(second: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(second)
    }

    /// Once, `etcd-backup.log` counted as the newest part. Then real parts were deleted too early, and finally this
    /// file.
    #[test]
    fn other_files_are_neither_counted_nor_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let others = [
            "etcd-1970-01-01.log",
            "etcd-1970-01-01T00-00-01.000.txt",
            "etcd-1970-1-01T00-00-01.000.log",
            "etcd-backup.log",
            "etcd-backup.log.gz",
        ];
        for name in others {
            fs::write(dir.path().join(name), "theirs").unwrap();
        }
        let parts = Parts {
            kept_max: Some(1),
            age_max: Some(TimeDelta::days(1)),
            compress: true,
            ..parts(dir.path())
        };
        for second in 1..4 {
            fs::write(parts.name(at(second)), "ours").unwrap();
            parts.clean_up(at(second)).unwrap();
        }
        let mut expected = others.map(str::to_owned).to_vec();
        expected.push("etcd-1970-01-01T00-00-03.000.log.gz".to_owned());
        expected.sort();
        assert_eq!(names(dir.path()), expected);
    }

    #[test]
    fn the_newest_part_is_kept_when_the_clock_was_set_back() {
        let dir = tempfile::tempdir().unwrap();
        let parts = Parts { kept_max: Some(1), ..parts(dir.path()) };
        for second in [900, 100] {
            fs::write(parts.name(at(second)), "").unwrap();
            parts.clean_up(at(second)).unwrap();
        }
        assert_eq!(names(dir.path()), ["etcd-1970-01-01T00-01-40.000.log"]);
    }

    #[test]
    fn old_parts_are_removed_and_no_part_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let parts = Parts { age_max: Some(TimeDelta::days(2)), ..parts(dir.path()) };
        for _ in 0..2 {
            fs::write(parts.name(at(0)), "").unwrap();
        }
        let both = ["etcd-1970-01-01T00-00-00.000.log", "etcd-1970-01-01T00-00-00.001.log"];
        parts.clean_up(at(2 * 86_400)).unwrap();
        assert_eq!(names(dir.path()), both);
        parts.clean_up(at(3 * 86_400)).unwrap();
        assert!(names(dir.path()).is_empty());
    }

    #[test]
    fn compressed_parts_have_the_same_content() {
        let dir = tempfile::tempdir().unwrap();
        let parts = Parts { compress: true, ..parts(dir.path()) };
        let name = parts.name(at(0));
        fs::write(&name, "a line\n".repeat(1000)).unwrap();
        // The remains of an interrupted attempt.
        let compressed = dir.path().join("etcd-1970-01-01T00-00-00.000.log.gz");
        fs::write(&compressed, "half").unwrap();
        parts.clean_up(at(0)).unwrap();
        assert!(!name.exists());
        let mut text = String::new();
        GzDecoder::new(File::open(compressed).unwrap()).read_to_string(&mut text).unwrap();
        assert_eq!(text, "a line\n".repeat(1000));
    }

    #[test]
    fn names_contain_local_time_if_configured() {
        let dir = tempfile::tempdir().unwrap();
        let parts = Parts { local_time: true, ..parts(dir.path()) };
        let expected = DateTime::<Local>::from(at(0)).format("etcd-%Y-%m-%dT%H-%M-%S.000.log").to_string();
        assert_eq!(parts.name(at(0)), dir.path().join(expected));
    }
}
