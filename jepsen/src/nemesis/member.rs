//! Removes and replaces members, and adds and removes additional ones.

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;

use super::whom::one_of;
use super::{Injected, Nemesis, why_too_few};
use crate::cluster::Cluster;

/// Removes a member with its data and then adds it again as a new one, or adds another member and then removes it.
#[derive(Default)]
pub struct Member {
    removed: Option<usize>,
    added: Option<usize>,
    learner: bool,
}

#[async_trait]
impl Nemesis for Member {
    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, 3)
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        self.learner = rng.random();
        let as_what = if self.learner { "as a learner first" } else { "as a voter immediately" };
        if rng.random_bool(0.3) {
            let at = cluster.create_member().await?;
            self.added = Some(at);
            cluster.add(at, self.learner).await?;
            return Ok(Injected::new("member-grow", format!("member {at}, {as_what}")));
        }
        let at = *one_of(&cluster.all(), rng);
        self.removed = Some(at);
        cluster.remove(at).await?;
        Ok(Injected::new("member-replace", format!("member {at}, added again {as_what}")))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        if let Some(at) = self.added.take() {
            cluster.remove(at).await?;
        }
        if let Some(at) = self.removed.take() {
            cluster.replace(at, self.learner).await?;
        }
        Ok(())
    }
}
