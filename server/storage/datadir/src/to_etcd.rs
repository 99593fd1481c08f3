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

use std::path::Path;

use anyhow::{Context, ensure};

use super::from_etcd::files;
use super::{
    DataDir, IDENTITY_FILE, NewDirs, STATE, disks, forget_log_end, lock, make_dir, repairs, runbooks, steps,
    sync_parent, write,
};

/// The name of the record, and of the directories with the new files.
const NAME: &str = "giving-back";

impl DataDir {
    /// Makes this a directory of etcd. `create` writes and syncs etcd's files in empty directories.
    ///
    /// # Errors
    /// If `create` or the disk fails. No data is lost.
    pub fn give_back(self, create: impl FnOnce(&Self, &NewDirs) -> anyhow::Result<()>) -> anyhow::Result<()> {
        let new = NewDirs { state: self.member.join("snap").join(NAME), wal: self.wal.join(NAME) };
        let dirs = [&new.state, &new.wal];
        for dir in dirs {
            steps::clear(dir)?;
            make_dir(dir)?;
        }
        if let Err(error) = create(&self, &new) {
            // The member needs the space. If this fails too, the next try removes the files.
            dirs.iter().try_for_each(|dir| steps::clear(dir)).ok();
            return Err(error);
        }
        dirs.iter().try_for_each(|dir| sync_parent(&dir.join("file")))?;
        write(&self.member, NAME, "")?;
        complete(&self.member, &self.wal)
    }

    /// Completes an interrupted [`DataDir::give_back`]. Returns false if there is none.
    ///
    /// # Errors
    /// If another process uses the directory, or the disk fails.
    pub fn complete_giving_back(data_dir: &Path, wal_dir: &Path) -> anyhow::Result<bool> {
        let member = data_dir.join("member");
        if !member.join(NAME).exists() {
            return Ok(false);
        }
        let _lock = lock(&member)?;
        complete(&member, wal_dir).with_context(|| format!("give {} back to etcd", data_dir.display()))?;
        Ok(true)
    }
}

fn complete(member: &Path, wal: &Path) -> anyhow::Result<()> {
    let snap = member.join("snap");
    move_up(wal, ".wal")?;
    ensure!(
        files(wal, ".wal").is_ok_and(|logs| !logs.is_empty()),
        "{} has no log: use the member's --wal-dir",
        wal.display()
    );
    move_up(&snap, ".snap")?;
    move_up(&snap, "db")?;
    for path in files(wal, "")?.iter().filter(|path| is_of_log(path)) {
        steps::remove_file(path)?;
    }
    for dir in [wal.join(NAME), snap.join(NAME), snap.join(STATE)] {
        steps::clear(&dir)?;
        sync_parent(&dir)?;
    }
    forget_log_end(member)?;
    let own = ["reserve", disks::FILE, repairs::REQUEST, repairs::LIST, IDENTITY_FILE, NAME]
        .map(|name| member.join(name));
    for path in
        [wal.join("reserve"), snap.join(runbooks::CONVERTED)].iter().chain(&own).filter(|path| path.exists())
    {
        steps::remove_file(path)?;
        sync_parent(path)?;
    }
    Ok(())
}

/// True if a file belongs to the log of this server.
pub(super) fn is_of_log(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    is_segment(path) || name.starts_with("spare-") || name == "zeroing.tmp"
}

pub(super) fn is_segment(path: &Path) -> bool {
    raftlog::is_segment(&path.file_name().unwrap_or_default().to_string_lossy())
}

/// Moves the new files with this suffix into `dir`.
fn move_up(dir: &Path, suffix: &str) -> std::io::Result<()> {
    let new = dir.join(NAME);
    if new.exists() {
        for path in files(&new, suffix)? {
            steps::rename(&path, &dir.join(path.file_name().unwrap_or_default()))?;
        }
        sync_parent(&new)?;
    }
    Ok(())
}
