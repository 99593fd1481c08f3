//! Replaces etcd by Quorate on one member, or Quorate by etcd.

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;

use super::whom::{Whom, one_of};
use super::{Injected, Nemesis};
use crate::cluster::Cluster;

/// The member keeps its new program, so later faults meet another mixture.
pub struct Replace;

#[async_trait]
impl Nemesis for Replace {
    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        (!cluster.is_mixed()).then(|| "needs --real-etcd and --mixed".to_owned())
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let whom = *one_of(&[Whom::One, Whom::Leader], rng);
        let at = whom.choose(cluster, rng).await?[0];
        let kills = rng.random();
        cluster.swap(at, kills).await?;
        let kind = if cluster.member(at).options().program.is_ours() {
            "replace-by-quorate"
        } else {
            "replace-by-etcd"
        };
        Ok(Injected::new(kind, format!("member {at}, after {}", if kills { "kill -9" } else { "SIGTERM" })))
    }

    async fn end(&mut self, _: &mut Cluster) -> Result<()> {
        Ok(())
    }
}
