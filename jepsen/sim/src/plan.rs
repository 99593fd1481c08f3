//! The settings of a run, which follow from the seed and the command line.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use server::config::value::Leadership;
use server::raft::Preference;

use crate::host::Slowness;
use crate::mutant::Mutant;
use crate::net::{Id, Link};
use crate::time::{MS, Nanos, SECOND};

/// The settings from the command line.
#[derive(Debug, Clone, Copy)]
pub struct Wanted {
    /// The seed.
    pub seed: u64,
    /// The number of members at the start.
    pub members: u64,
    /// The length of the phase with faults.
    pub faulty: Nanos,
    /// The only kind of fault. `None`: the seed chooses the kinds.
    pub fault: Option<Fault>,
    /// The deliberate bug of the members, if any.
    pub mutant: Option<Mutant>,
    /// True: the members begin with etcd's peer protocol.
    pub mixed: bool,
    /// True: the run has several histories, and is not for the oracle.
    pub resets: bool,
}

/// The settings of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The settings from the command line.
    pub wanted: Wanted,
    /// The length of a step of the simulation. An effect of one host on another takes at least one step.
    pub tick: Nanos,
    /// `--heartbeat-interval`.
    pub heartbeat: Nanos,
    /// `--election-timeout`.
    pub election: Nanos,
    /// The delays of links without faults.
    pub link: Link,
    /// The delays of hosts without faults.
    pub slowness: Slowness,
    /// The number of clients.
    pub clients: usize,
    /// The longest pause of a client between a response and its next request.
    pub think_max: Nanos,
    /// The share of their writes that clients send.
    pub write_share: f64,
    /// The number of watchers.
    pub watchers: usize,
    /// The longest pause between faults.
    pub calm_max: Nanos,
    /// True: a few faults come in quick succession, and then last for longer than [`Plan::progress_max`].
    pub lasting: bool,
    /// The kinds of faults, with their relative frequency.
    pub faults: Vec<(Fault, u32)>,
    /// The number of entries between two attempts to shorten the log.
    pub snapshot_count: u64,
    /// Whether leaders write the remaining times of leases to the log.
    pub lease_checkpoint: bool,
    /// Whether members ask for votes with a pre-vote first.
    pub pre_vote: bool,
    /// The values of `--leadership`. The members take them in turn.
    pub leadership: [Leadership; 3],
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// One member is disconnected, or the members are split into two groups.
    Partition,
    /// A member cannot send to some others, but still receives from them.
    OneWay,
    /// Each member only reaches its two neighbours in a ring.
    Ring,
    /// A process is killed.
    Kill,
    /// A machine loses power, possibly during a write.
    PowerCut,
    /// All machines lose power.
    Blackout,
    /// A process stops gracefully.
    Stop,
    /// A process is paused.
    Pause,
    /// A disk is slow, or hangs.
    SlowDisk,
    /// A clock runs too fast or too slow.
    Drift,
    /// The network is slow and loses packets.
    SlowLinks,
    /// Connections are reset.
    Reset,
    /// The leader is asked to transfer leadership.
    Transfer,
    /// A member is added, removed or promoted, or gets another URL. The request may be abandoned and repeated.
    Membership,
    /// A member flushes its state to disk.
    Flush,
    /// A member is disconnected until it needs a snapshot.
    FallBehind,
    /// Some links are cut, each in both directions. The others work.
    PartialPartition,
    /// All links get a delay: the same one, or one for each link and direction.
    Distance,
    /// The delays of the links of one member change several times, also for the messages that are under way.
    Lag,
    /// The links from one member carry few bytes per second, for a few election timeouts.
    Narrow,
    /// The syncs of some or all members become slow.
    SlowSyncs,
    /// The leader is killed. It may have got ahead of the others, and the next leader may follow it soon.
    KillLeader,
    /// Clients write rarely, or not at all.
    Idle,
    /// In etcd's protocol: single messages are lost, late or repeated.
    Messages,
    /// In etcd's protocol: a client asks for the last step of the move.
    FinishAdoption,
    /// A process is killed, and a file of its log is damaged. If it refuses to start, the file comes back later.
    Damage,
    /// The state of one member after the other is damaged, while it runs or after a kill. It must repair itself.
    DamagedState,
    /// Some members cannot connect to others, which may still connect to them. As the only fault of three members, the seeds 0
    /// to 63 refuse the connections in each combination, and 64 to 127 let them hang.
    Dial,
}

const SUDDEN: [Fault; 16] = [
    Fault::Partition,
    Fault::OneWay,
    Fault::Ring,
    Fault::Kill,
    Fault::PowerCut,
    Fault::Blackout,
    Fault::Stop,
    Fault::Pause,
    Fault::SlowDisk,
    Fault::Drift,
    Fault::SlowLinks,
    Fault::Reset,
    Fault::Transfer,
    Fault::Membership,
    Fault::Flush,
    Fault::FallBehind,
];

/// These faults are most frequent in runs with lasting faults.
const SLOW: [Fault; 7] = [
    Fault::PartialPartition,
    Fault::Distance,
    Fault::Lag,
    Fault::Narrow,
    Fault::SlowSyncs,
    Fault::KillLeader,
    Fault::Idle,
];

impl Plan {
    /// The preference of a member.
    pub fn preference(&self, id: Id) -> Preference {
        self.leadership[id as usize % self.leadership.len()].into()
    }

    /// `--group-commit-interval` of a member: a quarter of them have one.
    pub fn group_interval(&self, id: Id) -> Duration {
        Duration::from_millis(if self.wanted.seed.wrapping_add(id).is_multiple_of(4) { 10 } else { 0 })
    }

    /// True if `--leadership` may make this member hand over to one of the others.
    pub fn defers(&self, id: Id, members: &[Id]) -> bool {
        members.iter().any(|other| self.preference(*other) > self.preference(id))
    }

    /// The settings for a seed.
    pub fn new(wanted: Wanted) -> Self {
        let mut random = StdRng::seed_from_u64(wanted.seed);
        let tick = [MS, 2 * MS, 2 * MS, 5 * MS][random.random_range(0..4)];
        let latency = tick + random.random_range(0..5) * MS;
        let link = Link { latency, jitter: random.random_range(0..6) * MS, loss: 0.0 };
        // In some runs there are few kinds of faults, and more faults of each kind.
        let kinds = random.random_range(0.1..0.9);
        let mut faults: Vec<(Fault, u32)> = Vec::new();
        let lasting = random.random_bool(0.6) || wanted.fault == Some(Fault::Dial);
        for fault in SUDDEN.into_iter().chain(SLOW) {
            let (chance, weight) = if lasting && SLOW.contains(&fault) { (0.6, 6) } else { (kinds, 1) };
            if random.random_bool(chance) {
                faults.push((fault, weight * random.random_range(1..5)));
            }
        }
        // A rare coincidence of two faults is likelier in a run that has no others.
        if random.random_bool(0.35) {
            let kinds = random.random_range(1..=2);
            faults = SLOW.sample(&mut random, kinds).map(|fault| (*fault, 1)).collect();
        }
        if wanted.mixed {
            let others: u32 = faults.iter().map(|(_, weight)| weight).sum();
            for (fault, chance, part) in
                [(Fault::Messages, 0.8, 3), (Fault::Membership, 0.4, 3), (Fault::FinishAdoption, 0.3, 6)]
            {
                faults.extend(random.random_bool(chance).then_some((fault, 1 + others / part)));
            }
        }
        if wanted.seed.is_multiple_of(4) {
            faults.push((Fault::Damage, 1 + faults.iter().map(|(_, weight)| weight).sum::<u32>() / 3));
        }
        if wanted.seed % 7 == 2 {
            faults.push((Fault::DamagedState, 1 + faults.iter().map(|(_, weight)| weight).sum::<u32>()));
        }
        if wanted.seed.is_multiple_of(3) {
            faults.push((Fault::Membership, 1 + faults.iter().map(|(_, weight)| weight).sum::<u32>() / 2));
        }
        if wanted.seed % 5 == 1 {
            faults.push((Fault::Dial, 1 + faults.iter().map(|(_, weight)| weight).sum::<u32>() / 3));
        }
        if let Some(fault) = wanted.fault {
            faults = vec![(fault, 1)];
        }
        if faults.is_empty() {
            faults.push((Fault::Kill, 1));
        }
        // Half of the runs have etcd's defaults.
        let flags = [(100, 1_000), (100, 1_000), (100, 1_000), (30, 300), (100, 500), (150, 2_500)];
        let (heartbeat, election) = flags[random.random_range(0..flags.len())];
        Self {
            wanted,
            tick,
            heartbeat: heartbeat * MS,
            election: election * MS,
            lasting,
            link,
            slowness: Slowness {
                disk_min: 0,
                disk_max: random.random_range(1..8) * MS,
                turn_max: random.random_range(0..6) * MS,
            },
            clients: random.random_range(2..8),
            think_max: random.random_range(5..150) * MS,
            write_share: if random.random_bool(0.3) { random.random_range(0.02..0.2) } else { 1.0 },
            watchers: random.random_range(1..5),
            calm_max: random.random_range(500..6_000) * MS,
            faults,
            snapshot_count: random.random_range(10..200),
            lease_checkpoint: random.random_bool(0.3),
            pre_vote: random.random_bool(0.8),
            leadership: match random.random_bool(0.2) {
                true => [(); 3].map(|()| {
                    [Leadership::Preferred, Leadership::Normal, Leadership::Never][random.random_range(0..3)]
                }),
                false => [Leadership::Normal; 3],
            },
        }
    }

    /// The longest round trip, and the longest sync, with which a cluster must make progress.
    pub fn delay_max(&self) -> Nanos {
        self.election / 2
    }

    /// The longest time in which a healthy majority may answer no call of some kind: 15 election timeouts, and the time
    /// in which a member notices a dead connection.
    pub fn progress_max(&self) -> Nanos {
        15 * self.election + 5 * SECOND
    }

    /// The longest time a cluster may take to recover after the faults.
    pub const LIVENESS_MAX: Nanos = 60 * SECOND;
}
