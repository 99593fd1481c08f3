//! Disks that are full, hang or fail.
//!
//! Members write their log into reserved space, and write their state only when
//! it is large. So a full disk has no effect until the reserved space is used
//! up. Large entries without effect use it up.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use async_trait::async_trait;
use futures::future::join_all;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::filler::fill_by_delete;
use super::whom::{Whom, list, one_of};
use super::{Injected, Nemesis, request_disks, why_no_disks};
use crate::cluster::{Cluster, Shape};

/// The size of an entry that fills the log. Requests may be half as large again.
const FILLER_BYTES: usize = 1 << 20;
/// The number of these entries under way at the same time.
const FILLERS: usize = 4;
/// The longest time that filling the disks may take.
const FILL_MAX: Duration = Duration::from_secs(20);
/// The timeout of one entry.
const ENTRY_MAX: Duration = Duration::from_secs(3);

/// The fault of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum How {
    /// It has no free space.
    Full,
    /// Writes and syncs do not return.
    Hang,
    /// Writes and syncs return an error.
    Fail,
}

impl How {
    fn name(self) -> &'static str {
        match self {
            How::Full => "full",
            How::Hang => "hang",
            How::Fail => "fail",
        }
    }
}

/// Injects this fault into the disks of some members; each time one of these choices of members.
pub struct Disk {
    how: How,
    whom: &'static [Whom],
    hit: Vec<usize>,
}

impl Disk {
    pub fn new(how: How, whom: &'static [Whom]) -> Disk {
        Disk { how, whom, hit: Vec::new() }
    }

    /// The number of refused writes of each disk with the fault, since the disk was mounted.
    fn refused(&self, cluster: &Cluster) -> Result<Vec<u64>> {
        self.hit.iter().map(|&at| cluster.with_disk(at, |disk| disk.refused())).collect()
    }

    /// Writes large entries until all members with a full disk have ended, or until the cluster has no quorum
    /// and a write has failed on a full disk; describes the result.
    ///
    /// `before` has the numbers of refused writes before this fault.
    async fn fill(&self, cluster: &mut Cluster, before: &[u64]) -> Result<String> {
        let began = Instant::now();
        let mut entries = 0;
        loop {
            let awake = cluster.awake();
            let mut up = self.hit.iter().filter(|at| awake.contains(at)).count();
            let refused: Vec<u64> =
                self.refused(cluster)?.iter().zip(before).map(|(now, before)| now - before).collect();
            // Without a quorum nothing more is written, so no other disk can get full.
            if awake.len() <= cluster.len() / 2 && refused.iter().any(|times| *times > 0) {
                up = 0;
            }
            if up == 0 || began.elapsed() > FILL_MAX {
                ensure!(
                    refused.iter().any(|times| *times > 0),
                    "{entries} large entries did not fill any disk"
                );
                let met = self.hit.iter().zip(&refused).map(|(at, times)| match awake.contains(at) {
                    true => format!("member {at} was refused {times} times and is up"),
                    false => format!("member {at} was refused {times} times and ended"),
                });
                return Ok(format!("{entries} large entries, {}", met.collect::<Vec<_>>().join(", ")));
            }
            // A member frees its reserve and shortens its log, and could go on within that space.
            for &at in &self.hit {
                cluster.with_disk(at, |disk| disk.limit_free_space(0))?;
            }
            let Some(via) = cluster.leader().await else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let client = cluster.client(via);
            let fill = || timeout(ENTRY_MAX, fill_by_delete(&client, FILLER_BYTES));
            let filled = join_all((0..FILLERS).map(|_| fill())).await;
            entries += filled.iter().filter(|filled| matches!(filled, Ok(Ok(())))).count();
        }
    }
}

#[async_trait]
impl Nemesis for Disk {
    fn prepare(&self, shape: &mut Shape) {
        request_disks(shape);
    }

    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_no_disks(cluster)
    }

    fn has_known_conditions(&self) -> bool {
        self.how == How::Hang
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let whom = *one_of(self.whom, rng);
        self.hit = whom.choose(cluster, rng).await?;
        let before = self.refused(cluster)?;
        for &at in &self.hit {
            if self.how != How::Hang {
                // A member may end when its disk is full or fails.
                cluster.may_die(at);
            }
            cluster.with_disk(at, |disk| match self.how {
                How::Full => disk.set_full(true),
                How::Hang => disk.set_hanging(true),
                How::Fail => disk.set_failing(true),
            })?;
        }
        let mut what = list(&self.hit);
        if self.how == How::Full {
            what = format!("{what}; {}", self.fill(cluster, &before).await?);
        }
        Ok(Injected::new(format!("disk-{}", self.how.name()), what))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let hit = std::mem::take(&mut self.hit);
        for &at in &hit {
            cluster.with_disk(at, |disk| disk.heal())?;
        }
        // A member that is about to end must do so before it is started again.
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.start_all_again(&hit).await
    }
}
