//! Asks the leader to transfer leadership to another member.

use anyhow::Result;
use async_trait::async_trait;
use rand::rngs::StdRng;

use super::whom::one_of;
use super::{Injected, Nemesis};
use crate::cluster::Cluster;

/// Transfers leadership to a random other member.
pub struct Transfer;

#[async_trait]
impl Nemesis for Transfer {
    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        (cluster.len() < 2).then(|| "there is no other member to lead".to_owned())
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        // Waits for a leader: after the previous transfer, the election may still be under way.
        let leader = cluster.some_leader().await?;
        let others: Vec<usize> = cluster.voters().into_iter().filter(|&at| at != leader).collect();
        let to = *one_of(&others, rng);
        let from = cluster.move_leader(to).await?;
        Ok(Injected::new("transfer", format!("from member {from} to member {to}")))
    }

    async fn end(&mut self, _: &mut Cluster) -> Result<()> {
        Ok(())
    }
}
