//! The steps of a start.

use std::time::Duration;

use datadir::{Founding, Interrupted, Member, Rejoin};
use histories::LoneMember;

use crate::census::{Cluster, Question};
use crate::facts::Survival;
use crate::refusal::Refusal;
use crate::wait::Wait;

/// The next step. Only `Run` and `Refuse` end the start. `Discover`, `Ask`, `Listen`, `IgnoreForce`, `Wait` and `Refuse` change no file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Opens the state and the log, and starts Raft.
    Run(Run),
    /// Stores the ids of a new cluster.
    Found(Founding),
    /// Stores an id that the running cluster has for this member.
    Join(Founding),
    /// Asks the leader for a new id, and stores it. The leader first removes any member with the same URL.
    Apply(Application),
    /// Asks the leader among `others` to remove this member, and then marks the directory as replaced.
    Retire {
        /// The facts for the next id.
        rejoin: Rejoin,
        /// The other members.
        others: Vec<Member>,
    },
    /// Changes files of this member.
    Move(Move),
    /// Finds the first members.
    Discover,
    /// Adds the answers to the census.
    Ask(Question),
    /// Waits up to this time for a call that challenges the member.
    Listen(LoneMember, Duration),
    /// Begins again without `--force-new-cluster`.
    IgnoreForce,
    /// Pauses, and begins a new census.
    Wait(Wait),
    /// Exits.
    Refuse(Refusal),
}

/// The changes that concern only this member's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Move {
    /// Finishes a move that an earlier process has begun.
    Finish(Interrupted),
    /// Migrates format 1.
    Upgrade,
    /// Restores the snapshot in `snap/db` as a cluster of one member.
    RestoreSnapshot,
    /// Marks the directory as meant for `--initial-restore`.
    AwaitBackup,
    /// Restores that backup as a cluster of one member.
    RestoreBackup,
    /// Moves the member's own files to `member.before-TIME`.
    MakeWayForRestore,
    /// Converts etcd's files. The members of a stopped cluster first agree on the newest data (`process/adoption.rs`).
    Convert,
    /// Moves the files of a removed member to `member.removed`.
    SetAside,
    /// Records a repair, and moves the old files to `member/damaged`.
    RecordRepair,
}

/// The settings of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// True: the member removes all other members, and forgets its own removal.
    pub is_alone: bool,
    /// The progress of `--survivor`, if it names this member.
    pub survival: Option<Survival>,
}

/// A request for a new id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    /// The answers of running members. The member tries them in this order.
    pub clusters: Vec<Cluster>,
    /// Its peer URLs.
    pub urls: Vec<String>,
    /// False: it joins as a voter.
    pub is_learner: bool,
    /// True if its directory has the files of a removed member.
    pub was_removed: bool,
}
