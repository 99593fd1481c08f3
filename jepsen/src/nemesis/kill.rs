//! Kills members with `kill -9`, and starts them again.

use anyhow::Result;
use async_trait::async_trait;
use rand::rngs::StdRng;

use super::whom::{Whom, list, one_of};
use super::{Injected, Nemesis};
use crate::cluster::Cluster;

/// Kills some members; each time one of these choices.
pub struct Kill {
    whom: &'static [Whom],
    down: Vec<usize>,
}

impl Kill {
    pub fn new(whom: &'static [Whom]) -> Kill {
        Kill { whom, down: Vec::new() }
    }
}

#[async_trait]
impl Nemesis for Kill {
    fn unfit(&self, _: &Cluster) -> Option<String> {
        None
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let whom = *one_of(self.whom, rng);
        self.down = whom.choose(cluster, rng).await?;
        for &at in &self.down {
            cluster.kill(at).await?;
        }
        Ok(Injected::new(format!("kill-{}", whom.name()), list(&self.down)))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let down = std::mem::take(&mut self.down);
        cluster.start_all_again(&down).await
    }
}
