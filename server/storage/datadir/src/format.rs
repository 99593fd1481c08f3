//! The number of the directory's format, and the fence of its member. A release refuses a higher number than it knows.
//!
//! ```text
//!   format 6              the log has no file `*.log`, and `snap` has all records that the data needs
//!   format 2
//!   cluster …
//!   fenced {"cause":…}
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::{IDENTITY_FILE, LOG_END_FILE, identity_copy, steps, sync_parent, write};

/// The format of a new directory. This release also reads older ones. In format 1 the state was in `snap/db`.
pub(crate) const USUAL: u32 = 2;
/// The format of a member that follows etcd: format 2, with etcd's entries in the log and with `snap/state/etcd`.
pub(crate) const MIXED: u32 = 3;
/// Format 2 or 3, with a state whose files may need Zstandard.
pub(crate) const WITH_ZSTD: u32 = 4;
/// The highest format that this release reads.
pub(crate) const NEWEST: u32 = 6;
/// The first line of format 6. The text of an earlier format follows.
const FORMAT_6: &str = "format 6\n";
/// The first line of that text, if an earlier release has fenced the member. The format of its files follows.
const FORMAT_5: &str = "format 5";
/// The beginning of the line with the fence.
const FENCED: &str = "fenced ";
/// In format 4, this line of the identity file says that the directory had format 3.
const WAS_MIXED: &str = "beside-etcd";

/// The record that a member must not trust its own data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The kind of fault.
    pub cause: Cause,
    /// The finding, for the operator.
    pub reason: String,
}

/// The causes of a fence, from the mildest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A checksum of the state fails. All values that can be read are right.
    Damage,
    /// A log entry needs a damaged block, so the state stays behind.
    Stuck,
    /// A majority of the voters has other data.
    Outvoted,
    /// The log lacks entries that the member has acknowledged.
    LostLog,
}

impl Cause {
    /// Returns true if the cause is a failed checksum of the state.
    pub fn is_damage(self) -> bool {
        self <= Self::Stuck
    }
}

/// The format of an opened directory, for the time in which its member runs.
#[derive(Debug, Clone)]
pub struct Format {
    member: PathBuf,
}

impl Format {
    /// The format of the folder `member` of a data directory. It must have the record of the first start.
    pub fn of(member: &Path) -> Self {
        Self { member: member.to_owned() }
    }

    /// Returns true if the directory has format 6.
    pub fn is_newest(&self) -> bool {
        self.read().is_ok_and(|text| is_newest(&text))
    }

    /// Changes the format to 6, durably. The caller may then rename the segments of the log.
    ///
    /// # Errors
    /// If the disk fails. The next call continues.
    pub fn raise_to_newest(&self) -> anyhow::Result<()> {
        let _changing = changing();
        let text = self.read()?;
        if !is_newest(&text) {
            let snap = self.member.join("snap");
            // Format 6 keeps `log-end` in `snap`, so the file is copied before the format changes. If it cannot be read,
            // the copy is empty, which `LogEnd::read` treats as missing.
            write(&snap, LOG_END_FILE, fs::read(self.member.join(LOG_END_FILE)).unwrap_or_default())?;
            self.write(&newest(&text))?;
            info!(dir = %self.member.display(), "the directory now has format {NEWEST}: earlier releases cannot open it");
        }
        for old in [identity_copy::FILE, LOG_END_FILE].map(|name| self.member.join(name)) {
            if old.exists() {
                let removed = steps::remove_file(&old).and_then(|()| sync_parent(&old));
                removed.with_context(|| format!("remove {}", old.display()))?;
            }
        }
        Ok(())
    }

    /// Calls `use_folder` with the folder that contains `log-end`: `member/snap` in format 6, and `member` before. The lock
    /// keeps `raise_to_newest` from moving the file during the call.
    pub fn with_records<T>(&self, use_folder: impl FnOnce(&Path) -> T) -> T {
        let _changing = changing();
        use_folder(&if self.is_newest() { self.member.join("snap") } else { self.member.clone() })
    }

    /// The stored fence.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn fence(&self) -> anyhow::Result<Option<Fence>> {
        // The cause of a fence that does not parse is unknown, so it counts as the most severe one.
        let damaged =
            |text: &str| Fence { cause: Cause::LostLog, reason: format!("its fence is damaged: {text}") };
        let parse = |text| serde_json::from_str(text).unwrap_or_else(|_| damaged(text));
        Ok(self.read()?.lines().find_map(|line| line.strip_prefix(FENCED)).map(parse))
    }

    /// Stores a fence durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_fence(&self, fence: &Fence) -> anyhow::Result<()> {
        let fence = serde_json::to_string(fence)?;
        self.change(|text| format!("{}{FENCED}{fence}\n", without_fence(text)))
    }

    /// Removes the fence durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn lift_fence(&self) -> anyhow::Result<()> {
        self.change(without_fence)
    }

    fn change(&self, change: impl FnOnce(&str) -> String) -> anyhow::Result<()> {
        let _changing = changing();
        let before = self.read()?;
        let after = change(&before);
        if after == before { Ok(()) } else { self.write(&after) }
    }

    fn write(&self, text: &str) -> anyhow::Result<()> {
        if is_newest(text) {
            // The copy comes first: a backup of `snap` and `wal` must not lack a fence.
            identity_copy::store(&self.member, text)?;
        }
        write(&self.member, IDENTITY_FILE, text)?;
        identity_copy::update(&self.member);
        Ok(())
    }

    fn read(&self) -> anyhow::Result<String> {
        let path = self.member.join(IDENTITY_FILE);
        let original = || fs::read_to_string(&path).with_context(|| format!("read {}", path.display()));
        identity_copy::replacement(&self.member).map_or_else(original, Ok)
    }
}

fn changing() -> MutexGuard<'static, ()> {
    static CHANGING: Mutex<()> = Mutex::new(());
    CHANGING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The text of the file `quorate-format` in format 6, from its text in an earlier format.
pub(crate) fn newest(text: &str) -> String {
    format!("{FORMAT_6}{text}")
}

/// Returns true if the text of the file `quorate-format` has format 6.
pub(crate) fn is_newest(text: &str) -> bool {
    text.starts_with(FORMAT_6)
}

/// The text of the file `quorate-format` without the line `format 6` and without a fence, as formats up to 4 have it.
pub(crate) fn inner(text: &str) -> String {
    without_fence(text.strip_prefix(FORMAT_6).unwrap_or(text))
}

/// The text of the file `quorate-format` without the lines of a fence.
pub(crate) fn without_fence(text: &str) -> String {
    if !text.lines().any(|line| line.starts_with(FENCED)) {
        return text.to_owned();
    }
    text.lines()
        .filter(|line| *line != FORMAT_5 && !line.starts_with(FENCED))
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// Returns true if the member first joined a cluster of etcd. `text` is the content of its file `quorate-format`.
pub(crate) fn follows_etcd(text: &str) -> bool {
    has_format(text, MIXED) || text.lines().any(|line| line == WAS_MIXED)
}

fn has_format(text: &str, format: u32) -> bool {
    text.lines().any(|line| line == format!("format {format}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DataDir, Founding};

    #[test]
    fn format_6_survives_a_kill_at_any_step_and_each_later_change() {
        for changes in 0..7 {
            let root = tempfile::tempdir().unwrap();
            let member = root.path().join("member");
            let open = || DataDir::open(root.path(), &root.path().join("wal")).unwrap();
            let founding = Founding::of_test(2);
            let mut dir = open();
            dir.save_founding(founding.clone()).and_then(|()| dir.prepare()).unwrap();
            fs::create_dir(dir.state()).unwrap();
            fs::write(member.join(LOG_END_FILE), "the end").unwrap();
            drop(dir);
            let format = Format::of(&member);
            let was_killed = steps::killed_after(changes, || drop(format.raise_to_newest()));
            assert!(changes < 6 || !was_killed, "there are more steps");
            assert_eq!(open().founding(), Some(&founding));
            assert_eq!(format.with_records(|dir| fs::read(dir.join(LOG_END_FILE)).unwrap()), b"the end");

            format.raise_to_newest().unwrap();
            let fence = Fence { cause: Cause::Outvoted, reason: "other data".to_owned() };
            format.set_fence(&fence).unwrap();
            let text = || fs::read_to_string(member.join(IDENTITY_FILE)).unwrap();
            // Only `snap` and `wal` are left.
            for file in crate::from_etcd::files(&member, "").unwrap() {
                fs::remove_file(file).unwrap();
            }
            assert_eq!(format.fence().unwrap(), Some(fence));
            assert_eq!(open().founding(), Some(&founding));
            format.lift_fence().unwrap();
            assert!(text().starts_with("format 6\nformat 2\n") && !text().contains(FENCED), "{}", text());
        }
    }
}
