//! Links with lasting delays, from none to several election timeouts. No packet is lost or overtaken.

use std::time::{Duration, Instant};

use anyhow::Result;
use async_trait::async_trait;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep_until;

use super::whom::{Whom, one_of};
use super::{BEYOND_LIMIT, Injected, Nemesis, WITHIN_LIMIT, why_too_few};
use crate::cluster::Cluster;
use crate::driver::split;
use crate::net::Link;

/// The choice of the links whose round trip is beyond the limit of the checker of progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Far {
    /// None, and all links have the same round trip.
    Even,
    /// None.
    Uneven,
    /// Most links of these members.
    Of(Whom),
}

const CHOICES: [Far; 7] = [
    Far::Even,
    Far::Even,
    Far::Uneven,
    Far::Of(Whom::One),
    Far::Of(Whom::Leader),
    Far::Of(Whom::Leader),
    Far::Of(Whom::All),
];

/// Delays each direction of each link by its own time.
pub struct Delay {
    /// Whether the delays change during the fault. A link stays on its side of the limit.
    changing: bool,
    /// Each pair of members, and whether its round trip is beyond the limit.
    links: Vec<(usize, usize, bool)>,
    /// The source of the changes. Their number depends on the machine, so they do not use the source of the faults.
    rng: Option<StdRng>,
}

impl Delay {
    pub fn new(changing: bool) -> Delay {
        Delay { changing, links: Vec::new(), rng: None }
    }

    /// The delays of both directions of a link, in election timeouts.
    fn draw(&self, far: bool, rng: &mut StdRng) -> [f64; 2] {
        if self.changing && !far {
            // A request may meet one delay and its response the next. Their sum must stay within the limit.
            return [(); 2].map(|()| one_of(&WITHIN_LIMIT, rng) / 2.0);
        }
        let round_trip = *one_of(if far { &BEYOND_LIMIT } else { &WITHIN_LIMIT }, rng);
        let forth = round_trip * rng.random::<f64>();
        [forth, round_trip - forth]
    }

    /// Sets new delays for all links, and describes them.
    fn set(&self, cluster: &Cluster, even: Option<f64>, rng: &mut StdRng) -> Result<String> {
        let mut described = Vec::new();
        for &(a, b, far) in &self.links {
            let shares = even.map_or_else(|| self.draw(far, rng), |round_trip| [round_trip / 2.0; 2]);
            let [forth, back] = shares.map(|share| cluster.election_timeout().mul_f64(share));
            cluster.set_link(a, b, Link::delayed(forth))?;
            cluster.set_link(b, a, Link::delayed(back))?;
            described.push(format!("{a}–{b}: {} + {} ms", forth.as_millis(), back.as_millis()));
        }
        Ok(described.join(", "))
    }
}

#[async_trait]
impl Nemesis for Delay {
    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        why_too_few(cluster, 2)
    }

    fn has_known_conditions(&self) -> bool {
        true
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let choice = *one_of(&CHOICES, rng);
        let far = match choice {
            Far::Of(whom) => whom.choose(cluster, rng).await?,
            Far::Even | Far::Uneven => Vec::new(),
        };
        let classify = |(a, b)| (a, b, rng.random_bool(0.75) && (far.contains(&a) || far.contains(&b)));
        self.links = cluster.pairs().into_iter().map(classify).collect();
        let even = (choice == Far::Even).then(|| *one_of(&WITHIN_LIMIT[1..], rng));
        let what = self.set(cluster, even, rng)?;
        self.rng = self.changing.then(|| split(rng));
        Ok(match self.changing {
            true => Injected::new("delay-changing", format!("at first {what}")),
            false => Injected::new("delay", what),
        })
    }

    async fn hold(&mut self, cluster: &mut Cluster, until: Instant) -> Result<()> {
        if let Some(mut rng) = self.rng.take() {
            let pauses = cluster.election_timeout() / 10..cluster.election_timeout() * 2;
            let mut next = Instant::now();
            loop {
                next += rng.random_range::<Duration, _>(pauses.clone());
                if next >= until {
                    break;
                }
                sleep_until(next.into()).await;
                self.set(cluster, None, &mut rng)?;
                cluster.note_conditions();
            }
        }
        sleep_until(until.into()).await;
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        cluster.heal_network();
        Ok(())
    }
}
