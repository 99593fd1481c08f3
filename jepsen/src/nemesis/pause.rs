//! Pauses processes, as if their machine was swapping, and resumes them.

use anyhow::Result;
use async_trait::async_trait;
use rand::rngs::StdRng;

use super::whom::{Whom, list, one_of};
use super::{Injected, Nemesis};
use crate::cluster::Cluster;

/// Pauses some members; each time one of these choices.
pub struct Pause {
    whom: &'static [Whom],
    paused: Vec<usize>,
}

impl Pause {
    pub fn new(whom: &'static [Whom]) -> Pause {
        Pause { whom, paused: Vec::new() }
    }
}

#[async_trait]
impl Nemesis for Pause {
    fn unfit(&self, _: &Cluster) -> Option<String> {
        None
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let whom = *one_of(self.whom, rng);
        self.paused = whom.choose(cluster, rng).await?;
        for &at in &self.paused {
            cluster.pause(at).await?;
        }
        Ok(Injected::new(format!("pause-{}", whom.name()), list(&self.paused)))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        for at in std::mem::take(&mut self.paused) {
            cluster.resume(at)?;
        }
        Ok(())
    }
}
