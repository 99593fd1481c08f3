//! Keeps etcd's files when a member of this server continues on its directory.
//!
//! ```text
//!   member/snap/db, *.snap  ─┐ hard links, or copies if the file system has no links
//!   WAL/*.wal               ─┴─► member.etcd/{snap,wal}
//! ```

use std::io;
use std::path::Path;

use anyhow::Context;
use durable::Batch;
use tracing::info;

use crate::files::{files, name_of};
use crate::layout::{DB, ETCD_LOG, ETCD_SNAPSHOT, KEPT, KEPT_UNFINISHED, Places};

/// Prepares to keep the files. Replaces those of an interrupted start, because etcd may have run since.
pub(super) fn keep(places: &Places, batch: &mut Batch) -> anyhow::Result<()> {
    let kept = Places::in_folder(places.beside(KEPT_UNFINISHED));
    batch
        .remove(&kept.member)
        .and_then(|()| link_files(&places.snap(), &kept.snap(), batch))
        .and_then(|()| link_files(&places.wal, &kept.wal, batch))
        .with_context(|| format!("keep etcd's files in {}", kept.member.display()))
}

/// Gives the kept files their final name, if there are any.
pub(super) fn complete(places: &Places, batch: &mut Batch) -> anyhow::Result<()> {
    let unfinished = places.beside(KEPT_UNFINISHED);
    let kept = places.beside(KEPT);
    if unfinished.exists() {
        batch
            .rename(&unfinished, &kept)
            .with_context(|| format!("keep etcd's files in {}", kept.display()))?;
        info!(path = %kept.display(), "kept etcd's files, for the way back");
    }
    Ok(())
}

/// Links the files in `from` that belong to etcd.
fn link_files(from: &Path, to: &Path, batch: &mut Batch) -> io::Result<()> {
    batch.create_folder(to)?;
    batch.include_folder(to);
    for path in files(from, "")? {
        let name = name_of(&path);
        if name == DB || [ETCD_SNAPSHOT, ".db", ETCD_LOG].iter().any(|suffix| name.ends_with(suffix)) {
            durable::link_or_copy(&path, &to.join(name))?;
        }
    }
    Ok(())
}
