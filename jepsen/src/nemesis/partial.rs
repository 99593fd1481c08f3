//! Partial partitions of five members: a majority stays connected, and each other link is cut or not.

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::whom::{Whom, list, one_of};
use super::{Injected, Nemesis, why_too_few};
use crate::cluster::{Cluster, Shape};
use crate::net::Link;

/// With three members, every partial partition is a bridge.
const MEMBERS_MIN: usize = 5;

/// Cuts links of a minority, which usually contains the leader. Sometimes another member of it is down.
#[derive(Default)]
pub struct Partial {
    down: Vec<usize>,
}

#[async_trait]
impl Nemesis for Partial {
    fn prepare(&self, shape: &mut Shape) {
        shape.members = shape.members.max(MEMBERS_MIN);
    }

    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, MEMBERS_MIN)
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let first =
            one_of(&[Whom::Leader, Whom::Leader, Whom::Leader, Whom::One], rng).choose(cluster, rng).await?;
        let mut order = cluster.all();
        order.shuffle(rng);
        order.sort_by_key(|at| !first.contains(at));
        let (minority, majority) = order.split_at(cluster.minority());
        let cuts = cuts(&order, minority.len(), rng);
        for &(from, to) in &cuts {
            cluster.set_link(from, to, Link::CUT)?;
        }
        let cuts: Vec<String> = cuts.iter().map(|(from, to)| format!("{from}→{to}")).collect();
        let mut what = format!("{} stay connected; cut: {}", list(majority), cuts.join(" "));
        if rng.random_bool(0.3) {
            self.down = vec![minority[1]];
            cluster.kill(minority[1]).await?;
            what = format!("{what}; {} is down", list(&self.down));
        }
        Ok(Injected::new("partition-partial", what))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.heal_network();
        cluster.start_all_again(&std::mem::take(&mut self.down)).await
    }
}

/// The directions to cut. Each begins or ends at one of the first `minority` members of the order.
///
/// In half of the faults, the first member keeps exactly one link, to the majority: it has no quorum, but its heartbeats
/// can keep that member from voting.
fn cuts(order: &[usize], minority: usize, rng: &mut StdRng) -> Vec<(usize, usize)> {
    let single_link = rng.random_bool(0.5);
    let mut cuts = Vec::new();
    for (place, &a) in order[..minority].iter().enumerate() {
        for &b in &order[place + 1..] {
            let directions: &[(usize, usize)] = match rng.random_range(0..10) {
                _ if single_link && place == 0 && b == order[minority] => &[],
                _ if single_link && place == 0 => &[(a, b), (b, a)],
                0..4 => &[(a, b), (b, a)],
                4 => &[(a, b)],
                5 => &[(b, a)],
                _ => &[],
            };
            cuts.extend_from_slice(directions);
        }
    }
    cuts
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn the_majority_stays_connected_and_the_first_member_often_keeps_one_link() {
        let mut single_links = 0;
        for seed in 0..100 {
            let cuts = cuts(&[0, 1, 2, 3, 4], 2, &mut StdRng::seed_from_u64(seed));
            assert!(cuts.iter().all(|&(from, to)| from.min(to) < 2), "{cuts:?}");
            single_links += usize::from((1..5).filter(|&to| !cuts.contains(&(0, to))).eq([2]));
        }
        assert!((30..80).contains(&single_links), "{single_links}");
    }
}
