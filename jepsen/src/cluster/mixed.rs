//! Clusters in which some members run etcd, and others Quorate.

use anyhow::{Context, Result};

use super::Cluster;

impl Cluster {
    /// True if members can change their program.
    pub fn is_mixed(&self) -> bool {
        self.mixed.is_some()
    }

    /// Replaces at least one member, and keeps at least one etcd if there are several.
    pub(super) async fn mix(&mut self, seed: u64) -> Result<()> {
        for at in 0..=seed as usize % (self.len() - 1).max(1) {
            self.swap(at, false).await?;
        }
        self.inner.ready().await.map(drop)
    }

    /// Stops or kills a member, and starts the other program on its directory. A failure is an anomaly.
    pub async fn swap(&mut self, at: usize, kills: bool) -> Result<()> {
        let ours = self.mixed.clone().context("the cluster has only one program")?;
        let other = if self.inner[at].options().program.is_ours() { self.program.clone() } else { ours };
        self.may_die(at);
        if !kills && self.inner[at].runs() {
            self.inner[at].terminate().await?;
        }
        self.kill(at).await?;
        if self.len() == 1 {
            self.inner[at].options_mut().env.push(("ETCD_ADOPT_REVERSIBLY".to_owned(), "true".to_owned()));
        }
        let changed = tokio::task::block_in_place(|| self.inner[at].change_program(other));
        let started = changed.and(self.start_again(at).await);
        started.inspect_err(|error| self.report_violation("not-replaced", format!("member {at}: {error:#}")))
    }
}
