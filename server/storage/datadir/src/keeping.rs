//! Keeps etcd's files when a member of this server continues on its directory.
//!
//! ```text
//!   member/snap/db, *.snap  ─┐ hard links, or copies if the file system has no links
//!   WAL/*.wal               ─┴─► member.etcd/{snap,wal}
//! ```

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use tracing::info;

use super::{make_dir, steps, sync_parent};

/// The directory with etcd's files, in the data directory.
const KEPT: &str = "member.etcd";
/// The same until the member is founded.
const UNFINISHED: &str = "member.etcd.new";

/// Refuses the data directory if it already contains the files of an earlier etcd.
pub(super) fn check_free(member: &Path) -> anyhow::Result<()> {
    let kept = member.with_file_name(KEPT);
    ensure!(!kept.exists(), "{} has the files of an earlier etcd: rename this directory", kept.display());
    Ok(())
}

/// Prepares to keep the files of the etcd member whose directory is `member` and whose log is in `wal_dir`. Replaces the
/// files of an interrupted start, because etcd may have run since.
pub(super) fn keep(member: &Path, wal_dir: &Path) -> anyhow::Result<()> {
    let unfinished = member.with_file_name(UNFINISHED);
    let keep = || -> anyhow::Result<()> {
        steps::clear(&unfinished)?;
        for (from, name) in [(member.join("snap"), "snap"), (wal_dir.to_owned(), "wal")] {
            let to = unfinished.join(name);
            make_dir(&to)?;
            link_files(&from, &to)?;
            sync_parent(&to.join("file"))?;
        }
        Ok(())
    };
    keep().with_context(|| format!("keep etcd's files in {}", unfinished.display()))
}

/// Gives the kept files their final name, if there are any.
pub(super) fn complete(member: &Path) -> anyhow::Result<()> {
    let unfinished = member.with_file_name(UNFINISHED);
    let kept = member.with_file_name(KEPT);
    if !unfinished.exists() {
        return Ok(());
    }
    let renamed = steps::rename(&unfinished, &kept).and_then(|()| sync_parent(&kept));
    renamed.with_context(|| format!("keep etcd's files in {}", kept.display()))?;
    info!(path = %kept.display(), "kept etcd's files, for the way back");
    Ok(())
}

/// Links the files in `from` that belong to etcd.
fn link_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let text = name.to_string_lossy();
        let is_etcds = text == "db" || [".snap", ".db", ".wal"].iter().any(|suffix| text.ends_with(suffix));
        if !is_etcds || !entry.file_type()?.is_file() {
            continue;
        }
        let source = entry.path();
        let target = to.join(&name);
        if fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    Ok(())
}
