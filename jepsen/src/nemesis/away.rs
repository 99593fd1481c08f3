//! A member that is absent for a long time while the others continue to write.
//!
//! It is down, disconnected, or was added and never started. The others must
//! not keep the log for it: that would fill the leader's disk, and then the
//! next leader's. When the member returns, it gets a snapshot.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use futures::future::join_all;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::filler::fill;
use super::snapshot::{ENTRY_BYTES, KEPT_MIN, REQUEST_MAX, catches_up, fill_until_snapshot, shorten_logs};
use super::whom::one_of;
use super::{Injected, Nemesis, why_too_few};
use crate::cluster::{Cluster, Shape};
use crate::net::Link;

/// The longest time the log may be kept after no member needs it. If the leader has just sent a snapshot to a
/// member, it keeps the log for another 30 s.
const KEPT_TIME_MAX: Duration = Duration::from_secs(150);
/// The number of entries that are written at the same time.
const AT_ONCE: usize = 100;

/// Makes one member absent at a time.
#[derive(Default)]
pub struct Away {
    gone: Option<(usize, How)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum How {
    Down,
    CutOff,
    NeverStarted,
}

#[async_trait]
impl Nemesis for Away {
    fn prepare(&self, shape: &mut Shape) {
        shorten_logs(shape);
    }

    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, 3)
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let how = *one_of(&[How::Down, How::CutOff, How::NeverStarted], rng);
        let at = match how {
            How::NeverStarted => cluster.create_member().await?,
            How::Down | How::CutOff => *one_of(&cluster.all(), rng),
        };
        self.gone = Some((at, how));
        let what = match how {
            How::Down => {
                cluster.kill(at).await?;
                "is down"
            }
            How::CutOff => {
                for other in cluster.all().into_iter().filter(|&other| other != at) {
                    cluster.set_link(at, other, Link::CUT)?;
                    cluster.set_link(other, at, Link::CUT)?;
                }
                "is disconnected"
            }
            How::NeverStarted => {
                cluster.announce(at).await?;
                "was added and never started"
            }
        };
        let missed = fill_until_snapshot(cluster).await?;
        // etcd removes log files periodically, and always keeps the last five.
        if cluster.program().is_ours() {
            let others: Vec<usize> = cluster.all().into_iter().filter(|&other| other != at).collect();
            if let Some(file) = fill_until_removed(cluster, &others, ENTRY_BYTES).await? {
                let kept = format!("{} is still there after {KEPT_TIME_MAX:?}", file.display());
                cluster.report_violation("log-kept", format!("member {at} {what}, and {kept}"));
            }
        }
        let what = format!("member {at} {what} from entry {} to {}", missed.start, missed.end);
        Ok(Injected::new("away", what))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let Some((at, how)) = self.gone.take() else { return Ok(()) };
        cluster.heal_network();
        match how {
            How::NeverStarted => cluster.remove(at).await,
            How::Down | How::CutOff => {
                cluster.start_again(at).await?;
                catches_up(cluster, at).await
            }
        }
    }
}

/// Writes entries with `bytes` each until the first log file of each member in `some` is removed. Gives a file that
/// still exists after `KEPT_TIME_MAX`. Logs with only one file are ignored.
pub async fn fill_until_removed(cluster: &Cluster, some: &[usize], bytes: usize) -> Result<Option<PathBuf>> {
    let mut firsts = Vec::new();
    for &at in some {
        if let [first, _, ..] = &log_files(cluster, at)?[..] {
            firsts.push(first.clone());
        }
    }
    let deadline = Instant::now() + KEPT_TIME_MAX;
    let mut entries = 0;
    while let Some(first) = firsts.iter().find(|first| first.exists()) {
        if Instant::now() > deadline {
            ensure!(
                entries > 2 * KEPT_MIN,
                "only {entries} entries in {KEPT_TIME_MAX:?}: too few to tell whether the log is removed"
            );
            return Ok(Some(first.clone()));
        }
        let via = cluster.some_leader().await?;
        let client = cluster.client(via);
        let filled = join_all((0..AT_ONCE).map(|_| timeout(REQUEST_MAX, fill(&client, bytes)))).await;
        entries += filled.iter().filter(|filled| matches!(filled, Ok(Ok(())))).count() as u64;
        if entries > KEPT_MIN {
            // The log is long enough. The removal now only needs time and a few more entries.
            sleep(Duration::from_millis(300)).await;
        }
    }
    Ok(None)
}

/// The log files of a member, oldest first.
fn log_files(cluster: &Cluster, at: usize) -> Result<Vec<PathBuf>> {
    let dir = cluster.data_dir(at).join("member/wal");
    let mut files = Vec::new();
    for entry in std::fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let path = entry?.path();
        let is_guard = path.ends_with("not-for-etcd.wal");
        if !is_guard && path.extension().is_some_and(|end| end == "seg" || end == "log" || end == "wal") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
