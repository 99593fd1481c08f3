//! A member that is down until the others have removed the log entries that it
//! needs. It then gets a snapshot.
//!
//! Entries without effect fill the log, so this does not depend on the clients.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use tests::eventually;
use tokio::time::{sleep, timeout};

use super::filler::fill;
use super::whom::one_of;
use super::{Injected, Nemesis, why_too_few};
use crate::cluster::{Cluster, Shape};

/// `--snapshot-count` of the members.
const COUNT: u64 = 100;
/// `--snapshot-catchup-entries` of the members.
const CATCH_UP: u64 = 10;
/// Quorate keeps at least this many log entries.
pub(super) const KEPT_MIN: u64 = 1_000;
/// The longest time that filling the log may take.
const FILL_MAX: Duration = Duration::from_secs(120);
/// The timeout of a request: a request that was lost with its leader is not answered.
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(3);
/// The number of entries that are written at the same time.
const AT_ONCE: usize = 400;
/// The size of each entry's value.
pub(super) const ENTRY_BYTES: usize = 256;

/// Keeps a member down for long enough; sometimes it is also replaced by one without data.
#[derive(Default)]
pub struct Snapshot {
    down: Option<usize>,
}

#[async_trait]
impl Nemesis for Snapshot {
    fn prepare(&self, shape: &mut Shape) {
        shorten_logs(shape);
    }

    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, 3)
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let at = *one_of(&cluster.all(), rng);
        self.down = Some(at);
        let wiped = rng.random_bool(0.3);
        match wiped {
            true => cluster.remove(at).await?,
            false => cluster.kill(at).await?,
        }
        let missed = fill_until_snapshot(cluster).await?;
        let kind = if wiped { "snapshot-wiped" } else { "snapshot" };
        let mut compacted = String::new();
        if rng.random_bool(0.5) {
            let via = cluster.some_leader().await?;
            let status = timeout(FILL_MAX, cluster.client(via).status()).await??;
            let revision = status.header.unwrap_or_default().revision;
            // An error is fine: the revision may already be compacted.
            if timeout(FILL_MAX, cluster.compact(via, revision, false)).await?.is_ok() {
                compacted = format!(", compacted up to {revision}");
            }
        }
        let what = format!("member {at} missed entries {} to {}{compacted}", missed.start, missed.end);
        Ok(Injected::new(kind, what))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let Some(at) = self.down.take() else { return Ok(()) };
        cluster.replace(at, true).await?;
        catches_up(cluster, at).await
    }
}

/// Makes the members keep only a short log.
pub(super) fn shorten_logs(shape: &mut Shape) {
    shape.args.push(format!("--snapshot-count={COUNT}"));
    shape.args.push(format!("--snapshot-catchup-entries={CATCH_UP}"));
}

/// Waits until a member has applied all entries that the others have now.
pub(super) async fn catches_up(cluster: &Cluster, at: usize) -> Result<()> {
    let until = log_end(cluster).await?;
    eventually("a member has caught up", || async {
        let status = timeout(Duration::from_secs(1), cluster.client(at).status()).await??;
        ensure!(status.raft_applied_index >= until, "{} of {until}", status.raft_applied_index);
        Ok(())
    })
    .await
}

/// Writes entries until an absent member needs a snapshot; gives the range of entries that it misses.
///
/// The cluster must have been prepared for the nemesis `snapshot`.
pub async fn fill_until_snapshot(cluster: &Cluster) -> Result<Range<u64>> {
    let deadline = Instant::now() + FILL_MAX;
    let from = log_end(cluster).await?;
    let kept = if cluster.program().is_ours() { KEPT_MIN } else { CATCH_UP };
    // Members count the kept entries from their last durable snapshot, which can be several snapshot intervals old.
    let until = from + kept + 15 * COUNT;
    let mut leader = None;
    let mut now = from;
    // The leader keeps the entries that it is sending to a member until it gives up on that member. It removes them
    // only later, and only while the log grows.
    let mut more = 12;
    while more > 0 {
        ensure!(Instant::now() < deadline, "the log got to {now} of {until} in {FILL_MAX:?}");
        if now >= until {
            more -= 1;
            sleep(Duration::from_millis(300)).await;
        }
        // The last known leader is asked directly: asking all members would wait for slow or absent ones each time.
        let via = match leader {
            Some(via) => via,
            None => cluster.some_leader().await?,
        };
        let client = cluster.client(via);
        // Entries that fail, for example during an election, do not count below, and others replace them.
        join_all((0..AT_ONCE).map(|_| timeout(REQUEST_MAX, fill(&client, ENTRY_BYTES)))).await;
        let status = timeout(REQUEST_MAX, cluster.client(via).status()).await;
        leader = match status {
            Ok(Ok(status)) => {
                now = now.max(status.raft_applied_index);
                let own = status.header.as_ref().map_or(0, |header| header.member_id);
                (status.leader == own).then_some(via)
            }
            _ => None,
        };
    }
    Ok(from..until)
}

/// The index of the last applied entry of any member.
async fn log_end(cluster: &Cluster) -> Result<u64> {
    eventually("a member reports its applied index", || async {
        let statuses = cluster.statuses().await;
        statuses.iter().map(|(_, status)| status.raft_applied_index).max().context("no member answers")
    })
    .await
}
