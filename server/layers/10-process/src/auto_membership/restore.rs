//! `--initial-restore`: one member restores the backup as a cluster of its own. The others then join it.
//!
//! So the members cannot restore different states, and the backup is read once.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use config::Config;
use datadir::DataDir;
use node::Node;
use tracing::info;

use super::restores;
use crate::{systemd, waiting};

/// Fills the directory with the `etcdutl` beside this program. The caller opens the directory again.
///
/// # Errors
/// If the restore fails. The directory then still waits for one.
pub async fn run(config: &Config, dir: DataDir) -> anyhow::Result<()> {
    let flags = &config.flags;
    // New ids keep out a member of the old cluster whose volume has stayed.
    let attempt = format!("{:x}", rand::random::<u64>());
    let restored = dir.restore_folder().join(&attempt);
    info!("no member has data: restoring the backup of --initial-restore");
    let arguments = flags.initial_restore.lines().filter(|line| !line.is_empty());
    as_only_member(config, arguments, &restored, &attempt).await.context("--initial-restore")?;
    dir.fill_from(&restored)
}

/// Runs `etcdutl snapshot restore` with these first arguments, for a cluster of this member alone.
///
/// # Errors
/// If it fails.
pub async fn as_only_member(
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

/// Returns when a majority of `--initial-cluster` votes. Until then, the loss of one disk would bring the backup back, in place of
/// acknowledged writes.
pub async fn until_grown(config: &Config, node: &Node) {
    let needed = config.initial_cluster.len() / 2 + 1;
    if restores(config) {
        let reason =
            format!("with --initial-restore, this member serves no clients until {needed} members vote");
        waiting::until(|| voters(node) >= needed, &reason).await;
    }
}

fn voters(node: &Node) -> usize {
    node.reader().members().iter().filter(|member| !member.is_learner).count()
}
