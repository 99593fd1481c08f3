//! Finds damaged files of a database, and opens a database that has some.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;

use rocksdb::{BlockBasedTablePinningTier, BottommostLevelCompaction, CompactOptions, DB};

use super::{COLUMNS, Column, Filters, Memory, Read, Storage};
use crate::checkpoint::OPEN_FILES_MAX;
use crate::{Fault, Options};

impl Storage {
    /// Checks that each table file exists and has its size. RocksDB opens most of them only for the first read.
    pub(crate) fn check_files(&self) -> Result<(), Fault> {
        for file in self.db().live_files().map_err(|e| self.fault(e))? {
            let path = self.inner.dir.join(file.name.trim_start_matches('/'));
            let len = fs::metadata(&path).map_err(|source| Fault::Io { path: path.clone(), source })?.len();
            if len != file.size as u64 {
                let detail = format!("{} has {len} bytes instead of {}", path.display(), file.size);
                return Err(Fault::Corrupt { what: "table file", detail });
            }
        }
        Ok(())
    }

    /// The names of the table files that the manifest lists.
    pub(crate) fn table_names(&self) -> Result<Vec<String>, Fault> {
        let files = self.db().live_files().map_err(|e| self.fault(e))?;
        Ok(files.iter().map(|file| file.name.trim_start_matches('/').to_owned()).collect())
    }

    /// Reads all files of the database in a directory, also their filters, and changes nothing.
    pub(crate) fn verify_files(dir: &Path, open_files_max: i32) -> Result<(), Fault> {
        let storage = Self::open_pinning(dir, open_files_max)?;
        COLUMNS.iter().try_for_each(|(column, _)| {
            let mut rows = storage.db().raw_iterator_cf(storage.handle(*column));
            rows.seek_to_first();
            while rows.valid() {
                rows.next();
            }
            rows.status().map_err(|error| storage.fault(error))
        })
    }

    /// Reads the manifest, and the footer, the index and the filter of each table file, from the disk. An open database has many of
    /// these in memory, and needs the others only for some reads. So damage there would show only after a restart.
    pub(crate) fn verify_metadata(&self) -> Result<(), Fault> {
        self.db().disable_file_deletions().map_err(|e| self.fault(e))?;
        // The first try may have seen a manifest that was just being written.
        let verified = Self::verify_metadata_in(self.dir()).or_else(|_| Self::verify_metadata_in(self.dir()));
        self.db().enable_file_deletions().map_err(|e| self.fault(e))?;
        verified.inspect_err(|fault| {
            if fault.is_damaged_file() {
                self.report(fault);
            }
        })
    }

    fn verify_metadata_in(dir: &Path) -> Result<(), Fault> {
        if mutants::breaks(mutants::Rule::VerifyFilters) {
            return Ok(());
        }
        let storage = Self::open_pinning(dir, OPEN_FILES_MAX)?;
        for file in storage.db().live_files().map_err(|e| storage.fault(e))? {
            let column = COLUMNS.iter().find(|(_, name)| *name == file.column_family_name);
            let (Some((column, _)), Some(first)) = (column, file.start_key) else { continue };
            storage.cursor(*column, &first, &[&first[..], &[0]].concat()).at_or_after(&first)?;
        }
        Ok(())
    }

    /// No scan reads a filter. But when RocksDB opens a file for a scan that fills the cache, it reads all pinned blocks.
    fn open_pinning(dir: &Path, open_files_max: i32) -> Result<Self, Fault> {
        let storage = Self::open_read_only_with(dir, open_files_max, Filters::Used, |table| {
            table.set_partition_pinning_tier(BlockBasedTablePinningTier::All);
        })?;
        storage.check_files().map(|()| storage)
    }

    pub(crate) fn verify_column(&self, column: Column) -> Result<(), Fault> {
        self.snapshot().for_each_row(column, |_, _| Ok(()))
    }

    /// Opens a copy of a database. A table file that is missing or damaged fails only the reads that need it.
    pub(crate) fn open_damaged(dir: &Path, memory: &Memory) -> Result<Self, Fault> {
        Self::open_with(dir, &memory.for_damage(), |options| options.set_paranoid_checks(false))
    }

    /// Writes a new manifest for the table files in a copy of a database. Moves the damaged ones to the folder `lost`.
    pub(crate) fn rebuild_manifest(dir: &Path) -> Result<(), Fault> {
        let mut options = rocksdb::Options::default();
        options.set_max_open_files(64);
        DB::repair(&options, dir).map_err(|source| Fault::Storage { path: dir.to_owned(), source })
    }

    /// Copies the records in a table file of an import to a new database in `dir`. Its files name their column, which a
    /// [new manifest](Storage::rebuild_manifest) needs. Their rows still count as older than all others.
    pub(crate) fn rewrite_imported(file: &Path, dir: &Path) -> Result<(), Fault> {
        let storage = Self::open(dir, true, &Memory::new(&Options::new(dir)))?;
        let db = storage.db();
        let records = storage.handle(Column::Rev);
        db.ingest_external_file_cf(records, vec![file]).map_err(|error| storage.fault(error))?;
        storage.verify_column(Column::Rev)?;
        let mut forced = CompactOptions::default();
        forced.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        db.compact_range_cf_opt(records, None::<&[u8]>, None::<&[u8]>, &forced);
        Ok(())
    }

    /// Records that the owner knows of a damaged block.
    pub(crate) fn give_up(&self) {
        self.inner.is_given_up.store(true, Ordering::Relaxed);
    }

    /// Returns true if a damaged block is known, or the database was replaced.
    pub(crate) fn is_given_up(&self) -> bool {
        self.inner.is_given_up.load(Ordering::Relaxed)
    }

    pub(super) fn report_damage(&self, fault: &Fault) {
        if fault.is_bad_block() {
            self.report(fault);
        }
    }

    /// At the first damage: stops the merges, and tells the observer.
    fn report(&self, fault: &Fault) {
        let Some(memory) = &self.inner.memory else { return };
        if self.inner.is_given_up.swap(true, Ordering::Relaxed) {
            return;
        }
        memory.observer.damaged(fault);
        for (column, name) in COLUMNS {
            if let Err(error) =
                self.db().set_options_cf(self.handle(column), &[("disable_auto_compactions", "true")])
            {
                tracing::warn!(%error, column = name, "cannot stop the RocksDB compactions of a damaged database");
            }
        }
    }
}
