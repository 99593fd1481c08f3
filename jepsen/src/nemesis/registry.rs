//! The names of all nemeses.

use super::Nemesis;
use super::away::Away;
use super::clock::{Clock, Which};
use super::compact::Compact;
use super::corrupt::{Corrupt, Files};
use super::delay::Delay;
use super::disk::{Disk, How as DiskHow};
use super::few_descriptors::FewDescriptors;
use super::full_restart::FullRestart;
use super::kill::Kill;
use super::member::Member;
use super::mix::Mix;
use super::none::None;
use super::partial::Partial;
use super::partition::{Partition, SHAPES, Shape};
use super::pause::Pause;
use super::replace::Replace;
use super::slow::{How, Slow};
use super::slow_sync::{SlowFailover, SlowSync};
use super::snapshot::Snapshot;
use super::stopped_reader::StoppedReader;
use super::transfer::Transfer;
use super::unsynced::Unsynced;
use super::whom::Whom;

type Make = fn() -> Box<dyn Nemesis>;

/// The name, the description and the constructor of each nemesis.
///
/// A name of a single word, such as `kill`, chooses at random among the faults whose names begin with it.
pub const NAMES: &[(&str, &str, Make)] = &[
    ("none", "no faults", || Box::new(None)),
    ("kill", "kill -9 of one member, the leader, a majority or all", || {
        Box::new(Kill::new(&[Whom::One, Whom::Leader, Whom::Majority, Whom::All]))
    }),
    ("kill-one", "kill -9 of any member", || Box::new(Kill::new(&[Whom::One]))),
    ("kill-leader", "kill -9 of the leader", || Box::new(Kill::new(&[Whom::Leader]))),
    ("kill-majority", "kill -9 of a majority at once", || Box::new(Kill::new(&[Whom::Majority]))),
    ("kill-all", "kill -9 of all members at once", || Box::new(Kill::new(&[Whom::All]))),
    ("pause", "SIGSTOP of one member, the leader or a majority", || {
        Box::new(Pause::new(&[Whom::One, Whom::Leader, Whom::Majority]))
    }),
    ("pause-one", "SIGSTOP of any member", || Box::new(Pause::new(&[Whom::One]))),
    ("pause-leader", "SIGSTOP of the leader", || Box::new(Pause::new(&[Whom::Leader]))),
    ("pause-majority", "SIGSTOP of a majority", || Box::new(Pause::new(&[Whom::Majority]))),
    ("partition", "one of the next five partitions", || Box::new(Partition::new(SHAPES))),
    ("partition-halves", "a majority and a minority cannot reach each other", || {
        Box::new(Partition::new(&[Shape::Halves]))
    }),
    ("partition-leader", "the leader cannot reach the others", || Box::new(Partition::new(&[Shape::Leader]))),
    ("partition-ring", "each member hears a different majority", || Box::new(Partition::new(&[Shape::Ring]))),
    ("partition-bridge", "only one member reaches both halves", || {
        Box::new(Partition::new(&[Shape::Bridge]))
    }),
    ("partition-one-way", "a member can only send, or only receive", || {
        Box::new(Partition::new(&[Shape::OneWay]))
    }),
    ("partition-partial", "five members: three stay connected, and each other link is cut or not", || {
        Box::new(Partial::default())
    }),
    ("delay", "each direction of each link has its own delay, up to five election timeouts", || {
        Box::new(Delay::new(false))
    }),
    ("delay-changing", "such delays change while messages are under way", || Box::new(Delay::new(true))),
    ("slow-sync", "the syncs of some or all members are slow", || Box::new(SlowSync)),
    ("slow-failover", "all links and syncs are slow, and the leader is killed", || {
        Box::new(SlowFailover::default())
    }),
    ("slow", "links with delay and jitter", || Box::new(Slow::new(How::Slow))),
    ("lossy", "links that lose, repeat and reorder packets", || Box::new(Slow::new(How::Lossy))),
    ("clock", "clocks that jump and strobe", || Box::new(Clock::new(&[Which::Wall, Which::Monotonic]))),
    ("clock-wall", "wall clocks jump and strobe", || Box::new(Clock::new(&[Which::Wall]))),
    ("clock-monotonic", "monotonic clocks jump forward or run too fast", || {
        Box::new(Clock::new(&[Which::Monotonic]))
    }),
    ("member", "members are removed and replaced; the cluster grows and shrinks", || {
        Box::new(Member::default())
    }),
    ("replace", "with --mixed: Quorate replaces etcd on one member, or etcd Quorate", || Box::new(Replace)),
    ("transfer", "the leader is asked to transfer leadership", || Box::new(Transfer)),
    ("compact", "compaction and defragmentation", || Box::new(Compact)),
    ("snapshot", "a member is down until it needs a snapshot", || Box::new(Snapshot::default())),
    ("away", "a member is down, disconnected or never started while the log grows", || {
        Box::new(Away::default())
    }),
    ("stopped-reader", "clients request much data and do not read it", || Box::new(StoppedReader::default())),
    ("few-descriptors", "silent connections use up the files a member may open", || {
        Box::new(FewDescriptors::default())
    }),
    ("disk-full", "disks have no free space", || {
        Box::new(Disk::new(DiskHow::Full, &[Whom::One, Whom::Leader, Whom::Majority, Whom::All]))
    }),
    ("full-restart", "killed members start again on full disks", || Box::new(FullRestart::default())),
    ("disk-hang", "writes and syncs do not return", || {
        Box::new(Disk::new(DiskHow::Hang, &[Whom::One, Whom::Leader, Whom::Majority]))
    }),
    ("disk-fail", "writes and syncs return an I/O error", || {
        Box::new(Disk::new(DiskHow::Fail, &[Whom::One, Whom::Leader]))
    }),
    ("unsynced", "machines crash: unsynced data is lost", || {
        Box::new(Unsynced::new(&[Whom::One, Whom::Leader, Whom::Majority, Whom::All]))
    }),
    ("unsynced-all", "all machines crash at once", || Box::new(Unsynced::new(&[Whom::All]))),
    (
        "corrupt-log",
        "flipped bits, zeroed sectors, cut and removed files in the log of a stopped member",
        || Box::new(Corrupt::new(Files::Log)),
    ),
    ("corrupt-data", "flipped bits and zeroed sectors in the state of a stopped member", || {
        Box::new(Corrupt::new(Files::Data))
    }),
];

/// All names, including `mix`.
pub fn names() -> impl Iterator<Item = &'static str> {
    NAMES.iter().map(|(name, ..)| *name).chain(["mix"])
}

/// Finds a nemesis by its name: one of [`NAMES`], `mix`, or a combination such as `kill+partition`.
pub fn by_name(name: &str) -> Option<Box<dyn Nemesis>> {
    let one = |name: &str| {
        let (.., make) = NAMES.iter().find(|(known, ..)| *known == name)?;
        Some(make())
    };
    if name == "mix" {
        return Some(Box::new(Mix::new(MIXED.iter().filter_map(|name| one(name)).collect())));
    }
    if name.contains('+') {
        let parts: Option<Vec<_>> = name.split('+').map(one).collect();
        return Some(Box::new(Mix::new(parts?)));
    }
    one(name)
}

/// The nemeses in `mix`.
///
/// It has no monotonic clocks, because leases have few guarantees while these jump. It has no damaged files and failing
/// disks, because after such a fault the cluster has one member less to rely on.
const MIXED: &[&str] = &[
    "kill",
    "pause",
    "partition",
    "slow",
    "lossy",
    "clock-wall",
    "member",
    "transfer",
    "compact",
    "snapshot",
    "disk-hang",
    "unsynced",
    "replace",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_has_a_nemesis() {
        for name in names().chain(MIXED.iter().copied()).chain(["kill+pause"]) {
            assert!(by_name(name).is_some(), "{name}");
        }
        assert!(by_name("kil").is_none());
        assert!(by_name("kill+kil").is_none());
    }
}
