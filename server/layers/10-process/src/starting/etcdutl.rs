//! Restores a cluster of this member alone, with the `etcdutl` beside this program.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use config::Config;
use datadir::{DataDir, Interrupted};
use tracing::info;

use crate::systemd;

/// Fills the directory with the backup of `--initial-restore`. The other members then join this one.
///
/// # Errors
/// If the restore fails. The directory then still waits for one.
pub(super) async fn restore_backup(config: &Config, dir: &DataDir) -> anyhow::Result<()> {
    dir.await_backup()?;
    // New ids keep out a member of the old cluster whose volume has stayed.
    let attempt = format!("{:x}", rand::random::<u64>());
    let restored = dir.places().initial_restore().join(&attempt);
    info!("no member has data: restoring the backup of --initial-restore");
    let arguments = config.flags.initial_restore.lines().filter(|line| !line.is_empty());
    as_only_member(config, arguments, &restored, &attempt).await.context("--initial-restore")?;
    dir.fill_from(&restored)
}

/// Restores the snapshot that lies at the path of etcd's database.
///
/// # Errors
/// If the snapshot is damaged, or the disk fails.
pub(super) async fn restore_snapshot(config: &Config, dir: &DataDir) -> anyhow::Result<()> {
    let snapshot = dir.places().database();
    info!(path = %snapshot.display(), "the database is a snapshot: restoring it as a cluster of one member");
    dir.clear_snapshot_scratch()?;
    let token = &config.flags.initial_cluster_token;
    // A member's copy has no digest.
    let skips_digest = snapshot::marker::is_copy(&snapshot).then_some("--skip-hash-check".into());
    as_only_member(
        config,
        [snapshot].into_iter().chain(skips_digest),
        &dir.places().snapshot_scratch(),
        token,
    )
    .await?;
    dir.finish(&Interrupted::Installation)
}

/// Runs `etcdutl snapshot restore` with these first arguments.
async fn as_only_member(
    config: &Config,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    data_dir: &Path,
    token: &str,
) -> anyhow::Result<()> {
    let flags = &config.flags;
    let urls = flags.initial_advertise_peer_urls.texts();
    let alone: Vec<String> = urls.iter().map(|url| format!("{}={url}", flags.name)).collect();
    let program = std::env::current_exe().context("the path of this program")?.with_file_name("etcdutl");
    let mut command = Command::new(&program);
    // Of two equal flags, the last one counts.
    command
        .args(["snapshot", "restore"])
        .args((!flags.archive.is_empty()).then(|| format!("--archive={}", flags.archive)))
        .args(arguments)
        .arg("--data-dir")
        .arg(data_dir)
        .arg(format!("--name={}", flags.name))
        .arg(format!("--initial-cluster={}", alone.join(",")))
        .arg(format!("--initial-cluster-token={token}"))
        .arg(format!("--initial-advertise-peer-urls={}", urls.join(",")))
        .stdin(Stdio::null());
    let status = systemd::wait_for(tokio::task::spawn_blocking(move || command.status())).await?;
    let status = status.with_context(|| format!("run {}", program.display()))?;
    ensure!(status.success(), "the restore has failed ({status}): the lines above name the cause");
    Ok(())
}
