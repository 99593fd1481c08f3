//! The way back to etcd: replaces the files of this server by etcd's.
//!
//! ```text
//!   1. create     member/snap/giving-back/{db,*.snap}     WAL/giving-back/*.wal
//!   2. record     member/giving-back
//!   3. move       the log, the snapshot, and last the database, which replaces the marker
//!   4. delete     the files of this server, and last the record
//! ```
//!
//! Before the second step, only this server can start. After the third, only etcd can. The next process that opens the
//! directory completes the steps after the record.

use std::io;
use std::path::Path;

use anyhow::ensure;
use durable::Batch;

use crate::files::{files, is_of_log, remove_all, write};
use crate::layout::{DB, ETCD_LOG, ETCD_SNAPSHOT, GIVING_BACK, NewDirs, Places, RESERVE};

/// All steps. `create` writes and syncs etcd's files in empty directories.
pub(crate) fn give_back(
    places: &Places,
    create: impl FnOnce(&NewDirs) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let new = NewDirs { state: places.snap().join(GIVING_BACK), wal: places.wal.join(GIVING_BACK) };
    let dirs = [new.state.clone(), new.wal.clone()];
    let mut batch = Batch::default();
    for dir in &dirs {
        batch.remove(dir)?;
        batch.create_folder(dir)?;
        batch.include_folder(dir);
    }
    if let Err(error) = create(&new) {
        // The member needs the space. If this fails too, the next try removes the files.
        remove_all(&dirs).ok();
        return Err(error);
    }
    batch.sync()?;
    write(&places.member, GIVING_BACK, "")?;
    complete(places)
}

/// The steps after the record.
pub(crate) fn complete(places: &Places) -> anyhow::Result<()> {
    let Places { member, wal, .. } = places;
    let snap = places.snap();
    move_up(wal, ETCD_LOG)?;
    ensure!(places.has_log_of_etcd(), "{} has no log: use the member's --wal-dir", wal.display());
    move_up(&snap, ETCD_SNAPSHOT)?;
    move_up(&snap, DB)?;
    let mut own = files(wal, "")?;
    own.retain(|path| is_of_log(path));
    own.extend([wal.join(GIVING_BACK), snap.join(GIVING_BACK), places.states(), places.converted()]);
    own.extend([places.unfinished_copy(), places.last_copy()]);
    own.extend(places.records_of_log());
    own.extend([wal.join(RESERVE), member.join(RESERVE), places.disks()]);
    own.extend([places.repair_request(), places.repair_list(), places.record()]);
    remove_all(&own)?;
    remove_all(&[member.join(GIVING_BACK)])
}

/// Moves the new files with this suffix into `dir`.
fn move_up(dir: &Path, suffix: &str) -> io::Result<()> {
    let new = dir.join(GIVING_BACK);
    let mut batch = Batch::default();
    for path in files(&new, suffix)? {
        batch.move_into(&path, dir)?;
    }
    if new.exists() {
        batch.include(&new);
    }
    batch.sync()
}
