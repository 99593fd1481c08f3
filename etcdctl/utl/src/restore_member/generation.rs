//! Numbers the restores of a cluster.
//!
//! Watchers notice a restore only if its revision is above all that they have seen. The source alone cannot tell that: the cluster
//! may have been restored since the backup was saved. So each restore takes a higher number, and its revision follows from that.

use datadir::Disk;
use datadir::reset::{Note, Past};

use crate::host::REVISIONS_PER_GENERATION;

/// Above this number, a revision has more than the 16 digits of the archive's names, and JSON numbers become inexact.
const MAX: u64 = (1 << 53) / REVISIONS_PER_GENERATION - 1;

/// The facts about earlier restores.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence<'a> {
    /// The name of the backup.
    pub source: &'a str,
    /// The generation in which the backup was saved.
    pub of_source: u64,
    /// The newest generation in the member's archive.
    pub of_archive: u64,
    pub past: &'a Past,
}

/// The reason why a number cannot be used. A command with [`Refusal::next`] follows the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "this member has already served from this backup, and a second restore would drop all writes since then. Nothing was changed.\n\
         If only this member is broken, run `etcdctl member join`. To take the whole cluster back again, run this on all hosts:"
    )]
    Repeated { next: u64 },
    #[error(
        "the cluster was restored after this backup was saved, perhaps from it. Another restore would drop all writes since then. Nothing was changed.\n\
         If only this member is broken, run `etcdctl member join`. To take the whole cluster back again, run this on all hosts:"
    )]
    PerhapsRepeated { next: u64 },
    #[error(
        "this --generation does not fit the earlier restores of this host and this backup. Nothing was changed.\n\
         To take the whole cluster back, and drop all later writes, run this on all hosts, also on those that are restored already:"
    )]
    Unfit { next: u64 },
}

impl Refusal {
    pub fn next(&self) -> u64 {
        let (Self::Repeated { next } | Self::PerhapsRepeated { next } | Self::Unfit { next }) = self;
        *next
    }
}

impl Evidence<'_> {
    /// The number of this restore. `given` is the value of the flag.
    pub fn choose(&self, given: Option<u64>) -> Result<u64, Refusal> {
        let Past { note, has_served, disk } = self.past;
        let of_host = match note {
            Some(note) if *has_served => note.generation,
            Some(note) => note.generation_before,
            // The archive changes as soon as other hosts have started. So it only stands in for a lost disk, on the first host.
            None if given.is_none() && matches!(disk, Disk::Blank | Disk::Emptied(_)) => self.of_archive,
            None => 0,
        };
        let next = of_host.max(self.of_source) + 1;
        let is_repeated = *has_served && note.as_ref().is_some_and(|note| note.source == self.source);
        // A member that has joined after the last restore does not know its backup.
        let is_unknown = |note: &Note| note.source.is_empty() && note.generation > self.of_source;
        match given {
            Some(given) if (next..=MAX.max(next)).contains(&given) => Ok(given),
            _ if is_repeated => Err(Refusal::Repeated { next }),
            _ if note.as_ref().is_some_and(is_unknown) => Err(Refusal::PerhapsRepeated { next }),
            Some(_) => Err(Refusal::Unfit { next }),
            None => Ok(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn after(source: &str, generation: u64, has_served: bool) -> Past {
        let note = Note { source: source.into(), generation, generation_before: generation - 1 };
        Past { note: Some(note), has_served, disk: Disk::Restored }
    }

    fn choose(past: &Past, of_source: u64, given: Option<u64>) -> Result<u64, Refusal> {
        Evidence { source: "a", of_source, of_archive: 7, past }.choose(given)
    }

    #[test]
    fn each_case_has_its_number() {
        let never = Past { note: None, has_served: true, disk: Disk::Format1 };
        let lost = Past { disk: Disk::Blank, ..never.clone() };
        for (case, past, given, expected) in [
            ("the first restore", &never, None, Ok(1)),
            ("a lost disk", &lost, None, Ok(8)),
            ("a lost disk, after the others have started", &lost, Some(7), Ok(7)),
            ("twice before the start", &after("a", 3, false), None, Ok(3)),
            ("twice, a day later", &after("a", 3, true), None, Err(Refusal::Repeated { next: 4 })),
            (
                "the printed command, a day later",
                &after("a", 3, true),
                Some(3),
                Err(Refusal::Repeated { next: 4 }),
            ),
            (
                "a member that has joined since",
                &after("", 3, true),
                None,
                Err(Refusal::PerhapsRepeated { next: 4 }),
            ),
            ("on purpose", &after("a", 3, true), Some(4), Ok(4)),
            ("a backup from before the last restore", &after("b", 3, true), None, Ok(4)),
            (
                "the first host has forgotten a restore",
                &after("b", 3, true),
                Some(1),
                Err(Refusal::Unfit { next: 4 }),
            ),
            ("a huge number", &never, Some(u64::MAX), Err(Refusal::Unfit { next: 1 })),
        ] {
            assert_eq!(choose(past, 0, given), expected, "{case}");
        }
    }

    proptest! {
        #[test]
        fn a_number_that_has_served_never_returns(
            restores in prop::collection::vec((any::<bool>(), 0..4_u64, prop::option::of(0..9_u64), any::<bool>()), 1..9)
        ) {
            let mut past = Past { note: None, has_served: true, disk: Disk::Format1 };
            let mut served = 0;
            for (is_same, of_source, given, serves) in restores {
                let chosen = choose(&past, of_source, given).or_else(|refusal| choose(&past, of_source, Some(refusal.next())));
                let chosen = chosen.expect("the printed number is accepted");
                prop_assert!(chosen > served && chosen > of_source);
                past = after(if is_same { "a" } else { "b" }, chosen, serves);
                served = if serves { chosen } else { served };
            }
        }
    }
}
