//! Cuts links between members. Clients can still reach all of them.

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::whom::{Whom, list, one_of};
use super::{Injected, Nemesis, why_too_few};
use crate::cluster::Cluster;
use crate::net::Link;

/// The shape of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A majority and a minority cannot reach each other.
    Halves,
    /// The leader and the others cannot reach each other.
    Leader,
    /// Each member receives messages from a majority, and each from a different one.
    Ring,
    /// Two halves cannot reach each other, but one member is connected to both.
    Bridge,
    /// One member receives no messages, or no other member receives its messages.
    OneWay,
}

/// All shapes.
pub const SHAPES: &[Shape] = &[Shape::Halves, Shape::Leader, Shape::Ring, Shape::Bridge, Shape::OneWay];

impl Shape {
    fn name(self) -> &'static str {
        match self {
            Shape::Halves => "halves",
            Shape::Leader => "leader",
            Shape::Ring => "ring",
            Shape::Bridge => "bridge",
            Shape::OneWay => "one-way",
        }
    }
}

/// Cuts links; each time in one of these shapes.
pub struct Partition {
    shapes: &'static [Shape],
}

impl Partition {
    pub fn new(shapes: &'static [Shape]) -> Partition {
        Partition { shapes }
    }
}

#[async_trait]
impl Nemesis for Partition {
    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, 3)
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let shape = *one_of(self.shapes, rng);
        let mut order = cluster.all();
        order.shuffle(rng);
        let minority = cluster.minority();
        let (what, cuts) = match shape {
            Shape::Halves => {
                let (few, many) = order.split_at(minority);
                (format!("{} | {}", list(few), list(many)), between(few, many))
            }
            Shape::Leader => {
                let leader = Whom::Leader.choose(cluster, rng).await?;
                let others: Vec<usize> = order.iter().copied().filter(|at| !leader.contains(at)).collect();
                (list(&leader), between(&leader, &others))
            }
            Shape::Ring => (format!("ring in the order {order:?}"), ring(&order)),
            Shape::Bridge => {
                let bridge = order[0];
                let rest = &order[1..];
                let (left, right) = rest.split_at(rest.len() / 2);
                (format!("{} | {bridge} | {}", list(left), list(right)), between(left, right))
            }
            Shape::OneWay => {
                let one = order[0];
                let others = &order[1..];
                match rng.random::<bool>() {
                    true => (
                        format!("member {one} receives no messages"),
                        others.iter().map(|&other| (other, one)).collect(),
                    ),
                    false => (
                        format!("no messages of member {one} arrive"),
                        others.iter().map(|&other| (one, other)).collect(),
                    ),
                }
            }
        };
        for (from, to) in cuts {
            cluster.set_link(from, to, Link::CUT)?;
        }
        Ok(Injected::new(format!("partition-{}", shape.name()), what))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.heal_network();
        Ok(())
    }
}

/// The links in both directions between each of `these` and each of `those`.
fn between(these: &[usize], those: &[usize]) -> Vec<(usize, usize)> {
    these.iter().flat_map(|&a| those.iter().flat_map(move |&b| [(a, b), (b, a)])).collect()
}

/// The links to cut so that each member only receives messages from its successors in the order, as many as form a
/// majority together with itself.
fn ring(order: &[usize]) -> Vec<(usize, usize)> {
    let count = order.len();
    let heard = count / 2;
    let mut cuts = Vec::new();
    for to in 0..count {
        for step in 1..count {
            let from = (to + step) % count;
            if step > heard {
                cuts.push((order[from], order[to]));
            }
        }
    }
    cuts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_of_a_ring_hears_a_different_majority() {
        for count in [3, 5, 7] {
            let order: Vec<usize> = (0..count).collect();
            let cuts = ring(&order);
            let mut seen = Vec::new();
            for to in 0..count {
                let heard: Vec<usize> =
                    (0..count).filter(|&from| from == to || !cuts.contains(&(from, to))).collect();
                assert_eq!(heard.len(), count / 2 + 1, "{cuts:?}");
                assert!(!seen.contains(&heard), "{cuts:?}");
                seen.push(heard);
            }
        }
    }
}
