//! Disks whose syncs are slow, and the loss of the leader of a slow cluster.

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::whom::{Whom, one_of};
use super::{BEYOND_LIMIT, Injected, Nemesis, WITHIN_LIMIT, request_disks, why_no_disks, why_too_few};
use crate::cluster::{Cluster, Shape};

/// Slows down the syncs of some or all members, each by its own time. Only a single member gets beyond the limit of the
/// checker of progress.
pub struct SlowSync;

#[async_trait]
impl Nemesis for SlowSync {
    fn prepare(&self, shape: &mut Shape) {
        request_disks(shape);
    }

    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_no_disks(cluster)
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let whom = *one_of(&[Whom::One, Whom::Leader, Whom::Majority, Whom::All, Whom::All], rng);
        let beyond = matches!(whom, Whom::One | Whom::Leader) && rng.random_bool(0.6);
        let mut described = Vec::new();
        for at in whom.choose(cluster, rng).await? {
            let share = *one_of(if beyond { &BEYOND_LIMIT } else { &WITHIN_LIMIT[2..] }, rng);
            let time = cluster.election_timeout().mul_f64(share);
            cluster.with_disk(at, |disk| disk.set_sync_time(time))?;
            described.push(format!("member {at}: {} ms", time.as_millis()));
        }
        Ok(Injected::new(format!("slow-sync-{}", whom.name()), described.join(", ")))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.heal_environments()
    }
}

/// Slows down all links and disks within the limit, and then kills the leader. So the election is slow, too.
#[derive(Default)]
pub struct SlowFailover {
    down: Vec<usize>,
}

#[async_trait]
impl Nemesis for SlowFailover {
    fn prepare(&self, shape: &mut Shape) {
        request_disks(shape);
    }

    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, 3).or_else(|| why_no_disks(cluster))
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let election_timeout = cluster.election_timeout();
        let [round_trip, sync_time] = [(); 2].map(|()| election_timeout.mul_f64(*one_of(&WITHIN_LIMIT, rng)));
        cluster.slow_down(round_trip, sync_time)?;
        // The leader dies while slow messages and syncs are under way.
        sleep(election_timeout).await;
        self.down = Whom::Leader.choose(cluster, rng).await?;
        cluster.kill(self.down[0]).await?;
        let round_trip = round_trip.as_millis();
        let sync_time = sync_time.as_millis();
        let what =
            format!("member {}; round trips of {round_trip} ms, syncs of {sync_time} ms", self.down[0]);
        Ok(Injected::new("slow-failover", what))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.heal_network();
        cluster.heal_environments()?;
        cluster.start_all_again(&std::mem::take(&mut self.down)).await
    }
}
