//! Runs the cases, whose clients send as fast as the servers answer.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use benches::cases::{Case, Data, load};
use benches::comparison::{Comparison, OURS};
use benches::load::connect_as;
use benches::process::{Usage, pid, reset_peak, thread_costs, thread_times, usage};
use benches::report::{Outcome, Turn, mib, ratios, table};
use tests::{Cluster, Program};
use tonic::transport::Channel;

use crate::args::Args;

/// The members that the clients of a case use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Via {
    All,
    Leader,
    Followers,
}

/// A cluster has a table for each of these groups, with the CPU time and the memory of its members.
const GROUPS: [(Via, &str); 3] = [
    (Via::All, "ours / etcd"),
    (Via::Leader, "ours / etcd, leader"),
    (Via::Followers, "ours / etcd, followers"),
];

const CASES: [Case; 16] = [
    Case::Put(1),
    Case::Put(100),
    Case::Put(1000),
    Case::LargePut,
    Case::Txn,
    Case::TenPuts,
    Case::Mixed,
    Case::KeepAlive,
    Case::WatchLatency,
    Case::WatchFanOut,
    Case::Range { serializable: false },
    Case::Range { serializable: true },
    Case::Count,
    Case::List,
    Case::ListAll,
    Case::StreamAll,
];

/// The cases for clusters.
const CLUSTER_CASES: [(Case, Via, &str); 15] = [
    (Case::Put(1), Via::Leader, "put, 1 client, leader"),
    (Case::Put(1), Via::Followers, "put, 1 client, follower"),
    (Case::Put(4), Via::All, "put, 4 clients"),
    (Case::Put(16), Via::All, "put, 16 clients"),
    (Case::Put(100), Via::All, "put, 100 clients"),
    (Case::Put(1000), Via::All, "put, 1,000 clients"),
    (Case::LargePut, Via::All, "put of 12 KB"),
    (Case::ListAll, Via::Leader, "list of all keys"),
    (Case::Txn, Via::All, "txn"),
    (Case::TenPuts, Via::All, "ten puts at once"),
    (Case::KeepAlive, Via::Leader, "keep-alive, leader"),
    (Case::KeepAlive, Via::Followers, "keep-alive, followers"),
    (Case::Range { serializable: false }, Via::Leader, "range, linearizable, leader"),
    (Case::Range { serializable: false }, Via::Followers, "range, linearizable, followers"),
    (Case::Range { serializable: true }, Via::Followers, "range, serializable, followers"),
];

/// Connections of a side, shared among its members.
const CONNECTIONS: usize = 50;

/// Running members with connections to them.
struct Side {
    cluster: Cluster,
    /// Each member's connections.
    channels: Vec<Vec<Channel>>,
}

impl Side {
    async fn start(program: Program, args: &Args) -> Result<Self> {
        let cluster = Cluster::start(args.shape(program)).await?;
        let members = args.members;
        let mut channels = Vec::with_capacity(members);
        for (at, url) in cluster.endpoints().iter().enumerate() {
            channels.push(
                connect_as(url, cluster[at].options().tls.as_ref(), CONNECTIONS.div_ceil(members)).await?,
            );
        }
        Ok(Self { cluster, channels })
    }

    /// The positions of the chosen members in the cluster.
    fn members(&self, via: Via, leader: usize) -> Vec<usize> {
        match via {
            Via::All => self.cluster.others(&[]),
            Via::Leader => vec![leader],
            Via::Followers => self.cluster.others(&[leader]),
        }
    }

    /// Connections to the chosen members, in turns.
    async fn channels(&mut self, via: Via) -> Result<Vec<Channel>> {
        let leader = self.cluster.leader().await?;
        let members = self.members(via, leader);
        ensure!(!members.is_empty(), "a single member has no followers");
        let each = (0..CONNECTIONS).flat_map(|at| members.iter().map(move |&member| (member, at)));
        Ok(each.filter_map(|(member, at)| self.channels[member].get(at).cloned()).collect())
    }

    fn pids(&self) -> Result<Vec<u32>> {
        (0..self.cluster.len()).map(|at| pid(&self.cluster[at])).collect()
    }

    /// The resources that all members together have used.
    fn usage(&self) -> Result<Usage> {
        self.pids()?.into_iter().map(usage).sum()
    }

    /// Runs a case. Returns the turn once for each of [`GROUPS`], with the resources of those members.
    async fn turn(&mut self, (case, via): (Case, Via), data: Data, scale: f64) -> Result<Vec<Turn>> {
        let channels = self.channels(via).await?;
        let pids = self.pids()?;
        let leader = self.cluster.leader().await?;
        pids.iter().copied().try_for_each(reset_peak)?;
        let of_each = || pids.iter().copied().map(usage).collect::<Result<Vec<_>>>();
        let before = of_each()?;
        let threads = thread_times(pids[leader])?;
        let seen = case.run(&channels, data, scale).await?;
        let after = of_each()?;
        eprintln!(
            "the leader's threads, µs for a request: {:.1?}",
            thread_costs(pids[leader], &threads, seen.requests)?
        );
        let turns = GROUPS.map(|(group, _)| {
            let sum = |each: &[Usage]| self.members(group, leader).into_iter().map(|at| each[at]).sum();
            Turn { seen: seen.clone(), before: sum(&before), after: sum(&after) }
        });
        Ok(turns.into())
    }
}

/// Loads the data, runs the selected cases in turns, and restarts the members.
pub async fn run(etcd: Program, data: Data, args: &Args) -> Result<()> {
    let mut figures = Comparison::default();
    let mut ours = Side::start(Program::ours(), args).await?;
    let mut etcd = Side::start(etcd, args).await?;
    for (name, side) in [(OURS, &mut ours), ("etcd", &mut etcd)] {
        let idle = side.usage()?;
        let channels = side.channels(Via::Leader).await?;
        let start = Instant::now();
        load(&channels, data).await?;
        figures.add(
            name,
            [
                ("memory without data, MiB", mib(idle.rss)),
                ("seconds to load the keys", start.elapsed().as_secs_f64()),
                ("memory after the load, MiB", mib(side.usage()?.rss)),
            ],
        );
    }
    let mut outcomes = GROUPS.map(|_| Vec::new());
    let cases: Vec<(Case, Via, &str)> = if args.members == 1 {
        CASES.iter().map(|case| (*case, Via::All, case.name())).collect()
    } else {
        CLUSTER_CASES.to_vec()
    };
    for (case, via, name) in cases {
        if !args.selects(name) {
            continue;
        }
        let case = (case, via);
        let mut pairs = Vec::new();
        for _ in 0..args.pairs {
            let ours = ours.turn(case, data, args.scale).await.with_context(|| format!("ours: {name}"))?;
            let etcd = etcd.turn(case, data, args.scale).await.with_context(|| format!("etcd: {name}"))?;
            pairs.push((ours, etcd));
        }
        eprintln!("{name} done");
        for (group, outcomes) in outcomes.iter_mut().enumerate() {
            let pairs = pairs.iter().map(|(ours, etcd)| (ours[group].clone(), etcd[group].clone()));
            outcomes.push(Outcome { case: name.to_owned(), pairs: pairs.collect() });
        }
    }
    let tables = if args.members == 1 { 1 } else { GROUPS.len() };
    for (outcomes, (_, title)) in outcomes.iter().zip(GROUPS).take(tables) {
        eprintln!("\n{}", table(outcomes, title));
    }
    for (name, side) in [(OURS, &mut ours), ("etcd", &mut etcd)] {
        for at in 0..side.cluster.len() {
            side.cluster[at].kill().await?;
        }
        let start = Instant::now();
        for at in 0..side.cluster.len() {
            side.cluster[at].spawn()?;
        }
        side.cluster.ready().await?;
        figures.add(name, [("seconds to start after `kill -9`", start.elapsed().as_secs_f64())]);
    }
    println!("{}\n\n{figures}", ratios(&outcomes[0]));
    args.write_plot(&benches::plot::ratios(&outcomes[0]))?;
    // This also checks that all members have the same data.
    ours.cluster.finish().await?;
    etcd.cluster.finish().await
}
