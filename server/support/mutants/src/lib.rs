//! Mutants: deliberate bugs for a server that is built for them. A process runs
//! one at a time, and the checkers must notice it.
//!
//! The code asks [`on`] at each place where a mutant changes the behaviour.
//! Without the feature `armed` the answer is a constant `false`, and the
//! compiler removes the question. With the feature, the environment variable
//! [`VARIABLE`] names the mutant of the process.

mod rule;
mod simulation;

pub use rule::{Rule, breaks};
#[cfg(feature = "simulation")]
pub use simulation::set_simulated;
pub use simulation::{Simulated, simulated};

/// The environment variable that names the mutant.
pub const VARIABLE: &str = "QUORATE_MUTANT";

/// A line in the version output of programs with the feature `armed`, and only of these.
pub const MARK: &str = "Mutants: armed\n";
/// The line for this program: [`MARK`] or nothing.
pub const SAID: &str = if cfg!(feature = "armed") { MARK } else { "" };

macro_rules! mutants {
    ($($(#[doc = $about:literal])+ $variant:ident = $name:literal, by $checkers:literal, under $nemesis:literal, with $workload:literal;)+) => {
        /// A deliberate bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $about])+ $variant,)+
        }

        /// All mutants.
        pub const ALL: &[Mutant] = &[$(Mutant::$variant),+];

        impl Mutant {
            /// Finds a mutant by its name.
            #[must_use]
            pub fn by_name(name: &str) -> Option<Self> {
                ALL.iter().copied().find(|mutant| mutant.name() == name)
            }

            /// The name, as in [`VARIABLE`].
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// Describes the bug in a sentence.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self { $(Self::$variant => concat!($($about),+).trim_ascii(),)+ }
            }

            /// The checkers for this bug, separated by commas: one of them must find an anomaly.
            #[must_use]
            pub const fn checkers(self) -> &'static str {
                match self { $(Self::$variant => $checkers,)+ }
            }

            /// The nemesis under which the bug shows.
            #[must_use]
            pub const fn nemesis(self) -> &'static str {
                match self { $(Self::$variant => $nemesis,)+ }
            }

            /// The workload that triggers the bug.
            #[must_use]
            pub const fn workload(self) -> &'static str {
                match self { $(Self::$variant => $workload,)+ }
            }
        }
    };
}

mutants! {
    /// The log is never synced. After a power cut, the members notice the loss and do not start.
    SkipFsync = "skip-fsync", by "linearizable,set,timeline,run", under "unsynced-all", with "set";
    /// Entries are acknowledged before they are synced: only one sync in 100 is done.
    AcknowledgeBeforeFsync = "acknowledge-before-fsync", by "linearizable,set,timeline,run", under "unsynced-all", with "set";
    /// The leader counts entries as replicated as soon as it has sent them.
    AnswerBeforeCommit = "answer-before-commit", by "linearizable,set,timeline", under "partition-leader", with "set";
    /// Linearizable reads do not wait for a read index from the leader.
    ReadWithoutIndex = "read-without-index", by "linearizable,wgl", under "none", with "register";
    /// One linearizable read in 20 returns a state that is three revisions old.
    StaleRead = "stale-read", by "wgl", under "none", with "register";
    /// One serializable read in four returns a state that is three revisions old, with its old revision.
    OldSerializable = "old-serializable", by "serializable", under "none", with "register";
    /// One read-only transaction in ten reads its first key three revisions before the others.
    TornRead = "torn-read", by "append", under "none", with "append";
    /// One command in 32 is executed twice.
    RepeatCommand = "repeat-command", by "timeline", under "none", with "register";
    /// One put in about 50 stores an empty value, on each member a different put.
    OtherValue = "other-value", by "linearizable,set", under "none", with "set";
    /// Like `other-value`, and the members do not notice it by their fingerprints.
    UnnoticedValue = "unnoticed-value", by "hash", under "none", with "set";
    /// The process ends when the member stops being the leader.
    EndAfterLead = "end-after-lead", by "run", under "transfer", with "register";
    /// After a restart, the last log entries are applied a second time.
    ApplyTwice = "apply-twice", by "hash,linearizable,timeline,run", under "kill-one", with "txn";
    /// One event in 300 is sent to no watcher.
    DropEvent = "drop-event", by "watch", under "none", with "watch";
    /// Two responses of a watch are sent in the wrong order.
    EventOrder = "event-order", by "watch", under "none", with "watch";
    /// Events are sent to a watcher twice.
    RepeatEvent = "repeat-event", by "watch", under "none", with "watch";
    /// The events of one transaction are split over several responses.
    TornRevision = "torn-revision", by "watch", under "none", with "watch";
    /// A watch from a past revision only gets new events.
    SkipPast = "skip-past", by "watch", under "none", with "watch";
    /// Progress notifications name a revision that is three too high.
    EarlyProgress = "early-progress", by "watch", under "none", with "watch";
    /// The previous pair of an event is one version too old.
    StalePrevious = "stale-previous", by "watch", under "none", with "watch";
    /// A watch from a future revision also gets the events before it.
    EagerWatch = "eager-watch", by "watch", under "none", with "watch";
    /// A follower answers keep-alives itself, and the lease is not renewed.
    KeepAliveHere = "keep-alive-here", by "lease", under "none", with "lease";
    /// A former leader continues to revoke leases.
    OldLeaderRevokes = "old-leader-revokes", by "lease", under "transfer", with "lease";
    /// The keys of a lease remain when the lease ends.
    LeaseLeavesKeys = "lease-leaves-keys", by "linearizable,lease,timeline", under "none", with "lease";
    /// A compaction brings back a key that was deleted.
    CompactionLosesDelete = "compaction-loses-delete", by "linearizable,timeline,wgl", under "compact", with "kubernetes";
    /// One transaction in 16 ignores its compares.
    IgnoreCompare = "ignore-compare", by "linearizable,append", under "none", with "txn";
    /// One deletion in eight reports one deleted key too many.
    WrongDeleted = "wrong-deleted", by "linearizable", under "none", with "txn";
    /// After a restart, if there was a compaction, the last revision is assigned a second time.
    RevisionBack = "revision-back", by "hash,linearizable,timeline,run", under "snapshot", with "kubernetes";
    /// A received snapshot is not installed, but the member takes over its log position.
    InstallNothing = "install-nothing", by "hash,serializable,run", under "snapshot", with "set";
    /// Writes of users are applied without a check of their rights.
    UncheckedWrite = "unchecked-write", by "users", under "none", with "users";
    /// Every second change of users and roles becomes visible to readers only after the next change.
    OldUsers = "old-users", by "users", under "none", with "users";
}

/// Whether this process runs the mutant.
#[cfg(not(feature = "armed"))]
#[must_use]
#[inline(always)]
pub const fn on(_mutant: Mutant) -> bool {
    false
}

/// Whether this process runs the mutant.
#[cfg(feature = "armed")]
#[must_use]
pub fn on(mutant: Mutant) -> bool {
    use std::sync::LazyLock;
    static NAME: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(VARIABLE).ok());
    NAME.as_deref() == Some(mutant.name())
}

/// Whether this process runs the mutant and it is its turn: one call in `one_of`.
#[must_use]
#[inline]
pub fn sometimes(mutant: Mutant, one_of: u64) -> bool {
    use std::sync::atomic::{AtomicU64, Ordering};
    static ASKED: AtomicU64 = AtomicU64::new(0);
    on(mutant) && ASKED.fetch_add(1, Ordering::Relaxed) % one_of == one_of - 1
}
