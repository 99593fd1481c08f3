//! The changes of the identity file while its member runs: a new format, the history, and the fence.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use durable::Batch;
use histories::Lineage;

use crate::layout::Places;
use crate::record::{Fence, NEWEST, Record};
use crate::{record_copy, upgrade};

/// The format of an opened directory, for the time in which its member runs.
#[derive(Debug, Clone)]
pub struct Format {
    places: Places,
}

impl Format {
    /// The format of the folder `member` of a data directory. It must have the record of the first start.
    pub fn of(member: &Path) -> Self {
        Self { places: Places::in_folder(member.to_owned()) }
    }

    /// Returns true if the directory has format 6 or 7.
    pub fn is_newest(&self) -> bool {
        self.read().is_ok_and(|record| record.is_newest)
    }

    /// Changes the format to 6, durably. The caller may then rename the segments of the log.
    ///
    /// # Errors
    /// If the disk fails. The next call continues.
    pub fn raise_to_newest(&self) -> anyhow::Result<()> {
        let _changing = changing();
        upgrade::to_format_6(&self.places, self.read()?)
    }

    /// Returns true if the directory has format 7, and keeps it. A newcomer may still take history 0.
    pub fn has_format_7(&self) -> bool {
        self.read().is_ok_and(|record| {
            record.newest_format() == NEWEST && record.founding.lineage.pedigree.history.is_some()
        })
    }

    /// Changes the format from 6 to 7, durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn raise_to_7(&self) -> anyhow::Result<()> {
        let _changing = changing();
        let record = self.read()?;
        if record.newest_format() != NEWEST {
            let record = Record { is_raised: true, ..record };
            record_copy::store(&self.places, &record, &mut Batch::default())?;
            upgrade::announce_format(&self.places, &record);
        }
        Ok(())
    }

    /// Calls `use_folder` with the folder that contains `log-end`: `member/snap` in format 6, and `member` before. The lock
    /// keeps `raise_to_newest` from moving the file during the call.
    pub fn with_records<T>(&self, use_folder: impl FnOnce(&Path) -> T) -> T {
        let _changing = changing();
        use_folder(&if self.is_newest() { self.places.snap() } else { self.places.member.clone() })
    }

    /// Stores the lineage durably. The directory must have format 6 or 7.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_lineage(&self, lineage: Lineage) -> anyhow::Result<()> {
        let _changing = changing();
        let mut record = self.read()?;
        record.founding.lineage = lineage;
        record_copy::store(&self.places, &record, &mut Batch::default())
    }

    /// The stored fence.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn fence(&self) -> anyhow::Result<Option<Fence>> {
        Ok(self.read()?.fence)
    }

    /// Stores a fence durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_fence(&self, fence: &Fence) -> anyhow::Result<()> {
        self.store_fence(Some(fence.clone()))
    }

    /// Removes the fence durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn lift_fence(&self) -> anyhow::Result<()> {
        self.store_fence(None)
    }

    fn store_fence(&self, fence: Option<Fence>) -> anyhow::Result<()> {
        let _changing = changing();
        let record = self.read()?;
        if record.fence == fence {
            return Ok(());
        }
        record_copy::store(&self.places, &Record { fence, ..record }, &mut Batch::default())
    }

    fn read(&self) -> anyhow::Result<Record> {
        let record = record_copy::valid_record(&self.places)?;
        record.with_context(|| format!("{} is missing", self.places.record().display()))
    }
}

fn changing() -> MutexGuard<'static, ()> {
    static CHANGING: Mutex<()> = Mutex::new(());
    CHANGING.lock().unwrap_or_else(PoisonError::into_inner)
}
