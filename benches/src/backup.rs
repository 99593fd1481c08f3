//! The cost of a backup: saving, restoring, and the latency of puts during the save.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use tests::{Member, Options, Program};

use crate::cases::{Data, load};
use crate::cluster::{Writers, percentile};
use crate::load::connect;
use crate::process::{pid, reset_peak, usage};
use crate::tool::{Ran, run};

/// How long puts are measured before the snapshot is taken.
const BASELINE: Duration = Duration::from_secs(5);

/// The programs of one side: ours or etcd's.
#[derive(Debug, Clone)]
pub struct Side {
    /// The server.
    pub server: Program,
    /// The tool that saves a snapshot.
    pub etcdctl: PathBuf,
    /// The tool that restores a snapshot.
    pub etcdutl: PathBuf,
}

/// The measurements of a backup.
#[derive(Debug, Clone, Copy)]
pub struct Backup {
    /// Bytes of the snapshot file.
    pub file: u64,
    /// The tool that saved the snapshot.
    pub save: Ran,
    /// By how much the resident memory of the server grew during the save at most, in bytes.
    pub server_grew: u64,
    /// The 99th percentile of puts before the save, in microseconds.
    pub before_us: f64,
    /// The same during the save.
    pub meanwhile_us: f64,
    /// The longest put during the save, in microseconds.
    pub worst_us: f64,
    /// The tool that restored the snapshot.
    pub restore: Ran,
    /// From the start of a server on the restored directory until it was ready.
    pub serves: Duration,
}

/// Loads a member, and saves a snapshot while `clients` clients put. Then restores it, and starts a member on the
/// restored directory.
///
/// # Errors
/// When a put, a tool or the start of a member fails.
pub async fn backup(side: &Side, data: Data, clients: usize) -> Result<Backup> {
    let mut member = Member::start_with(options(&side.server)).await?;
    let channels = connect(&member.client_url(), clients.clamp(1, 50)).await?;
    load(&channels, data).await?;
    let writers = Writers::start(&channels, clients);
    tokio::time::sleep(BASELINE).await;
    let before_us = percentile(&mut writers.take(), 0.99);

    let dir = tempfile::tempdir()?;
    let file = dir.path().join("snapshot.db");
    let pid = pid(&member)?;
    reset_peak(pid)?;
    let before = usage(pid)?;
    let mut save = Command::new(&side.etcdctl);
    save.args(["--endpoints", &member.client_url(), "snapshot", "save"]).arg(&file);
    let save = run(save).await?;
    let after = usage(pid)?;
    let mut latencies = writers.take();
    writers.finish().await?;
    member.kill().await?;

    let mut restored = Member::prepare(options(&side.server))?;
    let restore = run(restored.restore(&side.etcdutl, &file)).await?;
    let began = Instant::now();
    restored.start_again().await?;
    Ok(Backup {
        file: file.metadata()?.len(),
        save,
        server_grew: after.rss_peak.saturating_sub(before.rss),
        before_us,
        meanwhile_us: percentile(&mut latencies, 0.99),
        worst_us: percentile(&mut latencies, 1.0),
        restore,
        serves: began.elapsed(),
    })
}

/// The options of a member with a quota of 16 GiB.
pub fn options(server: &Program) -> Options {
    Options::new(server.clone()).arg("--quota-backend-bytes=17179869184")
}
